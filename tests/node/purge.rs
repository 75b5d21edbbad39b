//! `kontiki down --purge` leaves the machine as it was.

use std::process::Command;

use kontiki_tests::{LocalCluster, eventually, run_checked};
use nix::unistd::Pid;

use crate::workload::{containers, get, manifest, wait_ready};

const NODE_PORT: u16 = 31082;

/// The host's network links, routes, firewall rules, namespaces, mounts and container log symlinks,
/// as sorted lines.
pub fn host_state() -> Vec<String> {
    let run = |program: &str, args: &[&str]| {
        let output = Command::new(program).args(args).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let mut lines: Vec<String> = run("ip", &["-br", "link"])
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .map(|name| format!("link {name}"))
        .collect();
    lines.extend(run("nft", &["list", "tables"]).lines().map(|table| format!("nft {table}")));
    lines.extend(run("ip", &["route"]).lines().map(|route| format!("route {}", route.trim_end())));
    lines.extend(run("iptables-save", &[]).lines().filter(|l| l.starts_with("-A")).map(Into::into));
    lines.extend(run("ip", &["netns", "list"]).lines().map(|name| format!("netns {name}")));
    // %Y is the type of a link's target, or N if that is missing.
    let logs = ["/var/log/containers", "/var/log/pods", "-type", "l", "-printf", "log %Y %p\n"];
    lines.extend(run("find", &logs).lines().map(Into::into));
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    let is_ours = |mount: &&str| mount.contains("kontiki") || mount.contains("kubelet");
    lines.extend(mounts.lines().filter(is_ours).map(Into::into));
    lines.sort();
    lines
}

/// Fails if the host has gained or lost a line of [`host_state`].
#[track_caller]
pub fn assert_host_unchanged(before: &[String]) {
    let mut added = host_state();
    let mut removed = Vec::new();
    for line in before {
        match added.iter().position(|it| it == line) {
            Some(index) => drop(added.remove(index)),
            None => removed.push(line),
        }
    }
    // An agent also removes the shared mount and the dangling links that a killed agent has left.
    removed.retain(|it| !it.contains(" /var/lib/kubelet ") && !it.starts_with("log N "));
    assert!(added.is_empty() && removed.is_empty(), "added: {added:?}, removed: {removed:?}");
}

/// The keys of the traffic processes' saved states.
fn state_keys() -> String {
    let find = "find /run /dev/shm -maxdepth 1 -name 'kontiki-traffic-*' | sort";
    run_checked(Command::new("sh").args(["-c", find]))
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_leaves_no_trace() {
    let before = host_state();
    let keys_before = state_keys();
    let cluster = LocalCluster::up(3, 2);
    let kubectl = cluster.kubectl();
    kubectl.apply(&manifest("web", 4, NODE_PORT)).await.unwrap();
    wait_ready(&kubectl, "web", 4).await;
    assert_ne!(host_state(), before, "a running cluster must change the host");
    let localhost = format!("127.0.0.1:{NODE_PORT}");
    eventually("the NodePort responds on localhost", || get(&localhost)).await;
    let settings = cluster.settings();
    let running = containers(&cluster).await;
    assert!(!running.is_empty());
    let processes = ["server-1", "server-2", "server-3", "node-1", "node-2"];
    let mut processes = Vec::from(processes.map(|name| cluster.process(name).pid().unwrap()));
    for node in ["node-1", "node-2"] {
        processes.push(cluster.traffic_processes(node).await[0]);
    }
    processes.extend(running.values().map(|(_, pid)| Pid::from_raw(pid.cast_signed())));
    cluster.run_ok(&["down", "--purge"]);
    assert_host_unchanged(&before);
    assert_eq!(state_keys(), keys_before);
    let listener = std::net::TcpListener::bind(localhost);
    assert!(listener.is_ok(), "the NodePort is still open: {listener:?}");
    // A zombie process has an empty command line.
    let command = |pid| std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let left = processes.iter().filter(|pid| !command(**pid).is_empty());
    assert_eq!(left.count(), 0, "{processes:?}");
    let filter = format!("label=kontiki.cluster={}", settings.cluster_id);
    let left = Command::new("docker").args(["ps", "-aq", "--filter", &filter]).output().unwrap();
    assert!(left.stdout.is_empty(), "{}", String::from_utf8_lossy(&left.stdout));
    assert!(!cluster.layout.dir().exists());
}
