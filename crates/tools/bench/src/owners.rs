//! Owners of many equal pods: a Job, a DaemonSet, a StatefulSet or a ReplicaSet.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kontiki_client::https::Client;
use kontiki_client::json::text;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::load::{OWNER_LABEL, json_bytes, send_with_retries};
use crate::operations::Worker;

/// The longest wait for the next running pod of an owner.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Job,
    DaemonSet,
    StatefulSet,
    ReplicaSet,
}

pub struct Owner {
    pub kind: Kind,
    pub namespace: String,
    pub name: String,
    /// The value of [`OWNER_LABEL`] on the simulated nodes. The pods only run on these nodes.
    pub fleet: String,
}

impl Owner {
    fn collection_path(&self) -> String {
        let (group, resource) = match self.kind {
            Kind::Job => ("batch", "jobs"),
            Kind::DaemonSet => ("apps", "daemonsets"),
            Kind::StatefulSet => ("apps", "statefulsets"),
            Kind::ReplicaSet => ("apps", "replicasets"),
        };
        format!("/apis/{group}/v1/namespaces/{}/{resource}", self.namespace)
    }

    pub fn path(&self) -> String {
        format!("{}/{}", self.collection_path(), self.name)
    }

    /// The path of all pods in the owner's namespace.
    pub fn pods_path(&self) -> String {
        format!("/api/v1/namespaces/{}/pods", self.namespace)
    }

    /// The path and query that select the owner's pods.
    pub fn own_pods_path(&self) -> String {
        format!("{}?labelSelector=app%3D{}", self.pods_path(), self.name)
    }

    /// Creates the owner with `n_pods` running pods, or with one on each node for a DaemonSet. A
    /// Job is complete after `n_completions`.
    pub async fn create(
        &self,
        worker: &mut Worker,
        n_pods: usize,
        n_completions: usize,
    ) -> Result<()> {
        let labels = json!({ "app": self.name });
        let selector = json!({ "matchLabels": labels });
        let mut template = json!({ "metadata": { "labels": labels }, "spec": self.pod_spec() });
        let mut spec = match self.kind {
            Kind::Job => {
                template["spec"]["restartPolicy"] = "Never".into();
                json!({ "parallelism": n_pods, "completions": n_completions })
            }
            Kind::DaemonSet => json!({ "selector": selector }),
            Kind::StatefulSet => {
                self.create_headless_service(worker).await?;
                json!({
                    "selector": selector, "replicas": n_pods,
                    "serviceName": self.name, "podManagementPolicy": "Parallel",
                })
            }
            Kind::ReplicaSet => json!({ "selector": selector, "replicas": n_pods }),
        };
        spec["template"] = template;
        let owner = json_bytes(&json!({ "metadata": { "name": self.name }, "spec": spec }));
        send_with_retries(worker, "POST", &self.collection_path(), owner).await?.check_created()
    }

    async fn create_headless_service(&self, worker: &mut Worker) -> Result<()> {
        let service = json!({
            "metadata": { "name": self.name },
            "spec": {
                "clusterIP": "None", "selector": { "app": self.name },
                "ports": [{ "name": "peer", "port": 7000 }],
            },
        });
        let path = format!("/api/v1/namespaces/{}/services", self.namespace);
        send_with_retries(worker, "POST", &path, json_bytes(&service)).await?.check_created()
    }

    fn pod_spec(&self) -> Value {
        let node_name = json!({ "fieldRef": { "fieldPath": "spec.nodeName" } });
        json!({
            "nodeSelector": { OWNER_LABEL: self.fleet },
            "containers": [{
                "name": "main",
                "image": format!("registry.example/bench/{}:1.0.0", self.name),
                "args": ["--config", "/etc/app/config.yaml"],
                "env": [
                    { "name": "LOG_LEVEL", "value": "info" },
                    { "name": "NODE_NAME", "valueFrom": node_name },
                ],
                "resources": {
                    "requests": { "cpu": "100m", "memory": "128Mi" },
                    "limits": { "memory": "128Mi" },
                },
            }],
        })
    }

    /// The names of `n_pods` running pods. They are read from a watch, because a list of all of
    /// them can exceed the client's limit for a response.
    pub async fn running_pods(&self, client: &Client, n_pods: usize) -> Result<Vec<String>> {
        let path = self.own_pods_path() + "&fieldSelector=status.phase%3DRunning&watch=true";
        let mut connection = client.connect().await?;
        let mut lines = connection.stream(&path).await?;
        let mut names = Vec::new();
        while names.len() < n_pods {
            let line = timeout(STALL_TIMEOUT, lines.next_line()).await.with_context(|| {
                format!("only {} of the {n_pods} pods of {} run", names.len(), self.name)
            })?;
            let event: Value = serde_json::from_slice(&line?.context("the watch of pods ended")?)?;
            ensure!(event["type"] != "ERROR", "the watch of pods failed: {}", event["object"]);
            if event["type"] == "ADDED" {
                names.push(text(&event["object"]["metadata"]["name"]).to_owned());
            }
        }
        Ok(names)
    }
}
