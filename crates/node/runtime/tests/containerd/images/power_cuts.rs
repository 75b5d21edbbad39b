//! Tests that images are intact after a power cut.

use std::fs;
use std::process::Command;

use kontiki_runtime::Runtime as _;

use super::archive::digest;
use super::registry::{Behavior, Registry};
use super::{load, simple};
use crate::node::{DIR, Node, path, until};

/// Kills containerd, runs a shell script in containerd's directory, and starts containerd again.
async fn restart(node: &mut Node, script: &str) {
    node.kill_containerd();
    let status = Command::new("sh").args(["-ec", script]).current_dir(DIR).status();
    assert!(status.expect("the shell runs").success(), "{script}");
    node.restart_containerd().await;
}

#[tokio::test]
async fn loaded_image_keeps_its_files_in_a_power_cut() {
    let mut node = Node::start().await;
    restart(&mut node, "truncate -s 600M disk; mkfs.ext4 -q disk; mount -o loop disk root").await;
    load(&node, simple("whole").docker_archive(&["app:1"])).await.unwrap();
    // Simulate a power cut. A copy of the disk's blocks lacks the data that is only in the page
    // cache.
    restart(&mut node, "cp --sparse=always disk cut; umount root; mount -o loop cut root").await;
    let layers = node.cri.layers("app:1").await.unwrap().unwrap();
    assert_eq!(fs::read_to_string(layers[0].join("file")).unwrap(), "whole");
}

#[tokio::test]
async fn pull_replaces_a_blob_that_has_lost_its_file() {
    let mut node = Node::start().await;
    let image = simple("pulled");
    let registry =
        Registry::start(Behavior { image: Some(image.clone()), ..Behavior::default() }).await;
    let name = format!("{}/app:1", registry.host);
    node.cri.pull(&name, None).await.unwrap();
    let blob = digest(&image.manifest()).replace(':', "/");
    restart(&mut node, &format!("rm root/io.containerd.content.v1.content/blobs/{blob}")).await;
    assert_eq!(node.cri.pull(&name, None).await.unwrap().id, image.id());
}

#[tokio::test]
async fn interrupted_pull_leaves_no_partial_download() {
    let mut node = Node::start().await;
    let stalling = Behavior { image: Some(simple("pulled")), stalls: true, ..Behavior::default() };
    let registry = Registry::start(stalling).await;
    let cri = crate::node::client();
    let name = format!("{}/app:1", registry.host);
    let n_partial =
        || path("root/io.containerd.content.v1.content/ingest").read_dir().unwrap().count();
    let cut = async {
        let is_downloading = || registry.requests.lock().iter().any(|it| it.0.contains("/blobs/"));
        until("a download", async || is_downloading().then_some(())).await;
        restart(&mut node, "").await;
    };
    assert!(tokio::join!(cri.pull(&name, None), cut).0.is_err());
    assert!(n_partial() > 0);
    load(&node, simple("other").docker_archive(&["other:1"])).await.unwrap();
    assert_eq!(n_partial(), 0);
}
