//! Kills shims, containerd and the agent at random moments, and fills the node's disk, while pods
//! are created and deleted.
//!
//! `KONTIKI_NODE_KILLS` sets the number of kills, and `KONTIKI_NODE_KILLS_SEED` repeats the faults
//! and pauses of a run.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_tests::{env_or, eventually_within, run_checked};
use nix::sys::signal::{Signal, kill};
use tokio::time::sleep;

use super::node::{
    NAME, Node, PODS, TIMEOUT, WRITER, count_runs, entries, mount_tmpfs, processes_with,
    wait_for_runs,
};

const MAX_PODS: usize = 6;
const MAX_PAUSE_MS: u64 = 1000;
/// After each series of this many kills, the test checks that the node runs its pods again.
const CHECK_EVERY: u64 = 10;
const DISK: &str = "/run/disk";
const FILLER: &str = "/run/disk/filler";
/// How much memory the allocators of the agent and of containerd may keep.
const MEMORY_MARGIN_KIB: u64 = 32 << 10;

/// Moves the node's data directory to a small file system.
async fn use_small_disk(node: &Node) {
    node.cluster.process(NAME).stop().await.unwrap();
    let config = node.cluster.layout.config(NAME);
    node.cluster.run_ok(&["agent", "--cleanup", "--config", config.to_str().unwrap()]);
    mount_tmpfs(DISK, "mode=700,size=200m");
    run_checked(Command::new("mv").arg(&node.data).arg(DISK));
    std::os::unix::fs::symlink(format!("{DISK}/{NAME}"), &node.data).unwrap();
    // Disk pressure would keep pods away from the node for minutes.
    let threshold = [("nodefs.available".to_owned(), "0%".to_owned())].into();
    node.cluster.reconfigure_node(NAME, |config| config.eviction_hard = threshold).await;
}

/// The mounts, namespaces, links, processes and containers of the node.
fn resources(node: &Node, script: &str) -> BTreeSet<String> {
    let mounts = fs::read_to_string("/proc/thread-self/mounts").unwrap();
    let mounts = mounts.lines().map(|line| format!("mount {}", line.split(' ').nth(1).unwrap()));
    let links = fs::read_to_string("/proc/net/dev").unwrap();
    let links = links.lines().filter_map(|it| Some(format!("link {}", it.split_once(':')?.0)));
    let shims = node.shims().into_iter().map(|pid| format!("shim {pid}"));
    let writers = processes_with(&[script]).into_iter().map(|pid| format!("process {pid}"));
    let dirs = ["runc/k8s.io", "state/io.containerd.runtime.v2.task/k8s.io"];
    let states = dirs.iter().flat_map(|dir| entries(node.run.join(dir)));
    let states = states.map(|path| path.display().to_string());
    mounts.chain(links).chain(shims).chain(writers).chain(states).collect()
}

/// The anonymous memory of the agent and containerd.
fn memory_kib(node: &Node) -> Option<u64> {
    let of_process = |pid| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse::<u64>().ok()
    };
    Some(of_process(node.cluster.process(NAME).pid()?)? + of_process(node.containerd()?)?)
}

fn assert_store_is_kept(node: &Node) {
    assert!(!node.data.join("containerd/root/damaged").exists(), "the node has lost its images");
}

async fn wait_until_empty(node: &Node) {
    eventually_within(TIMEOUT, "all pods are gone", || async {
        let pods = node.cluster.kubectl().api_get(PODS).await.ok()?;
        pods["items"].as_array()?.is_empty().then_some(())
    })
    .await;
}

/// Kills a randomly chosen process. Returns whether that process was running.
fn kill_one(node: &Node, random: &SeededRandom) -> bool {
    let choice = random.below(3);
    let idx = random.bits() as usize;
    let (name, pids) = match choice {
        0 => ("a shim", node.shims()),
        1 => ("containerd", Vec::from_iter(node.containerd())),
        _ => ("the agent", Vec::from_iter(node.cluster.process(NAME).pid())),
    };
    eprintln!("killing {name}");
    !pids.is_empty() && kill(pids[idx % pids.len()], Signal::SIGKILL).is_ok()
}

/// Restarts the agent whenever it has ended, as its systemd unit does. The agent also exits by
/// itself if containerd is killed during each of its first starts.
async fn supervise_agent(node: &Node) -> Infallible {
    loop {
        if node.cluster.process(NAME).pid().is_none() {
            node.cluster.start_node(NAME);
        }
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn random_kills_run_no_container_twice_and_leak_nothing() {
    let node = Node::start();
    use_small_disk(&node).await;
    tokio::select! {
        () = churn_with_faults(&node) => {}
        never = supervise_agent(&node) => match never {},
    }
}

async fn churn_with_faults(node: &Node) {
    let max_kills = env_or("KONTIKI_NODE_KILLS", 10);
    let seed = env_or("KONTIKI_NODE_KILLS_SEED", u64::from(std::process::id()));
    eprintln!("{max_kills} kills with seed {seed}");
    let random = SeededRandom::new(seed);
    let pause = || sleep(Duration::from_millis(random.below(MAX_PAUSE_MS)));
    let script = format!("{WRITER} # {}", node.run.display());
    // The first pod creates the resources that all later pods share.
    node.create("first", "Always", &script).await;
    wait_for_runs("first", 1).await;
    node.delete("first").await;
    wait_until_empty(node).await;
    let before = resources(node, &script);
    let memory_before = memory_kib(node).unwrap();

    let mut n_kills = 0;
    let mut all = Vec::new();
    let mut current = VecDeque::new();
    while n_kills < max_kills {
        let name = format!("pod-{}", all.len());
        let policy = if random.below(3) == 0 { "Never" } else { "Always" };
        node.create(&name, policy, &script).await;
        all.push((name.clone(), policy));
        current.push_back((name, policy));
        if current.len() > MAX_PODS {
            node.delete(&current.pop_front().unwrap().0).await;
        }
        // Check in every round, so that on a failure the end of the agent's log still shows the
        // cause.
        assert_store_is_kept(node);
        pause().await;
        let fills_disk = random.below(6) == 0;
        if fills_disk {
            eprintln!("filling the disk");
            std::io::copy(&mut std::io::repeat(0), &mut File::create(FILLER).unwrap()).unwrap_err();
        }
        let has_killed = kill_one(node, &random);
        n_kills += u64::from(has_killed);
        pause().await;
        if fills_disk {
            fs::remove_file(FILLER).unwrap();
        }
        if has_killed && (n_kills.is_multiple_of(CHECK_EVERY) || n_kills == max_kills) {
            let services = current.iter().filter(|(_, policy)| *policy == "Always");
            futures::future::join_all(services.map(|(name, _)| wait_for_runs(name, 1))).await;
            eprintln!("the pods run after {n_kills} kills");
        }
    }
    for (name, _) in current {
        node.delete(&name).await;
    }
    wait_until_empty(node).await;
    for (name, policy) in &all {
        assert!(count_runs(name) <= 1 || *policy == "Always", "{name} ran again");
    }
    let printed = RefCell::default();
    let memory = eventually_within(TIMEOUT, "the node is as it was", || async {
        let leaks = &resources(node, &script) - &before;
        if printed.replace(leaks.clone()) != leaks {
            eprintln!("left over: {leaks:#?}");
        }
        memory_kib(node).filter(|it| leaks.is_empty() && *it <= memory_before + MEMORY_MARGIN_KIB)
    })
    .await;
    assert_store_is_kept(node);
    let n_runs: usize = all.iter().map(|(name, _)| count_runs(name)).sum();
    eprintln!("{} pods, {n_runs} runs; memory {memory_before} KiB, then {memory} KiB", all.len());
}
