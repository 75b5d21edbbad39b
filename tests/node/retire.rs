//! Tests `kontiki retire` for a node with local volumes.

use std::fs;

use kontiki_runtime::labels;
use kontiki_tests::eventually;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::volume_backups::{cluster_with_backups, deploy, in_pod};

#[tokio::test(flavor = "multi_thread")]
async fn dead_node_is_retired_in_several_runs_and_stops_its_pods_when_it_returns() {
    let cluster = cluster_with_backups().await;
    let kubectl = cluster.kubectl();
    let run = async |line: &str| kubectl.run(&Vec::from_iter(line.split(' '))).await.unwrap();
    let of_claim = async |claim: &str, path: &str| {
        run(&format!("get pvc {claim} -o jsonpath={{{path}}}")).await.trim().to_owned()
    };
    deploy(&kubectl, json!({})).await;
    let (dead, _) = in_pod(&kubectl, "echo saved >file").await;
    let other = if dead == "node-1" { "node-2" } else { "node-1" };
    cluster.run_ok(&["volume", "backup", "default/db"]);
    in_pod(&kubectl, "echo lost >file").await;
    let annotations =
        json!({"volume.kubernetes.io/selected-node": dead, "backup.kontiki.io/skip": "true"});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "cache", "annotations": annotations},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    kubectl.apply(&claim.to_string()).await.unwrap();
    eventually("the claim is bound", || async {
        (of_claim("cache", ".status.phase").await == "Bound").then_some(())
    })
    .await;
    let volume = of_claim("db", ".spec.volumeName").await;
    let retire = |flags: &[&str]| cluster.kontiki(&[&["retire", &dead, "--json"], flags].concat());
    let claims = |flags: &[&str], is_success: bool| {
        let output = retire(flags);
        assert_eq!(output.status.success(), is_success, "{output:?}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["claims"].take()
    };
    assert!(cluster.run_err(&["retire", &dead, "--yes"]).contains("is alive"));

    // Kill only the agent, so the containers keep running, as on a machine that is cut off. The
    // patch marks the node as dead without waiting for the grace period.
    cluster.signal(&dead, Signal::SIGKILL).await;
    let unknown = r#"{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}"#;
    eventually("the node counts as dead", || async {
        run(&format!("patch node {dead} --subresource=status -p {unknown}")).await;
        retire(&["--dry-run"]).status.success().then_some(())
    })
    .await;
    let plan = claims(&["--dry-run"], true);
    assert_eq!((&plan[0]["claim"], &plan[0]["action"]), (&json!("default/cache"), &json!("keep")));
    assert_eq!((&plan[1]["action"], &plan[1]["node"]), (&json!("restore"), &json!(other)));
    assert!(plan[1]["lostSeconds"].is_u64(), "{plan}");
    let printed = cluster.run_ok(&["retire", &dead, "--dry-run"]);
    assert!(printed.contains("their later changes are lost too"), "{printed}");

    // Block the restore with a file, so that the first run fails at that step.
    let obstacle = cluster.layout.data(other).join("local-volumes/.restoring");
    fs::create_dir_all(obstacle.parent().unwrap()).unwrap();
    fs::write(&obstacle, "").unwrap();
    assert_eq!(claims(&["--yes"], false)[1]["done"], false);
    assert!(!run("get nodes").await.contains(&dead));
    fs::remove_file(obstacle).unwrap();

    // Simulate the worst interruption, which leaves the claim without a volume.
    run(&format!("delete pv {volume} --wait=false")).await;
    run(&format!(r#"patch pv {volume} --type=merge -p {{"metadata":{{"finalizers":null}}}}"#))
        .await;
    let second = claims(&["--yes"], false);
    assert_eq!((&second[0]["done"], &second[1]["done"]), (&json!(false), &json!(true)), "{second}");
    assert_eq!(in_pod(&kubectl, "/bin/busybox cat file").await, (other.into(), "saved".into()));
    assert_eq!(claims(&["--yes", "--empty", "default/cache"], true)[0]["action"], "empty");
    assert_eq!(claims(&["--yes"], true), json!([]));

    let runtime = cluster.runtime(&dead);
    let n_running = async || {
        let cluster_id = cluster.settings().cluster_id;
        let node = dead.clone();
        let selector = vec![(labels::CLUSTER, cluster_id), (labels::NODE, node)];
        runtime.list(selector).await.unwrap().iter().filter(|it| it.running).count()
    };
    assert!(n_running().await > 0);
    cluster.start_node(&dead);
    eventually("the old pod has stopped", || async { (n_running().await == 0).then_some(()) })
        .await;
    assert!(!run("get nodes").await.contains(&dead));
    let old_file = cluster.layout.data(&dead).join("local-volumes").join(volume).join("file");
    assert_eq!(fs::read_to_string(old_file).unwrap(), "lost\n");
}
