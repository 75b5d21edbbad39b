//! Tests the images that the cluster stores in Docker Engine: uploading, backing up and restoring
//! them.

use std::fs;
use std::process::Command;

use kontiki_tests::{LocalCluster, eventually, run_checked};

use crate::busybox::{IMAGE, load_busybox, run_in};
use crate::registry::docker;

/// Uploads the archive of an image that the engine does not have. Returns the image's reference,
/// and the command's summary of the upload.
fn push(cluster: &LocalCluster, version: &str) -> (String, String) {
    let folder = cluster.scratch().join("context");
    let archive = cluster.scratch().join("app.tar");
    let tag = format!("kontiki-test-stored:{}", std::process::id());
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("version"), version).unwrap();
    fs::write(folder.join("Dockerfile"), format!("FROM {IMAGE}\nCOPY version /\n")).unwrap();
    docker(&["build", "--quiet", "--no-cache", "--tag", &tag, folder.to_str().unwrap()]);
    docker(&["save", "--output", archive.to_str().unwrap(), &tag]);
    docker(&["rmi", &tag]);
    let output = cluster.kontiki(&["image", "push", archive.to_str().unwrap()]);
    let [reference, summary] =
        [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    assert!(output.status.success(), "{summary}");
    (reference.trim().to_owned(), summary)
}

#[tokio::test(flavor = "multi_thread")]
async fn only_new_layers_are_uploaded_and_a_lost_image_returns_from_the_backups() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let to = format!("backup.to={}", cluster.scratch().join("backups").display());
    cluster.run_ok(&["config", "set", &to]);
    // The engine has the base layer, but not for this namespace.
    let (_, summary) = push(&cluster, "one");
    assert!(summary.contains("(2 of 2 layers)"), "{summary}");
    let (image, summary) = push(&cluster, "two");
    assert!(summary.contains("(1 of 2 layers)"), "{summary}");

    eventually("both images are backed up", || async {
        let list = kubectl.api_get("/images/default").await.ok()?;
        list["items"].as_array()?.iter().all(|it| it["isBackedUp"] == true).then_some(())
    })
    .await;
    let id = image.rsplit_once(':').unwrap().1;
    let tags = ["images", "--format", "{{.Repository}}:{{.Tag}}"];
    let tags = run_checked(Command::new("docker").args(tags));
    docker(&["rmi", tags.lines().find(|it| it.ends_with(id)).unwrap()]);

    kubectl.run(&["create", "namespace", "other"]).await.unwrap();
    let flag = format!("--image={image}");
    for namespace in ["default", "other"] {
        let pod = ["run", "app", "-n", namespace, &flag, "--", "/bin/busybox", "sleep", "1000"];
        eventually("the namespace has its ServiceAccount", || async {
            kubectl.run(&pod).await.ok()
        })
        .await;
    }
    let version =
        eventually("the pod runs", || run_in(&kubectl, "app", &["cat", "/version"])).await;
    assert_eq!(version, "two");
    eventually("the other namespace is refused", || async {
        let pod = kubectl.json(&["get", "pod", "app", "-n", "other"]).await.ok()?;
        let reason = &pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"];
        (reason == "InvalidImageName").then_some(())
    })
    .await;
}
