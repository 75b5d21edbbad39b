//! Lets a follower read the leader's heartbeats, so that every replica serves the same node Leases.
//! The follower only asks while clients read Leases, and its copy never decides whether a node is
//! alive.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use kontiki_replication::{CallError, Codec, PeerMethod, ReplicaId};
use tokio::sync::Mutex;

use super::{Ages, NODES_PER_REPORT};
use crate::replica::ReplicaState;

/// Returns all heartbeats that the callee knows, in several responses.
const READ: PeerMethod<(), Ages> = PeerMethod::new("read-heartbeats", Codec::EMPTY, Codec::JSON);
/// How long a copy is used before the leader is asked again.
const MAX_AGE_MS: u64 = 1_000;
/// How long a read waits for the leader. After that, the read uses the previous copy.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The last heartbeat of each node, in milliseconds since the epoch.
type Times = Arc<HashMap<Arc<str>, u64>>;

/// A follower's copy of the leader's heartbeats, and the monotonic time at which it has last asked
/// for them.
#[derive(Default)]
pub(crate) struct LeaderHeartbeats(Mutex<(Times, Option<u64>)>);

pub(super) fn serve(replica: &Arc<ReplicaState>) {
    READ.serve_streaming(&*replica.peers, Arc::downgrade(replica), respond);
}

pub(crate) async fn read(replica: &ReplicaState) -> Times {
    let leader = replica.peers.leadership().borrow().leader;
    let Some(leader) = leader.filter(|leader| *leader != replica.peers.id()) else {
        return Times::default();
    };
    // The lock is held during the call, so that simultaneous reads share one call.
    let mut copy = replica.heartbeats.of_leader.0.lock().await;
    let (times, asked_ms) = &mut *copy;
    if asked_ms.is_none_or(|asked_ms| asked_ms + MAX_AGE_MS <= replica.monotonic_ms()) {
        match tokio::time::timeout(TIMEOUT, fetch(replica, leader)).await {
            Ok(Ok(fetched)) => *times = fetched,
            // An older leader does not have the method.
            Ok(Err(error)) => {
                tracing::debug!(leader, %error, "failed to read the leader's heartbeats")
            }
            Err(_) => tracing::debug!(leader, "timed out reading the leader's heartbeats"),
        }
        *asked_ms = Some(replica.monotonic_ms());
    }
    Arc::clone(times)
}

async fn fetch(replica: &ReplicaState, leader: ReplicaId) -> Result<Times, CallError> {
    let mut chunks = READ.call_streaming(&*replica.peers, leader, &()).await?;
    let mut times = HashMap::new();
    let now_ms = replica.now_unix_ms();
    while let Some(ages) = chunks.try_next().await? {
        times
            .extend((ages.into_iter()).map(|(node, age_ms)| (node, now_ms.saturating_sub(age_ms))));
    }
    Ok(Arc::new(times))
}

async fn respond(replica: Arc<ReplicaState>, (): ()) -> Result<Vec<Ages>, CallError> {
    let now_ms = replica.monotonic_ms();
    let ages: Ages = (replica.heartbeats.last.read().iter())
        .map(|(node, time_ms)| (Arc::clone(node), now_ms.saturating_sub(*time_ms)))
        .collect();
    Ok(ages.chunks(NODES_PER_REPORT).map(<[_]>::to_vec).collect())
}
