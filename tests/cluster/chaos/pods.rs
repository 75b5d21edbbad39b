//! Pods that come and go while faults happen. Each runs once, on the node that the API says, and none is gone that nobody deleted.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kontiki::https::Connection;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_tests::{eventually, eventually_within};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::clients::any;
use super::node;
use super::replicas::Known;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const PATH: &str = "/api/v1/namespaces/default/pods";
/// By which they are known.
const LABEL: &str = "chaos-pods";
const ON_HOLLOW_NODES: usize = 12;
const ON_THE_REAL_NODE: usize = 4;
const N_PODS: usize = ON_HOLLOW_NODES + ON_THE_REAL_NODE;
/// Deleted before each fault.
const STIRRED: usize = 3;
/// Some of each node's are always left as they were.
const _: () = assert!(STIRRED < ON_THE_REAL_NODE);
/// For one answer.
const ANSWER: Duration = Duration::from_secs(10);
/// For a look at everything. A node that is asked for the first time takes a second.
const LOOK: Duration = Duration::from_secs(30);
/// Between two looks.
const PERIOD: Duration = Duration::from_millis(200);
/// How long all may take to come to rest.
const PATIENCE: Duration = Duration::from_secs(120);

/// A pod that is to be there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    name: String,
    pub node: String,
    /// The engine's id of its container.
    pub container: String,
}

/// Pods by uid.
pub type Pods = BTreeMap<String, Pod>;

fn deployment(name: &str, n_pods: usize, mut spec: Value) -> Value {
    spec["terminationGracePeriodSeconds"] = 1.into();
    spec["containers"] = json!([{ "name": "main", "image": "kontiki-sample:v1" }]);
    let labels = json!({ LABEL: name });
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": { "name": name },
        "spec": {
            "replicas": n_pods,
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": spec },
        },
    })
}

/// Makes them.
pub async fn create(known: &Known) {
    // Hollow nodes have no network for pods of their own.
    let hollow = json!({ "hostNetwork": true, "nodeSelector": { "kontiki.io/hollow": "true" } });
    let real = json!({ "nodeSelector": { "kubernetes.io/hostname": node::NAME } });
    for deployment in [
        deployment("hollow", ON_HOLLOW_NODES, hollow),
        deployment("real", ON_THE_REAL_NODE, real),
    ] {
        let body = deployment.to_string().into();
        let code = send(known, "POST", DEPLOYMENTS, body).await;
        assert_eq!(code, Some(201), "{deployment}");
    }
}

/// Sends one request to any replica, and returns the status code.
pub async fn send(known: &Known, method: &str, path: &str, body: Bytes) -> Option<u16> {
    let send = async {
        let mut connection = any(known).connect().await.ok()?;
        let answer = connection.send(method, path, body).await.ok()?;
        Some(answer.code)
    };
    timeout(ANSWER, send).await.ok()?
}

/// Deletes a pod.
async fn delete(known: &Known, pod: &Pod) {
    let path = format!("{PATH}/{}", pod.name);
    eventually("a pod is deleted", || async {
        let code = send(known, "DELETE", &path, "{}".into()).await?;
        matches!(code, 200 | 202 | 404).then_some(())
    })
    .await;
}

/// Deletes some, so that others are to take their places while something goes wrong.
pub async fn stir(known: &Known, pods: &mut Pods) {
    for _ in 0..STIRRED {
        let idx = SystemRandom.below(pods.len() as u64) as usize;
        let uid = pods.keys().nth(idx).unwrap().clone();
        delete(known, &pods.remove(&uid).unwrap()).await;
    }
}

/// Deletes those of a node. Containers that end again and again are started ever later, others in their places are not.
pub async fn renew(known: &Known, pods: &mut Pods, node: &str) {
    for pod in pods.values().filter(|pod| pod.node == node) {
        delete(known, pod).await;
    }
    pods.retain(|_, pod| pod.node != node);
}

/// Waits until all that are wanted run and nothing else does; panics where one runs that must not.
pub async fn at_rest(known: &Known, nodes: &[String]) -> Pods {
    let what = "every pod runs once, where the API says";
    eventually_within(PATIENCE, what, || async {
        tokio::time::sleep(PERIOD).await;
        timeout(LOOK, look(known, nodes)).await.ok()?
    })
    .await
}

/// The pods, by the API and by those who run them; none while there is still something to do.
async fn look(known: &Known, nodes: &[String]) -> Option<Pods> {
    let mut api = any(known).connect().await.ok()?;
    let list = get(&mut api, &format!("{PATH}?labelSelector={LABEL}")).await?;
    let list = list["items"].as_array()?.iter();
    let pods: Pods = list.map(settled).collect::<Option<_>>()?;
    let mut n_running = 0;
    for node in nodes {
        let path = format!("/api/v1/nodes/{node}/proxy/stats/summary");
        let summary = get(&mut api, &path).await?;
        let all = summary["pods"].as_array()?.iter();
        for running in all.filter(|pod| pod["podRef"]["namespace"] == "default") {
            // One that is not among them was deleted, and is still ending.
            let pod = pods.get(running["podRef"]["uid"].as_str()?)?;
            let n_containers = running["containers"].as_array()?.len();
            assert_eq!((&pod.node, n_containers), (node, 1), "{pod:?}: {running}");
            n_running += 1;
        }
    }
    (pods.len() == N_PODS && n_running == N_PODS).then_some(pods)
}

async fn get(api: &mut Connection, path: &str) -> Option<Value> {
    let answer = api.send("GET", path, Bytes::new()).await.ok()?;
    answer.json().ok()
}

/// Uid and pod, once it is ready and to stay.
fn settled(pod: &Value) -> Option<(String, Pod)> {
    let (metadata, own) = (&pod["metadata"], &pod["status"]["containerStatuses"][0]);
    let is_settled = metadata["deletionTimestamp"].is_null() && own["ready"] == true;
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let found = Pod {
        name: text(&metadata["name"])?,
        node: text(&pod["spec"]["nodeName"])?,
        container: text(&own["containerID"])?,
    };
    is_settled.then_some((text(&metadata["uid"])?, found))
}
