//! `kontiki up` on a cluster that has run before.

use std::fs;
use std::process::Command;

use kontiki_tests::{KillOnDrop, LocalCluster, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::busybox::{IMAGE, load_busybox};

#[tokio::test(flavor = "multi_thread")]
async fn down_ends_pods_gracefully_unless_it_is_hurried() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let dir = cluster.scratch().join("pod");
    fs::create_dir(&dir).unwrap();
    // The container outlasts SIGTERM for as long as the file `stay` exists.
    let script = "trap 'echo term >>/out/log; [ -e /out/stay ] || exit' TERM; echo start >>/out/log; \
                  while :; do /bin/busybox sleep 0.1; done";
    let shell = |script: &str| json!(["/bin/busybox", "sh", "-c", script]);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db"}, "spec": {
        "terminationGracePeriodSeconds": 3000,
        "volumes": [{"name": "out", "hostPath": {"path": dir}}],
        "containers": [{
            "name": "db", "image": IMAGE, "command": shell(script),
            "lifecycle": {"preStop": {"exec": {"command": shell("echo hook >>/out/log")}}},
            "volumeMounts": [{"name": "out", "mountPath": "/out"}],
        }],
    }});
    cluster.kubectl().apply(&pod.to_string()).await.unwrap();
    let expect = async |lines: &str| {
        let log = || fs::read_to_string(dir.join("log")).unwrap_or_default();
        eventually(lines, || async { (log() == lines).then_some(()) }).await;
        fs::remove_file(dir.join("log")).unwrap();
    };
    let restart = async || {
        cluster.restart_stopped();
        expect("start\n").await;
    };
    expect("start\n").await;
    cluster.run_ok(&["down"]);
    expect("hook\nterm\n").await;

    restart().await;
    cluster.signal("node-1", Signal::SIGKILL).await;
    cluster.run_ok(&["down"]);
    expect("term\n").await;

    restart().await;
    fs::write(dir.join("stay"), "").unwrap();
    let mut down = Command::new(&cluster.binary);
    down.args(["down", "--data-dir"]).arg(cluster.layout.dir());
    let mut down = KillOnDrop(down.spawn().unwrap());
    expect("hook\nterm\n").await;
    kill(Pid::from_raw(down.0.id().cast_signed()), Signal::SIGINT).unwrap();
    assert!(down.0.wait().unwrap().success());
    assert_eq!(cluster.process("server-1").pid(), None);
    restart().await;
}

/// The shared port leads to a random replica, which need not know the node's heartbeats. Only
/// several restarts are likely to meet such a replica. `up` fails if it does not see a new
/// heartbeat.
#[tokio::test(flavor = "multi_thread")]
async fn up_sees_a_restarted_node_whichever_replica_answers() {
    let cluster = LocalCluster::up(3, 1);
    for _ in 0..4 {
        cluster.run_ok(&["down"]);
        cluster.restart_stopped();
    }
}
