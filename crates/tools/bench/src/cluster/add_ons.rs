//! The watches of the add-ons that run on each node: a network plugin, a log shipper and a storage
//! driver. Each add-on has a ServiceAccount, and all of these are in one namespace, as they are in
//! `kube-system`.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use kontiki_client::https::Client;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::read;
use crate::informer::streaming::{Informer, SharedConnection, Totals, pods_of_node};
use crate::load::{OWNER_LABEL, json_bytes, send_with_retries};
use crate::operations::Worker;
use crate::params::BenchParams;
use crate::replicas::Replicas;
use crate::report::Results;
use crate::simulated::node_name;
use crate::task::Task;

const ADD_ONS: [&str; 3] = ["network", "logs", "storage"];
/// A node's watches, each with the index of its add-on. Further watches repeat this list.
const WATCHES: [(usize, Subject); 6] = [
    (0, Subject::PodsOfNode),
    (0, Subject::Node),
    (1, Subject::PodsOfNode),
    (1, Subject::Namespaces),
    (2, Subject::CsiNode),
    (2, Subject::Settings),
];
const WATCHES_PER_CONNECTION: usize = 60;
/// How many watches receive their initial events at the same time during the set-up.
const CONCURRENT_STARTS: usize = 64;
/// The wait for watches ends if none has opened for this long. It exceeds client-go's longest
/// back-off, so that each refused watch has tried again.
const PATIENCE: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Longer than any run, so that no token has to be renewed.
const TOKEN_LIFETIME_S: u64 = 7 * 24 * 3600;
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const SETTINGS: &str = "settings";

#[derive(Clone, Copy)]
enum Subject {
    PodsOfNode,
    Node,
    Namespaces,
    CsiNode,
    /// One ConfigMap, which all nodes watch.
    Settings,
}

pub struct AddOns<'a> {
    load: &'a BenchParams,
    /// The ClusterRole and the ClusterRoleBinding have this name too.
    namespace: String,
    servers: Vec<Client>,
    n_nodes: usize,
    watches_per_node: usize,
    watches_per_connection: usize,
    totals: Arc<Totals>,
}

/// The outcome of a wait for watches.
pub struct Opened {
    /// When the last watch opened, or the wait was given up.
    pub ended_at: Instant,
    pub n_missing: u64,
}

impl<'a> AddOns<'a> {
    pub fn new(
        load: &'a BenchParams,
        replicas: &Replicas,
        n_nodes: usize,
        namespace: String,
    ) -> Self {
        let scale = load.scale;
        Self {
            load,
            namespace,
            servers: replicas.clients(),
            n_nodes,
            watches_per_node: scale.watches_per_node.unwrap_or(WATCHES.len()),
            watches_per_connection: scale.watches_per_connection.unwrap_or(WATCHES_PER_CONNECTION),
            totals: Arc::new(Totals::new(replicas.all().len())),
        }
    }

    pub fn n_watches(&self) -> usize {
        self.n_nodes.saturating_mul(self.watches_per_node)
    }

    pub fn n_connections(&self) -> usize {
        self.n_nodes.div_ceil(self.watches_per_connection).saturating_mul(self.watches_per_node)
    }

    pub fn n_open(&self) -> u64 {
        self.totals.n_open.iter().map(read).sum()
    }

    pub fn n_relists(&self) -> u64 {
        read(&self.totals.counters.n_relists)
    }

    /// The figures so far, for a progress message.
    pub fn figures(&self) -> String {
        let mut text = format!(
            "{} watches of nodes, {} refusals, {} relists",
            self.n_open(),
            read(&self.totals.counters.n_refused),
            self.n_relists(),
        );
        if let Some(error) = &*self.totals.last_error.lock() {
            text += &format!("; a watch's last error: {error}");
        }
        text
    }

    /// Adds the row of the watches, and a note if some of them have never been served.
    pub fn report(&self, mut results: Results) -> Results {
        let counters = &self.totals.counters;
        let n_watches = self.n_watches() as u64;
        let n_synced = read(&counters.n_synced);
        if n_synced < n_watches {
            results = results.with_note(format!(
                "The cluster served only {n_synced} of the nodes' {n_watches} watches."
            ));
        }
        let row = vec![
            ("open", self.n_open() as f64),
            ("neverServed", (n_watches - n_synced) as f64),
            ("refusals", read(&counters.n_refused) as f64),
            ("relists", self.n_relists() as f64),
            ("events", read(&counters.n_events) as f64),
        ];
        results.with("watches of nodes", row)
    }

    /// Starts the watches, which run until the tasks are dropped. A cluster that refuses some of
    /// them can still be measured, so that is no error.
    pub async fn start(&self) -> Result<Vec<Task>> {
        if self.n_watches() == 0 {
            return Ok(Vec::new());
        }
        let clients = self.grant_access().await?;
        let starting = Arc::new(Semaphore::new(CONCURRENT_STARTS));
        let mut tasks = Vec::new();
        for first in (0..self.n_nodes).step_by(self.watches_per_connection) {
            let end = self.n_nodes.min(first + self.watches_per_connection);
            let group = first / self.watches_per_connection;
            for slot in 0..self.watches_per_node {
                let (add_on, subject) = WATCHES[slot % WATCHES.len()];
                // Each replica gets an equal share of each kind of watch.
                let servers = Arc::clone(&clients[add_on]);
                let connection = Arc::new(SharedConnection::new(servers, group + slot));
                for node in first..end {
                    let selection = self.selection(subject, node);
                    let totals = Arc::clone(&self.totals);
                    let informer = Informer::new(Arc::clone(&connection), selection, totals);
                    let permit = Arc::clone(&starting).acquire_owned().await?;
                    tasks.push(Task::spawn(informer.run(permit)));
                }
            }
        }
        wait_until_open(self.n_watches() as u64, || self.n_open()).await;
        Ok(tasks)
    }

    /// Waits until `n_watches` are open at replicas other than `endpoint`, or no more of them open.
    pub async fn wait_until_moved_from(&self, endpoint: &str, n_watches: u64) -> Opened {
        let n_elsewhere = || {
            let all = self.servers.iter().zip(&self.totals.n_open);
            let others = all.filter(|(server, _)| server.config().endpoint() != endpoint);
            others.map(|(_, n_open)| read(n_open)).sum::<u64>()
        };
        wait_until_open(n_watches, n_elsewhere).await
    }

    fn selection(&self, subject: Subject, node: usize) -> String {
        let node = node_name(&self.load.namespace, node);
        let by_name =
            |path: &str, name: &str| format!("{path}?fieldSelector=metadata.name%3D{name}&");
        match subject {
            Subject::PodsOfNode => pods_of_node(&node),
            Subject::Node => by_name("/api/v1/nodes", &node),
            Subject::Namespaces => "/api/v1/namespaces?".to_owned(),
            Subject::CsiNode => by_name("/apis/storage.k8s.io/v1/csinodes", &node),
            Subject::Settings => by_name(&self.path("configmaps"), SETTINGS),
        }
    }

    fn path(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.namespace)
    }

    /// Creates the ServiceAccounts and their role. Returns each add-on's clients of all replicas.
    async fn grant_access(&self) -> Result<Vec<Arc<[Client]>>> {
        let mut connection = self.load.client.connect().await?;
        for (path, object) in self.objects() {
            connection.create(&path, json_bytes(&object)).await?;
        }
        let request = json_bytes(&json!({ "spec": { "expirationSeconds": TOKEN_LIFETIME_S } }));
        let mut clients = Vec::new();
        for add_on in ADD_ONS {
            let path = format!("{}/{add_on}/token", self.path("serviceaccounts"));
            let response = connection.send("POST", &path, request.clone()).await?.json()?;
            let token = response["status"]["token"].as_str().context("no token was issued")?;
            let with_token = |server: &Client| Client::new(server.config().with_token(token));
            clients.push(self.servers.iter().map(with_token).collect::<Result<Arc<[_]>>>()?);
        }
        Ok(clients)
    }

    /// The add-ons' objects, each with the path of its collection.
    fn objects(&self) -> Vec<(String, Value)> {
        let namespace = &self.namespace;
        let metadata = json!({ "name": namespace, "labels": { OWNER_LABEL: self.load.namespace } });
        let verbs = ["list", "watch"];
        let resources = ["pods", "nodes", "namespaces", "configmaps"];
        let role = json!({
            "metadata": metadata,
            "rules": [
                { "apiGroups": [""], "resources": resources, "verbs": verbs },
                { "apiGroups": ["storage.k8s.io"], "resources": ["csinodes"], "verbs": verbs },
            ],
        });
        let subjects = ADD_ONS
            .map(|name| json!({ "kind": "ServiceAccount", "namespace": namespace, "name": name }));
        let binding = json!({
            "metadata": metadata,
            "roleRef": { "kind": "ClusterRole", "name": namespace },
            "subjects": subjects,
        });
        let settings = json!({ "metadata": { "name": SETTINGS }, "data": { "logLevel": "info" } });
        let mut objects = vec![
            (format!("{RBAC}/clusterroles"), role),
            (format!("{RBAC}/clusterrolebindings"), binding),
            (self.path("configmaps"), settings),
        ];
        for name in ADD_ONS {
            objects.push((self.path("serviceaccounts"), json!({ "metadata": { "name": name } })));
        }
        objects
    }

    /// Deletes the role and its binding, unless they are to be kept. They are cluster-scoped, so
    /// deleting the namespace does not remove them.
    pub async fn revoke_access(&self) -> Result<()> {
        if self.load.keeps_objects {
            return Ok(());
        }
        let owner = &self.load.namespace;
        let mut worker = Worker::new(self.load.client.clone());
        for resource in ["clusterrolebindings", "clusterroles"] {
            let path = format!("{RBAC}/{resource}?labelSelector={OWNER_LABEL}%3D{owner}");
            send_with_retries(&mut worker, "DELETE", &path, Bytes::new()).await?.check()?;
        }
        Ok(())
    }
}

/// Waits until `n_open` has reached `target`, or has not exceeded its maximum for `PATIENCE`.
async fn wait_until_open(target: u64, n_open: impl Fn() -> u64) -> Opened {
    let mut most = n_open();
    let mut last_opened_at = Instant::now();
    while most < target && last_opened_at.elapsed() < PATIENCE {
        sleep(POLL_INTERVAL).await;
        let now = n_open();
        if now > most {
            most = now;
            last_opened_at = Instant::now();
        }
    }
    Opened { ended_at: Instant::now(), n_missing: target.saturating_sub(most) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn wait_for_refused_watches_ends_after_the_last_progress() {
        let started = Instant::now();
        let opened = wait_until_open(10, || started.elapsed().as_secs().min(3)).await;
        assert_eq!(opened.n_missing, 7);
        assert_eq!(opened.ended_at - started, Duration::from_secs(3) + PATIENCE);
        assert_eq!(wait_until_open(10, || 10).await.n_missing, 0);
    }
}
