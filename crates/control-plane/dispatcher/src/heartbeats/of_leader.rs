//! Lets a follower read the leader's heartbeats, so that every replica serves the same node Leases.
//! The follower only asks while clients read Leases, and its copy never decides whether a node is
//! alive.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_replication::{CallError, CallHandler, CallStream, ReplicaId};
use tokio::sync::Mutex;

use super::NODES_PER_REPORT;
use crate::replica::ReplicaState;

const METHOD: &str = "read-heartbeats";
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
    let handler = Handler(Arc::downgrade(replica));
    replica.peers.handle_calls(METHOD, Arc::new(handler));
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
    let mut chunks = replica.peers.call(leader, METHOD, Bytes::new()).await?;
    let mut times = HashMap::new();
    let now_ms = replica.now_unix_ms();
    while let Some(chunk) = chunks.try_next().await? {
        let ages: Vec<(Arc<str>, u64)> = serde_json::from_slice(&chunk)
            .map_err(|error| CallError::Refused(format!("malformed heartbeats: {error}")))?;
        times
            .extend((ages.into_iter()).map(|(node, age_ms)| (node, now_ms.saturating_sub(age_ms))));
    }
    Ok(Arc::new(times))
}

struct Handler(Weak<ReplicaState>);

impl CallHandler for Handler {
    fn call(&self, _: ReplicaId, _: Bytes) -> BoxFuture<'static, Result<CallStream, CallError>> {
        let replica = self.0.upgrade();
        Box::pin(async move {
            let replica = replica.ok_or_else(|| CallError::Refused("stopping".into()))?;
            let now_ms = replica.monotonic_ms();
            let ages: Vec<_> = (replica.heartbeats.last.read().iter())
                .map(|(node, time_ms)| (Arc::clone(node), now_ms.saturating_sub(*time_ms)))
                .collect();
            let chunks: Vec<_> = ages
                .chunks(NODES_PER_REPORT)
                .map(|chunk| Ok(Bytes::from(serde_json::to_vec(chunk).unwrap_or_default())))
                .collect();
            Ok(futures::stream::iter(chunks).boxed())
        })
    }
}
