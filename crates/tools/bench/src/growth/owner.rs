//! The stage that measures one more pod of an owner, among few and among many pods of that owner.
//! An operation lasts until the new pod runs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::sampler::{Cost, PAUSE, Sampler, compare};
use super::{Context, DEFAULT_COUNT, PODS_PER_NODE, Rows};
use crate::load::{create_namespace, send_json};
use crate::operations::Worker;
use crate::owners::{Kind, Owner};
use crate::simulated::{Behaviour, Link, rest, wait_until_running};

const PODS: usize = 20_000;
const FACTOR: usize = 20;
const START_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

struct Stage<'a> {
    context: &'a Context<'a>,
    label: &'static str,
    owner: Owner,
    worker: Mutex<Worker>,
}

pub async fn run(context: &Context<'_>, label: &'static str, kind: Kind) -> Result<Rows> {
    let load = context.load;
    let n_samples = context.n_samples;
    let n_wanted = load.scale.owner_pods.unwrap_or(load.in_proportion(PODS, DEFAULT_COUNT));
    let n_small = n_wanted.div_ceil(FACTOR);
    // The operations at the smaller size add pods.
    let n_large = n_wanted.max(n_small + n_samples);
    let owner = Owner {
        kind,
        namespace: context.namespace.to_owned(),
        name: "owner".to_owned(),
        fleet: load.namespace.clone(),
    };
    let worker = Mutex::new(Worker::new(load.client.clone()));
    let stage = Stage { context, label, owner, worker };

    let building = async {
        create_namespace(load, context.namespace).await?;
        context.fleet.attach(0..stage.n_nodes(n_small), Link::Shared).await?;
        let n_completions = n_large + 2 * n_samples;
        stage.owner.create(&mut *stage.worker.lock().await, n_small, n_completions).await
    };
    context.fleet.set_behaviour(Behaviour::WithoutEvents);
    context.progress.phase(&format!("creating the small {kind:?}"), building).await?;
    let small = stage.measure(n_small).await?;

    context.fleet.set_behaviour(Behaviour::WithoutEvents);
    let growing = stage.grow(n_small, n_large);
    context.progress.phase(&format!("enlarging the {kind:?}"), growing).await?;
    let large = stage.measure(n_large).await?;

    let mut row = compare(&small, &large);
    row.extend([("smallPods", n_small as f64), ("largePods", n_large as f64)]);
    Ok(vec![(label, row)])
}

impl Stage<'_> {
    /// The number of nodes for an owner with `n_pods`.
    fn n_nodes(&self, n_pods: usize) -> usize {
        match self.owner.kind {
            Kind::DaemonSet => n_pods,
            _ => (n_pods + self.context.n_samples).div_ceil(PODS_PER_NODE),
        }
    }

    async fn grow(&self, n_small: usize, n_large: usize) -> Result<()> {
        let first_node = match self.owner.kind {
            Kind::DaemonSet => n_small + self.context.n_samples,
            _ => self.n_nodes(n_small),
        };
        self.context.fleet.attach(first_node..self.n_nodes(n_large), Link::Shared).await?;
        self.scale(n_large).await
    }

    /// Sets the number of running pods. A DaemonSet follows the number of nodes instead.
    async fn scale(&self, n_pods: usize) -> Result<()> {
        let spec = match self.owner.kind {
            Kind::DaemonSet => return Ok(()),
            Kind::Job => json!({ "parallelism": n_pods }),
            Kind::StatefulSet | Kind::ReplicaSet => json!({ "replicas": n_pods }),
        };
        let mut worker = self.worker.lock().await;
        send_json(&mut worker, "PATCH", &self.owner.path(), &json!({ "spec": spec })).await
    }

    /// Waits until the owner has `n_pods` running pods, and measures the cost of one more.
    async fn measure(&self, n_pods: usize) -> Result<Cost> {
        let &Context { load, fleet, progress, n_samples, .. } = self.context;
        progress.phase("starting pods", wait_until_running(load, fleet, n_pods)).await?;
        let job_pods = match self.owner.kind {
            Kind::Job => self.owner.running_pods(&load.client, n_samples.min(n_pods)).await?,
            _ => Vec::new(),
        };
        // Each operation on a Job finishes one of the pods that ran before the first operation.
        let n_samples = if job_pods.is_empty() { n_samples } else { job_pods.len() };
        fleet.set_behaviour(Behaviour::Complete);
        let mut sampler = Sampler::new(&load.processes, n_samples).await;
        let job_pods = &job_pods;
        let perform = |idx: usize| self.add_pod(n_pods + idx, job_pods.get(idx));
        sampler.measure(progress, self.label, 0..n_samples, PAUSE, perform).await
    }

    /// Makes the owner start another pod, and waits until it runs. `n_pods` were started before.
    async fn add_pod(&self, n_pods: usize, job_pod: Option<&String>) -> Result<()> {
        let fleet = self.context.fleet;
        let n_started = || fleet.counters().n_started.load(Ordering::Relaxed);
        let n_before = n_started();
        if let Some(name) = job_pod {
            let path = format!("{}/{name}", self.owner.pods_path());
            rest::finish_pod(&mut *self.worker.lock().await, &path).await?;
        } else if self.owner.kind == Kind::DaemonSet {
            fleet.attach(n_pods..n_pods + 1, Link::Shared).await?;
        } else {
            self.scale(n_pods + 1).await?;
        }
        let starting = async {
            while n_started() == n_before {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(START_TIMEOUT, starting).await.context("timed out waiting for the new pod")
    }
}
