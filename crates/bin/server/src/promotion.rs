//! Asks the cluster to add a replica that has joined: first as a learner and, once it is up to
//! date, as a voter.
//!
//! The replica checks each step itself before it requests the next. Its own log therefore says what
//! is wrong. The checks also protect a cluster that promotes without checking, which could lose its
//! quorum to an unreachable voter.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use kontiki_base::backoff::Backoff;
use kontiki_base::random::SystemRandom;
use kontiki_client::config::ClientConfig;
use kontiki_client::grpc::{self, Cluster};
use kontiki_client::kubeconfig;
use kontiki_config::identity::Identity;
use kontiki_config::{KUBECONFIG, ServerConfig};
use kontiki_consensus::Consensus;
use kontiki_consensus::transport::Peer;
use kontiki_failover::{ReplicaPicker, replica_picker};
use kontiki_io::files;
use kontiki_pki::Subject;
use kontiki_proto::cluster::{AddMemberRequest, GetStatusRequest, Member, PromoteMemberRequest};
use tokio::time::timeout;

use crate::authority::Authorities;

/// A marker in the data directory: this replica has been a voter.
const HAD_VOTE: &str = "had-vote";
/// The user name with which a replica asks to be added.
const JOINING_USER: &str = "system:kontiki:joining-replica";
/// Time-out for the status of one replica.
const STATUS_TIMEOUT: Duration = Duration::from_secs(8);
/// Time-out of a whole attempt. It is longer than the server's own limit for a call.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// How the attempts to become a voter end.
enum Outcome {
    Voter,
    /// An administrator has removed this replica, so it must stay out.
    Removed,
}

/// Saves the members from the join response, in case the replica that sent it goes down.
pub fn save_endpoints(config: &ServerConfig, members: &[Member]) {
    let endpoints: Vec<String> = members.iter().map(|it| it.api_endpoint.clone()).collect();
    picker(config).set_members(&endpoints);
}

fn picker(config: &ServerConfig) -> Arc<ReplicaPicker> {
    let configured: Vec<String> = config.join.iter().map(|it| it.endpoint.clone()).collect();
    replica_picker(&configured, &config.data_dir)
}

/// Retries until this replica is a voter, or learns that it was removed.
pub async fn run(
    config: ServerConfig,
    identity: Identity,
    consensus: Consensus,
    authorities: Arc<Authorities>,
) {
    if !needs_vote(&config, &identity) {
        return;
    }
    let picker = picker(&config);
    let mut backoff = RETRY;
    loop {
        let attempt = become_voter(&config, &consensus, &authorities, &picker);
        let attempt = timeout(ATTEMPT_TIMEOUT, attempt).await;
        match attempt.unwrap_or_else(|_| Err(anyhow!("the attempt timed out"))) {
            Ok(Outcome::Voter) => break,
            Ok(Outcome::Removed) => return,
            Err(error) => tracing::warn!("this replica is not a voter yet: {error:#}"),
        }
        tokio::time::sleep(backoff.next_delay(&SystemRandom)).await;
    }
    if let Err(error) = files::write_private(&config.data_dir.join(HAD_VOTE), b"") {
        tracing::warn!("{error:#}");
    }
    tracing::info!(replica = identity.replica_id, "this replica is now a voter");
}

/// Whether this replica still has to become a voter. A founder is a voter from the start, and a
/// former voter that was removed must stay out.
fn needs_vote(config: &ServerConfig, identity: &Identity) -> bool {
    identity.joined && !config.data_dir.join(HAD_VOTE).exists()
}

async fn become_voter(
    config: &ServerConfig,
    consensus: &Consensus,
    authorities: &Authorities,
    picker: &ReplicaPicker,
) -> Result<Outcome> {
    let id = consensus.id();
    let (mut cluster, members) = connect(&access(config, authorities)?, picker).await?;
    let listed = members.iter().find(|member| member.id == id);
    if listed.is_some_and(|member| member.voter) {
        return Ok(Outcome::Voter);
    }
    let this_replica = Peer { id, endpoint: config.advertise_peer.clone() };
    let voters = kontiki_grpc::running_voters(&members);
    // The leader would refuse a removed replica too, unless it is of an older version.
    if listed.is_none() && consensus.was_removed(&voters).await {
        return Ok(Outcome::Removed);
    }
    consensus.check_connections(&this_replica, &voters).await?;
    if listed.is_none_or(|member| member.peer_endpoint != this_replica.endpoint) {
        let request = AddMemberRequest {
            id,
            name: config.name.clone(),
            peer_endpoint: config.advertise_peer.clone(),
            api_endpoint: config.advertise.clone(),
            learner_only: true,
        };
        grpc::call(cluster.add_member(request)).await?;
    }
    // A linearizable read proves that replication and calls to the leader both work, and waits
    // until the log is applied.
    if consensus.read_barrier().await.is_err() {
        bail!(
            "the replica has not caught up with the leader. If this lasts, check that the other \
             replicas reach it at {} (advertise-peer), and that firewalls allow this port.",
            this_replica.endpoint
        );
    }
    grpc::call(cluster.promote_member(PromoteMemberRequest { id })).await?;
    Ok(Outcome::Voter)
}

/// Returns credentials with a new certificate, which is never saved. The administrator's
/// certificate would not do: this replica has issued it before it had the store, so it falls under
/// every earlier revocation of the administrator.
fn access(config: &ServerConfig, authorities: &Authorities) -> Result<ClientConfig> {
    let admin = kubeconfig::read(&config.data_dir.join(KUBECONFIG))?;
    let subject = Subject { name: JOINING_USER.to_owned(), ..Subject::admin() };
    Ok(ClientConfig { identity: Some(authorities.current().api.issue(&subject)?), ..admin })
}

/// Connects to a replica that has a leader, and returns the members that it lists.
async fn connect(access: &ClientConfig, picker: &ReplicaPicker) -> Result<(Cluster, Vec<Member>)> {
    let connection = picker.connect(|endpoint| grpc::channel_to(access, endpoint)).await?;
    let channel = grpc::authorize(connection.channel, access)?;
    let mut cluster = Cluster::with_origin(channel, access.server.parse()?);
    match list_members(&mut cluster).await {
        Ok(members) => Ok((cluster, members)),
        Err(error) => {
            picker.report_failure(&connection.endpoint);
            Err(error.context(format!("failed to get the members from {}", connection.endpoint)))
        }
    }
}

async fn list_members(cluster: &mut Cluster) -> Result<Vec<Member>> {
    let status = timeout(STATUS_TIMEOUT, grpc::call(cluster.get_status(GetStatusRequest {})));
    let members = status.await.context("that replica has not answered")??.members;
    // Older versions accept connections even without a leader.
    if !members.iter().any(|member| member.leader && !member.away) {
        bail!("that replica has no leader");
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_voter_does_not_request_promotion() {
        let dir = tempfile::tempdir().unwrap();
        let config = ServerConfig { data_dir: dir.path().to_owned(), ..ServerConfig::default() };
        let identity = Identity { cluster_id: "c".into(), replica_id: 4, joined: true };
        assert!(needs_vote(&config, &identity));
        std::fs::write(dir.path().join(HAD_VOTE), "").unwrap();
        assert!(!needs_vote(&config, &identity));
    }
}
