//! Tests `GET /findings` on followers and gateways, for a restricted user, and across a change of
//! leader.

use kontiki_client::https::Client;
use kontiki_tests::{Gateway, LocalCluster, eventually};
use serde_json::{Value, json};

/// Waits for the finding of a check on an object.
async fn finding(client: &Client, check: &str, name: &str) -> Value {
    eventually(&format!("the check {check} has a finding on {name:?}"), || async {
        let report = client.get("/findings").await.ok()?.json().ok()?;
        let mut findings = report["findings"].as_array()?.iter();
        findings.find(|it| it["check"] == check && it["object"]["name"] == name).cloned()
    })
    .await
}

/// A Deployment without pods, because its ServiceAccount is missing.
fn broken_deployment(namespace: &str, name: &str) -> String {
    let labels = json!({"app": name});
    let containers = json!([{"name": "c", "image": "i"}]);
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"namespace": namespace, "name": name},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels},
            "spec": {"serviceAccountName": "missing", "containers": containers}}},
    });
    deployment.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_serve_findings_whose_start_outlives_the_leader() {
    let cluster = LocalCluster::up(3, 0);
    let kubectl = cluster.kubectl();
    let leader = cluster.leader().await;
    let follower = cluster.client_for(leader % 3 + 1);
    let last = (leader + 1) % 3 + 1;
    let run = async |line: &str| kubectl.run(&line.split(' ').collect::<Vec<_>>()).await.unwrap();
    // No object shows since when the cluster has had no nodes, so this time must come from the
    // stored record of findings.
    let no_nodes = finding(&follower, "nodes", "").await;
    assert!(no_nodes["sinceUnixMs"].as_u64().unwrap() > 0, "{no_nodes}");

    run("create rolebinding viewer --clusterrole=view --user=vera").await;
    for (namespace, name) in [("default", "shop"), ("kube-public", "hidden")] {
        kubectl.apply(&broken_deployment(namespace, name)).await.unwrap();
        finding(&follower, "workloads", name).await;
    }
    let gateway = Gateway::join(&cluster).await;
    finding(&gateway.client(), "workloads", "shop").await;
    let seen = eventually("the viewer sees the finding in her namespace", || async {
        let seen = kubectl.run(&["get", "--as=vera", "--raw=/findings"]).await.ok()?;
        seen.contains("shop").then_some(seen)
    })
    .await;
    assert!(!seen.contains("hidden") && !seen.contains("server-"), "{seen}");
    let seen: Value = serde_json::from_str(&seen).unwrap();
    assert_eq!(seen["findings"].as_array().unwrap().len(), 1, "{seen}");
    assert!(seen["checks"].as_array().unwrap().iter().all(|it| it["unchecked"].is_array()));

    eventually("the commands show the finding", || async {
        let output = |args: &[&str]| String::from_utf8(cluster.kontiki(args).stdout).unwrap();
        let shown = output(&["status"]).contains("hidden")
            && output(&["doctor"]).contains("hidden")
            && output(&["explain", "deployment/shop", "--json"]).contains("sinceUnixMs");
        shown.then_some(())
    })
    .await;

    eventually("the leader exports the checks, and status has them", || async {
        let metrics = cluster.client_for(cluster.leader().await).get("/metrics").await.ok()?.body;
        let is_exported = str::from_utf8(&metrics).ok()?.contains("\nkontiki_health_last_round");
        (is_exported && cluster.status()?["health"]["findings"].is_array()).then_some(())
    })
    .await;

    cluster.kill_server(leader).await;
    finding(&follower, "replicas", &format!("server-{leader}")).await;
    assert_eq!(finding(&follower, "nodes", "").await["sinceUnixMs"], no_nodes["sinceUnixMs"]);

    cluster.kill_server(last).await;
    eventually("a replica without a leader refuses the request", || async {
        (follower.get("/findings").await.ok()?.code == 503).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_does_not_expect_finished_pods_to_run() {
    let cluster = LocalCluster::up(1, 0);
    let kubectl = cluster.kubectl();
    for name in ["waiting", "done"] {
        let run = ["run", name, "--image=i", "--restart=Never"];
        eventually("the pod is admitted", || async { kubectl.run(&run).await.ok() }).await;
    }
    let patch = r#"{"status":{"phase":"Succeeded"}}"#;
    kubectl.run(&["patch", "pod", "done", "--subresource=status", "-p", patch]).await.unwrap();
    eventually("status counts the finished pod separately", || async {
        cluster.run_ok(&["status"]).contains("pods 0 of 1 running, 1 finished").then_some(())
    })
    .await;
}
