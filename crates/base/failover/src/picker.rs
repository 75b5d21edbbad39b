//! Orders the replicas by how likely they are to be serving.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_proto::cluster::WatchReplicasResponse;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};

use crate::Failure;
use crate::members::Members;

/// How long a replica that has failed is tried after all others.
const FAILURE_MEMORY: Duration = Duration::from_secs(30);

/// Chooses replicas for one client.
#[derive(Debug, Default)]
pub struct ReplicaPicker {
    /// Endpoints from the configuration. They are always tried, because they may lead through a
    /// load balancer or NAT.
    configured: Vec<String>,
    file: Option<PathBuf>,
    state: Mutex<State>,
    /// The `authorization` header of a client that has no certificate.
    pub(crate) authorization: Option<MetadataValue<Ascii>>,
    /// Consecutive connections that were dropped because the replica stopped sending.
    pub(crate) n_silent: AtomicU32,
}

#[derive(Debug, Default)]
struct State {
    members: Members,
    /// Whether the file holds `members`.
    is_saved: bool,
    /// Members that the leader reports as not serving.
    not_serving: BTreeSet<String>,
    /// The time of each endpoint's last failure.
    failures: BTreeMap<String, Instant>,
    preferred: Option<String>,
}

/// The picker of an agent, a gateway or a joining replica, which remembers the members in its data
/// directory.
pub fn replica_picker(configured: &[String], data_dir: &Path) -> Arc<ReplicaPicker> {
    Arc::new(ReplicaPicker::new(configured.to_vec()).with_file(data_dir.join("replicas.json")))
}

impl ReplicaPicker {
    /// Starts with the given `host:port` endpoints, and keeps discovered members in memory only.
    pub fn new(configured: Vec<String>) -> Self {
        Self { configured, ..Self::default() }
    }

    /// Reads the members from a file, and keeps it up to date.
    pub fn with_file(mut self, path: PathBuf) -> Self {
        let state = self.state.get_mut();
        (state.members, state.is_saved) = (Members::load(&path), true);
        self.file = Some(path);
        self
    }

    /// Authenticates with this `authorization` header.
    pub fn with_authorization(self, authorization: Option<MetadataValue<Ascii>>) -> Self {
        Self { authorization, ..self }
    }

    /// Tries this endpoint first until it fails.
    pub fn prefer(&self, endpoint: &str) {
        let mut state = self.state.lock();
        state.failures.remove(endpoint);
        state.preferred = Some(endpoint.to_owned());
    }

    /// Tries this endpoint last for a while.
    pub fn report_failure(&self, endpoint: &str) {
        let mut state = self.state.lock();
        state.preferred.take_if(|preferred| preferred == endpoint);
        state.failures.insert(endpoint.to_owned(), Instant::now());
    }

    /// All endpoints, the most promising first. Equally good ones are shuffled, so that clients
    /// spread over the replicas.
    pub fn candidates(&self) -> Vec<String> {
        let mut state = self.state.lock();
        state.failures.retain(|_, time| time.elapsed() < FAILURE_MEMORY);
        let members = &state.members.endpoints;
        let all: BTreeSet<&String> = members.iter().chain(&self.configured).collect();
        let mut all: Vec<String> = all.into_iter().cloned().collect();
        all.sort_by_cached_key(|endpoint| {
            (
                state.failures.get(endpoint).copied(),
                state.preferred.as_ref() != Some(endpoint),
                state.not_serving.contains(endpoint) || !members.contains(endpoint),
                SystemRandom.bits(),
            )
        });
        all
    }

    /// Updates the members from a response that has no generation: a join response, or one from a
    /// replica that does not support `WatchReplicas`.
    pub fn set_members(&self, endpoints: &[String]) {
        if endpoints.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        let members = Members { endpoints: endpoints.to_vec(), ..state.members.clone() };
        self.replace(&mut state, members);
    }

    /// Updates the members from a replica's list, unless a restore or a recovery has superseded
    /// that replica.
    pub(crate) fn accept(&self, list: &WatchReplicasResponse) -> Result<(), Failure> {
        let mut state = self.state.lock();
        let cached = &state.members;
        if cached.cluster_id == list.cluster_id && cached.generation > list.generation {
            return Err(Failure::Superseded(self.file.clone()));
        }
        let replicas = list.replicas.iter();
        let not_serving = replicas.clone().filter(|replica| !replica.serving);
        state.not_serving = not_serving.map(|replica| replica.api_endpoint.clone()).collect();
        let members = Members {
            cluster_id: list.cluster_id.clone(),
            generation: list.generation,
            endpoints: replicas.map(|replica| replica.api_endpoint.clone()).collect(),
        };
        self.replace(&mut state, members);
        Ok(())
    }

    /// Saves the members if they are new, or if the last attempt to save them has failed.
    fn replace(&self, state: &mut State, mut members: Members) {
        members.endpoints.sort();
        let is_new = state.members != members;
        state.members = members;
        if !is_new && state.is_saved {
            return;
        }
        let Some(path) = &self.file else {
            return;
        };
        let saved = state.members.save(path);
        state.is_saved = saved.is_ok();
        if let (Err(error), true) = (saved, is_new) {
            tracing::warn!(%error, path = %path.display(), "failed to save the list of replicas");
        }
    }
}
