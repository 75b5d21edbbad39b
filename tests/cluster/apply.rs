//! `kontiki plan` and `kontiki apply` with files as people write them. [`property`] compares both
//! with `kubectl apply`.

mod generate;
mod property;

use kontiki_tests::LocalCluster;
use serde_json::{Value, json};

/// Objects that need earlier ones of the same file.
const BUNDLE: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: high}, value: 1_000}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: web}}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  serviceAccountName: web
  priorityClassName: high
  enableServiceLinks: no
  containers: [{name: c, image: i}]
  volumes: [{name: v, configMap: {name: c, defaultMode: 0640}}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: &labels {app: db}}
  template:
    metadata: {labels: *labels}
    spec:
      priorityClassName: high
      containers: [{name: c, image: i, volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: boats.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Boat, plural: boats}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
{apiVersion: example.com/v1, kind: Boat, metadata: {name: raft, namespace: shop}}
---
";

/// The exit code and the document of a plan.
fn plan(cluster: &LocalCluster, args: &[&str]) -> (Option<i32>, Value) {
    let output = cluster.kontiki(&[&["plan", "--json"], args].concat());
    let error = String::from_utf8_lossy(&output.stderr);
    let plan = serde_json::from_slice(&output.stdout).expect(&error);
    (output.status.code(), plan)
}

fn actions(plan: &Value) -> Vec<&str> {
    let changes = plan["changes"].as_array().unwrap().iter();
    changes.map(|it| it["action"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn release_writes_nothing_after_a_rejected_object() {
    let cluster = LocalCluster::up(1, 0);
    let path = cluster.scratch().join("app.yaml");
    let objects = ["first", "Upper", "last"]
        .map(|name| format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}"));
    std::fs::write(&path, objects.join("\n---\n")).unwrap();
    let output = cluster.kontiki(&["apply", "--rollback-on-failure", "-f", path.to_str().unwrap()]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success());
    assert!(error.contains("Upper") && error.contains("configmaps/first deleted"), "{error}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "configmaps/first created\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_foresees_what_apply_accepts_and_rejects() {
    let cluster = LocalCluster::up(1, 0);
    let kubectl = cluster.kubectl();
    let path = cluster.scratch().join("app.yaml");
    let file = path.to_str().unwrap();

    let invalid = "{apiVersion: v1, kind: ConfigMap, metadata: {name: Upper, namespace: shop}}";
    let last = "{apiVersion: v1, kind: ConfigMap, metadata: {name: last}}";
    std::fs::write(&path, format!("{BUNDLE}{invalid}\n---\n{last}")).unwrap();
    let (code, first) = plan(&cluster, &["-f", file]);
    let expected = [&["create"; 7][..], &["refused", "create"]].concat();
    assert_eq!((code, actions(&first)), (Some(1), expected), "{first:#}");
    assert_eq!(first["quota"], json!([]));
    let index = first["index"].as_str().unwrap();
    let applied = cluster.kontiki(&["apply", "-f", file, "--check", index]);
    let error = String::from_utf8_lossy(&applied.stderr);
    assert!(!applied.status.success());
    assert!(error.contains("failed to apply 1 of 9 objects"), "{error}");
    let pod = kubectl.json(&["get", "pod", "web"]).await.unwrap();
    assert_eq!(pod["spec"]["volumes"][0]["configMap"]["defaultMode"], 0o640);

    std::fs::write(&path, last).unwrap();
    let (code, unchanged) = plan(&cluster, &["-f", file]);
    assert_eq!((code, actions(&unchanged)), (Some(0), vec!["none"]));
    for (text, expected) in [
        (last.replace("ConfigMap", "Configmap"), "Did you mean ConfigMap in v1?"),
        (last.replace("}}", "}, dat: {}}"), "unknown field \"dat\" (did you mean \"data\"?)"),
        (last.replace("}}", "}, data: {a: 1}}"), "data: expected a string, found a number"),
    ] {
        std::fs::write(&path, text).unwrap();
        assert_eq!(plan(&cluster, &["-f", file]).0, Some(255));
        let error = cluster.run_err(&["apply", "-f", file]);
        assert!(error.contains(expected), "{error}");
    }
    let error =
        cluster.run_err(&["apply", "-f", file, "--check", unchanged["index"].as_str().unwrap()]);
    assert!(error.contains("files have changed"), "{error}");

    // kubectl's annotation cannot hold this object.
    for keys in [&["kept", "gone"][..], &["kept"]] {
        let data: Value = keys.iter().map(|key| (*key, "x".repeat(300_000))).collect();
        let large = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "large"}, "data": data});
        std::fs::write(&path, large.to_string()).unwrap();
        cluster.run_ok(&["apply", "-f", file]);
        let stored = kubectl.json(&["get", "configmap", "large"]).await.unwrap();
        assert!(stored["data"] == data, "{keys:?}");
    }
}
