//! Fails over to another replica when the kubeconfig's server is down.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use kontiki_failover::{Failure, NoReplica, ReplicaPicker};
use kontiki_proto::cluster::WatchReplicasResponse;

use super::KubeconfigArgs;
use crate::api::ApiClient;
use crate::config::ClientConfig;
use crate::grpc;

impl KubeconfigArgs {
    /// A REST client of a replica that is serving.
    pub async fn api_client(&self) -> Result<ApiClient> {
        ApiClient::new(&self.load_with_failover().await?)
    }

    /// A client of the gRPC cluster service of a replica that is serving.
    pub async fn cluster_client(&self) -> Result<grpc::Cluster> {
        grpc::cluster(&self.load_with_failover().await?).await
    }

    /// Like [`load`](Self::load), but points to another replica if the kubeconfig's server is not
    /// serving.
    pub async fn load_with_failover(&self) -> Result<ClientConfig> {
        Ok(self.find_replica().await?.0)
    }

    /// Like `load_with_failover`, and also returns the list of replicas if one was received.
    pub async fn find_replica(&self) -> Result<(ClientConfig, Option<WatchReplicasResponse>)> {
        let config = self.read()?;
        let client_config = self.resolve(&config).await?;
        let listed = config.replicas()?;
        // The context of a single replica is chosen in order to talk to exactly that one.
        let is_single = config.is_single_replica();
        // A URL with a path points to a reverse proxy, which hides the replicas.
        let is_proxied = !client_config.base_path().is_empty();
        if is_proxied || (listed.is_none() && (is_single || client_config.is_local())) {
            return Ok((client_config, None));
        }
        let mut configured = listed.unwrap_or_default();
        configured.push(client_config.endpoint().to_owned());
        let bearer = client_config
            .token
            .as_ref()
            .map(|token| format!("Bearer {token}").parse())
            .transpose()
            .context("the kubeconfig's token is malformed")?;
        let mut picker = ReplicaPicker::new(configured).with_authorization(bearer);
        if let Some(file) = cache_file(&client_config) {
            picker = picker.with_file(file);
        }
        picker.prefer(client_config.endpoint());
        let dial = |endpoint| grpc::channel_to(&client_config, endpoint);
        match picker.connect(dial).await {
            Ok(connection) => {
                Ok((client_config.at(&connection.endpoint), connection.replicas().cloned()))
            }
            Err(no_replica) => Ok((last_resort(&client_config, no_replica)?, None)),
        }
    }
}

/// Without a quorum, a replica that responds can still say what is wrong. And another Kubernetes
/// API server may not speak gRPC.
fn last_resort(
    client_config: &ClientConfig,
    no_replica: NoReplica,
) -> Result<ClientConfig, NoReplica> {
    let NoReplica(failures) = &no_replica;
    if let [(_, Failure::Unreachable(_))] = failures[..] {
        return Ok(client_config.clone());
    }
    let answering = failures
        .iter()
        .filter(|(_, failure)| matches!(failure, Failure::NotServing(_)))
        .min_by_key(|(endpoint, _)| endpoint != client_config.endpoint());
    match answering {
        Some((endpoint, _)) => Ok(client_config.at(endpoint)),
        None => Err(no_replica),
    }
}

/// Caches the members for a copied kubeconfig, which no replica keeps up to date. A local cluster
/// needs no cache.
fn cache_file(client_config: &ClientConfig) -> Option<PathBuf> {
    let variable =
        |name| Some(PathBuf::from(std::env::var_os(name)?)).filter(|it| it.is_absolute());
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")))?;
    let cluster = kontiki_pki::digest_of_der(
        format!("{}\n{}", client_config.server, client_config.ca_pem).as_bytes(),
    );
    (!client_config.is_local()).then(|| cache.join(format!("kontiki/replicas/{cluster}.json")))
}
