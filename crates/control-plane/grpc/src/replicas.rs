//! `kontiki.cluster.v1.ReplicaService`: streams the list of replicas to clients, which also use it as a heartbeat.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request as HttpRequest, State};
use axum::middleware::{Next, from_fn_with_state};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_consensus::Contact;
use kontiki_proto::cluster::replica_service_server::{ReplicaService, ReplicaServiceServer};
use kontiki_proto::cluster::{WatchReplicasRequest, WatchReplicasResponse};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::guard::MAX_OPEN_MESSAGE_BYTES;

/// The time between two messages of a stream while nothing changes.
const INTERVAL: Duration = Duration::from_secs(2);
/// Messages per second, over all streams, above which the interval is stretched.
const MESSAGES_PER_SECOND: u32 = 2500;
/// Services whose clients should go to another replica if this one does not serve.
const NEED_A_LEADER: [&str; 3] = [
    "/kontiki.cluster.v1.ReplicaService/",
    "/kontiki.api.v1.GatewayService/",
    "/kontiki.node.v1.NodeService/Session",
];

pub struct Service {
    list: watch::Receiver<WatchReplicasResponse>,
    /// Each stream holds a clone, so the reference count is their number.
    streams: Arc<()>,
}

/// Serves the given list. Its `interval_ms` is filled in here.
pub fn service(list: watch::Receiver<WatchReplicasResponse>) -> ReplicaServiceServer<Service> {
    let streams = Arc::default();
    ReplicaServiceServer::new(Service { list, streams })
        .max_decoding_message_size(MAX_OPEN_MESSAGE_BYTES)
}

fn interval(n_streams: usize) -> Duration {
    let n_streams = u32::try_from(n_streams).unwrap_or(u32::MAX);
    INTERVAL.max(Duration::from_secs(1) * n_streams / MESSAGES_PER_SECOND)
}

#[tonic::async_trait]
impl ReplicaService for Service {
    type WatchReplicasStream = BoxStream<'static, Result<WatchReplicasResponse, Status>>;

    async fn watch_replicas(
        &self,
        _: Request<WatchReplicasRequest>,
    ) -> Result<Response<Self::WatchReplicasStream>, Status> {
        let start = (self.list.clone(), Arc::clone(&self.streams), Duration::ZERO);
        let lists = futures::stream::unfold(start, |(mut list, streams, wait)| async move {
            if let Ok(Err(_)) = timeout(wait, list.changed()).await {
                return None;
            }
            let wait = interval(Arc::strong_count(&streams));
            let message = WatchReplicasResponse {
                interval_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
                ..list.borrow_and_update().clone()
            };
            Some((Ok(message), (list, streams, wait)))
        });
        Ok(Response::new(lists.boxed()))
    }
}

/// Rejects calls from agents, gateways and commands with UNAVAILABLE while this replica has no leader, so that they fail over.
pub fn require_leader(services: Router, contact: watch::Receiver<Contact>) -> Router {
    services.layer(from_fn_with_state(contact, check_contact))
}

async fn check_contact(
    State(contact): State<watch::Receiver<Contact>>,
    request: HttpRequest,
    next: Next,
) -> axum::response::Response {
    let path = request.uri().path();
    if NEED_A_LEADER.iter().any(|prefix| path.starts_with(prefix)) {
        let mut contact = contact;
        // A replica that has just started finds out within seconds whether there is a leader.
        let settled = contact.wait_for(|now| *now != Contact::Pending).await;
        if !settled.is_ok_and(|now| *now == Contact::Confirmed) {
            return Status::unavailable("this replica has no leader").into_http();
        }
    }
    next.run(request).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_is_stretched_for_many_clients() {
        assert_eq!(interval(5_000), INTERVAL);
        assert_eq!(interval(50_000), Duration::from_secs(20));
    }
}
