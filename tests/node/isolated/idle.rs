//! The footprint of an idle cluster: its anonymous memory and its Raft log writes. CPU time and the
//! binary's pages depend on the build profile, so they are left to `kontiki bench idle`.

use std::time::Duration;

use kontiki_tests::{Kubectl, LocalCluster, eventually_within};
use nix::unistd::Pid;

/// Limit on a replica's anonymous memory: half of its total budget.
const REPLICA_BYTES: u64 = 30_000_000;
/// The same limit for an agent.
const AGENT_BYTES: u64 = 15_000_000;
/// The same limit for a traffic process without routes.
const TRAFFIC_BYTES: u64 = 10_000_000;
/// Heartbeats come every ten seconds; the rest is for a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The time of the node's last heartbeat, from its Lease.
async fn heartbeat(kubectl: &Kubectl) -> Option<String> {
    let lease = ["get", "lease", "node-1", "--namespace", "kube-node-lease"];
    let lease = kubectl.json(&lease).await.ok()?;
    Some(lease["spec"]["renewTime"].as_str()?.to_owned())
}

async fn next_heartbeat(kubectl: &Kubectl) {
    let seen =
        eventually_within(TIMEOUT, "the node sends a heartbeat", || heartbeat(kubectl)).await;
    eventually_within(TIMEOUT, "the node sends another heartbeat", || async {
        (heartbeat(kubectl).await? > seen).then_some(())
    })
    .await;
}

/// The anonymous memory of a process. Modified pages of mapped files are not counted: they are the
/// binary's relocations.
fn anonymous_bytes(pid: Pid) -> u64 {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/smaps")).unwrap();
    let mut is_file = false;
    let mut kib = 0;
    for line in maps.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["Anonymous:", amount, _] if !is_file => kib += amount.parse::<u64>().unwrap(),
            // A mapping starts with a line of address range, permissions, offset, device and inode.
            [_, _, _, _, inode, ..] if !words[0].ends_with(':') => is_file = inode != "0",
            _ => {}
        }
    }
    assert!(kib > 0, "process {pid} has no anonymous memory");
    kib * 1024
}

/// Whether a process runs the thread that returns freed memory to the kernel while it is idle.
fn has_allocator_thread(pid: Pid) -> bool {
    std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().any(|thread| {
        let name = std::fs::read_to_string(thread.unwrap().path().join("comm"));
        name.is_ok_and(|name| name.trim_end() == "jemalloc_bg_thd")
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_cluster_writes_nothing_and_uses_little_memory() {
    let cluster = LocalCluster::up(3, 2);
    let kubectl = cluster.kubectl();
    eventually_within(TIMEOUT, "heartbeats pass without log writes", || async {
        let before = cluster.status()?["lastLogIndex"].as_u64()?;
        next_heartbeat(&kubectl).await;
        next_heartbeat(&kubectl).await;
        let after = cluster.status()?["lastLogIndex"].as_u64()?;
        (before == after).then_some(())
    })
    .await;
    let process = |name| (name, cluster.process(name).pid().unwrap());
    let traffic = ("the traffic process", cluster.traffic_processes("node-1").await[0]);
    for (processes, limit) in [
        (["server-1", "server-2", "server-3"].map(process).as_slice(), REPLICA_BYTES),
        (["node-1", "node-2"].map(process).as_slice(), AGENT_BYTES),
        ([traffic].as_slice(), TRAFFIC_BYTES),
    ] {
        for &(name, pid) in processes {
            let used = anonymous_bytes(pid);
            assert!(used <= limit, "{name} holds {used} bytes");
            assert!(has_allocator_thread(pid), "{name} would keep the memory of a busy period");
        }
    }
}
