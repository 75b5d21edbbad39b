//! Runs each `kontiki bench` benchmark on 200 hollow nodes and checks that its report is complete,
//! but not how good the results are. `pod-start` (needs Docker) and `services` (needs root) are
//! left out. The benchmarks that simulate their own nodes run on a cluster without others.

use std::process::{Command, Stdio};

use kontiki_tests::{KillOnDrop, LocalCluster, eventually, kontiki_binary};
use serde_json::Value;

const NODES: usize = 200;
/// A benchmark with its `--count`. This one only waits for heartbeats, which each node sends every
/// ten seconds.
const HEARTBEAT: (&str, &str) = ("heartbeat", "15");
/// Benchmarks that leave the replicas and the nodes' sessions as they are.
const BESIDE_HEARTBEAT: &[(&str, &str)] = &[
    ("create-pods", "50"),
    ("get", "50"),
    ("grpc-create-pods", "50"),
    ("grpc-get", "50"),
    ("update-status", "50"),
    ("raft", "10"),
    ("list", "50"),
    ("watch", "50"),
    ("memory", "20"),
    ("running", "50"),
    ("rollout", "50"),
];
const ALONE: &[(&str, &str)] =
    &[("idle", "1"), ("transfer", "2"), ("overload", "1"), ("failover", "1"), ("schedule", "10")];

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
            let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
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
        assert!(min.is_some() && min <= median && median <= max, "{key}: {spread}");
    }
}

fn figure(report: &Value, row: &str, key: &str) -> f64 {
    let median = report["figures"][row][key]["median"].as_f64();
    median.unwrap_or_else(|| panic!("{row} has no {key}: {report:#}"))
}

/// Runs a benchmark that must succeed, and returns its report.
fn run_bench(cluster: &LocalCluster, args: &str) -> Value {
    let data_dir = cluster.layout.dir().to_str().unwrap();
    let mut words = vec!["bench", "--json", "--data-dir", data_dir];
    words.extend(args.split_whitespace());
    let output = cluster.kontiki(&words);
    let progress = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{args}: {progress}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["firstFailure"].is_null(), "{report:#}\n{progress}");
    check_spreads(&report["figures"]);
    check_spreads(&report["processes"]);
    report
}

/// The number of objects of a core resource in the whole cluster.
async fn count_objects(cluster: &LocalCluster, resource: &str) -> usize {
    let path = format!("/api/v1/{resource}");
    let list = cluster.client().get(&path).await.unwrap().json().unwrap();
    list["items"].as_array().unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_benchmark_rolls_out_survives_a_kill_and_cleans_up() {
    let cluster = LocalCluster::up(3, 0);
    let report = run_bench(
        &cluster,
        "cluster --nodes 6 --count 40 --deployments 4 --services 4 --policies 2 --informers 3 --job-pods 4 --stateful-pods 3 --ingresses 2 --watches-per-connection 2 --rate 5 --duration 2 --event-ttl 10m",
    );
    let config = std::fs::read_to_string(cluster.layout.config("server-2")).unwrap();
    assert!(config.contains("event-ttl = \"600s\""), "{config}");
    for change in ["ready to endpoint", "deletion to removal", "failed probe to removal"] {
        let samples = |key| figure(&report, &format!("{change} on the last node"), key);
        assert!(samples("count") > samples("missed"), "{change}: {report:#}");
    }
    let is_reached = figure(&report, "starts", "perSecond") >= 0.95 * 5.0;
    assert_eq!(report["notes"][0].is_null(), is_reached, "{report:#}");
    for (row, key) in [
        ("starts", "count"),
        ("traffic", "storedEvents"),
        ("traffic", "informerEvents"),
        ("traffic", "tokens"),
        ("large owners", "deletedPods"),
        ("watches of nodes", "events"),
        ("memory of server-3", "residentBytes"),
        ("killed leader", "allNodesSyncedSeconds"),
    ] {
        assert!(figure(&report, row, key) > 0.0, "{key}: {report:#}");
    }
    for (row, key, expected) in [
        ("large owners", "finishedJobPods", 4.0),
        ("large owners", "countedJobPods", 4.0),
        ("watches of nodes", "neverServed", 0.0),
        ("size", "watches", 36.0),
        ("killed leader", "unresumedWatches", 0.0),
    ] {
        assert_eq!(figure(&report, row, key), expected, "{key}: {report:#}");
    }
    assert!(figure(&report, "memory per bound pod", "leaderBytes").is_finite());
    assert!(figure(&report, "memory per session", "bytes").is_finite());
    if figure(&report, "disruptions", "elections") == 0.0 {
        assert!(figure(&report, "health checks", "percentOfLeader").is_finite());
    }
    assert_eq!(count_objects(&cluster, "nodes").await, 0);
    assert_eq!(count_objects(&cluster, "pods").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_benchmark_can_skip_the_memory_per_pod_and_session() {
    let cluster = LocalCluster::up(3, 0);
    let report = run_bench(
        &cluster,
        "cluster --nodes 3 --count 6 --services 1 --policies 0 --informers 1 --rate 5 --duration 1 --skip-memory --keep",
    );
    assert!(figure(&report, "traffic", "tokens") > 0.0, "{report:#}");
    for row in ["memory per bound pod", "memory per session"] {
        assert!(report["figures"][row].is_null(), "{report:#}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn election_benchmark_waits_for_a_binding_and_can_keep_its_objects() {
    let cluster = LocalCluster::up(3, 0);
    let report = run_bench(&cluster, "election --count 30 --nodes 2 --samples 1 --keep");
    let n_rounds = figure(&report, "new leader to the first binding", "count");
    assert_eq!(n_rounds, 1.0);
    assert_eq!(count_objects(&cluster, "nodes").await, 2);
    assert_eq!(count_objects(&cluster, "pods").await, 31);
}

#[tokio::test(flavor = "multi_thread")]
async fn growth_benchmark_compares_two_sizes() {
    let cluster = LocalCluster::up(1, 0);
    let report = run_bench(&cluster, "growth --count 30 --deployments 10 --policies 2 --samples 2");
    assert_eq!(figure(&report, "small", "deployments"), 1.0);
    assert_eq!(figure(&report, "large", "pods"), 30.0);
    for operation in ["pod's labels", "new Service", "new node", "new Ingress", "new CRD"] {
        assert!(figure(&report, operation, "cpuRatio") > 0.0);
    }
    for kind in ["Job", "DaemonSet", "StatefulSet", "ReplicaSet"] {
        assert_eq!(figure(&report, &format!("{kind}'s pod"), "largePods"), 20.0);
    }
    assert_eq!(figure(&report, "node's informer", "largePods"), 200.0);
    assert_eq!(count_objects(&cluster, "nodes").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn growth_benchmark_measures_selected_operations_and_keeps_only_the_last_stage() {
    let cluster = LocalCluster::up(1, 0);
    let report = run_bench(
        &cluster,
        "growth --operations job,informer --owner-pods 5 --informer-pods 60 --samples 1 --keep",
    );
    let rows: Vec<&String> = report["figures"].as_object().unwrap().keys().collect();
    assert_eq!(rows, ["Job's pod", "disk", "node's informer"]);
    assert_eq!(count_objects(&cluster, "pods").await, 60);
}

#[tokio::test(flavor = "multi_thread")]
async fn job_benchmark_completes_a_job_on_nodes_that_use_the_rest_api() {
    let cluster = LocalCluster::up(1, 0);
    let report = run_bench(&cluster, "job --count 12 --parallelism 5 --nodes 2 --connections 2");
    assert!(figure(&report, "creation to completion", "seconds") > 0.0);
    assert!(figure(&report, "all servers", "residentBytes") > 0.0);
    assert_eq!(count_objects(&cluster, "nodes").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn benchmarks_of_pods_bring_their_own_nodes() {
    let cluster = LocalCluster::up(1, 0);
    let running = run_bench(&cluster, "running --count 10 --nodes 3 --connections 2");
    assert_eq!(figure(&running, "running", "count"), 10.0);
    assert!(figure(&running, "events", "stored") > 0.0);
    let rollout = run_bench(&cluster, "rollout --count 10 --nodes 3");
    assert!(figure(&rollout, "rolling update", "podsPerSecond") > 0.0);
    let memory = run_bench(&cluster, "memory --count 10 --nodes 3");
    assert!(figure(&memory, "leader", "bytesPerBoundPod").is_finite());
    assert_eq!(count_objects(&cluster, "nodes").await, 0);
    let error = cluster.run_err(&["bench", "get", "--nodes", "3"]);
    assert!(error.contains("does not take --nodes"), "{error}");
}

/// Runs a benchmark on the hollow nodes, and checks that its report is complete.
fn check_report(cluster: &LocalCluster, (name, count): (&str, &str)) {
    let data_dir = cluster.layout.dir().to_str().unwrap();
    let own = format!("test={}", std::process::id());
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
    if name == "overload" && error.contains("this run is invalid") {
        // A busy machine cannot generate enough load.
        return;
    }
    assert!(output.status.success(), "{name}: {error}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["bench"], name);
    assert_eq!(report["settings"]["count"].to_string(), count);
    // Requests to an overloaded cluster may time out.
    let may_fail = name == "overload";
    assert!(may_fail || report["firstFailure"].is_null(), "{report:#}");
    let figures = &report["figures"];
    let processes = &report["processes"];
    check_spreads(figures);
    check_spreads(processes);
    let names: Vec<&String> = processes.as_object().unwrap().keys().collect();
    let has = |suffix: &str| names.iter().any(|name| name.ends_with(suffix));
    assert!(has("client"), "{name}: {names:?}");
    if name == "list" {
        assert!(figure(&report, "protobuf: per pod", "p50Us") > 0.0);
    }
    if name != "schedule" {
        assert!(has("server-1") && has("test"), "{name}: {names:?}");
        assert!(figures["disk"]["syncsPerSecond"].is_object(), "{figures:#}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_benchmark_reports_figures_processes_and_settings() {
    let cluster = LocalCluster::up(3, 0);
    let _nodes = start_hollow_nodes(&cluster).await;
    std::thread::scope(|scope| {
        scope.spawn(|| check_report(&cluster, HEARTBEAT));
        BESIDE_HEARTBEAT.iter().for_each(|bench| check_report(&cluster, *bench));
    });
    ALONE.iter().for_each(|bench| check_report(&cluster, *bench));
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_runs_are_summarized_in_one_text_report() {
    let cluster = LocalCluster::up(1, 0);
    let output = cluster.run_ok(&["bench", "raft", "--count", "20", "--repeat", "3"]);
    assert!(output.contains("P50 MS") && output.contains(" to "), "{output}");
    assert!(!output.contains("SYNCS"), "disk figures need --data-dir: {output}");
}
