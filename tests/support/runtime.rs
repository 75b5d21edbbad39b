//! The container runtime of the tests' nodes: Docker, or the one that `KONTIKI_TEST_RUNTIME` names.
//!
//! Tests always build their images in Docker, and copy them to the nodes of another runtime.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use kontiki_containerd::Containerd;
use kontiki_local::settings::Settings;
use kontiki_runtime::cri::{Cri, CriConfig};
use kontiki_runtime::docker::Docker;
use kontiki_runtime::{Container, Runtime, labels};

use crate::{LocalCluster, run_checked};

/// An image that holds only Debian's static busybox.
pub const BUSYBOX_IMAGE: &str = "kontiki-test-busybox:v1";

/// The value for `kontiki up --runtime`, unless it is the default.
pub(crate) fn flag() -> Option<String> {
    std::env::var("KONTIKI_TEST_RUNTIME").ok().filter(|name| name != "docker")
}

pub fn is_docker() -> bool {
    flag().is_none()
}

/// Imports the image only once. Another import would change its id, upon which `compose up`
/// replaces the containers of a test that runs at the same time.
pub fn load_busybox() {
    let lock = fs::File::open("/bin/busybox").unwrap();
    lock.lock().unwrap();
    let inspected = Command::new("docker").args(["image", "inspect", BUSYBOX_IMAGE]).output();
    if !inspected.unwrap().status.success() {
        import_busybox(BUSYBOX_IMAGE);
    }
}

/// Creates an image like [`BUSYBOX_IMAGE`], with an id of its own.
pub fn import_busybox(name: &str) {
    let mut tar = Command::new("tar")
        .args(["-C", "/", "-c", "bin/busybox"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let archive = tar.stdout.take().unwrap();
    run_checked(Command::new("docker").args(["import", "-", name]).stdin(archive));
    assert!(tar.wait().unwrap().success());
}

/// The machine's ids of a container's processes, the oldest first.
pub fn processes(container: &str) -> Vec<u32> {
    let member = |name: std::ffi::OsString| {
        let pid: u32 = name.to_str()?.parse().ok()?;
        fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?.find(container)?;
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The start time is the 22nd field, and the 20th after the program's name.
        let started: u64 = stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
        Some((started, pid))
    };
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let mut found: Vec<_> = entries.filter_map(|entry| member(entry.file_name())).collect();
    found.sort_unstable();
    found.into_iter().map(|(_, pid)| pid).collect()
}

impl LocalCluster {
    /// A client of a node's runtime.
    pub fn runtime(&self, node: &str) -> Box<dyn Runtime> {
        let Some(containerd) = Containerd::find(&self.layout.data(node)).unwrap() else {
            return Box::new(Docker::new(&kontiki_local_engine::docker::host()));
        };
        Box::new(Cri::new(CriConfig {
            socket: containerd.socket(),
            state_dir: self.scratch().join("cri"),
            log_dir: "/var/log/pods".into(),
            cgroup_driver: None,
            open_files: None,
            pull_progress_timeout: Duration::from_secs(60),
        }))
    }

    /// The containers and sandboxes of all nodes, whatever their state.
    pub async fn containers(&self) -> Vec<Container> {
        let settings = self.settings();
        let mut all = Vec::new();
        for node in (1..=settings.nodes).map(Settings::node_name) {
            let runtime = self.runtime(&node);
            let selector =
                vec![(labels::CLUSTER, settings.cluster_id.clone()), (labels::NODE, node)];
            for listed in runtime.list(selector).await.unwrap() {
                match runtime.inspect(&listed.id).await {
                    Err(kontiki_runtime::Error::NotFound(_)) => {}
                    found => all.push(found.unwrap()),
                }
            }
        }
        all
    }

    /// Gives nodes with a runtime of their own the images that Docker's nodes share with the tests.
    pub(crate) fn copy_test_images(&self) {
        load_busybox();
        for image in ["kontiki-sample:v1", "kontiki-sample:v2", BUSYBOX_IMAGE] {
            self.run_ok(&["image", "load", image]);
        }
    }
}
