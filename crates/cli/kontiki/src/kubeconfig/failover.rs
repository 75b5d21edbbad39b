//! Lets commands reach the cluster although the server that the kubeconfig names is down.

use std::path::PathBuf;

use anyhow::Result;
use kontiki_failover::{Failure, NoReplica, ReplicaPicker};
use kontiki_proto::cluster::WatchReplicasResponse;

use super::config::Config;
use super::{Access, CONTEXT, Which};
use crate::{client, pki};

impl Which {
    /// As `access`, but leads to another replica if the kubeconfig's server does not serve.
    pub async fn serving_access(&self) -> Result<Access> {
        Ok(self.serving_replica().await?.0)
    }

    /// As `serving_access`, with the list of replicas if it was asked for and sent.
    pub async fn serving_replica(&self) -> Result<(Access, Option<WatchReplicasResponse>)> {
        let config = Config::read(&self.files())?;
        let access = self.access()?;
        let listed = config.replicas(self.context.as_deref())?;
        // The context of a single replica is chosen to talk to just that one.
        let is_single = config
            .cluster_name(self.context.as_deref())?
            .starts_with(&format!("{CONTEXT}-"));
        if listed.is_none() && (is_single || access.is_local()) {
            return Ok((access, None));
        }
        let mut configured = listed.unwrap_or_default();
        configured.push(access.endpoint().to_owned());
        let mut picker =
            ReplicaPicker::new(configured).with_authorization(client::Bearer::of(&access)?.0);
        if let Some(file) = cache_file(&access) {
            picker = picker.with_file(file);
        }
        picker.prefer(access.endpoint());
        let dial = |endpoint| client::channel_to(&access, endpoint);
        match picker.connect(dial).await {
            Ok(connection) => Ok((
                access.at(&connection.endpoint),
                connection.replicas().cloned(),
            )),
            Err(no_replica) => Ok((last_resort(&access, no_replica)?, None)),
        }
    }
}

/// Without a quorum, a replica that answers can still say what is wrong. And a server that is not Kontiki's may not speak gRPC.
fn last_resort(access: &Access, no_replica: NoReplica) -> Result<Access, NoReplica> {
    let NoReplica(failures) = &no_replica;
    if let [(_, Failure::Unreachable(_))] = failures[..] {
        return Ok(access.clone());
    }
    let answering = failures
        .iter()
        .filter(|(_, failure)| matches!(failure, Failure::NotServing(_)))
        .min_by_key(|(endpoint, _)| endpoint != access.endpoint());
    match answering {
        Some((endpoint, _)) => Ok(access.at(endpoint)),
        None => Err(no_replica),
    }
}

/// Where the members are remembered for a copy of the kubeconfig, which no replica updates. A local cluster needs no such file.
fn cache_file(access: &Access) -> Option<PathBuf> {
    let variable =
        |name| Some(PathBuf::from(std::env::var_os(name)?)).filter(|it| it.is_absolute());
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")))?;
    let cluster = pki::digest_of_der(format!("{}\n{}", access.server, access.ca_pem).as_bytes());
    (!access.is_local()).then(|| cache.join(format!("kontiki/replicas/{cluster}.json")))
}
