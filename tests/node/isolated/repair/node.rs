//! A test fixture: runs a node with the built-in runtime in a separate mount namespace, and
//! inspects the node's files and processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kontiki_containerd::Containerd;
use kontiki_runtime::images::architecture;
use kontiki_tests::{LocalCluster, eventually_within, run_checked};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::workload::pod;

pub const NAME: &str = "node-1";
pub const PODS: &str = "/api/v1/namespaces/default/pods";
pub const TIMEOUT: Duration = Duration::from_secs(240);
/// Each pod has this directory at `/volume`.
pub const VOLUME: &str = "/run/volume";
/// A script that picks a random ID for each run, and keeps appending the ID to its pod's file in
/// the volume.
pub const WRITER: &str = "trap exit TERM; read run </proc/sys/kernel/random/uuid
    while :; do echo $run >>/volume/$HOSTNAME; /bin/busybox sleep 0.2; done";
const IMAGE: &str = "repair:v1";

pub struct Node {
    pub cluster: LocalCluster,
    pub data: PathBuf,
    /// containerd's directory in `/run`.
    pub run: PathBuf,
}

impl Node {
    /// Starts the node. This moves the calling thread into a new mount namespace, so the test must
    /// not use other threads.
    pub fn start() -> Self {
        unshare(CloneFlags::CLONE_NEWNS).expect("the test runs as root");
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
        ["/run", "/var/lib", "/var/log"].iter().for_each(|dir| mount_tmpfs(dir, "mode=755"));
        // With these directories read-only, the agent uses its own CNI directories.
        ["/etc/cni", "/opt/cni"].iter().for_each(|dir| mount_tmpfs(dir, "ro"));
        mount_tmpfs(VOLUME, "mode=777");
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SHARED, none).unwrap();
        let cluster = LocalCluster::up_with(1, 1, Vec::new(), &["--runtime", "builtin"]);
        let data = cluster.layout.data(NAME);
        let archive = write_image(&data.join("images"));
        cluster.run_ok(&["image", "load", archive.to_str().unwrap()]);
        let socket = Containerd::find(&data).unwrap().unwrap().socket();
        Self { cluster, data, run: socket.parent().unwrap().to_owned() }
    }

    async fn send(&self, method: &str, path: &str, body: Value) {
        let api = self.cluster.client();
        let mut connection = api.connect().await.unwrap();
        let response = connection.send(method, path, body.to_string().into()).await.unwrap();
        assert!(response.code < 300, "{method} {path}: {response:?}");
    }

    pub async fn create(&self, name: &str, policy: &str, script: &str) {
        let container = json!({"name": "main", "image": IMAGE, "imagePullPolicy": "Never",
            "command": ["/bin/busybox", "sh", "-c", script],
            "volumeMounts": [{"name": "v", "mountPath": "/volume"}]});
        let spec = json!({"nodeName": NAME, "restartPolicy": policy, "containers": [container],
            "terminationGracePeriodSeconds": 1,
            "volumes": [{"name": "v", "hostPath": {"path": VOLUME}}]});
        self.send("POST", PODS, json!({"metadata": {"name": name}, "spec": spec})).await;
    }

    pub async fn delete(&self, name: &str) {
        self.send("DELETE", &format!("{PODS}/{name}"), json!({})).await;
    }

    pub async fn wait_for_phase(&self, name: &str, phases: &[&str]) {
        eventually_within(TIMEOUT, &format!("{name} is {phases:?}"), || async {
            let pod = pod(&self.cluster.kubectl(), name).await?;
            phases.contains(&pod["status"]["phase"].as_str()?).then_some(())
        })
        .await;
    }

    /// Waits for an event with this reason whose message contains `text`.
    pub async fn wait_for_event(&self, reason: &str, text: &str) {
        eventually_within(TIMEOUT, &format!("an event {reason} says {text:?}"), || async {
            let events = self.cluster.kubectl().api_get("/api/v1/events").await.ok()?;
            let mut all = events["items"].as_array()?.iter().filter(|it| it["reason"] == reason);
            all.any(|it| it["message"].as_str().unwrap().contains(text)).then_some(())
        })
        .await;
    }

    pub fn containerd(&self) -> Option<Pid> {
        processes_with(&["--config", self.run.join("config.toml").to_str()?]).first().copied()
    }

    pub fn shims(&self) -> Vec<Pid> {
        processes_with(&["-address", self.run.join("containerd.sock").to_str().unwrap()])
    }
}

/// The processes whose command line ends with these arguments.
pub fn processes_with(arguments: &[&str]) -> Vec<Pid> {
    let end = format!("\0{}\0", arguments.join("\0"));
    let matching = |dir: PathBuf| {
        let pid = Pid::from_raw(dir.file_name()?.to_str()?.parse().ok()?);
        fs::read(dir.join("cmdline")).ok()?.ends_with(end.as_bytes()).then_some(pid)
    };
    entries("/proc").filter_map(matching).collect()
}

pub fn entries(dir: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path())
}

/// What a pod has written to the volume.
pub fn written(pod: &str) -> String {
    fs::read_to_string(Path::new(VOLUME).join(pod)).unwrap_or_default()
}

/// Returns how often a [`WRITER`] has been started. Panics if two runs overlap.
pub fn count_runs(pod: &str) -> usize {
    let text = written(pod);
    let mut runs: Vec<&str> = text.lines().collect();
    runs.dedup();
    let distinct = std::collections::BTreeSet::from_iter(&runs);
    assert_eq!(runs.len(), distinct.len(), "{pod} ran twice at the same time");
    runs.len()
}

/// Waits until a [`WRITER`] has been started this often, and has then written for a while.
pub async fn wait_for_runs(pod: &str, runs: usize) {
    let what = format!("run {runs} of {pod} writes");
    eventually_within(TIMEOUT, &what, || async { (count_runs(pod) >= runs).then_some(()) }).await;
    let n_lines = || written(pod).lines().count();
    let wanted = n_lines() + 5;
    eventually_within(TIMEOUT, &what, || async { (n_lines() >= wanted).then(|| count_runs(pod)) })
        .await;
}

pub fn mount_tmpfs(target: &str, options: &str) {
    fs::create_dir_all(target).unwrap();
    mount(Some("tmpfs"), target, Some("tmpfs"), MsFlags::empty(), Some(options)).unwrap();
}

/// Writes the archive of an image with Debian's static busybox into `dir`.
fn write_image(dir: &Path) -> PathBuf {
    let parts = tempfile::tempdir().unwrap();
    let run = |program: &str, args: &[&str]| {
        run_checked(Command::new(program).args(args).current_dir(&parts))
    };
    run("tar", &["-cf", "layer.tar", "-C", "/", "bin/busybox"]);
    let digest = format!("sha256:{}", &run("sha256sum", &["layer.tar"])[..64]);
    let rootfs = json!({"type": "layers", "diff_ids": [digest]});
    let config = json!({"architecture": architecture(), "os": "linux", "rootfs": rootfs});
    let manifest = json!([{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]);
    fs::write(parts.path().join("config.json"), config.to_string()).unwrap();
    fs::write(parts.path().join("manifest.json"), manifest.to_string()).unwrap();
    fs::create_dir_all(dir).unwrap();
    let archive = dir.join("repair.tar");
    run("tar", &["-cf", archive.to_str().unwrap(), "layer.tar", "config.json", "manifest.json"]);
    archive
}
