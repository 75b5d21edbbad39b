//! A Docker Engine that is killed and comes back: its pods come back as their policies say, and nothing is left over.
//!
//! The engine is the test's own. `KONTIKI_ENGINE_KILLS` says how often it is killed (once by default).

mod troubles;

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kontiki_tests::{Kubectl, LocalCluster, eventually_within, kontiki_binary};
use nix::mount::{MsFlags, mount};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

/// An engine takes a while to start, and to tidy up after its death.
const PATIENCE: Duration = Duration::from_secs(120);
/// So often a pod is started again before others take its place: each time it waits twice as long as the last.
const RESTARTS: u64 = 2;

/// The engine's own: without one it would take the bridge of the machine's engine away.
const BRIDGE: &str = "ktkengine";

const PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: always}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: 'kontiki-sample:v1'}]
---
apiVersion: v1
kind: Pod
metadata: {name: once}
spec:
  terminationGracePeriodSeconds: 0
  restartPolicy: Never
  containers: [{name: main, image: 'kontiki-sample:v1'}]
---
apiVersion: v1
kind: Pod
metadata: {name: done}
spec:
  restartPolicy: Never
  containers: [{name: main, image: 'kontiki-sample:v1', args: ['--exit', '3']}]
";

/// A runtime beside the engine's usual one. It refuses to work where controllers of cgroups are in a second hierarchy, which some
/// machines have: there it is not shown that one.
const CRUN: &str = r#"#!/bin/sh
exec unshare --mount sh -c 'umount /sys/fs/cgroup/unified 2>/dev/null; exec crun "$@"' crun "$@"
"#;

/// A Docker Engine beside the machine's own, with the sample's images and a second runtime, `crun`.
pub struct Engine {
    folder: TempDir,
    process: Child,
}

fn ip(args: &[&str]) -> bool {
    let output = Command::new("ip").args(args).output();
    output.unwrap().status.success()
}

fn start(folder: &Path) -> Child {
    let at = |name: &str| folder.join(name);
    let log = std::fs::File::options();
    let log = log.clone().append(true).create(true).open(at("log"));
    Command::new("dockerd")
        .arg("--data-root")
        .arg(at("data"))
        .arg("--exec-root")
        .arg(at("exec"))
        .arg("--pidfile")
        .arg(at("pid"))
        .args(["--bridge", BRIDGE, "--iptables=false", "--ip6tables=false"])
        .arg(format!("--add-runtime=crun={}", at("crun").display()))
        .arg(format!("--host=unix://{}", at("socket").display()))
        .stdin(Stdio::null())
        .stderr(log.unwrap())
        .spawn()
        .unwrap()
}

impl Engine {
    pub async fn start() -> Self {
        Self::start_with_disk(None).await
    }

    /// With a size, such as `64m`, its images and containers are on a file system of their own.
    async fn start_with_disk(size: Option<&str>) -> Self {
        let mut folder = tempfile::Builder::new();
        let folder = folder.prefix("kontiki-engine-").tempdir().unwrap();
        if let Some(size) = size {
            let (data, options) = (folder.path().join("data"), format!("size={size}"));
            std::fs::create_dir(&data).unwrap();
            let tmpfs = Some("tmpfs");
            mount(tmpfs, &data, tmpfs, MsFlags::empty(), Some(&*options)).unwrap();
        }
        let crun = folder.path().join("crun");
        std::fs::write(&crun, CRUN).unwrap();
        std::fs::set_permissions(&crun, std::fs::Permissions::from_mode(0o755)).unwrap();
        // One of a test that was killed.
        let _ = ip(&["link", "delete", BRIDGE]);
        assert!(ip(&["link", "add", BRIDGE, "type", "bridge"]));
        assert!(ip(&["address", "add", "198.51.100.1/24", "dev", BRIDGE]));
        assert!(ip(&["link", "set", BRIDGE, "up"]));
        let process = start(folder.path());
        let engine = Self { folder, process };
        engine.answers().await;
        let mut load = Command::new(kontiki_binary());
        let load = load
            .args(["image", "sample"])
            .env("DOCKER_HOST", engine.host());
        assert!(load.status().unwrap().success());
        engine
    }

    pub fn host(&self) -> String {
        format!("unix://{}", self.folder.path().join("socket").display())
    }

    pub fn docker(&self, args: &[&str]) -> Option<String> {
        let mut docker = Command::new("docker");
        let output = docker.arg("-H").arg(self.host()).args(args).output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        output.status.success().then_some(text)
    }

    async fn answers(&self) {
        let asked = || async { self.docker(&["info"]).map(drop) };
        eventually_within(PATIENCE, "the engine answers", asked).await;
    }

    /// As by a crash: what the engine started goes on until it is back.
    async fn crash(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        // It may fail at first over what it finds, and is started again then, as by a service manager.
        eventually_within(PATIENCE, "the engine is back", || {
            if self.process.try_wait().unwrap().is_some() {
                self.process = start(self.folder.path());
            }
            std::future::ready(self.docker(&["info"]).map(drop))
        })
        .await;
    }

    fn signal(&self, signal: Signal) {
        // It fails only if the engine has ended already.
        let _ = kill(Pid::from_raw(self.process.id().cast_signed()), signal);
    }

    fn containerd(&self) -> PathBuf {
        self.folder.path().join("exec/containerd/containerd.pid")
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        // In good order: it takes its containerd along.
        self.signal(Signal::SIGTERM);
        self.signal(Signal::SIGCONT);
        let _ = self.process.wait();
        // One that an engine before left behind.
        let left = std::fs::read_to_string(self.containerd()).unwrap_or_default();
        if let Ok(pid) = left.trim().parse() {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        ip(&["link", "delete", BRIDGE]);
        // Each engine mounts its folder over itself, and one that is killed leaves that so.
        let data = self.folder.path().join("data");
        let _ = Command::new("umount").arg(data).output();
    }
}

/// What is told of a pod's only container, once the pod is in one of these phases.
pub async fn told(kubectl: &Kubectl, name: &str, phases: &[&str], n_restarts: u64) -> Value {
    let what = format!("{name} is {phases:?} after {n_restarts} restarts");
    eventually_within(PATIENCE, &what, || async {
        let pod = kubectl.json(&["get", "pod", name]).await.ok()?;
        let own = &pod["status"]["containerStatuses"][0];
        let phase = pod["status"]["phase"].as_str()?;
        let is_so = phases.contains(&phase) && own["restartCount"] == n_restarts;
        let is_ready = phase != "Running" || own["ready"] == true;
        (is_so && is_ready).then(|| own["state"].clone())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_come_back_as_they_should_after_their_engine() {
    let kills = std::env::var("KONTIKI_ENGINE_KILLS").ok();
    let kills: u64 = kills.map_or(1, |text| text.parse().unwrap());
    let mut engine = Engine::start().await;
    let cluster = LocalCluster::up_with(1, 1, vec![("DOCKER_HOST", engine.host())], &[]);
    let kubectl = cluster.kubectl();
    for n_kills in 1..=kills {
        let n_restarts = (n_kills - 1) % RESTARTS + 1;
        if n_restarts == 1 {
            let delete = ["delete", "pod", "--all", "--now"];
            kubectl.run(&delete).await.unwrap();
            kubectl.apply(PODS).await.unwrap();
            told(&kubectl, "always", &["Running"], 0).await;
            told(&kubectl, "once", &["Running"], 0).await;
            told(&kubectl, "done", &["Failed"], 0).await;
        }
        engine.crash().await;
        told(&kubectl, "always", &["Running"], n_restarts).await;
        // It may have had the time to end well.
        told(&kubectl, "once", &["Succeeded", "Failed"], 0).await;
        let done = told(&kubectl, "done", &["Failed"], 0).await;
        assert_eq!(done["terminated"]["exitCode"], 3);
        eventually_within(PATIENCE, "only one pod runs", || async {
            let running = engine.docker(&["ps", "-q"])?;
            // With its pause container.
            (running.lines().count() == 2).then_some(())
        })
        .await;
        eprintln!("{n_kills} kills, all as it should be");
    }
}
