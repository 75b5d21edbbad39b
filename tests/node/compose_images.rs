//! Tests the images of Compose projects: each revision keeps its build, and new nodes receive the
//! images.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use kontiki_tests::runtime::is_docker;
use kontiki_tests::{LocalCluster, eventually, kontiki_binary, run_checked};

use crate::busybox::{IMAGE, load_busybox};
use crate::registry::docker;

struct Project {
    cluster: LocalCluster,
    folder: PathBuf,
    /// The name of the project's image, which is unique to this test.
    image: String,
}

impl Project {
    fn new(cluster: LocalCluster, name: &str, keys: &str) -> Self {
        load_busybox();
        let folder = cluster.scratch().join(name);
        let image = format!("kontiki-test-{name}:{}", std::process::id());
        fs::create_dir(&folder).unwrap();
        let file = format!(
            "services:
  web:
    image: {image}
    command: [/bin/busybox, sleep, '1000']
    restart: always
    stop_grace_period: 0s
    {keys}"
        );
        fs::write(folder.join("compose.yaml"), file).unwrap();
        fs::write(folder.join("Dockerfile"), format!("FROM {IMAGE}\nCOPY version /\n")).unwrap();
        Self { cluster, folder, image }
    }

    fn write_version(&self, version: &str) {
        fs::write(self.folder.join("version"), version).unwrap();
    }

    fn compose(&self, args: &[&str]) -> Command {
        let mut command = Command::new(kontiki_binary());
        command.arg("compose").args(args).current_dir(&self.folder);
        command.env("KUBECONFIG", self.cluster.kubeconfig());
        command
    }

    /// Waits until the service's first container has this build.
    async fn runs(&self, version: &str) {
        eventually("the service runs the build", || async {
            let cat =
                self.compose(&["exec", "-T", "web", "/bin/busybox", "cat", "/version"]).output();
            (cat.unwrap().stdout == version.as_bytes()).then_some(())
        })
        .await;
    }

    async fn template(&self) -> serde_json::Value {
        let deployment = self.cluster.kubectl().json(&["get", "deployment", "web"]).await;
        deployment.unwrap()["spec"]["template"].take()
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        let _ = Command::new("docker").args(["rmi", &self.image]).output();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuilt_image_replaces_containers_and_undo_brings_the_old_one_back() {
    let project = Project::new(LocalCluster::up(1, 1), "rebuilt", "");
    for version in ["good", "bad"] {
        project.write_version(version);
        docker(&["build", "--quiet", "--tag", &project.image, project.folder.to_str().unwrap()]);
        run_checked(&mut project.compose(&["up", "--wait"]));
        project.runs(version).await;
    }
    assert!(run_checked(&mut project.compose(&["ps"])).contains(&project.image));

    let before = project.template().await;
    run_checked(&mut project.compose(&["up"]));
    assert_eq!(project.template().await, before, "the image has not changed");
    run_checked(project.compose(&["up"]).env("DOCKER_HOST", "unix:///nonexistent.sock"));
    assert_eq!(project.template().await, before, "this computer lacks the image");

    project.cluster.run_ok(&["undo", "deployment/web"]);
    project.runs("good").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn image_is_built_without_the_docker_command_and_reaches_a_new_node() {
    let project = Project::new(LocalCluster::up(1, 1), "moved", "build: .");
    project.write_version("moved");
    let output = run_checked(project.compose(&["up", "--wait"]).env("PATH", "/nonexistent"));
    let summary = if is_docker() { "the cluster has this image" } else { "uploaded " };
    assert!(output.contains(&format!("{}: {summary}", project.image)), "{output}");

    let reference = project.template().await["spec"]["containers"][0]["image"].take();
    let listed = project.cluster.run_ok(&["image", "list", "--stored"]);
    assert!(listed.contains(reference.as_str().unwrap()), "{listed}");

    // From here on, only the cluster has the image.
    docker(&["rmi", &project.image]);
    project.cluster.run_ok(&["up", "--detach", "--nodes", "2"]);
    let kubectl = project.cluster.kubectl();
    kubectl.run(&["drain", "node-1", "--timeout=120s"]).await.unwrap();
    project.runs("moved").await;
    let pods = kubectl.json(&["get", "pods"]).await.unwrap();
    assert_eq!(pods["items"][0]["spec"]["nodeName"], "node-2");
}
