//! A local cluster of real processes, created by `kontiki up` and removed by
//! `kontiki down --purge`.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use kontiki_client::https::Client;
use kontiki_client::kubeconfig;
use kontiki_config::AgentConfig;
use kontiki_local::layout::Layout;
use kontiki_local::process::{DETACHED, Process};
use kontiki_local::settings::{Settings, loopback};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::UnixStream;

use crate::{KillOnDrop, Kubectl, eventually, free_address, kontiki_binary, runtime};

/// Prefix of the clusters' temporary directories.
const PREFIX: &str = "kontiki-test-";
/// The file in such a directory that holds the test's process id.
const OWNER: &str = "owner";

/// A running cluster, which is removed on drop.
pub struct LocalCluster {
    dir: TempDir,
    pub layout: Layout,
    /// Additional environment variables for its processes.
    pub(crate) environment: Vec<(&'static str, String)>,
    /// The binary used for commands and new processes.
    pub binary: PathBuf,
}

impl LocalCluster {
    /// Starts a cluster on free ports.
    pub fn up(servers: u32, nodes: u32) -> Self {
        Self::up_in(&std::env::temp_dir(), servers, nodes)
    }

    /// Like `up`, with the data under `parent`.
    pub fn up_in(parent: &Path, servers: u32, nodes: u32) -> Self {
        let cluster = Self::new(parent, Vec::new(), kontiki_binary());
        cluster.run_up(servers, nodes, &[]);
        cluster
    }

    /// Like `up`, with another build.
    pub fn up_with_binary(binary: PathBuf, servers: u32, nodes: u32) -> Self {
        let cluster = Self::new(&std::env::temp_dir(), Vec::new(), binary);
        cluster.run_up(servers, nodes, &[]);
        cluster
    }

    /// Like `up`, with additional environment variables and arguments.
    pub fn up_with(
        servers: u32,
        nodes: u32,
        environment: Vec<(&'static str, String)>,
        extra_args: &[&str],
    ) -> Self {
        let cluster = Self::new(&std::env::temp_dir(), environment, kontiki_binary());
        cluster.run_up(servers, nodes, extra_args);
        cluster
    }

    fn new(parent: &Path, environment: Vec<(&'static str, String)>, binary: PathBuf) -> Self {
        let _ = kontiki_base::tls::provider().install_default();
        remove_stale_clusters(parent);
        let dir = tempfile::Builder::new().prefix(PREFIX).tempdir_in(parent).unwrap();
        let owner = std::process::id().to_string();
        std::fs::write(dir.path().join(OWNER), owner).unwrap();
        let layout = Layout::new(&dir.path().join("cluster"));
        Self { dir, layout, environment, binary }
    }

    fn run_up(&self, servers: u32, nodes: u32, extra_args: &[&str]) {
        let runtime = if nodes > 0 { runtime::flag() } else { None };
        let runtime_args: Vec<&str> = runtime.iter().flat_map(|it| ["--runtime", it]).collect();
        let servers = servers.to_string();
        let nodes = nodes.to_string();
        let args = ["up", "--detach", "--port", "0", "--servers", &servers, "--nodes", &nodes];
        self.run_ok(&[&args, extra_args, &runtime_args].concat());
        if runtime.is_some() {
            self.copy_test_images();
        }
    }

    /// Restarts the processes that are not running.
    pub fn restart_stopped(&self) {
        self.run_ok(&["up", "--detach"]);
    }

    /// Starts a single replica, as a service manager would.
    pub fn start_server(&self, name: &str) {
        self.start("server", name);
    }

    /// Stops a replica, starts it again with the current `binary`, and waits until it is ready.
    pub async fn restart_server(&self, id: u32) {
        let name = format!("server-{id}");
        self.process(&name).stop().await.unwrap();
        self.start_server(&name);
        crate::wait_for_readyz(&self.client_for(id)).await;
    }

    /// Starts a single agent, as a service manager would.
    pub fn start_node(&self, name: &str) {
        self.start("agent", name);
    }

    /// Changes the configuration of an agent, and restarts it.
    pub async fn reconfigure_node(&self, name: &str, change: impl FnOnce(&mut AgentConfig)) {
        let path = self.layout.config(name);
        let mut config: AgentConfig = kontiki_config::load(&path).unwrap();
        change(&mut config);
        kontiki_config::save(&path, &config).unwrap();
        self.process(name).stop().await.unwrap();
        self.start_node(name);
    }

    fn start(&self, subcommand: &str, name: &str) {
        let log = std::fs::File::options();
        let path = self.layout.logs().join(format!("{name}.log"));
        let log = log.clone().append(true).create(true).open(path).unwrap();
        // Tokio reaps the process when it exits, so that it does not become a zombie.
        let mut command = tokio::process::Command::new(&self.binary);
        command
            .args([subcommand, "--config"])
            .arg(self.layout.config(name))
            .envs(self.environment.iter().cloned());
        let process = command.env(DETACHED, "1").stderr(log).spawn().unwrap();
        let pid_file = self.layout.run().join(format!("{name}.pid"));
        std::fs::write(pid_file, process.id().unwrap().to_string()).unwrap();
    }

    /// Runs a `kontiki` command that must succeed, and returns its stdout.
    pub fn run_ok(&self, args: &[&str]) -> String {
        let output = self.kontiki(args);
        assert!(output.status.success(), "{args:?}: {}", text(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs a `kontiki` command that must fail with a one-line error, and returns that line.
    pub fn run_err(&self, args: &[&str]) -> String {
        let output = self.kontiki(args);
        assert!(!output.status.success(), "{args:?}: {}", text(&output));
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        // A command names its cluster first if the kubeconfig does not mark that cluster as local.
        let errors = stderr.trim().lines().filter(|line| !line.starts_with("Cluster: "));
        assert_eq!(errors.count(), 1, "{stderr}");
        stderr
    }

    /// Runs a `kontiki` command on this cluster's data directory.
    pub fn kontiki(&self, args: &[&str]) -> Output {
        let mut command = Command::new(&self.binary);
        command
            .args(args)
            .envs(self.environment.iter().cloned())
            .env("KUBECONFIG", self.layout.kubeconfig());
        if matches!(args.first(), Some(&"up" | &"down" | &"logs")) {
            command.arg("--data-dir").arg(self.layout.dir());
        }
        command.output().expect("failed to start the binary under test")
    }

    /// A temporary directory that is removed with the cluster.
    pub fn scratch(&self) -> &Path {
        self.dir.path()
    }

    pub fn kubectl(&self) -> Kubectl {
        Kubectl::new(self.kubeconfig())
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.layout.kubeconfig()
    }

    pub fn settings(&self) -> Settings {
        kontiki_config::load(&self.layout.settings()).unwrap()
    }

    /// A client for the port that all replicas share.
    pub fn client(&self) -> Client {
        Client::new(kubeconfig::read(&self.kubeconfig()).unwrap()).unwrap()
    }

    /// A client for one replica.
    pub fn client_for(&self, server: u32) -> Client {
        let mut access = kubeconfig::read(&self.kubeconfig()).unwrap();
        let (api, _) = self.settings().server_ports[server as usize - 1];
        access.server = format!("https://{}", loopback(api));
        Client::new(access).unwrap()
    }

    /// A process of the cluster (`server-1`, `node-1`).
    pub fn process(&self, name: &str) -> Process {
        Process::new(&self.layout, name)
    }

    /// The traffic processes of a node, the newest first.
    pub async fn traffic_processes(&self, node: &str) -> Vec<Pid> {
        let dir = self.layout.data(node).join("traffic");
        let entries = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        let mut generations: Vec<u64> = entries
            .filter_map(|entry| entry.file_name().to_str()?.strip_suffix(".sock")?.parse().ok())
            .collect();
        generations.sort_unstable();
        let mut pids = Vec::new();
        for generation in generations.into_iter().rev() {
            if let Ok(stream) = UnixStream::connect(dir.join(format!("{generation}.sock"))).await {
                pids.extend(stream.peer_cred().unwrap().pid().map(Pid::from_raw));
            }
        }
        // The socket of a process that is still starting names its agent.
        let agent = self.process(node).pid();
        pids.retain(|pid| Some(*pid) != agent);
        pids
    }

    /// Sends a signal to a process of the cluster and, for SIGKILL, waits until it is gone.
    pub async fn signal(&self, name: &str, signal: Signal) {
        let process = self.process(name);
        let pid = process.pid().unwrap_or_else(|| panic!("{name} is not running"));
        kill(pid, signal).unwrap();
        if signal == Signal::SIGKILL {
            eventually("the killed process is gone", || async {
                process.pid().is_none().then_some(())
            })
            .await;
        }
    }

    /// Kills a replica with SIGKILL, and waits until it is gone.
    pub async fn kill_server(&self, id: u32) {
        self.signal(&format!("server-{id}"), Signal::SIGKILL).await;
    }

    /// Creates a join token for a `server`, `node` or `gateway`.
    pub fn join_token(&self, role: &str) -> String {
        let created = self.run_ok(&["token", "create", "--role", role, "--json"]);
        let created: Value = serde_json::from_str(&created).unwrap();
        created["token"].as_str().unwrap().to_owned()
    }

    /// Starts a replica named `joined`, which joins with a new token. It logs to a file beside its
    /// data directory.
    pub fn join_server(&self, data_dir: &Path) -> KillOnDrop {
        let settings = self.settings();
        let flags = [
            ["--cluster-cidr", &settings.cluster_cidr],
            ["--service-cidr", &settings.service_cidr],
            ["--name", "joined"],
            ["--data-dir", data_dir.to_str().unwrap()],
            ["--listen", &free_address()],
            ["--peer-listen", &free_address()],
            ["--join", &loopback(settings.server_ports[0].0).to_string()],
            ["--token", &self.join_token("server")],
        ];
        KillOnDrop::server(flags.as_flattened(), &data_dir.with_extension("log"))
    }

    /// The output of `kontiki status --json`.
    pub fn status(&self) -> Option<Value> {
        let output = self.kontiki(&["status", "--json"]);
        serde_json::from_slice(&output.stdout).ok()
    }

    /// Waits until there is a leader, and returns its id.
    pub async fn leader(&self) -> u32 {
        eventually("a leader is elected", || async {
            let id = self.status()?["leaderId"].as_u64().filter(|id| *id > 0)?;
            u32::try_from(id).ok()
        })
        .await
    }
}

/// Removes the clusters that killed test runs left behind.
fn remove_stale_clusters(parent: &Path) {
    // From within `scripts/isolate`, a purge would miss their links and firewall rules.
    if std::env::var_os("KONTIKI_ISOLATED").is_some() {
        return;
    }
    for entry in std::fs::read_dir(parent).into_iter().flatten().flatten() {
        let dir = entry.path();
        let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX);
        let Ok(owner) = std::fs::read_to_string(dir.join(OWNER)) else {
            continue;
        };
        if is_ours && !Path::new("/proc").join(owner).exists() {
            let layout = Layout::new(&dir.join("cluster"));
            let mut down = Command::new(kontiki_binary());
            down.args(["down", "--purge", "--now", "--data-dir"])
                .arg(layout.dir())
                .env("KUBECONFIG", layout.kubeconfig());
            let _ = down.output();
            let _ = std::fs::remove_dir_all(dir);
        }
    }
}

fn text(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for entry in std::fs::read_dir(self.layout.logs()).into_iter().flatten().flatten() {
                let log = std::fs::read_to_string(entry.path()).unwrap_or_default();
                let tail: Vec<&str> = log.lines().rev().take(15).collect();
                eprintln!("--- end of {}", entry.path().display());
                tail.iter().rev().for_each(|line| eprintln!("{line}"));
            }
        }
        // An earlier release has no `--now`.
        self.binary = kontiki_binary();
        let output = self.kontiki(&["down", "--purge", "--now"]);
        if !output.status.success() {
            eprintln!("down failed: {}", text(&output));
        }
    }
}
