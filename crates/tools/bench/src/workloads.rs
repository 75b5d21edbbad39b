//! The applications of a realistic cluster: Deployments that differ in size and spec, their
//! Services and NetworkPolicies. Each object is a function of its index, and the first objects of
//! each kind only refer to the first applications.

use std::ops::Range;
use std::sync::Arc;

use anyhow::Result;
use serde_json::{Value, json};

use crate::load::{self, json_bytes};
use crate::params::BenchParams;

/// The relative sizes of ten consecutive Deployments.
const WEIGHTS: [usize; 10] = [2, 20, 3, 8, 50, 3, 14, 5, 35, 10];
/// The average size of a Deployment, unless their number is given.
pub const PODS_PER_DEPLOYMENT: usize = 15;
/// The pods of a team may reach each other despite NetworkPolicies.
const APPS_PER_TEAM: usize = 10;
/// A label of the pods that a Service selects.
pub const EXPOSED_LABEL: &str = "exposed";
/// The ConfigMap in each namespace that some of its pods use.
const CONFIG_MAP: &str = "settings";

#[derive(Debug, Clone)]
pub struct Workloads {
    /// The start of the names of the namespaces.
    pub prefix: String,
    pub apps_per_namespace: usize,
    /// At least one for each application.
    pub n_pods: usize,
    /// The number of Deployments; at least one.
    pub n_apps: usize,
    pub n_services: usize,
    pub n_policies: usize,
}

impl Workloads {
    pub fn namespaces(&self) -> Vec<String> {
        (0..self.n_apps).step_by(self.apps_per_namespace).map(|app| self.namespace(app)).collect()
    }

    pub fn namespace(&self, app: usize) -> String {
        format!("{}-{}", self.prefix, app / self.apps_per_namespace)
    }

    /// The number of pods of all applications before this one.
    pub fn pods_before(&self, app: usize) -> usize {
        let weight_before = |app: usize| {
            let n_rounds = app / WEIGHTS.len();
            let n_more = app % WEIGHTS.len();
            n_rounds * WEIGHTS.iter().sum::<usize>() + WEIGHTS[..n_more].iter().sum::<usize>()
        };
        app + (self.n_pods - self.n_apps) * weight_before(app) / weight_before(self.n_apps)
    }

    pub fn replicas(&self, app: usize) -> usize {
        self.pods_before(app + 1) - self.pods_before(app)
    }

    pub fn deployment_path(&self, app: usize) -> String {
        format!("{}/{}", self.deployments_path(app), name(app))
    }

    fn deployments_path(&self, app: usize) -> String {
        let namespace = self.namespace(app);
        format!("/apis/apps/v1/namespaces/{namespace}/deployments")
    }

    /// The collection path of a core resource in the namespace of an application.
    pub fn path(&self, app: usize, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.namespace(app))
    }

    pub async fn create_namespaces(&self, load: &BenchParams) -> Result<()> {
        let config_map = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": CONFIG_MAP },
            "data": { "LOG_LEVEL": "info", "TRACING_ENDPOINT": "collector.tracing.svc:4317" },
        });
        let mut connection = load.client.connect().await?;
        for namespace in self.namespaces() {
            load::create_namespace(load, &namespace).await?;
            let path = format!("/api/v1/namespaces/{namespace}/configmaps");
            connection.create(&path, json_bytes(&config_map)).await?;
        }
        Ok(())
    }

    pub async fn create_deployments(&self, load: &BenchParams, apps: Range<usize>) -> Result<()> {
        let object = |this: &Self, app| (this.deployments_path(app), this.deployment(app));
        self.create(load, apps, object).await
    }

    pub async fn create_services(&self, load: &BenchParams, range: Range<usize>) -> Result<()> {
        self.create(load, range, Self::service).await
    }

    pub async fn create_policies(&self, load: &BenchParams, range: Range<usize>) -> Result<()> {
        self.create(load, range, Self::policy).await
    }

    /// `object` returns the path of a collection and the object for it.
    pub async fn create(
        &self,
        load: &BenchParams,
        range: Range<usize>,
        object: fn(&Self, usize) -> (String, Value),
    ) -> Result<()> {
        let this = self.clone();
        let request = move |idx| {
            let (path, object) = object(&this, idx);
            ("POST", path, json_bytes(&object))
        };
        load::fill(load, range, Arc::new(request)).await
    }

    fn deployment(&self, app: usize) -> Value {
        let mut labels = labels(app);
        if app < self.n_services {
            labels[EXPOSED_LABEL] = "true".into();
        }
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": { "name": name(app), "labels": labels },
            "spec": {
                "replicas": self.replicas(app),
                // Old ReplicaSets would pile up for hours, and look like a leak.
                "revisionHistoryLimit": 0,
                "selector": { "matchLabels": { "app": name(app) } },
                "template": {
                    "metadata": { "labels": labels, "annotations": { "prometheus.io/port": "9090" } },
                    "spec": pod_spec(app),
                },
            },
        })
    }

    /// The path of the collection, and the Service with this index. Any index is valid.
    pub fn service(&self, idx: usize) -> (String, Value) {
        let app = idx % self.n_apps;
        let service = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": { "name": format!("service-{idx}"), "labels": labels(app) },
            "spec": {
                "selector": { "app": name(app) },
                "ports": [{ "name": "http", "port": 80, "targetPort": "http" }],
            },
        });
        (self.path(app, "services"), service)
    }

    /// A NetworkPolicy that admits an application's team and one more application. For every second
    /// policy, the latter is in another namespace.
    fn policy(&self, idx: usize) -> (String, Value) {
        // The offset varies the sizes of the chosen applications.
        let app = (idx * self.n_apps / self.n_policies + idx % WEIGHTS.len()) % self.n_apps;
        let distance = if idx.is_multiple_of(2) { 1 } else { self.apps_per_namespace };
        let caller = (app + distance) % self.n_apps;
        let namespace = json!({ "kubernetes.io/metadata.name": self.namespace(caller) });
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": { "name": format!("policy-{idx}") },
            "spec": {
                "podSelector": { "matchLabels": { "app": name(app) } },
                "ingress": [{
                    "from": [
                        { "podSelector": { "matchLabels": { "team": labels(app)["team"] } } },
                        {
                            "namespaceSelector": { "matchLabels": namespace },
                            "podSelector": { "matchLabels": { "app": name(caller) } },
                        },
                    ],
                    "ports": [{ "port": "http" }],
                }],
            },
        });
        let namespace = self.namespace(app);
        let path = format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/networkpolicies");
        (path, policy)
    }
}

fn name(app: usize) -> String {
    format!("app-{app}")
}

pub fn labels(app: usize) -> Value {
    json!({ "app": name(app), "team": format!("team-{}", app / APPS_PER_TEAM) })
}

pub fn ports(app: usize) -> Value {
    json!([{ "name": "http", "containerPort": 8000 + app % 100 }])
}

/// A small pod without an owner.
pub fn standalone_pod(name: &str, app: usize) -> Value {
    let cpu = format!("{}m", 10 + app % 490);
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name, "labels": labels(app) },
        "spec": {
            "terminationGracePeriodSeconds": 0,
            "containers": [{
                "name": "main",
                "image": format!("registry.example/bench/app-{app}:1.0.0"),
                "resources": { "requests": { "cpu": cpu, "memory": "64Mi" } },
            }],
        },
    })
}

/// Image, variables, port and resources differ among applications. Some have a sidecar, volumes, or
/// spread over zones.
fn pod_spec(app: usize) -> Value {
    let variable = |idx: usize| {
        let value = format!("{:x}", (app * 31 + idx + 1).wrapping_mul(0x9e37_79b9));
        json!({ "name": format!("SETTING_{idx}"), "value": value })
    };
    let memory = format!("{}Mi", 64 << (app % 4));
    let mut containers = vec![json!({
        "name": "main",
        "image": format!("registry.example/bench/{}:1.{}.0", name(app), app % 17),
        "env": (0..2 + app % 11).map(variable).collect::<Vec<_>>(),
        "ports": ports(app),
        "resources": {
            "requests": { "cpu": format!("{}m", 50 * (1 + app % 7)), "memory": memory },
            "limits": { "memory": memory },
        },
        "readinessProbe": { "httpGet": { "path": "/ready", "port": "http" } },
    })];
    let mut spec = json!({});
    if app.is_multiple_of(3) {
        containers[0]["volumeMounts"] = json!([{ "name": "settings", "mountPath": "/etc/app" }]);
        spec["volumes"] = json!([{ "name": "settings", "configMap": { "name": CONFIG_MAP } }]);
    }
    if app % 7 == 1 {
        containers.push(json!({
            "name": "proxy",
            "image": "registry.example/bench/proxy:2.4.1",
            "resources": { "requests": { "cpu": "20m", "memory": "32Mi" } },
        }));
    }
    if app % 13 == 2 {
        spec["topologySpreadConstraints"] = json!([{
            "maxSkew": 1,
            "topologyKey": "topology.kubernetes.io/zone",
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": { "matchLabels": { "app": name(app) } },
        }]);
    }
    spec["containers"] = containers.into();
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployments_add_up_to_the_number_of_pods() {
        for (n_pods, n_apps, n_namespaces) in [(150_000, 10_000, 100), (101, 101, 2), (7, 1, 1)] {
            let workloads = Workloads {
                prefix: "bench".into(),
                apps_per_namespace: 100,
                n_pods,
                n_apps,
                n_services: 0,
                n_policies: 0,
            };
            let sizes: Vec<usize> = (0..n_apps).map(|app| workloads.replicas(app)).collect();
            assert_eq!(sizes.iter().sum::<usize>(), n_pods);
            assert!(!sizes.contains(&0));
            assert_eq!(workloads.namespaces().len(), n_namespaces);
        }
    }
}
