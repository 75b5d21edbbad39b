//! Finds the address at which the user's computer reaches the API.
//!
//! The replicas only know their own addresses. Behind a provider's NAT these are private, and the
//! address to which ssh connects is the one that works.

use std::time::Duration;

use futures::future::join_all;
use kontiki_base::retry::Policy;
use kontiki_client::grpc;
use kontiki_pki::CertKeyPair;

use super::context::Server;
use super::flags::ClusterFlags;
use super::plan::{Plan, Role};
use super::ssh::Ssh;
use crate::install::protocol::{ClusterState, Credentials};

/// Waits for the cluster's own choice, because a virtual IP takes some seconds to get a holder.
const WAIT_FOR_PREFERRED: Policy = Policy::within(Duration::from_secs(15), Duration::from_secs(1));

/// Returns the best address, and whether this computer reaches it.
pub async fn find(
    ssh: &Ssh,
    flags: &ClusterFlags,
    plan: &Plan,
    cluster: &ClusterState,
    credentials: &Credentials,
) -> (Server, bool) {
    let pair = CertKeyPair {
        cert_pem: credentials.cert_pem.clone(),
        key_pem: credentials.key_pem.clone(),
    };
    let answers =
        async |endpoint: &String| grpc::replica(endpoint, &credentials.ca_pem, &pair).await.is_ok();
    let advertised = Vec::from_iter(cluster.members.iter().map(|it| it.api_endpoint.clone()));
    let preferred = Server {
        endpoint: cluster.api_endpoint.clone(),
        is_certified: true,
        replicas: advertised.clone(),
    };
    let is_shared = !advertised.contains(&preferred.endpoint);
    let mut attempts = if is_shared { WAIT_FOR_PREFERRED } else { Policy::attempts(1) }.start();
    while attempts.next().await {
        if answers(&preferred.endpoint).await {
            return (preferred, true);
        }
    }

    let mut by_ssh = Vec::new();
    for (destination, machine) in flags.machines.iter().zip(&plan.machines) {
        let [api, _] = machine.endpoints();
        if machine.role == Role::Replica
            && let Some((_, port)) = api.rsplit_once(':')
            && let Some(host) = ssh.host_name(destination).await
        {
            let host = if host.contains(':') { format!("[{host}]") } else { host };
            by_ssh.push(format!("{host}:{port}"));
        }
    }
    for (replicas, is_certified) in [(advertised, true), (by_ssh, false)] {
        let outcomes = join_all(replicas.iter().map(&answers)).await;
        if let Some(idx) = outcomes.iter().position(|answers| *answers) {
            return (Server { endpoint: replicas[idx].clone(), is_certified, replicas }, true);
        }
    }
    (preferred, false)
}
