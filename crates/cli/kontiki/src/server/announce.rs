//! Asks the cluster to add a replica that has joined: first as a learner and, once it is up to date, as a voter.
//!
//! The replica checks each step itself before it asks for the next. So its own log says what is wrong, and a cluster of an
//! earlier version, which would promote anybody, does not lose its quorum to a replica that it cannot reach.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use kontiki_base::backoff::Backoff;
use kontiki_base::random::SystemRandom;
use kontiki_consensus::Consensus;
use kontiki_consensus::transport::Peer;
use kontiki_failover::ReplicaPicker;
use kontiki_proto::cluster::cluster_service_client::ClusterServiceClient;
use kontiki_proto::cluster::{AddMemberRequest, GetStatusRequest, Member, PromoteMemberRequest};
use tokio::time::timeout;

use super::identity::Identity;
use crate::client::{Bearer, Cluster};
use crate::config::ServerConfig;
use crate::serving::replica_picker;
use crate::{client, files, kubeconfig};

/// Lies in the data directory once the cluster gave this replica a vote.
const HAD_VOTE: &str = "had-vote";
/// Time-out for the status of one replica.
const STATUS_TIMEOUT: Duration = Duration::from_secs(8);
/// Time-out of a whole attempt. It is longer than the server's own limit for a call.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// Keeps the members that a join was answered with, in case the replica that answered goes away.
pub fn save_endpoints(config: &ServerConfig, members: &[Member]) {
    let endpoints: Vec<String> = members.iter().map(|it| it.api_endpoint.clone()).collect();
    picker(config).learn(&endpoints);
}

fn picker(config: &ServerConfig) -> Arc<ReplicaPicker> {
    let configured: Vec<String> = config.join.iter().map(|it| it.endpoint.clone()).collect();
    replica_picker(&configured, &config.data_dir)
}

/// Asks until this replica is a voter.
pub async fn run(config: ServerConfig, identity: Identity, consensus: Consensus) {
    if !needs_vote(&config, &identity) {
        return;
    }
    let (picker, mut backoff) = (picker(&config), RETRY);
    loop {
        let attempt = timeout(ATTEMPT_TIMEOUT, become_voter(&config, &consensus, &picker)).await;
        match attempt.unwrap_or_else(|_| Err(anyhow!("the cluster did not answer in time"))) {
            Ok(()) => break,
            Err(error) => tracing::warn!("this replica has no vote yet: {error:#}"),
        }
        tokio::time::sleep(backoff.next_delay(&SystemRandom)).await;
    }
    if let Err(error) = files::write_private(&config.data_dir.join(HAD_VOTE), b"") {
        tracing::warn!("{error:#}");
    }
    tracing::info!(replica = identity.replica_id, "this replica is now a voter");
}

/// A replica that never joined has nothing to ask for, and one that had its vote and was removed stays out.
fn needs_vote(config: &ServerConfig, identity: &Identity) -> bool {
    identity.joined && !config.data_dir.join(HAD_VOTE).exists()
}

async fn become_voter(
    config: &ServerConfig,
    consensus: &Consensus,
    picker: &ReplicaPicker,
) -> Result<()> {
    let id = consensus.id();
    let (mut cluster, members) = connect(config, picker).await?;
    let listed = members.iter().find(|member| member.id == id);
    if listed.is_some_and(|member| member.voter) {
        return Ok(());
    }
    let me = Peer {
        id,
        endpoint: config.advertise_peer.clone(),
    };
    let voters = kontiki_grpc::running_voters(&members);
    consensus.check_connections(&me, &voters).await?;
    if listed.is_none_or(|member| member.peer_endpoint != me.endpoint) {
        let request = AddMemberRequest {
            id,
            name: config.name.clone(),
            peer_endpoint: config.advertise_peer.clone(),
            api_endpoint: config.advertise.clone(),
            learner_only: true,
        };
        cluster.add_member(request).await.map_err(client::refused)?;
    }
    // A linearizable read needs entries from the leader and an answer to a call, and waits until all of them are applied.
    if consensus.read_barrier().await.is_err() {
        bail!(
            "it has not caught up with the leader. If this lasts, check that the other replicas reach it at {} \
             (advertise-peer), and that firewalls allow this port",
            me.endpoint
        );
    }
    let promoted = cluster.promote_member(PromoteMemberRequest { id }).await;
    promoted.map(|_| ()).map_err(client::refused)
}

/// Connects to a replica that has a leader, and returns the members that it lists.
async fn connect(config: &ServerConfig, picker: &ReplicaPicker) -> Result<(Cluster, Vec<Member>)> {
    let access = kubeconfig::read(&config.data_dir.join("kubeconfig"))?;
    let dial = |endpoint: String| client::channel_to(&access, endpoint);
    let connection = picker.connect(dial).await?;
    let mut cluster =
        ClusterServiceClient::with_interceptor(connection.channel, Bearer::of(&access)?);
    let status = timeout(STATUS_TIMEOUT, cluster.get_status(GetStatusRequest {})).await;
    let members = status
        .ok()
        .and_then(Result::ok)
        .map(|it| it.into_inner().members);
    // A replica of an earlier version accepts connections even without a leader.
    match members.filter(|all| all.iter().any(|member| member.leader && !member.away)) {
        Some(members) => Ok((cluster, members)),
        None => {
            picker.report_failure(&connection.endpoint);
            bail!("the replica at {} has no leader", connection.endpoint)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_had_its_vote_does_not_ask_again() {
        let dir = tempfile::tempdir().unwrap();
        let config = ServerConfig {
            data_dir: dir.path().to_owned(),
            ..ServerConfig::default()
        };
        let identity = Identity {
            cluster_id: "c".into(),
            replica_id: 4,
            joined: true,
        };
        assert!(needs_vote(&config, &identity));
        std::fs::write(dir.path().join(HAD_VOTE), "").unwrap();
        assert!(!needs_vote(&config, &identity));
    }
}
