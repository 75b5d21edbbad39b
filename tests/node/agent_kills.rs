//! The agent is killed repeatedly at random moments while pods are created and deleted. No
//! container may be orphaned or run twice, and no exit status may be lost.
//!
//! `KONTIKI_CYCLES` sets the number of kills (12 by default), and `KONTIKI_CYCLES_SEED` reproduces
//! a run.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_client::https::Client;
use kontiki_runtime::labels;
use kontiki_tests::{LocalCluster, env_or, eventually_within};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const PODS: &str = "/api/v1/namespaces/default/pods";
/// Most pods that exist at once.
const MAX_PODS: usize = 8;
/// Cycles between two full checks.
const CHECK_EVERY: u64 = 10;
/// How long the pods may take to settle.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Pods by name, with their exit code, or `None` for those that keep running.
type Expected = BTreeMap<String, Option<u64>>;

fn pod(name: &str, code: Option<u64>) -> Value {
    let args = code.map(|code| json!(["--exit", code.to_string()]));
    let policy = if code.is_some() { "Never" } else { "Always" };
    json!({
        "metadata": {"name": name},
        "spec": {"restartPolicy": policy, "terminationGracePeriodSeconds": 1, "nodeName": "node-1",
            "containers": [{"name": "main", "image": "kontiki-sample:v1", "args": args}]},
    })
}

async fn send(api: &Client, method: &str, path: &str, body: &Value) {
    let mut connection = api.connect().await.unwrap();
    let response = connection.send(method, path, body.to_string().into());
    let response = response.await.unwrap();
    assert!(response.code < 300, "{method} {path}: {response:?}");
}

/// Pod UID, container name, attempt, and whether the container is running.
type Container = (String, String, String, bool);

async fn containers(cluster: &LocalCluster) -> Vec<Container> {
    let described = cluster.containers().await.into_iter().map(|it| {
        let label = |key: &str| it.labels[key].clone();
        let is_running = it.state.is_running();
        (label(labels::POD_UID), label(labels::CONTAINER), label(labels::ATTEMPT), is_running)
    });
    described.collect()
}

/// Asserts that no container runs twice at once, and that no pod in `once` was restarted.
fn assert_no_duplicates(all: &[Container], once: &BTreeSet<String>) {
    let mut running = BTreeSet::new();
    for (uid, name, attempt, is_running) in all {
        assert!(!is_running || running.insert((uid, name)), "two at once: {all:?}");
        let is_rerun = name == "main" && attempt != "0" && once.contains(uid);
        assert!(!is_rerun, "pod {uid} ran again: {all:?}");
    }
}

async fn list(api: &Client) -> Option<Vec<Value>> {
    let response = api.get(PODS).await.ok()?;
    let list: Value = serde_json::from_slice(&response.body).ok()?;
    list["items"].as_array().cloned()
}

/// Whether containerd has killed a container because the agent died during the call that started
/// it. The program may have run, so this counts as a failed start, as it does under a kubelet.
fn is_aborted(state: &Value) -> bool {
    let message = state["terminated"]["message"].as_str().unwrap_or_default();
    state["terminated"]["reason"] == "StartError"
        && message.starts_with("failed to start containerd task")
        && message.contains("context canceled")
}

/// Whether a pod's status reports the expected outcome.
fn has_expected_status(pod: &Value, code: Option<u64>) -> bool {
    let status = &pod["status"];
    let container = &pod["status"]["containerStatuses"][0];
    let Some(code) = code else {
        let is_explained = container["restartCount"] == 0 || is_aborted(&container["lastState"]);
        return status["phase"] == "Running" && is_explained;
    };
    if is_aborted(&container["state"]) {
        return status["phase"] == "Failed";
    }
    let phase = if code == 0 { "Succeeded" } else { "Failed" };
    status["phase"] == phase && container["state"]["terminated"]["exitCode"] == code
}

/// Describes the first difference from the expected pods and their containers, if there is one.
async fn difference(cluster: &LocalCluster, pods: &[Value], expected: &Expected) -> Option<String> {
    let all = containers(cluster).await;
    let mut uids = BTreeSet::new();
    for pod in pods {
        let name = &pod["metadata"]["name"];
        let uid = pod["metadata"]["uid"].as_str().unwrap();
        let own: Vec<_> = all.iter().filter(|container| container.0 == uid).collect();
        let n_running = own.iter().filter(|(.., is_running)| *is_running).count();
        let code = expected.get(name.as_str().unwrap());
        let is_settled = code.is_some_and(|code| {
            has_expected_status(pod, *code) && n_running == if code.is_none() { 2 } else { 0 }
        });
        if !is_settled {
            return Some(format!("{name} should be {code:?}, has {own:?} and {}", pod["status"]));
        }
        uids.insert(uid);
    }
    if let Some(orphan) = all.iter().find(|(uid, ..)| !uids.contains(uid.as_str())) {
        return Some(format!("{orphan:?} has no pod"));
    }
    (pods.len() != expected.len()).then(|| format!("only {} pods exist", pods.len()))
}

/// Waits until the API shows exactly the expected pods, and the engine has exactly their
/// containers.
async fn settle(cluster: &LocalCluster, api: &Client, expected: &Expected) {
    let printed = RefCell::new(String::new());
    eventually_within(TIMEOUT, "the pods have settled", || async {
        let Some(difference) = difference(cluster, &list(api).await?, expected).await else {
            return Some(());
        };
        if printed.replace(difference.clone()) != difference {
            eprintln!("{difference}");
        }
        None
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_kills_leave_no_orphans_duplicates_or_lost_exit_codes() {
    let cycles = env_or("KONTIKI_CYCLES", 12);
    let seed = env_or("KONTIKI_CYCLES_SEED", u64::from(std::process::id()));
    eprintln!("{cycles} cycles with seed {seed}");
    let random = SeededRandom::new(seed);
    let cluster = LocalCluster::up(1, 1);
    let api = cluster.client();
    let mut expected = Expected::new();
    let mut once = BTreeSet::new();
    for cycle in 1..=cycles {
        for idx in 0..2 {
            let name = format!("pod-{cycle}-{idx}");
            let code = (random.below(2) == 0).then(|| random.below(3));
            send(&api, "POST", PODS, &pod(&name, code)).await;
            expected.insert(name, code);
        }
        while expected.len() > MAX_PODS {
            let idx = random.below(expected.len() as u64) as usize;
            let name = expected.keys().nth(idx).unwrap().clone();
            send(&api, "DELETE", &format!("{PODS}/{name}"), &json!({})).await;
            expected.remove(&name);
        }
        // The sleep randomizes the moment of the kill.
        tokio::time::sleep(Duration::from_millis(random.below(800))).await;
        cluster.signal("node-1", Signal::SIGKILL).await;
        for pod in list(&api).await.unwrap() {
            if pod["spec"]["restartPolicy"] == "Never" {
                once.insert(pod["metadata"]["uid"].as_str().unwrap().to_owned());
            }
        }
        assert_no_duplicates(&containers(&cluster).await, &once);
        cluster.start_node("node-1");
        if cycle.is_multiple_of(CHECK_EVERY) || cycle == cycles {
            settle(&cluster, &api, &expected).await;
            assert_no_duplicates(&containers(&cluster).await, &once);
            eprintln!("{cycle} cycles passed");
        }
    }
}
