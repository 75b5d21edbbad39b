//! Asks the cluster to add a replica that has joined: first as a learner and, once it is up to date, as a voter.
//!
//! The replica checks each step itself before it asks for the next. So its own log says what is wrong, and a cluster of an
//! earlier version, which would promote anybody, does not lose its quorum to a replica that it cannot reach.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use kontiki_base::backoff::Backoff;
use kontiki_base::random::SystemRandom;
use kontiki_consensus::Consensus;
use kontiki_consensus::transport::Peer;
use kontiki_proto::cluster::{AddMemberRequest, GetStatusRequest, Member, PromoteMemberRequest};
use tokio::time::timeout;

use super::identity::Identity;
use crate::client::Cluster;
use crate::config::ServerConfig;
use crate::{client, files, kubeconfig};

/// Lies in the data directory once the cluster gave this replica a vote.
const HAD_VOTE: &str = "had-vote";
/// The API endpoints of the members at the time of the join, one per line.
const JOIN_ENDPOINTS: &str = "join-endpoints";
/// Time-out for connecting to one replica and getting its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(8);
/// Time-out of a whole attempt. It is longer than the server's own limit for a call.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// Keeps the members that a join was answered with, in case the replica that answered goes away.
pub fn save_endpoints(data_dir: &Path, members: &[Member]) -> Result<()> {
    let endpoints: Vec<&str> = members.iter().map(|it| it.api_endpoint.as_str()).collect();
    let path = data_dir.join(JOIN_ENDPOINTS);
    files::write_private(&path, endpoints.join("\n").as_bytes())
}

/// Asks until this replica is a voter.
pub async fn run(config: ServerConfig, identity: Identity, consensus: Consensus) {
    if !needs_vote(&config, &identity) {
        return;
    }
    let mut backoff = RETRY;
    loop {
        let attempt = timeout(ATTEMPT_TIMEOUT, become_voter(&config, &consensus)).await;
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

async fn become_voter(config: &ServerConfig, consensus: &Consensus) -> Result<()> {
    let id = consensus.id();
    let (mut cluster, members) = connect(config).await?;
    let listed = members.iter().find(|member| member.id == id);
    if listed.is_some_and(|member| member.voter) {
        return Ok(());
    }
    let me = Peer {
        id,
        endpoint: config.advertise_peer.clone(),
    };
    let voters = kontiki_rpc::running_voters(&members);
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

/// Connects to the first replica that has a leader, and returns the members that it lists.
async fn connect(config: &ServerConfig) -> Result<(Cluster, Vec<Member>)> {
    let mut access = kubeconfig::read(&config.data_dir.join("kubeconfig"))?;
    let mut failures = Vec::new();
    for endpoint in endpoints(config) {
        access.server = format!("https://{endpoint}");
        let asking = async {
            let mut cluster = client::cluster(&access).await?;
            let status = cluster.get_status(GetStatusRequest {}).await;
            let members = status.map_err(client::refused)?.into_inner().members;
            if !members.iter().any(|member| member.leader && !member.away) {
                bail!("it has no leader");
            }
            Ok((cluster, members))
        };
        let answer = timeout(STATUS_TIMEOUT, asking).await.context("no answer");
        match answer.and_then(|answer| answer) {
            Ok(connected) => return Ok(connected),
            Err(error) => failures.push(format!("{endpoint}: {error:#}")),
        }
    }
    if failures.is_empty() {
        bail!("the config no longer says which cluster to join");
    }
    bail!("no replica can add it: {}", failures.join("; "))
}

/// The endpoint of `[join]`, then those of the other members.
fn endpoints(config: &ServerConfig) -> Vec<String> {
    // An earlier version did not write the file.
    let saved = files::read(&config.data_dir.join(JOIN_ENDPOINTS)).unwrap_or_default();
    let configured = config.join.as_ref().map(|join| join.endpoint.as_str());
    let others = saved.lines().filter(|line| Some(*line) != configured);
    configured
        .into_iter()
        .chain(others)
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::JoinConfig;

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

    #[test]
    fn every_member_of_the_join_is_tried_once() {
        let dir = tempfile::tempdir().unwrap();
        let config = ServerConfig {
            data_dir: dir.path().to_owned(),
            join: Some(JoinConfig {
                endpoint: "b:1".into(),
                token: String::new(),
                token_file: None,
            }),
            ..ServerConfig::default()
        };
        assert_eq!(endpoints(&config), ["b:1"]);
        let members = ["a:1", "b:1", "c:1"].map(|endpoint| Member {
            api_endpoint: endpoint.into(),
            ..Member::default()
        });
        save_endpoints(dir.path(), &members).unwrap();
        assert_eq!(endpoints(&config), ["b:1", "a:1", "c:1"]);
    }
}
