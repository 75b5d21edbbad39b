//! Health probes between replicas: direct ones, and relayed ones that test whether a replica can
//! reach a third.
//!
//! Older versions do not implement these calls. Their `UnknownMethod` response still proves that
//! they are reachable.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use kontiki_replication::{CallError, Codec, PeerMethod, ReplicaId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::maintenance::DISK_RESERVE_BYTES;
use crate::replica::Replica;
use crate::transport::{Peer, Transport};
use crate::types;

const PROBE: PeerMethod<(), Health> = method("probe");
/// Asks the callee to probe the replica with this ID and endpoint.
const RELAY: PeerMethod<(ReplicaId, String), ProbeResult> = method("relay-probe");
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
    handle(replica, &PROBE, move |replica, (): ()| async move { health(&replica, instance) });
    handle(replica, &RELAY, move |_, (id, endpoint)| {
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
    let member = replica.peer(id).ok_or("the replica is not a member")?;
    peer(&*replica.transport, &member).await
}

/// Probes a replica at an endpoint.
pub(super) async fn peer(transport: &dyn Transport, peer: &Peer) -> ProbeResult {
    let response = call(transport, peer, &PROBE, &(), PROBE_TIMEOUT).await;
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
    call(transport, from, &RELAY, &target, RELAY_TIMEOUT).await
}

/// Declares a peer method of the consensus crate itself. Its messages are encoded like Raft's
/// messages.
pub(crate) const fn method<Q, A>(name: &'static str) -> PeerMethod<Q, A>
where
    Q: Serialize + DeserializeOwned + Send + Sync + 'static,
    A: Serialize + DeserializeOwned + Send + 'static,
{
    const fn codec<T: Serialize + DeserializeOwned>() -> Codec<T> {
        Codec {
            encode: |value| types::encode(value).into(),
            decode: |bytes| Ok(types::decode(&bytes)?),
        }
    }
    PeerMethod::new(name, codec(), codec())
}

/// Calls a replica at a given endpoint. Returns `None` if the callee does not know the method.
pub(crate) async fn call<Q: Send + Sync + 'static, A: Send + 'static>(
    transport: &dyn Transport,
    to: &Peer,
    method: &PeerMethod<Q, A>,
    request: &Q,
    limit: Duration,
) -> Result<Option<A>, CallError> {
    let send = |name, payload| transport.call(to, name, payload);
    match method.call_through(send, request, limit).await {
        Err(CallError::UnknownMethod(_)) => Ok(None),
        response => response.map(Some),
    }
}

/// Registers the handler of a method that has one response.
pub(crate) fn handle<Q: Send + Sync + 'static, A: Send + 'static, F>(
    replica: &Arc<Replica>,
    method: &PeerMethod<Q, A>,
    respond: impl Fn(Arc<Replica>, Q) -> F + Send + Sync + 'static,
) where
    F: Future<Output = A> + Send + 'static,
{
    let handler = method.handler(Arc::downgrade(replica), move |replica, _, request| {
        respond(replica, request).map(|response| Ok(vec![response]))
    });
    replica.calls.write().insert(method.name().to_owned(), handler);
}
