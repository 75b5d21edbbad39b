//! After a Docker Engine crash, pods are restarted according to their restart policy, and no
//! container is left over.
//!
//! The tests start their own engine. `KONTIKI_ENGINE_KILLS` sets how often it is killed (once by
//! default).

mod faults;

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kontiki_runtime::labels;
use kontiki_tests::{Kubectl, LocalCluster, env_or, eventually_within, kontiki_binary};
use nix::mount::{MsFlags, mount};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use crate::workload::pod;

/// An engine is slow to start, especially when it cleans up after a crash.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Restarts after which the pods are recreated, because the restart backoff doubles each time.
const RESTARTS: u64 = 2;

/// The test engine's bridge. Without its own, it would remove the bridge of the host's engine.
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

/// Wraps `crun`, a second OCI runtime. It refuses to run with hybrid cgroups, which some machines
/// have, so the wrapper hides the unified hierarchy.
const CRUN: &str = r#"#!/bin/sh
exec unshare --mount sh -c 'umount /sys/fs/cgroup/unified 2>/dev/null; exec crun "$@"' crun "$@"
"#;

/// A second Docker Engine on this machine, with the sample images and the additional runtime
/// `crun`.
pub struct Engine {
    dir: TempDir,
    process: Child,
}

fn ip(args: &[&str]) -> bool {
    let output = Command::new("ip").args(args).output();
    output.unwrap().status.success()
}

fn start(dir: &Path) -> Child {
    let path = |name: &str| dir.join(name);
    let log = std::fs::File::options();
    let log = log.clone().append(true).create(true).open(path("log"));
    Command::new("dockerd")
        .arg("--data-root")
        .arg(path("data"))
        .arg("--exec-root")
        .arg(path("exec"))
        .arg("--config-file")
        .arg(path("daemon.json"))
        .arg("--pidfile")
        .arg(path("pid"))
        .args(["--bridge", BRIDGE, "--iptables=false", "--ip6tables=false"])
        .arg(format!("--add-runtime=crun={}", path("crun").display()))
        .arg(format!("--host=unix://{}", path("socket").display()))
        .stdin(Stdio::null())
        .stderr(log.unwrap())
        .spawn()
        .unwrap()
}

impl Engine {
    pub async fn start() -> Self {
        Self::start_with_disk(None).await
    }

    /// With a size, such as `64m`, the images and containers are stored on a tmpfs of that size.
    async fn start_with_disk(size: Option<&str>) -> Self {
        let mut dir = tempfile::Builder::new();
        let dir = dir.prefix("kontiki-engine-").tempdir().unwrap();
        if let Some(size) = size {
            let data = dir.path().join("data");
            let options = format!("size={size}");
            std::fs::create_dir(&data).unwrap();
            let tmpfs = Some("tmpfs");
            mount(tmpfs, &data, tmpfs, MsFlags::empty(), Some(&*options)).unwrap();
        }
        let crun = dir.path().join("crun");
        std::fs::write(&crun, CRUN).unwrap();
        std::fs::set_permissions(&crun, std::fs::Permissions::from_mode(0o755)).unwrap();
        std::fs::write(dir.path().join("daemon.json"), "{}").unwrap();
        // A killed test may have left the bridge behind.
        let _ = ip(&["link", "delete", BRIDGE]);
        assert!(ip(&["link", "add", BRIDGE, "type", "bridge"]));
        assert!(ip(&["address", "add", "198.51.100.1/24", "dev", BRIDGE]));
        assert!(ip(&["link", "set", BRIDGE, "up"]));
        let process = start(dir.path());
        let engine = Self { dir, process };
        engine.wait_until_ready().await;
        let mut load = Command::new(kontiki_binary());
        let load = load.args(["image", "sample"]).env("DOCKER_HOST", engine.host());
        assert!(load.status().unwrap().success());
        engine
    }

    pub fn host(&self) -> String {
        format!("unix://{}", self.dir.path().join("socket").display())
    }

    pub fn docker(&self, args: &[&str]) -> Option<String> {
        let mut docker = Command::new("docker");
        let output = docker.arg("-H").arg(self.host()).args(args).output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        output.status.success().then_some(text)
    }

    /// The ids of the containers of the test's pods, one per line. This omits the sandbox that the
    /// agent runs to check the engine, which can appear at any time after a pod's sandbox failed.
    pub fn pod_containers(&self) -> String {
        let filter = format!("label={}=default", labels::POD_NAMESPACE);
        self.docker(&["ps", "--all", "--quiet", "--filter", &filter]).unwrap()
    }

    async fn wait_until_ready(&self) {
        let probe = || async { self.docker(&["info"]).map(drop) };
        eventually_within(TIMEOUT, "the engine responds", probe).await;
    }

    /// Kills the engine, which leaves its containers running, and starts it again.
    async fn crash(&mut self) {
        self.restart(Signal::SIGKILL).await;
    }

    async fn restart(&mut self, signal: Signal) {
        self.signal(signal);
        self.process.wait().unwrap();
        // It may exit on state left by the crash, so restart it as systemd would.
        eventually_within(TIMEOUT, "the engine is back", || {
            if self.process.try_wait().unwrap().is_some() {
                self.process = start(self.dir.path());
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
        self.dir.path().join("exec/containerd/containerd.pid")
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        // A graceful shutdown also stops its containerd.
        self.signal(Signal::SIGTERM);
        self.signal(Signal::SIGCONT);
        let _ = self.process.wait();
        // A killed engine may have left its containerd running.
        let stale_pid = std::fs::read_to_string(self.containerd()).unwrap_or_default();
        if let Ok(pid) = stale_pid.trim().parse() {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        ip(&["link", "delete", BRIDGE]);
        // Each engine bind-mounts its data directory over itself, and a killed one leaves that
        // mount behind.
        let data = self.dir.path().join("data");
        let _ = Command::new("umount").arg(data).output();
    }
}

/// Waits until a pod is in one of `phases` with `restarts` restarts, and returns the state of its
/// only container.
pub async fn wait_for_pod(kubectl: &Kubectl, name: &str, phases: &[&str], restarts: u64) -> Value {
    let what = format!("{name} is {phases:?} after {restarts} restarts");
    eventually_within(TIMEOUT, &what, || async {
        let pod = pod(kubectl, name).await?;
        let container = &pod["status"]["containerStatuses"][0];
        let phase = pod["status"]["phase"].as_str()?;
        let matches = phases.contains(&phase) && container["restartCount"] == restarts;
        let is_ready = phase != "Running" || container["ready"] == true;
        (matches && is_ready).then(|| container["state"].clone())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_follow_their_restart_policy_after_an_engine_crash() {
    let kills = env_or("KONTIKI_ENGINE_KILLS", 1);
    let mut engine = Engine::start().await;
    let cluster = LocalCluster::up_with(1, 1, vec![("DOCKER_HOST", engine.host())], &[]);
    let kubectl = cluster.kubectl();
    for round in 1..=kills {
        let restarts = (round - 1) % RESTARTS + 1;
        if restarts == 1 {
            let delete = ["delete", "pod", "--all", "--now"];
            kubectl.run(&delete).await.unwrap();
            kubectl.apply(PODS).await.unwrap();
            wait_for_pod(&kubectl, "always", &["Running"], 0).await;
            wait_for_pod(&kubectl, "once", &["Running"], 0).await;
            wait_for_pod(&kubectl, "done", &["Failed"], 0).await;
        }
        engine.crash().await;
        wait_for_pod(&kubectl, "always", &["Running"], restarts).await;
        // It may have had time to exit cleanly.
        wait_for_pod(&kubectl, "once", &["Succeeded", "Failed"], 0).await;
        let done = wait_for_pod(&kubectl, "done", &["Failed"], 0).await;
        assert_eq!(done["terminated"]["exitCode"], 3);
        eventually_within(TIMEOUT, "only one pod runs", || async {
            let running = engine.docker(&["ps", "-q"])?;
            // The pod's container and its pause container.
            (running.lines().count() == 2).then_some(())
        })
        .await;
        eprintln!("{round} kills passed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_outlive_a_restart_of_an_engine_with_live_restore() {
    let mut engine = Engine::start().await;
    let cluster = LocalCluster::up_with(1, 1, vec![("DOCKER_HOST", engine.host())], &[]);
    let kubectl = cluster.kubectl();
    kubectl.apply(PODS).await.unwrap();
    let before = wait_for_pod(&kubectl, "once", &["Running"], 0).await;
    wait_for_pod(&kubectl, "always", &["Running"], 0).await;
    // As `kontiki doctor` advises it.
    std::fs::write(engine.dir.path().join("daemon.json"), r#"{"live-restore": true}"#).unwrap();
    engine.signal(Signal::SIGHUP);
    eventually_within(TIMEOUT, "the engine has reloaded its config", || async {
        engine.docker(&["info", "-f", "{{.LiveRestoreEnabled}}"]).filter(|it| it.trim() == "true")
    })
    .await;

    engine.restart(Signal::SIGTERM).await;
    // The agent can only remove a pod's containers once it is in contact with the engine again.
    kubectl.run(&["delete", "pod", "always"]).await.unwrap();
    eventually_within(TIMEOUT, "only the other pod runs", || async {
        (engine.docker(&["ps", "-q"])?.lines().count() == 2).then_some(())
    })
    .await;
    assert_eq!(wait_for_pod(&kubectl, "once", &["Running"], 0).await, before);
}
