//! The stage that measures operations in a cluster of applications, at a tenth of the full size and
//! at the full size. The objects that the operations add stay, and are not included in the reported
//! sizes.

use anyhow::Result;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::sampler::{Cost, PAUSE, Sampler, compare};
use super::{Context, PODS_PER_NODE, Rows, objects};
use crate::load::{OWNER_LABEL, json_bytes, send_json};
use crate::operations::Worker;
use crate::params::BenchParams;
use crate::rollout::pod_spec;
use crate::simulated::{Behaviour, Link, wait_until_running};
use crate::workloads::{self, PODS_PER_DEPLOYMENT, Workloads};

const FACTOR: usize = 10;
const POLICIES: usize = 100;
const SERVICES_PER_DEFINITION: usize = 4;
/// The pod whose changes are measured.
const PROBE: &str = "probe";
/// The application that new Services select. It is as small as the first application, whose pods
/// the other operations change. If new Services selected the first application, each such change
/// would affect one Service at the smaller size, and hundreds at the larger.
const APP_OF_NEW_SERVICES: usize = 10;

#[derive(Clone, Copy)]
pub enum Operation {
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

#[derive(Default, Clone, Copy)]
struct Size {
    n_nodes: usize,
    n_apps: usize,
    n_services: usize,
    n_policies: usize,
}

struct Stage<'a> {
    context: &'a Context<'a>,
    workloads: Workloads,
    n_nodes: usize,
}

pub async fn run(context: &Context<'_>, operations: &[(&'static str, Operation)]) -> Result<Rows> {
    let &Context { load, fleet, progress, n_samples, .. } = context;
    let scale = load.scale;
    let n_pods = load.count;
    let n_apps = scale.deployments.unwrap_or(n_pods / PODS_PER_DEPLOYMENT).clamp(1, n_pods);
    let stage = Stage {
        context,
        workloads: Workloads {
            prefix: load.namespace.clone(),
            apps_per_namespace: n_apps,
            n_pods,
            n_apps,
            n_services: scale.services.unwrap_or(n_apps),
            n_policies: scale.policies.unwrap_or(POLICIES),
        },
        n_nodes: scale.nodes.unwrap_or(n_pods.div_ceil(PODS_PER_NODE)),
    };
    fleet.set_behaviour(Behaviour::Complete);
    stage.workloads.create_namespaces(load).await?;
    let small = stage.size(FACTOR);
    let large = stage.size(1);
    progress.phase("building the small cluster", stage.grow(Size::default(), small)).await?;
    let small_costs = stage.measure_all(operations, 0).await?;
    progress.phase("building the large cluster", stage.grow(small, large)).await?;
    let large_costs = stage.measure_all(operations, n_samples).await?;
    let mut rows = Rows::new();
    for (label, size) in [("small", small), ("large", large)] {
        let row = vec![
            ("nodes", size.n_nodes as f64),
            ("pods", stage.workloads.pods_before(size.n_apps) as f64),
            ("deployments", size.n_apps as f64),
            ("services", size.n_services as f64),
            ("policies", size.n_policies as f64),
        ];
        rows.push((label, row));
    }
    for ((label, _), (small, large)) in operations.iter().zip(small_costs.iter().zip(&large_costs))
    {
        rows.push((*label, compare(small, large)));
    }
    Ok(rows)
}

/// Deletes the definitions explicitly. They are cluster-scoped, so deleting a namespace does not
/// remove them.
pub async fn delete_definitions(load: &BenchParams) -> Result<()> {
    let all = objects::DEFINITIONS;
    let path = format!("{all}?labelSelector={OWNER_LABEL}%3D{}", load.namespace);
    send_json(&mut Worker::new(load.client.clone()), "DELETE", &path, &json!({})).await
}

impl Stage<'_> {
    fn size(&self, divisor: usize) -> Size {
        Size {
            n_nodes: self.n_nodes.div_ceil(divisor),
            n_apps: self.workloads.n_apps.div_ceil(divisor),
            n_services: self.workloads.n_services.div_ceil(divisor),
            n_policies: self.workloads.n_policies.div_ceil(divisor),
        }
    }

    async fn grow(&self, from: Size, to: Size) -> Result<()> {
        let &Context { load, fleet, .. } = self.context;
        let workloads = &self.workloads;
        fleet.attach(from.n_nodes..to.n_nodes, Link::Shared).await?;
        let probe = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": PROBE }, "spec": pod_spec(),
        });
        let mut connection = load.client.connect().await?;
        connection.create(&workloads.path(0, "pods"), json_bytes(&probe)).await?;
        workloads.create_deployments(load, from.n_apps..to.n_apps).await?;
        wait_until_running(load, fleet, workloads.pods_before(to.n_apps) + 1).await?;
        workloads.create_services(load, from.n_services..to.n_services).await?;
        workloads.create_policies(load, from.n_policies..to.n_policies).await?;
        for object in [objects::secret, objects::ingress] {
            workloads.create(load, from.n_services..to.n_services, object).await?;
        }
        let [first, end] = [from, to].map(|size| size.n_services / SERVICES_PER_DEFINITION);
        workloads.create(load, first..end, objects::definition).await
    }

    /// Measures each operation, with indexes from `first`.
    async fn measure_all(
        &self,
        operations: &[(&'static str, Operation)],
        first: usize,
    ) -> Result<Vec<Cost>> {
        let &Context { load, progress, n_samples, .. } = self.context;
        let mut sampler = Sampler::new(&load.processes, n_samples).await;
        let mut costs = Vec::new();
        for &(label, operation) in operations {
            let worker = &Mutex::new(Worker::open(load.client.clone()).await?);
            let perform = |idx: usize| self.perform(worker, operation, idx);
            let indexes = first..first + n_samples;
            costs.push(sampler.measure(progress, label, indexes, PAUSE, perform).await?);
        }
        Ok(costs)
    }

    async fn perform(
        &self,
        worker: &Mutex<Worker>,
        operation: Operation,
        idx: usize,
    ) -> Result<()> {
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
                return self.context.fleet.attach(node..node + 1, Link::Shared).await;
            }
        };
        send_json(&mut *worker.lock().await, method, &path, &body).await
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
