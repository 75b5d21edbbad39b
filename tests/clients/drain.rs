//! Evictions, as `kubectl drain` sends them, respect a PodDisruptionBudget. The test posts them
//! itself, because an older kubectl uses an API version that is no longer served.

use kontiki_tests::{LocalCluster, eventually};
use serde_json::json;

const WEB: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: "kontiki-sample:v1"}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec:
  minAvailable: 1
  selector: {matchLabels: {app: web}}
"#;

#[tokio::test(flavor = "multi_thread")]
async fn eviction_respects_the_disruption_budget() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    kubectl.apply(WEB).await.unwrap();
    eventually("one disruption is allowed", || async {
        let budget = kubectl.json(&["get", "pdb", "web"]).await.ok()?;
        (budget["status"]["disruptionsAllowed"] == 1).then_some(())
    })
    .await;
    // No replacement can start on the cordoned node, so after one eviction only one pod is left.
    kubectl.run(&["cordon", "node-1"]).await.unwrap();
    let pods = kubectl.json(&["get", "pods"]).await.unwrap();
    let name = |idx: usize| pods["items"][idx]["metadata"]["name"].as_str().unwrap();
    let mut connection = cluster.client().connect().await.unwrap();
    let mut evict = async |name: &str| {
        let path = format!("/api/v1/namespaces/default/pods/{name}/eviction");
        let metadata = json!({"name": name, "namespace": "default"});
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata});
        let body = eviction.to_string().into();
        connection.send("POST", &path, body).await.unwrap()
    };
    assert_eq!(evict(name(0)).await.code, 201);
    let rejected = evict(name(1)).await;
    let output = String::from_utf8_lossy(&rejected.body);
    assert!(
        rejected.code == 429
            && output.contains("Cannot evict pod as it would violate the pod's disruption budget."),
        "{rejected:?}"
    );

    kubectl.run(&["delete", "pdb", "web"]).await.unwrap();
    assert_eq!(evict(name(1)).await.code, 201);
}
