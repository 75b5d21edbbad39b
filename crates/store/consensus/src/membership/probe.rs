//! Health probes between replicas: direct ones, and relayed ones that test whether a replica can
//! reach a third.
//!
//! Older versions do not implement these calls. Their `UnknownMethod` response still proves that
//! they are reachable.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use kontiki_replication::{CallError, CallHandler, CallStream, ReplicaId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::maintenance::DISK_RESERVE_BYTES;
use crate::replica::Replica;
use crate::transport::{Peer, Transport};
use crate::types;

const PROBE: &str = "probe";
/// Asks the callee to probe another replica.
const RELAY: &str = "relay-probe";
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const RELAY_TIMEOUT: Duration = Duration::from_secs(4);

/// The response to a probe. It is sent between replicas, so only append fields.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Health {
    /// Distinguishes two processes that have the same replica id.
    pub instance: u64,
    /// Index of the last entry that the replica has.
    pub last_index: u64,
    pub free_bytes: Option<u64>,
    pub is_disk_full: bool,
}

/// The result of a probe: `Ok(None)` for a replica of an older version. The error text is sent
/// between replicas.
pub(crate) type ProbeResult = Result<Option<Health>, String>;

/// Registers the probe handlers. `direct` is the transport without redirects.
pub(super) fn serve(replica: &Arc<Replica>, direct: Arc<dyn Transport>, instance: u64) {
    handle(replica, PROBE, move |replica, (): ()| async move { health(&replica, instance) });
    handle(replica, RELAY, move |_, (id, endpoint)| {
        let direct = Arc::clone(&direct);
        async move { peer(&*direct, &Peer { id, endpoint }).await }
    });
}

fn health(replica: &Replica, instance: u64) -> Health {
    // Measured afresh: replicas that share a disk must not hand leadership to one that has not
    // noticed yet that it is full.
    let free_bytes = replica.machine.host.free_bytes().ok();
    let applied = replica.machine.progress.borrow().next_index;
    let logged = replica.log.last().map_or(0, |id| id.index);
    Health {
        instance,
        last_index: logged.max(applied.saturating_sub(1)),
        free_bytes,
        is_disk_full: replica.disk_full.load(Ordering::Relaxed)
            || free_bytes.is_some_and(|free| free < DISK_RESERVE_BYTES),
    }
}

/// Probes a member, which may be this replica. The response's `instance` is not meaningful in that
/// case.
pub(crate) async fn member(replica: &Replica, id: ReplicaId) -> ProbeResult {
    if id == replica.config.replica_id {
        return Ok(Some(health(replica, 0)));
    }
    let member = replica.peer(id).ok_or("it is not a member")?;
    peer(&*replica.transport, &member).await
}

/// Probes a replica at an endpoint.
pub(super) async fn peer(transport: &dyn Transport, peer: &Peer) -> ProbeResult {
    let response = call(transport, peer, PROBE, &(), PROBE_TIMEOUT).await;
    response.map_err(|error| error.to_string())
}

/// Asks `from` to probe `to`. The error concerns the call to `from`; `Ok(None)` means that its
/// version cannot relay probes.
pub(super) async fn relayed(
    transport: &dyn Transport,
    from: &Peer,
    to: &Peer,
) -> Result<Option<ProbeResult>, CallError> {
    let target = (to.id, to.endpoint.clone());
    call(transport, from, RELAY, &target, RELAY_TIMEOUT).await
}

/// Makes a unary call. Returns `None` if the callee does not implement the method.
pub(crate) async fn call<A: DeserializeOwned>(
    transport: &dyn Transport,
    to: &Peer,
    method: &'static str,
    request: &(impl Serialize + Sync),
    limit: Duration,
) -> Result<Option<A>, CallError> {
    let calling = transport.call(to, method, types::encode(request).into());
    let response = timeout(limit, async { calling.await?.next().await.transpose() });
    match response.await {
        Ok(Ok(Some(bytes))) => types::decode(&bytes).map(Some).map_err(malformed),
        Ok(Ok(None)) => Err(CallError::Unreachable("the response is empty".to_owned())),
        Ok(Err(CallError::UnknownMethod(_))) => Ok(None),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(CallError::Unreachable(format!("no answer in {limit:?}"))),
    }
}

/// Registers the handler of a unary method.
pub(crate) fn handle<Q, A, F>(
    replica: &Arc<Replica>,
    method: &'static str,
    response: impl Fn(Arc<Replica>, Q) -> F + Send + Sync + 'static,
) where
    Q: DeserializeOwned,
    A: Serialize,
    F: Future<Output = A> + Send + 'static,
{
    // Weak, because the replica owns its handlers.
    let weak = Arc::downgrade(replica);
    let handler = Handler(Box::new(move |payload| {
        let stopped = || CallError::Unreachable("the replica has stopped".to_owned());
        let replica = weak.upgrade().ok_or_else(stopped)?;
        let responding = response(replica, types::decode(payload).map_err(malformed)?);
        Ok(responding.map(|value| Bytes::from(types::encode(&value))).boxed())
    }));
    let mut calls = replica.calls.write();
    calls.insert(method.to_owned(), Arc::new(handler));
}

type Respond = dyn Fn(&[u8]) -> Result<BoxFuture<'static, Bytes>, CallError> + Send + Sync;

struct Handler(Box<Respond>);

impl CallHandler for Handler {
    fn call(
        &self,
        _: ReplicaId,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<CallStream, CallError>> {
        let responding = (self.0)(&payload);
        async move {
            let response = responding?.await;
            Ok(stream::iter([Ok(response)]).boxed())
        }
        .boxed()
    }
}

fn malformed(error: std::io::Error) -> CallError {
    CallError::Refused(format!("malformed message: {error}"))
}
