//! Finds work that grows with the cluster: measures the cost of single operations at a tenth of the
//! full size and at the full size, and reports the ratio.
//!
//! All objects are in one namespace, which is the worst case. The CPU time is the sum over all
//! servers. It includes an operation's background work, and excludes the servers' idle usage. Idle
//! usage is measured before and after each kind of operation, because the set-up leaves work
//! behind, such as compactions. The nodes do not subscribe to the network feed. The objects that
//! the operations add stay, and are not included in the reported sizes.

mod objects;

use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::load::{OWNER_LABEL, json_bytes, send_with_retries};
use crate::operations::Worker;
use crate::params::{Bench, BenchParams};
use crate::progress::Progress;
use crate::replicas::Replicas;
use crate::report::{Results, percentile};
use crate::rollout::pod_spec;
use crate::simulated::{Behaviour, Fleet, Link, wait_until_running};
use crate::workloads::{self, PODS_PER_DEPLOYMENT, Workloads};

/// `--count` is the number of pods at the larger size.
pub const BENCH: Bench =
    Bench::new("growth", 30_000, |load| Box::pin(run_bench(load))).with_own_nodes();

const FACTOR: usize = 10;
const PODS_PER_NODE: usize = 30;
const POLICIES: usize = 100;
const SERVICES_PER_DEFINITION: usize = 4;
const SAMPLES: usize = 200;
/// The pause after each operation. It is longer than the servers' delays for handling several
/// changes together.
const PAUSE: Duration = Duration::from_millis(60);
/// The pod whose changes are measured.
const PROBE: &str = "probe";
/// The application that new Services select. It is as small as the first application, whose pods
/// the other operations change. If new Services selected the first application, each such change
/// would affect one Service at the smaller size, and hundreds at the larger.
const APP_OF_NEW_SERVICES: usize = 10;

#[derive(Clone, Copy)]
enum Operation {
    /// A change that no Service or NetworkPolicy cares about.
    AnnotatePod,
    /// The pod joins or leaves a Service, and the pods that a NetworkPolicy selects and admits.
    RelabelPod,
    ScaleDeployment,
    CreateEvent,
    CreateService,
    RegisterNode,
    Create(fn(&Workloads, usize) -> (String, Value)),
}

/// Operations that add objects come last, so that they do not affect the others.
const OPERATIONS: [(&str, Operation); 9] = [
    ("pod's annotation", Operation::AnnotatePod),
    ("pod's labels", Operation::RelabelPod),
    ("Deployment's scale", Operation::ScaleDeployment),
    ("new Event", Operation::CreateEvent),
    ("new Service", Operation::CreateService),
    ("new node", Operation::RegisterNode),
    ("new Secret", Operation::Create(objects::secret)),
    ("new Ingress", Operation::Create(objects::ingress)),
    ("new CRD", Operation::Create(objects::definition)),
];

#[derive(Default, Clone, Copy)]
struct Size {
    n_nodes: usize,
    n_apps: usize,
    n_services: usize,
    n_policies: usize,
}

/// The cost of one operation, in milliseconds.
#[derive(Debug)]
struct Cost {
    cpu_ms: f64,
    /// The CPU time that idle servers use during one operation. It is not part of `cpu_ms`.
    idle_ms: f64,
    p50_ms: f64,
}

struct Growth<'a> {
    load: &'a BenchParams,
    workloads: Workloads,
    fleet: Fleet,
    n_nodes: usize,
    n_samples: usize,
}

async fn run_bench(load: &BenchParams) -> Result<Results> {
    load.processes.check()?;
    let scale = load.scale;
    let n_pods = load.count;
    let n_apps = scale.deployments.unwrap_or(n_pods / PODS_PER_DEPLOYMENT).clamp(1, n_pods);
    let n_nodes = scale.nodes.unwrap_or(n_pods.div_ceil(PODS_PER_NODE));
    let replicas = Replicas::discover(&load.client).await?;
    let growth = Growth {
        load,
        workloads: Workloads {
            prefix: load.namespace.clone(),
            apps_per_namespace: n_apps,
            n_pods,
            n_apps,
            n_services: scale.services.unwrap_or(n_apps),
            n_policies: scale.policies.unwrap_or(POLICIES),
        },
        fleet: Fleet::new(load, &replicas, n_pods.div_ceil(n_nodes))?,
        n_nodes,
        n_samples: scale.samples.unwrap_or(SAMPLES),
    };
    let progress = Progress::new(|| growth.fleet.figures());
    let results = growth.run(&progress).await;
    let deleted = growth.delete_definitions().await;
    let results = results.and_then(|results| deleted.map(|()| results));
    growth.fleet.finish(load, &progress, &growth.workloads.namespaces(), results).await
}

impl Growth<'_> {
    async fn run(&self, progress: &Progress<'_>) -> Result<Results> {
        self.fleet.set_behaviour(Behaviour::Complete);
        self.workloads.create_namespaces(self.load).await?;
        let small = self.size(FACTOR);
        let large = self.size(1);
        let meter = self.load.processes.meter();
        progress.phase("building the small cluster", self.grow(Size::default(), small)).await?;
        let small_costs = self.measure_all(progress, 0).await?;
        progress.phase("building the large cluster", self.grow(small, large)).await?;
        let large_costs = self.measure_all(progress, self.n_samples).await?;
        let mut results = meter.finish(2 * OPERATIONS.len() * self.n_samples);
        for (label, size) in [("small", small), ("large", large)] {
            let row = vec![
                ("nodes", size.n_nodes as f64),
                ("pods", self.workloads.pods_before(size.n_apps) as f64),
                ("deployments", size.n_apps as f64),
                ("services", size.n_services as f64),
                ("policies", size.n_policies as f64),
            ];
            results = results.with(label, row);
        }
        // The kernel reports CPU time in steps of 10 ms, so a smaller cost is indistinguishable
        // from zero.
        let resolution_ms = 10.0 / self.n_samples as f64;
        for ((label, _), (small, large)) in
            OPERATIONS.iter().zip(small_costs.iter().zip(&large_costs))
        {
            let cpu_ratio = large.cpu_ms.max(resolution_ms) / small.cpu_ms.max(resolution_ms);
            let row = vec![
                ("smallCpuMs", small.cpu_ms),
                ("largeCpuMs", large.cpu_ms),
                ("cpuRatio", cpu_ratio),
                ("smallP50Ms", small.p50_ms),
                ("largeP50Ms", large.p50_ms),
                ("p50Ratio", large.p50_ms / small.p50_ms),
                ("largeIdleMs", large.idle_ms),
            ];
            results = results.with(*label, row);
        }
        Ok(results)
    }

    fn size(&self, divisor: usize) -> Size {
        Size {
            n_nodes: self.n_nodes.div_ceil(divisor),
            n_apps: self.workloads.n_apps.div_ceil(divisor),
            n_services: self.workloads.n_services.div_ceil(divisor),
            n_policies: self.workloads.n_policies.div_ceil(divisor),
        }
    }

    async fn grow(&self, from: Size, to: Size) -> Result<()> {
        let load = self.load;
        let workloads = &self.workloads;
        self.fleet.attach(from.n_nodes..to.n_nodes, Link::Shared).await?;
        let probe = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": PROBE }, "spec": pod_spec(),
        });
        let mut connection = load.client.connect().await?;
        connection.create(&workloads.path(0, "pods"), json_bytes(&probe)).await?;
        workloads.create_deployments(load, from.n_apps..to.n_apps).await?;
        wait_until_running(load, &self.fleet, workloads.pods_before(to.n_apps) + 1).await?;
        workloads.create_services(load, from.n_services..to.n_services).await?;
        workloads.create_policies(load, from.n_policies..to.n_policies).await?;
        for object in [objects::secret, objects::ingress] {
            workloads.create(load, from.n_services..to.n_services, object).await?;
        }
        let [first, end] = [from, to].map(|size| size.n_services / SERVICES_PER_DEFINITION);
        workloads.create(load, first..end, objects::definition).await?;
        load.processes.wait_until_quiet().await;
        Ok(())
    }

    /// Deletes the definitions explicitly. They are cluster-scoped, so deleting a namespace does
    /// not remove them.
    async fn delete_definitions(&self) -> Result<()> {
        if self.load.keeps_objects {
            return Ok(());
        }
        let all = objects::DEFINITIONS;
        let owner = &self.workloads.prefix;
        let path = format!("{all}?labelSelector={OWNER_LABEL}%3D{owner}");
        let mut worker = Worker::open(self.load.client.clone()).await?;
        send_with_retries(&mut worker, "DELETE", &path, json_bytes(&json!({}))).await?.check()
    }

    /// Measures each operation, with indexes from `first`.
    async fn measure_all(&self, progress: &Progress<'_>, first: usize) -> Result<Vec<Cost>> {
        let mut idle_share = self.idle_share().await;
        let mut costs = Vec::new();
        for (label, operation) in OPERATIONS {
            let measuring = self.measure(operation, first, &mut idle_share);
            let cost = progress.phase(&format!("measuring: {label}"), measuring).await?;
            progress.print(&format!(
                "{label}: {:.3} ms of CPU time, p50 {:.3} ms",
                cost.cpu_ms, cost.p50_ms
            ));
            costs.push(cost);
        }
        Ok(costs)
    }

    /// The share of a core that the servers use while nothing happens.
    async fn idle_share(&self) -> f64 {
        let processes = &self.load.processes;
        let started = Instant::now();
        let before = processes.server_cpu();
        sleep(PAUSE * self.n_samples as u32 / 2).await;
        processes.server_cpu().saturating_sub(before).div_duration_f64(started.elapsed())
    }

    /// Measures one operation. `idle_share` holds the idle usage before the measurement, and is
    /// updated to the usage after it.
    async fn measure(
        &self,
        operation: Operation,
        first: usize,
        idle_share: &mut f64,
    ) -> Result<Cost> {
        let processes = &self.load.processes;
        let mut worker = Worker::open(self.load.client.clone()).await?;
        let started = Instant::now();
        let before = processes.server_cpu();
        let mut latencies = Vec::new();
        for idx in first..first + self.n_samples {
            let sent = Instant::now();
            self.perform(&mut worker, operation, idx).await?;
            latencies.push(sent.elapsed());
            sleep(PAUSE).await;
        }
        processes.wait_until_quiet().await;
        let used = processes.server_cpu().saturating_sub(before);
        let elapsed = started.elapsed();
        let earlier_share = std::mem::replace(idle_share, self.idle_share().await);
        let idle = elapsed.mul_f64(earlier_share.midpoint(*idle_share));
        let ms_each = |time: Duration| time.as_secs_f64() * 1e3 / self.n_samples as f64;
        latencies.sort_unstable();
        Ok(Cost {
            cpu_ms: ms_each(used.saturating_sub(idle)),
            idle_ms: ms_each(idle),
            p50_ms: percentile(&latencies, 50).unwrap_or_default().as_secs_f64() * 1e3,
        })
    }

    async fn perform(&self, worker: &mut Worker, operation: Operation, idx: usize) -> Result<()> {
        let workloads = &self.workloads;
        let probe = format!("{}/{PROBE}", workloads.path(0, "pods"));
        let (method, path, body) = match operation {
            Operation::AnnotatePod => {
                let annotations = json!({ "kontiki.io/sample": idx.to_string() });
                ("PATCH", probe, json!({ "metadata": { "annotations": annotations } }))
            }
            Operation::RelabelPod => {
                let labels = if idx.is_multiple_of(2) { workloads::labels(0) } else { Value::Null };
                ("PATCH", probe, json!({ "metadata": { "labels": labels } }))
            }
            Operation::ScaleDeployment => {
                let replicas = workloads.replicas(0) + usize::from(idx.is_multiple_of(2));
                ("PATCH", workloads.deployment_path(0), json!({ "spec": { "replicas": replicas } }))
            }
            Operation::CreateEvent => ("POST", workloads.path(0, "events"), self.event(idx)),
            Operation::CreateService => {
                // A Service selects the application at its index modulo the number of applications.
                // That application has to exist at both sizes.
                let app = APP_OF_NEW_SERVICES.min(self.size(FACTOR).n_apps - 1);
                let (path, service) =
                    workloads.service((workloads.n_services + idx) * workloads.n_apps + app);
                ("POST", path, service)
            }
            Operation::Create(object) => {
                let (path, object) = object(workloads, workloads.n_services + idx);
                ("POST", path, object)
            }
            Operation::RegisterNode => {
                let node = self.n_nodes + idx;
                return self.fleet.attach(node..node + 1, Link::Shared).await;
            }
        };
        send_with_retries(worker, method, &path, json_bytes(&body)).await?.check()
    }

    fn event(&self, idx: usize) -> Value {
        let namespace = self.workloads.namespace(0);
        json!({
            "apiVersion": "v1", "kind": "Event", "metadata": { "name": format!("{PROBE}.{idx}") },
            "involvedObject": { "apiVersion": "v1", "kind": "Pod", "namespace": namespace, "name": PROBE },
            "type": "Normal", "reason": "Sampled", "message": "A sample of the growth benchmark",
        })
    }
}
