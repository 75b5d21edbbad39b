//! The owners with thousands of pods: DaemonSets, a Job and a StatefulSet. An owner costs nothing
//! while its pods do not change. So the Job's pods finish one after another during the rollouts,
//! and pods of the other owners are deleted and replaced.

use std::future::ready;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use futures::{StreamExt as _, stream};
use kontiki_client::json::text;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use super::{DEFAULT_COUNT, read};
use crate::load::{create_namespace, get_json, send_json};
use crate::operations::Worker;
use crate::owners::{Kind, Owner};
use crate::params::BenchParams;
use crate::report::Row;
use crate::simulated::{node_name, rest};

const DAEMON_SETS: usize = 3;
const JOB_PODS: usize = 10_000;
const STATEFUL_PODS: usize = 5000;
/// The most changes of one kind that are in flight. A slow cluster must not lower their rate.
const CONCURRENT_CHANGES: usize = 32;
/// The step from one deleted pod to the next. A prime spreads the deletions over all pods.
const STRIDE: usize = 7901;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct LargeOwners<'a> {
    load: &'a BenchParams,
    n_nodes: usize,
    daemon_sets: Vec<Owner>,
    job: Owner,
    n_job_pods: usize,
    stateful_set: Owner,
    n_stateful_pods: usize,
    n_finished: AtomicU64,
    n_deleted: AtomicU64,
    /// Connections that no change is using.
    idle_workers: Mutex<Vec<Worker>>,
}

/// A change of one pod.
enum Change<'a> {
    /// The pod of the Job with this name succeeds.
    Finish(&'a str),
    /// The pod of this owner that matches the field selector is deleted.
    Delete(&'a Owner, String),
}

impl<'a> LargeOwners<'a> {
    pub fn new(load: &'a BenchParams, n_nodes: usize) -> Self {
        let scale = load.scale;
        let owner = |kind, suffix: &str, name: String| Owner {
            kind,
            namespace: format!("{}-{suffix}", load.namespace),
            name,
            fleet: load.namespace.clone(),
        };
        let daemon_set = |idx| owner(Kind::DaemonSet, "system", format!("agent-{idx}"));
        let in_proportion = |size| load.in_proportion(size, DEFAULT_COUNT);
        Self {
            load,
            n_nodes,
            daemon_sets: (0..scale.daemon_sets.unwrap_or(DAEMON_SETS)).map(daemon_set).collect(),
            job: owner(Kind::Job, "batch", "render".to_owned()),
            n_job_pods: scale.job_pods.unwrap_or(in_proportion(JOB_PODS)),
            stateful_set: owner(Kind::StatefulSet, "data", "shard".to_owned()),
            n_stateful_pods: scale.stateful_pods.unwrap_or(in_proportion(STATEFUL_PODS)),
            n_finished: AtomicU64::default(),
            n_deleted: AtomicU64::default(),
            idle_workers: Mutex::default(),
        }
    }

    /// The namespace of the DaemonSets.
    pub fn add_on_namespace(&self) -> String {
        format!("{}-system", self.load.namespace)
    }

    pub fn namespaces(&self) -> [String; 3] {
        [self.add_on_namespace(), self.job.namespace.clone(), self.stateful_set.namespace.clone()]
    }

    pub fn n_pods(&self) -> usize {
        self.daemon_sets.len() * self.n_nodes + self.n_job_pods + self.n_stateful_pods
    }

    pub fn size(&self) -> Row {
        vec![
            ("daemonSets", self.daemon_sets.len() as f64),
            ("jobPods", self.n_job_pods as f64),
            ("statefulPods", self.n_stateful_pods as f64),
        ]
    }

    /// The number of pods that were deleted so far. Their owners have to start as many.
    pub fn n_deleted(&self) -> u64 {
        read(&self.n_deleted)
    }

    pub async fn create(&self) -> Result<()> {
        for namespace in self.namespaces() {
            create_namespace(self.load, &namespace).await?;
        }
        let worker = &mut Worker::new(self.load.client.clone());
        for daemon_set in &self.daemon_sets {
            daemon_set.create(worker, self.n_nodes, self.n_nodes).await?;
        }
        for (owner, n_pods) in
            [(&self.job, self.n_job_pods), (&self.stateful_set, self.n_stateful_pods)]
        {
            if n_pods > 0 {
                owner.create(worker, n_pods, n_pods).await?;
            }
        }
        Ok(())
    }

    pub async fn running_job_pods(&self) -> Result<Vec<String>> {
        self.job.running_pods(&self.load.client, self.n_job_pods).await
    }

    /// Finishes all of `job_pods` evenly over `duration`. Each second, also deletes a pod of the
    /// StatefulSet and a pod of a DaemonSet. Returns the first failure.
    pub async fn churn(&self, job_pods: &[String], duration: Duration) -> Option<String> {
        let finishes = job_pods.iter().map(|name| Change::Finish(name)).collect();
        let mut deletions = Vec::new();
        for second in 0..duration.as_secs() as usize {
            if let Some(ordinal) = (second * STRIDE).checked_rem(self.n_stateful_pods) {
                let selector = format!("metadata.name%3D{}-{ordinal}", self.stateful_set.name);
                deletions.push(Change::Delete(&self.stateful_set, selector));
            }
            if let Some(idx) = second.checked_rem(self.daemon_sets.len()) {
                let node = node_name(&self.load.namespace, second * STRIDE % self.n_nodes);
                let selector = format!("spec.nodeName%3D{node}");
                deletions.push(Change::Delete(&self.daemon_sets[idx], selector));
            }
        }
        let (finishing, deleting) =
            tokio::join!(self.spread(finishes, duration), self.spread(deletions, duration));
        finishing.or(deleting)
    }

    /// Makes the changes at even intervals over `duration`. Returns the first failure.
    async fn spread(&self, changes: Vec<Change<'_>>, duration: Duration) -> Option<String> {
        let started = Instant::now();
        let changes = &changes;
        let make = |idx: usize| async move {
            sleep_until(started + duration.mul_f64(idx as f64 / changes.len() as f64)).await;
            let idle = self.idle_workers.lock().pop();
            let mut worker = idle.unwrap_or_else(|| Worker::new(self.load.client.clone()));
            let made = self.make(&mut worker, &changes[idx]).await;
            self.idle_workers.lock().push(worker);
            Some(format!("failed to change a pod of a large owner: {:#}", made.err()?))
        };
        stream::iter(0..changes.len())
            .map(make)
            .buffer_unordered(CONCURRENT_CHANGES)
            .fold(None, |first, failure| ready(first.or(failure)))
            .await
    }

    async fn make(&self, worker: &mut Worker, change: &Change<'_>) -> Result<()> {
        match change {
            Change::Finish(name) => {
                rest::finish_pod(worker, &format!("{}/{name}", self.job.pods_path())).await?;
                self.n_finished.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
            Change::Delete(owner, selector) => self.delete_pod(worker, owner, selector).await,
        }
    }

    /// Does nothing if the selected pod is still being replaced after an earlier deletion.
    async fn delete_pod(&self, worker: &mut Worker, owner: &Owner, selector: &str) -> Result<()> {
        let path = format!("{}&fieldSelector={selector}", owner.own_pods_path());
        let list = get_json(worker, &path).await?;
        let pod = &list["items"][0];
        let metadata = &pod["metadata"];
        if pod["status"]["phase"] != "Running" || !metadata["deletionTimestamp"].is_null() {
            return Ok(());
        }
        let path = format!("{}/{}", owner.pods_path(), text(&metadata["name"]));
        send_json(worker, "DELETE", &path, &json!({ "gracePeriodSeconds": 30 })).await?;
        self.n_deleted.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Reports the changes, once the Job has counted all finished pods or has counted none for
    /// `patience`.
    pub async fn row(&self, patience: Duration) -> Result<Row> {
        let n_finished = read(&self.n_finished);
        let worker = &mut Worker::new(self.load.client.clone());
        let mut n_counted = 0;
        let mut counted_at = Instant::now();
        while n_counted < n_finished && counted_at.elapsed() < patience {
            sleep(POLL_INTERVAL).await;
            let job = get_json(worker, &self.job.path()).await?;
            let n_succeeded = job["status"]["succeeded"].as_u64().unwrap_or_default();
            if n_succeeded > n_counted {
                n_counted = n_succeeded;
                counted_at = Instant::now();
            }
        }
        Ok(vec![
            ("finishedJobPods", n_finished as f64),
            ("countedJobPods", n_counted as f64),
            ("deletedPods", self.n_deleted() as f64),
        ])
    }
}
