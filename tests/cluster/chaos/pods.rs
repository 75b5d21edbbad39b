//! Pod churn during faults. Each pod must run exactly once, on the node that the API reports, and
//! vanish only when deleted.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_client::https::Connection;
use kontiki_tests::{eventually, eventually_within};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::clients::random_client;
use super::node;
use super::replicas::ReplicaClients;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const PATH: &str = "/api/v1/namespaces/default/pods";
const LABEL: &str = "chaos-pods";
const ON_HOLLOW_NODES: usize = 12;
const ON_THE_REAL_NODE: usize = 4;
const TOTAL_PODS: usize = ON_HOLLOW_NODES + ON_THE_REAL_NODE;
/// Pods deleted before each fault.
const CHURNED: usize = 3;
/// The real node always keeps some pods that were not deleted.
const _: () = assert!(CHURNED < ON_THE_REAL_NODE);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for querying all nodes. The first query of a node takes a second.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the pods may take to settle.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A pod that is expected to keep running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    name: String,
    pub node: String,
    /// The engine's id of its container.
    pub container: String,
}

/// Pods by uid.
pub type Pods = BTreeMap<String, Pod>;

fn deployment(name: &str, replicas: usize, mut spec: Value) -> Value {
    spec["terminationGracePeriodSeconds"] = 1.into();
    spec["containers"] = json!([{ "name": "main", "image": "kontiki-sample:v1" }]);
    let labels = json!({ LABEL: name });
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": { "name": name },
        "spec": {
            "replicas": replicas,
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": spec },
        },
    })
}

/// Creates one Deployment for the hollow nodes and one for the real node.
pub async fn create(clients: &ReplicaClients) {
    // Hollow nodes have no pod network.
    let hollow = json!({ "hostNetwork": true, "nodeSelector": { "kontiki.io/hollow": "true" } });
    let real = json!({ "nodeSelector": { "kubernetes.io/hostname": node::NAME } });
    for deployment in
        [deployment("hollow", ON_HOLLOW_NODES, hollow), deployment("real", ON_THE_REAL_NODE, real)]
    {
        let body = deployment.to_string().into();
        let code = send(clients, "POST", DEPLOYMENTS, body).await;
        assert_eq!(code, Some(201), "{deployment}");
    }
}

/// Sends one request to any replica, and returns the status code.
pub async fn send(clients: &ReplicaClients, method: &str, path: &str, body: Bytes) -> Option<u16> {
    let send = async {
        let mut connection = random_client(clients).connect().await.ok()?;
        let response = connection.send(method, path, body).await.ok()?;
        Some(response.code)
    };
    timeout(REQUEST_TIMEOUT, send).await.ok()?
}

/// Retries until the object exists.
pub async fn create_object(clients: &ReplicaClients, path: &str, object: &Value) {
    eventually(&format!("{} is created in {path}", object["metadata"]["name"]), || async {
        let code = send(clients, "POST", path, object.to_string().into()).await?;
        matches!(code, 201 | 409).then_some(())
    })
    .await;
}

async fn delete(clients: &ReplicaClients, pod: &Pod) {
    let path = format!("{PATH}/{}", pod.name);
    eventually("a pod is deleted", || async {
        let code = send(clients, "DELETE", &path, "{}".into()).await?;
        matches!(code, 200 | 202 | 404).then_some(())
    })
    .await;
}

/// Deletes random pods, so that their replacements start during the fault.
pub async fn churn(clients: &ReplicaClients, pods: &mut Pods) {
    for _ in 0..CHURNED {
        let idx = SystemRandom.below(pods.len() as u64) as usize;
        let uid = pods.keys().nth(idx).unwrap().clone();
        delete(clients, &pods.remove(&uid).unwrap()).await;
    }
}

/// Deletes a node's pods. Containers that are killed repeatedly restart with growing backoff; their
/// replacements do not.
pub async fn recreate(clients: &ReplicaClients, pods: &mut Pods, node: &str) {
    for pod in pods.values().filter(|pod| pod.node == node) {
        delete(clients, pod).await;
    }
    pods.retain(|_, pod| pod.node != node);
}

/// Waits until exactly the desired pods run. Panics if one runs twice or on the wrong node.
pub async fn settle(clients: &ReplicaClients, nodes: &[String]) -> Pods {
    let what = "every pod runs once, where the API says";
    eventually_within(TIMEOUT, what, || async {
        tokio::time::sleep(POLL_INTERVAL).await;
        timeout(OBSERVE_TIMEOUT, observe(clients, nodes)).await.ok()?
    })
    .await
}

/// Compares the API's pods with what the nodes run. Returns `None` until they have settled.
async fn observe(clients: &ReplicaClients, nodes: &[String]) -> Option<Pods> {
    let mut api = random_client(clients).connect().await.ok()?;
    let list = get(&mut api, &format!("{PATH}?labelSelector={LABEL}")).await?;
    let list = list["items"].as_array()?.iter();
    let pods: Pods = list.map(settled).collect::<Option<_>>()?;
    let mut running_pods = 0;
    for node in nodes {
        let path = format!("/api/v1/nodes/{node}/proxy/stats/summary");
        let summary = get(&mut api, &path).await?;
        let all = summary["pods"].as_array()?.iter();
        for running in all.filter(|pod| pod["podRef"]["namespace"] == "default") {
            // A pod that the API does not list is still terminating.
            let pod = pods.get(running["podRef"]["uid"].as_str()?)?;
            let containers = running["containers"].as_array()?.len();
            assert_eq!((&pod.node, containers), (node, 1), "{pod:?}: {running}");
            running_pods += 1;
        }
    }
    (pods.len() == TOTAL_PODS && running_pods == TOTAL_PODS).then_some(pods)
}

async fn get(api: &mut Connection, path: &str) -> Option<Value> {
    let response = api.send("GET", path, Bytes::new()).await.ok()?;
    response.json().ok()
}

/// Returns the pod with its UID if it is ready and not terminating.
fn settled(pod: &Value) -> Option<(String, Pod)> {
    let metadata = &pod["metadata"];
    let container = &pod["status"]["containerStatuses"][0];
    let is_settled = metadata["deletionTimestamp"].is_null() && container["ready"] == true;
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let found = Pod {
        name: text(&metadata["name"])?,
        node: text(&pod["spec"]["nodeName"])?,
        container: text(&container["containerID"])?,
    };
    is_settled.then_some((text(&metadata["uid"])?, found))
}
