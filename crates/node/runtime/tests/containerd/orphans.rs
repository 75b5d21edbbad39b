//! Tests the removal of containers and sandboxes that exist in containerd, but are unknown to
//! containerd's CRI plugin.

use kontiki_runtime::Runtime as _;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::node::{Node, container, ctr, pod};

fn set_kind(id: &str, kind: &str) {
    ctr(&["containers", "label", id, &format!("io.cri-containerd.kind={kind}")]);
}

async fn restart(node: &mut Node) {
    node.kill_containerd();
    node.restart_containerd().await;
}

/// Makes the CRI plugin forget a container, as happens after a failed cleanup. Setting the kind to
/// an empty value removes the label by which the plugin finds its containers at startup.
async fn hide(node: &mut Node, id: &str) {
    set_kind(id, "");
    restart(node).await;
}

fn assert_only(id: &str) {
    assert_eq!(["containers", "tasks"].map(|kind| ctr(&[kind, "list", "--quiet"])), [id, id]);
}

#[tokio::test]
async fn lost_container_is_removed_with_its_sandbox() {
    let mut node = Node::start().await;
    let other = node.sandbox(&pod("other")).await;
    let lost = node.sandbox(&pod("web")).await;
    hide(&mut node, &lost).await;
    set_kind(&lost, "sandbox");
    node.cri.remove(&lost).await.unwrap();
    assert_only(&other);
}

#[tokio::test]
async fn containerd_starts_after_the_name_of_a_lost_sandbox_is_reused() {
    let mut node = Node::start().await;
    let lost = node.sandbox(&pod("web")).await;
    hide(&mut node, &lost).await;
    node.cri.remove(&lost).await.unwrap();
    set_kind(&lost, "sandbox");
    let new = node.sandbox(&pod("web")).await;
    restart(&mut node).await;
    assert_only(&new);
}

#[tokio::test]
async fn containerd_starts_after_the_name_of_a_lost_container_is_reused() {
    let mut node = Node::start().await;
    let spec = container(&node.sandbox(&pod("web")).await, "app", "echo new");
    let lost = node.cri.create(&spec).await.unwrap();
    hide(&mut node, &lost).await;
    set_kind(&lost, "container");
    let new = node.run(&spec).await;
    node.wait_for_log(&new, "new").await;
    assert!(!ctr(&["containers", "list", "--quiet"]).contains(&lost));
    restart(&mut node).await;
    assert_eq!(node.cri.inspect(&spec.name).await.unwrap().id, new);
}

#[tokio::test]
async fn task_that_cri_does_not_know_prevents_no_removal() {
    let node = Node::start().await;
    let web = node.sandbox(&pod("web")).await;
    let other = node.sandbox(&pod("other")).await;
    for name in ["a", "b", "c"] {
        let id = node.cri.create(&container(&web, name, "sleep 600")).await.unwrap();
        ctr(&["tasks", "start", "--detach", "--null-io", &id]);
    }
    let pause = node.cri.inspect(&web).await.unwrap().pid;
    let stat = std::fs::read_to_string(format!("/proc/{pause}/stat")).unwrap();
    let shim = Pid::from_raw(stat.split(' ').nth(3).unwrap().parse().unwrap());
    node.cri.remove("kontiki_a").await.unwrap();
    node.cri.remove(&web).await.unwrap();
    assert_only(&other);
    // containerd's shim process never exits if the sandbox ends before the pod's other tasks, so
    // kill it here. On a real node, the agent kills such shims.
    let _ = kill(shim, Signal::SIGKILL);
}
