//! ComponentStatus: the health of the leader's controller manager and scheduler, and of each
//! replica's store.
//!
//! Every replica is queried. One that does not respond in time is unhealthy, and so are the
//! leader's components if no replica responds as the leader.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use kontiki_apiserver::{Component, Components};
use kontiki_consensus::Consensus;
use kontiki_replication::{CallError, CallHandler, CallStream, Member, ReplicaId};

/// The name of the call that asks a replica for its health.
const METHOD: &str = "fares";
const TIMEOUT: Duration = Duration::from_secs(2);
/// The components that run on the leader.
const LEADER_COMPONENTS: [&str; 2] = ["controller-manager", "scheduler"];
const LEADS: &[u8] = b"leads";
const FOLLOWS: &[u8] = b"follows";

/// Any response shows that the replica's store is open. Its body says whether the replica is the
/// leader.
struct HealthHandler(Consensus);

impl CallHandler for HealthHandler {
    fn call(&self, _: ReplicaId, _: Bytes) -> BoxFuture<'static, Result<CallStream, CallError>> {
        let is_leader = self.0.leadership().borrow().is_leader;
        let body = Bytes::from_static(if is_leader { LEADS } else { FOLLOWS });
        Box::pin(async move { Ok(futures::stream::iter([Ok(body)]).boxed()) })
    }
}

/// Queries all replicas for their health.
pub struct ReplicaHealth(Consensus);

impl ReplicaHealth {
    /// Also registers this replica's handler for the same query.
    pub fn new(consensus: &Consensus) -> Self {
        let handler = std::sync::Arc::new(HealthHandler(consensus.clone()));
        consensus.handle_calls(METHOD, handler);
        Self(consensus.clone())
    }
}

impl Components for ReplicaHealth {
    fn check_health(&self) -> BoxFuture<'static, Vec<Component>> {
        let consensus = self.0.clone();
        Box::pin(async move {
            let members = consensus.members();
            let queries = members.iter().map(|member| query_health(&consensus, member));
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
                health: response.map(|_| "ok".to_owned()),
            });
            leader_components.into_iter().chain(stores).collect()
        })
    }
}

async fn query_health(consensus: &Consensus, member: &Member) -> Result<Bytes, String> {
    let queries = async {
        let mut response = consensus.call(member.id, METHOD, Bytes::new()).await?;
        response.next().await.transpose()
    };
    match tokio::time::timeout(TIMEOUT, queries).await {
        Ok(Ok(Some(body))) => Ok(body),
        Ok(Ok(None)) => Err("empty response".to_owned()),
        Ok(Err(reason)) => Err(reason.to_string()),
        Err(_) => Err(format!("no response within {} s", TIMEOUT.as_secs())),
    }
}
