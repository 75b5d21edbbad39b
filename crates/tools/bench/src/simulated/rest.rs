//! Nodes that are simulated through the REST API, so that they work with any Kubernetes cluster.
//!
//! They register, renew their Leases, and report each pod of one namespace as `Running` and then at
//! once as `Succeeded`. Unlike kubelets, they share one watch, and send no Events.

use std::collections::HashSet;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures::future::{select_all, try_join_all};
use kontiki_apimachinery::time::{rfc3339, rfc3339_micro};
use kontiki_base::clock::SystemClock;
use kontiki_client::api::ApiClient;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep, sleep_until};

use super::pod::{Action, Pod, Reporter};
use super::{machine, pod_capacity};
use crate::load::{self, OWNER_LABEL, json_bytes, send_json, send_with_retries};
use crate::operations::{Worker, workers};
use crate::params::BenchParams;
use crate::progress::wait_for;

const NODES: &str = "/api/v1/nodes";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// A kubelet's defaults.
const RENEWAL_PERIOD: Duration = Duration::from_secs(10);
const LEASE_DURATION_S: u32 = 40;
/// Pod addresses count up from 240.0.0.1.
const FIRST_POD_ADDRESS: u32 = 0xf000_0001;
const WATCH_RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct RestNodes<'a> {
    load: &'a BenchParams,
    n_nodes: usize,
    n_succeeded: AtomicU64,
}

#[derive(Deserialize)]
struct WatchEvent<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    #[serde(borrow)]
    object: &'a RawValue,
}

/// The path of a pod's status, and the patches that start and finish the pod.
type Reports = (String, [Bytes; 2]);

/// Reports that the running pod at `path` has succeeded. Like a kubelet, this reads the pod first.
pub async fn finish_pod(worker: &mut Worker, path: &str) -> Result<()> {
    let response = send_with_retries(worker, "GET", path, Bytes::new()).await?;
    response.check()?;
    let pod: Pod<'_> = serde_json::from_slice(&response.body).context("malformed pod")?;
    let patch = status_patch(&pod, Action::Stop, pod.address())?;
    send_with_retries(worker, "PATCH", &format!("{path}/status"), patch).await?.check()
}

fn status_patch(pod: &Pod<'_>, action: Action, pod_ip: Option<&str>) -> Result<Bytes> {
    let node = pod.node_name();
    let idx = machine::index(node)
        .with_context(|| format!("pod {} is not on a simulated node", pod.name()))?;
    let now = rfc3339(SystemClock::shared().unix_ms());
    let reporter = Reporter { node, address: machine::address(idx), now: &now, with_events: false };
    Ok(reporter.status_patch(pod, action, pod_ip))
}

impl<'a> RestNodes<'a> {
    pub fn new(load: &'a BenchParams, n_nodes: usize) -> Self {
        Self { load, n_nodes, n_succeeded: AtomicU64::default() }
    }

    /// The number of pods whose status `Succeeded` the server has acknowledged.
    pub fn n_succeeded(&self) -> u64 {
        self.n_succeeded.load(Ordering::Relaxed)
    }

    /// Creates the Nodes and their Leases.
    pub async fn register(&self, pods_per_node: usize) -> Result<()> {
        let now_ms = SystemClock::shared().unix_ms();
        let owner = self.load.namespace.clone();
        let lease = move |idx: usize| {
            let name = machine::name(&owner, idx);
            let lease = json!({
                "metadata": { "name": name, "labels": { OWNER_LABEL: owner } },
                "spec": {
                    "holderIdentity": name,
                    "leaseDurationSeconds": LEASE_DURATION_S,
                    "renewTime": rfc3339_micro(now_ms),
                },
            });
            ("POST", LEASES.to_owned(), json_bytes(&lease))
        };
        let owner = self.load.namespace.clone();
        let node = move |idx: usize| {
            let node = machine::node(&owner, idx, pod_capacity(pods_per_node));
            ("POST", NODES.to_owned(), json_bytes(&node))
        };
        load::fill(self.load, 0..self.n_nodes, Arc::new(node)).await?;
        load::fill(self.load, 0..self.n_nodes, Arc::new(lease)).await
    }

    /// Waits until a controller has seen that the nodes are ready, and has removed their taints.
    pub async fn wait_until_schedulable(&self) -> Result<()> {
        let api = ApiClient::new(self.load.client.config())?;
        let n_untainted = || async {
            let mut count = 0;
            api.list(NODES, |node| {
                let is_own = node["metadata"]["labels"][OWNER_LABEL] == self.load.namespace;
                count += u64::from(is_own && node["spec"]["taints"][0].is_null());
            })
            .await?;
            anyhow::Ok(count)
        };
        wait_for("nodes without taints", self.n_nodes as u64, n_untainted).await
    }

    /// Renews the Leases until the future is dropped or a request fails.
    ///
    /// This uses all of the benchmark's connections. With only one, a busy server would delay each
    /// round beyond the grace period, and its controllers would take the nodes for lost.
    pub async fn renew_leases(&self) -> Result<Infallible> {
        let n_workers = self.load.connections.min(self.n_nodes);
        let renewals = (0..n_workers).map(|first| Box::pin(self.renew_share(first, n_workers)));
        select_all(renewals).await.0
    }

    /// Renews the Lease of the node `first`, and of every `step`th node after it.
    async fn renew_share(&self, first: usize, step: usize) -> Result<Infallible> {
        let mut worker = Worker::new(self.load.client.clone());
        let mut round_start = Instant::now();
        loop {
            for idx in (first..self.n_nodes).step_by(step) {
                let offset = RENEWAL_PERIOD.mul_f64(idx as f64 / self.n_nodes as f64);
                sleep_until(round_start + offset).await;
                let path = format!("{LEASES}/{}", machine::name(&self.load.namespace, idx));
                let now = rfc3339_micro(SystemClock::shared().unix_ms());
                let patch = json!({ "spec": { "renewTime": now } });
                send_json(&mut worker, "PATCH", &path, &patch).await?;
            }
            round_start += RENEWAL_PERIOD;
        }
    }

    /// Runs the pods in the benchmark's namespace, until the future is dropped or a request fails.
    pub async fn run_pods(&self) -> Result<Infallible> {
        // The queue has room for all pods, because a server ends a watch that is not read.
        let (sender, receiver) = mpsc::channel(self.load.count);
        let receiver = Mutex::new(receiver);
        let workers = workers(slice::from_ref(&self.load.client), self.load.connections).await?;
        let reporting = try_join_all(workers.into_iter().map(|it| self.report(it, &receiver)));
        let (never, _) = tokio::try_join!(self.watch_bindings(sender), reporting)?;
        Ok(never)
    }

    async fn report(
        &self,
        mut worker: Worker,
        queue: &Mutex<mpsc::Receiver<Reports>>,
    ) -> Result<()> {
        loop {
            let Some((path, patches)) = queue.lock().await.recv().await else {
                return Ok(());
            };
            for patch in patches {
                send_with_retries(&mut worker, "PATCH", &path, patch).await?.check()?;
            }
            self.n_succeeded.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Queues the reports for each pod that is bound to a node.
    async fn watch_bindings(&self, queue: mpsc::Sender<Reports>) -> Result<Infallible> {
        let pods = self.load.path("pods");
        let selector = "spec.nodeName%21%3D,status.phase%3DPending";
        let path = format!("{pods}?watch=true&resourceVersion=0&fieldSelector={selector}");
        // A new watch begins with all pending pods, some of which are queued already.
        let mut seen = HashSet::new();
        loop {
            let mut connection = self.load.client.connect().await?;
            let mut lines = connection.stream(&path).await?;
            while let Some(line) = lines.next_line().await? {
                let event: WatchEvent<'_> =
                    serde_json::from_slice(&line).context("malformed watch event")?;
                if event.kind != "ADDED" {
                    continue;
                }
                let pod: Pod<'_> =
                    serde_json::from_str(event.object.get()).context("malformed pod")?;
                let address = Ipv4Addr::from(FIRST_POD_ADDRESS.wrapping_add(seen.len() as u32));
                if !seen.insert(pod.uid().to_owned()) {
                    continue;
                }
                let address = address.to_string();
                let running = status_patch(&pod, Action::Start, Some(&address))?;
                let succeeded = status_patch(&pod, Action::Stop, Some(&address))?;
                let status = format!("{pods}/{}/status", pod.name());
                if queue.send((status, [running, succeeded])).await.is_err() {
                    bail!("the workers that report statuses have stopped");
                }
            }
            sleep(WATCH_RETRY_DELAY).await;
        }
    }

    /// Deletes the Nodes and their Leases.
    pub async fn remove(&self) -> Result<()> {
        let mut worker = Worker::new(self.load.client.clone());
        for collection in [NODES, LEASES] {
            let path =
                format!("{collection}?labelSelector={OWNER_LABEL}%3D{}", self.load.namespace);
            send_with_retries(&mut worker, "DELETE", &path, Bytes::new()).await?.check()?;
        }
        Ok(())
    }
}
