//! Measures how long it takes until all nodes know that an endpoint was removed. It uses canaries:
//! standalone pods that join an application's Service, and are then deleted or fail their probe.
//! Removing the pods of Deployments instead would start replacements, and so change the rate of pod
//! starts.

use std::convert::Infallible;
use std::future::ready;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::{StreamExt as _, stream};
use kontiki_client::json::text;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Cluster;
use crate::load::send_json;
use crate::operations::Worker;
use crate::rollout::pod_spec;
use crate::simulated::{CANARY_LABEL, Change, FAILING_LABEL, SAMPLE_TIMEOUT, node_name};
use crate::workloads;

const CANARIES_PER_SECOND: u32 = 2;
/// The most canaries that can exist at once. Each canary waits twice: for its endpoint to be added,
/// and for it to be removed. Each wait lasts at most `SAMPLE_TIMEOUT`.
const MAX_CANARIES: usize = 2 * (SAMPLE_TIMEOUT.as_secs() as usize) * CANARIES_PER_SECOND as usize;
/// The step from one canary's application to the next. A prime spreads the canaries over all
/// applications and namespaces.
const STRIDE: usize = 7907;
const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices";
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Cluster<'_> {
    /// Keeps starting canaries while the benchmark's rollouts run. Returns the first failure.
    pub(super) async fn sample_removals(&self) -> Option<String> {
        if self.workloads.n_services == 0 {
            return None;
        }
        let started = Instant::now();
        let canary = |idx: u32| async move {
            sleep_until(started + Duration::from_secs(idx.into()) / CANARIES_PER_SECOND).await;
            let error = self.run_canary(idx as usize).await.err()?;
            Some(format!("failed to measure a removal: {error:#}"))
        };
        stream::iter(0..self.duration.as_secs() as u32 * CANARIES_PER_SECOND)
            .map(canary)
            .buffer_unordered(MAX_CANARIES)
            .fold(None, |first, failure| ready(first.or(failure)))
            .await
    }

    async fn run_canary(&self, idx: usize) -> Result<()> {
        let workloads = &self.workloads;
        let propagation = self.fleet.propagation();
        let app = idx * STRIDE % workloads.n_services.min(workloads.n_apps);
        let address = propagation.sampled_address();
        let name = format!("canary-{idx}");
        let mut labels = workloads::labels(app);
        let mut spec = pod_spec();
        labels[CANARY_LABEL] = address.to_string().into();
        spec["nodeName"] = node_name(&self.load.namespace, idx % self.n_nodes).into();
        spec["containers"][0]["ports"] = workloads::ports(app);
        let pod = json!({ "metadata": { "name": name, "labels": labels }, "spec": spec });
        let pods = workloads.path(app, "pods");
        let worker = &mut Worker::new(self.load.client.clone());
        let path = format!("{pods}/{name}");

        let added = propagation.begin(address, Change::Ready);
        send_json(worker, "POST", &pods, &pod).await?;
        if let Ok(Ok(())) = timeout(SAMPLE_TIMEOUT, added).await {
            let change = if idx.is_multiple_of(2) { Change::Deletion } else { Change::FailedProbe };
            let removed = propagation.begin(address, change);
            if change == Change::Deletion {
                send_json(worker, "DELETE", &path, &json!({ "gracePeriodSeconds": 30 })).await?;
                propagation.pod_stored(address);
            } else {
                let patch = json!({ "metadata": { "labels": { FAILING_LABEL: "" } } });
                send_json(worker, "PATCH", &path, &patch).await?;
            }
            // A sample that times out is counted as missed.
            let _ = timeout(SAMPLE_TIMEOUT, removed).await;
        }
        send_json(worker, "DELETE", &path, &json!({ "gracePeriodSeconds": 0 })).await
    }

    /// Watches EndpointSlices, and records when the change of each measured endpoint was stored.
    /// Runs until the future is dropped.
    pub(super) async fn follow_slices(&self) -> Infallible {
        loop {
            let Err(error) = self.watch_slices().await;
            eprintln!("restarting the watch of EndpointSlices: {error:#}");
            sleep(RETRY_DELAY).await;
        }
    }

    async fn watch_slices(&self) -> Result<Infallible> {
        let list = self.load.client.get(&format!("{SLICES}?limit=1")).await?.json()?;
        let revision = text(&list["metadata"]["resourceVersion"]);
        let path = format!("{SLICES}?watch=true&resourceVersion={revision}");
        let mut connection = self.load.client.connect().await?;
        let mut lines = connection.stream(&path).await?;
        loop {
            let line = lines.next_line().await?.context("the server ended the watch")?;
            self.fleet.propagation().slice_stored(str::from_utf8(&line)?);
        }
    }
}
