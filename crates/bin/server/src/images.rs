//! Connects the store of the cluster's images to this replica's consensus and tunnels, and runs its
//! background work.

mod endpoint;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use axum::body::Body;
use http::{Request, Response};
use kontiki_apiserver::ApiServer;
use kontiki_base::clock::SystemClock;
use kontiki_consensus::Consensus;
use kontiki_health::facts::{Images, UnavailableImage};
use kontiki_image_store::{Backups, Cluster, ImageStore, Summary, Unavailable};
use kontiki_replication::Lane;
use kontiki_state::{OpResult, Revision, Snapshot};
use serde_json::Value;

pub(crate) use self::endpoint::handler;
use crate::cluster_settings::LiveSettings;
use crate::local_requests::request_node;
use crate::{setting, ticks};

const PERIOD: Duration = Duration::from_secs(5);

pub(crate) fn new_store(
    settings: &LiveSettings,
    api: &ApiServer,
    consensus: &Consensus,
    backups: Arc<dyn Backups>,
) -> Arc<ImageStore> {
    let is_local = settings.is_local_cluster();
    let replica = Replica { api: api.clone(), consensus: consensus.clone(), is_local };
    Arc::new(ImageStore::new(Arc::new(replica), backups, SystemClock::shared()))
}

/// Runs the upkeep while this replica is the leader, until it is aborted.
pub(crate) async fn run_upkeep(images: Arc<ImageStore>, consensus: Consensus) {
    let mut leadership = consensus.leadership();
    while let Ok(term) = leadership.wait_for(|it| it.is_leader).await.map(|it| it.term) {
        tokio::select! {
            never = images.lead() => match never {},
            _ = leadership.wait_for(|it| !it.is_leader || it.term != term) => {}
        }
    }
}

/// Runs the backups until it is aborted. New settings need not wait for the old destination.
pub(crate) async fn run_backups(images: Arc<ImageStore>, settings: Arc<LiveSettings>) {
    loop {
        let policy = settings.backup_policy();
        tokio::select! {
            never = images.keep_backups(), if policy.is_some() => match never {},
            () = settings.backup_policy_changed(policy.as_ref()) => {}
        }
    }
}

pub(crate) fn facts(images: &ImageStore) -> Images {
    let Summary { n_images, unavailable, single_copies, backup_failures } = images.summary();
    let convert = |Unavailable { image, holders, is_backed_up }| UnavailableImage {
        image,
        holders,
        is_backed_up,
    };
    let unavailable = unavailable.into_iter().map(convert).collect();
    Images { n_images, unavailable, single_copies, backup_failures }
}

struct Replica {
    api: ApiServer,
    consensus: Consensus,
    is_local: bool,
}

#[async_trait]
impl Cluster for Replica {
    fn snapshot(&self) -> Snapshot {
        self.consensus.store().snapshot()
    }

    fn is_local(&self) -> bool {
        self.is_local
    }

    async fn catch_up(&self) -> Result<()> {
        Ok(self.consensus.read_barrier().await?)
    }

    async fn replace(&self, read_at: &Snapshot, name: &str, value: &Value) -> Result<bool> {
        Ok(setting::replace(&self.consensus, read_at, name, value, None).await?)
    }

    async fn remove(&self, read_at: Revision, name: &str) -> Result<bool> {
        let results = self.consensus.propose(setting::removal(name, read_at), Lane::System).await?;
        Ok(results.iter().all(OpResult::is_done))
    }

    async fn request(&self, node: &str, request: Request<Body>) -> Result<Response<Body>> {
        request_node(&self.api, node, request).await
    }

    async fn tick(&self) {
        ticks::next(PERIOD).await;
    }
}
