//! A pod's RuntimeClass selects one of the OCI runtimes that its node's engine has.

use kontiki_tests::{LocalCluster, eventually};

use super::engine::{Engine, wait_for_pod};

const OBJECTS: &str = "
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: light}
handler: crun
---
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: elsewhere}
handler: not-here
---
apiVersion: v1
kind: Pod
metadata: {name: light}
spec:
  runtimeClassName: light
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: 'kontiki-sample:v1'}]
---
apiVersion: v1
kind: Pod
metadata: {name: elsewhere}
spec:
  runtimeClassName: elsewhere
  containers: [{name: main, image: 'kontiki-sample:v1'}]
";

#[tokio::test(flavor = "multi_thread")]
async fn runtime_class_selects_the_oci_runtime() {
    let engine = Engine::start().await;
    let cluster = LocalCluster::up_with(1, 1, vec![("DOCKER_HOST", engine.host())], &[]);
    let kubectl = cluster.kubectl();
    kubectl.apply(OBJECTS).await.unwrap();
    wait_for_pod(&kubectl, "light", &["Running"], 0).await;
    let ids = engine.pod_containers();
    let mut inspect = vec!["inspect", "-f", "{{.HostConfig.Runtime}}"];
    inspect.extend(ids.lines());
    // The pod's container and its pause container.
    assert_eq!(engine.docker(&inspect).unwrap(), "crun\ncrun\n");

    let selector = "involvedObject.name=elsewhere,reason=FailedCreatePodSandBox";
    let message = eventually("the missing runtime is reported", || async {
        let events = ["get", "events", "--field-selector", selector];
        let events = kubectl.json(&events).await.ok()?;
        Some(events["items"][0]["message"].as_str()?.to_owned())
    })
    .await;
    assert!(message.contains("not-here"), "{message}");
    let state = wait_for_pod(&kubectl, "elsewhere", &["Pending"], 0).await;
    assert_eq!(state["waiting"]["reason"], "ContainerCreating");
}
