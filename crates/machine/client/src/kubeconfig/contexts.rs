//! Finds out which cluster a context leads to, and which contexts lead to a cluster.
//!
//! The name of a context is each user's own choice. The cluster's ID is the same for all users, and
//! every authenticated user may read it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::StreamExt as _;
use kontiki_proto::cluster::WatchReplicasRequest;
use kontiki_proto::cluster::replica_service_client::ReplicaServiceClient;
use serde::Serialize;

use super::merge::{self, MergedKubeconfig};
use super::select::DefaultFiles;
use super::{CONTEXT, KubeconfigArgs, listed_files, recognize};
use crate::api::ApiClient;
use crate::config::ClientConfig;
use crate::grpc;

/// How long the cluster of the selected context has to report its ID.
const SELECTED_TIMEOUT: Duration = Duration::from_secs(30);
/// The same limit for the other contexts, whose clusters may be gone for good.
const OTHER_TIMEOUT: Duration = Duration::from_secs(3);
/// How many clusters are asked at the same time.
const MAX_CONCURRENT_REQUESTS: usize = 16;

/// A context that leads to a Kontiki cluster.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct KnownContext {
    pub name: String,
    pub server: String,
    /// Whether commands use this context with the given flags.
    pub is_current: bool,
    pub is_local: bool,
    pub cluster_id: Option<String>,
    /// Why the ID is not known.
    pub error: Option<String>,
}

impl KubeconfigArgs {
    /// Asks the selected cluster for the part of its ID that survives restores. The ID in the
    /// kubeconfig is not used, because the user may have pointed that entry to another cluster.
    pub async fn cluster_id(&self) -> Result<String> {
        request_id(&self.load_with_failover().await?, SELECTED_TIMEOUT).await
    }

    /// Lists the contexts of Kontiki clusters that `--context` can select, without those of single
    /// replicas. A cluster is only asked for its ID if the kubeconfig does not record it.
    pub async fn known_contexts(&self) -> Result<Vec<KnownContext>> {
        let current = self.context_name().ok();
        let mut contexts: Vec<MergedKubeconfig> = Vec::new();
        for files in self.searched_files() {
            for name in merge::context_names(&files)? {
                // A broken context only matters to the commands that select it.
                let Ok(merged) = MergedKubeconfig::read(&files, Some(&name)) else { continue };
                if contexts.iter().all(|it| it.name() != name) {
                    contexts.push(merged);
                }
            }
        }
        let is_current = |merged: &MergedKubeconfig| current.as_deref() == Some(merged.name());
        let replicas: Vec<String> =
            contexts.iter().filter_map(|it| it.replicas().ok()?).flatten().collect();
        let is_listed_replica = |merged: &MergedKubeconfig| {
            let is_listed =
                |config: ClientConfig| replicas.iter().any(|it| it == config.endpoint());
            merged.is_single_replica() && merged.anonymous_config().is_ok_and(is_listed)
        };
        contexts.retain(|merged| match recognize::from_kubeconfig(merged) {
            Ok(Some(true)) => is_current(merged) || !is_listed_replica(merged),
            // The selected context may lead to a Kontiki cluster behind a proxy, which hides the
            // CA.
            Ok(None) => is_current(merged),
            Ok(Some(false)) | Err(_) => false,
        });
        let descriptions = contexts.iter().map(|merged| self.describe(merged, is_current(merged)));
        Ok(futures::stream::iter(descriptions).buffered(MAX_CONCURRENT_REQUESTS).collect().await)
    }

    /// The lists of files in which `--context` is looked up, in order.
    fn searched_files(&self) -> Vec<Vec<PathBuf>> {
        if let Some(path) = &self.kubeconfig {
            return vec![vec![path.clone()]];
        }
        let listed = listed_files(&std::env::var_os("KUBECONFIG").unwrap_or_default());
        if !listed.is_empty() {
            return vec![listed];
        }
        let DefaultFiles { kubectl, local, .. } = DefaultFiles::of_user();
        [kubectl, local].into_iter().filter(|it| it.exists()).map(|it| vec![it]).collect()
    }

    async fn describe(&self, merged: &MergedKubeconfig, is_current: bool) -> KnownContext {
        let id = match merged.recorded_id() {
            Some(id) => Ok(id.to_owned()),
            None if is_current => self.cluster_id().await,
            None => self.request_other_id(merged).await,
        };
        KnownContext {
            name: merged.name().to_owned(),
            server: merged.anonymous_config().map(|it| it.server).unwrap_or_default(),
            is_current,
            is_local: merged.is_local(),
            error: id.as_ref().err().map(|error| format!("{error:#}")),
            cluster_id: id.ok(),
        }
    }

    async fn request_other_id(&self, merged: &MergedKubeconfig) -> Result<String> {
        // A plugin may open a browser or ask for a password, which only the selected context may
        // do.
        if merged.exec_plugin()?.is_some() {
            bail!(
                "the context needs a credential plugin. Run `kontiki contexts --context {}`.",
                merged.name()
            );
        }
        request_id(&self.resolve(merged).await?, OTHER_TIMEOUT).await
    }
}

/// The name of a context that leads to the cluster with this ID. The context `kontiki` is the last
/// choice, because that name means another cluster in each kubeconfig.
pub fn context_for<'a>(contexts: &'a [KnownContext], cluster_id: &str) -> Option<&'a str> {
    let matching = contexts.iter().filter(|it| it.cluster_id.as_deref() == Some(cluster_id));
    matching.map(|it| it.name.as_str()).min_by_key(|name| *name == CONTEXT)
}

async fn request_id(config: &ClientConfig, timeout: Duration) -> Result<String> {
    let request = async {
        let version = ApiClient::new(config)?.get("/version?clusterId=true").await?.json()?;
        match version["clusterId"].as_str() {
            Some(id) => Ok(id.to_owned()),
            None => request_id_of_earlier_release(config).await.context(
                "the server does not report a cluster ID. It is not a Kontiki cluster, or it is a \
                 gateway or proxy in front of an earlier release",
            ),
        }
    };
    let response = tokio::time::timeout(timeout, request).await;
    response.with_context(|| format!("no API server answers at {}", config.endpoint()))?
}

/// Earlier releases only report their ID in the list of replicas, which gateways do not serve.
async fn request_id_of_earlier_release(config: &ClientConfig) -> Result<String> {
    let mut client = grpc::connect(config, ReplicaServiceClient::with_origin).await?;
    let mut lists = grpc::call(client.watch_replicas(WatchReplicasRequest {})).await?;
    let list = lists.message().await.map_err(grpc::status_error)?;
    Ok(list.context("the list of replicas is missing")?.cluster_id)
}
