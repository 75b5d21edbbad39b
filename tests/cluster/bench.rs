//! Runs each `kontiki bench` benchmark on 200 hollow nodes and checks that its report is complete, but not how good the
//! results are. `pod-start` (needs Docker) and `services` (needs root) are left out.

use std::process::{Command, Stdio};

use kontiki_tests::{KillOnDrop, LocalCluster, eventually, kontiki_binary};
use serde_json::Value;

const NODES: usize = 200;
/// Benchmarks, each with a small `--count`.
const BENCHES: &[(&str, &str)] = &[
    ("create-pods", "50"),
    ("get", "50"),
    ("update-status", "50"),
    ("raft", "10"),
    ("list", "50"),
    ("watch", "50"),
    ("memory", "20"),
    ("running", "50"),
    ("rollout", "50"),
    // Each node sends a heartbeat every ten seconds.
    ("heartbeat", "15"),
    ("idle", "1"),
    ("transfer", "2"),
    ("overload", "1"),
    ("failover", "1"),
    ("schedule", "10"),
];

/// Starts an agent with hollow nodes, and waits until all of them are ready.
async fn start_hollow_nodes(cluster: &LocalCluster) -> KillOnDrop {
    let log = std::fs::File::create(cluster.layout.logs().join("hollow.log")).unwrap();
    let mut command = Command::new(kontiki_binary());
    command
        .args(["agent", "--node-name", "hollow", "--hollow"])
        .arg(NODES.to_string())
        .arg("--kubeconfig")
        .arg(cluster.kubeconfig());
    let nodes = KillOnDrop(command.stdout(Stdio::null()).stderr(log).spawn().unwrap());
    let client = cluster.client();
    eventually("all nodes are ready", || async {
        let found = client.get("/api/v1/nodes").await.ok()?.json().ok()?;
        let is_ready = |node: &&Value| {
            let mut conditions = node["status"]["conditions"]
                .as_array()
                .into_iter()
                .flatten();
            conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
        };
        let ready = found["items"].as_array()?.iter().filter(is_ready).count();
        (ready == NODES).then_some(())
    })
    .await;
    nodes
}

/// Asserts that every figure has a minimum, median and maximum, in that order.
fn check_spreads(rows: &Value) {
    let rows = rows.as_object().unwrap().values();
    for (key, spread) in rows.flat_map(|row| row.as_object().unwrap()) {
        let [min, median, max] = ["min", "median", "max"].map(|name| spread[name].as_f64());
        assert!(
            min.is_some() && min <= median && median <= max,
            "{key}: {spread}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_benchmark_reports_figures_processes_and_settings() {
    let cluster = LocalCluster::up(3, 0);
    let _nodes = start_hollow_nodes(&cluster).await;
    let data_dir = cluster.layout.dir().to_str().unwrap();
    let own = format!("test={}", std::process::id());
    for (name, count) in BENCHES {
        let output = cluster.kontiki(&[
            "bench",
            name,
            "--count",
            count,
            "--connections",
            "50",
            "--namespace",
            name,
            "--data-dir",
            data_dir,
            "--pid",
            &own,
            "--json",
        ]);
        let error = String::from_utf8_lossy(&output.stderr);
        if *name == "overload" && error.contains("this run is invalid") {
            // A busy machine cannot generate enough load.
            continue;
        }
        assert!(output.status.success(), "{name}: {error}");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["bench"], *name);
        assert_eq!(report["settings"]["count"].to_string(), *count);
        // Requests to an overloaded cluster may time out.
        let may_fail = *name == "overload";
        assert!(may_fail || report["firstFailure"].is_null(), "{report:#}");
        let (figures, processes) = (&report["figures"], &report["processes"]);
        check_spreads(figures);
        check_spreads(processes);
        let names: Vec<&String> = processes.as_object().unwrap().keys().collect();
        let has = |suffix: &str| names.iter().any(|name| name.ends_with(suffix));
        assert!(has("client"), "{name}: {names:?}");
        if *name != "schedule" {
            assert!(has("server-1") && has("test"), "{name}: {names:?}");
            assert!(figures["disk"]["syncsPerSecond"].is_object(), "{figures:#}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_runs_are_summarized_in_one_text_report() {
    let cluster = LocalCluster::up(1, 0);
    let output = cluster.run_ok(&["bench", "raft", "--count", "20", "--repeat", "3"]);
    assert!(
        output.contains("P50 MS") && output.contains(" to "),
        "{output}"
    );
    assert!(
        !output.contains("SYNCS"),
        "disk figures need --data-dir: {output}"
    );
}
