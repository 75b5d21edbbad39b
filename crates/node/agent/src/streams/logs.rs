//! Sends the log of a container.

use futures::StreamExt as _;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::pod::runtime_id;
use kontiki_base::status::Reason;
use kontiki_proto::node::LogRequest;
use kontiki_runtime::LogOptions;

use super::outbound::Outbound;
use super::{Failure, Inbound, StreamServer, containers};

/// Sends the log until it ends, or until the client disconnects.
pub(super) async fn serve(
    server: &StreamServer,
    request: &LogRequest,
    inbound: &mut Inbound,
    outbound: &Outbound,
) -> Result<(), Failure> {
    let closed = async { while let Some(Ok(_)) = inbound.next().await {} };
    tokio::select! {
        ended = send(server, request, outbound) => ended,
        () = closed => if request.follow { Ok(()) } else { Err(Failure::interrupted()) },
    }
}

async fn send(
    server: &StreamServer,
    request: &LogRequest,
    outbound: &Outbound,
) -> Result<(), Failure> {
    let id = container_id(server, request).await?;
    let options = LogOptions {
        follow: request.follow && !request.previous,
        timestamps: request.timestamps,
        tail_lines: request.tail_lines,
        since_unix_ms: request.since_unix_ms,
    };
    let engine =
        |error: kontiki_runtime::Error| Failure::new(Reason::InternalError, error.to_string());
    let mut lines = server.runtime.logs(&id, &options).await.map_err(engine)?;
    let mut left = request.limit_bytes.map_or(usize::MAX, |limit| limit.max(0) as usize);
    while left > 0 {
        let Some(chunk) = lines.next().await else {
            break;
        };
        let mut chunk = chunk.map_err(engine)?;
        chunk.truncate(left);
        left -= chunk.len();
        if outbound.data(0, chunk).await.is_err() {
            break;
        }
    }
    Ok(())
}

async fn container_id(server: &StreamServer, request: &LogRequest) -> Result<String, Failure> {
    let container = &request.container;
    let attempts = containers::attempts(server, &request.pod_uid, container).await?;
    let found = if request.previous {
        previous_container_id(&server.cache, request).filter(|id| attempts.contains(id))
    } else {
        attempts.into_iter().next()
    };
    if let Some(id) = found {
        return Ok(id);
    }
    let pod = server.cache.pods().remove(&request.pod_uid);
    let reason = if request.previous {
        format!("previous terminated container \"{container}\" not found")
    } else if pod.is_some_and(|pod| pod.metadata.deletion_timestamp.is_some()) {
        format!("container \"{container}\" has no log any more, because its pod is being deleted")
    } else {
        format!("container \"{container}\" is waiting to start: ContainerCreating")
    };
    Err(Failure::new(Reason::BadRequest, reason))
}

/// The id of the previous container, according to the pod's status. While a restart is delayed,
/// that is the newest container.
fn previous_container_id(cache: &ObjectCache, request: &LogRequest) -> Option<String> {
    let pods = cache.pods();
    let status = pods.get(&request.pod_uid)?.status.as_ref()?;
    let inits = status.init_container_statuses.iter().flatten();
    let mut all = inits.chain(status.container_statuses.iter().flatten());
    let found = all.find(|it| it.name == request.container)?;
    let ended = found.last_state.as_ref()?.terminated.as_ref()?;
    ended.container_id.as_deref().and_then(runtime_id).map(str::to_owned)
}
