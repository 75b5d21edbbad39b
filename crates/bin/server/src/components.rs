//! ComponentStatus: the health of the leader's controller manager and scheduler, and of each
//! replica's store.
//!
//! Every replica is queried. One that does not respond in time is unhealthy, and so are the
//! leader's components if no replica responds as the leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use kontiki_apiserver::{Component, Components};
use kontiki_consensus::Consensus;
use kontiki_replication::{Codec, PeerMethod};

/// Asks a replica for its health. Any response shows that the replica's store is open. The response
/// is `LEADS` or `FOLLOWS`.
const HEALTH: PeerMethod<(), Bytes> = PeerMethod::new("fares", Codec::EMPTY, Codec::RAW);
const TIMEOUT: Duration = Duration::from_secs(2);
/// The components that run on the leader.
const LEADER_COMPONENTS: [&str; 2] = ["controller-manager", "scheduler"];
const LEADS: &[u8] = b"leads";
const FOLLOWS: &[u8] = b"follows";

/// Queries all replicas for their health.
pub struct ReplicaHealth(Consensus);

impl ReplicaHealth {
    /// Also registers this replica's handler for the same query.
    pub fn new(consensus: &Consensus) -> Self {
        HEALTH.serve(consensus, Arc::new(consensus.clone()), |consensus, ()| async move {
            let is_leader = consensus.leadership().borrow().is_leader;
            Ok(Bytes::from_static(if is_leader { LEADS } else { FOLLOWS }))
        });
        Self(consensus.clone())
    }
}

impl Components for ReplicaHealth {
    fn check_health(&self) -> BoxFuture<'static, Vec<Component>> {
        let consensus = self.0.clone();
        Box::pin(async move {
            let members = consensus.members();
            let queries =
                members.iter().map(|member| HEALTH.call(&consensus, member.id, &(), TIMEOUT));
            let responses = join_all(queries).await;
            let is_leader =
                responses.iter().any(|response| matches!(response, Ok(body) if **body == *LEADS));
            let leader_components = LEADER_COMPONENTS.map(|name| Component {
                name: name.to_owned(),
                health: if is_leader {
                    Ok("ok".to_owned())
                } else {
                    Err("no leader responds".to_owned())
                },
            });
            let stores = members.iter().zip(responses).map(|(member, response)| Component {
                name: format!("store-{}", member.name),
                health: response.map(|_| "ok".to_owned()).map_err(|error| error.to_string()),
            });
            leader_components.into_iter().chain(stores).collect()
        })
    }
}
