//! Images that reach a node as archives, without a registry.

use std::path::Path;
use std::process::Command;

use kontiki_tests::{LocalCluster, run_checked};

use super::{docker, pod};
use crate::busybox::{IMAGE, load_busybox};

/// Writes an archive with an image that no runtime has by this name.
fn save_as(name: &str, file: &Path) {
    docker(&["tag", IMAGE, name]);
    docker(&["save", "--output", &file.to_string_lossy(), name]);
    docker(&["rmi", name]);
}

#[tokio::test(flavor = "multi_thread")]
async fn archives_come_from_the_data_directory_and_from_a_machine_without_docker() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let names = ["dropped", "loaded"].map(|it| format!("kontiki-test-{it}:{}", std::process::id()));
    let directory = cluster.layout.data("node-1").join("images");
    std::fs::create_dir_all(&directory).unwrap();
    save_as(&names[0], &directory.join("dropped.tar"));

    let file = cluster.scratch().join("loaded.tar");
    save_as(&names[1], &file);
    run_checked(
        Command::new(&cluster.binary)
            .args(["image", "load"])
            .arg(&file)
            .env("KUBECONFIG", cluster.kubeconfig())
            .env("DOCKER_HOST", format!("unix://{}/absent.sock", cluster.scratch().display())),
    );

    let kubectl = cluster.kubectl();
    for (name, image) in ["dropped", "loaded"].into_iter().zip(&names) {
        kubectl.apply(&pod("default", name, image, "Never", "")).await.unwrap();
        let wait = ["wait", "--for=condition=Ready", "pod", name, "--timeout=120s"];
        kubectl.run(&wait).await.unwrap();
    }
    // Docker has these names only if it is the node's runtime.
    let _ = Command::new("docker").arg("rmi").args(&names).output();
}
