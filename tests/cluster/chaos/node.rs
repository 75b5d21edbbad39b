//! A node with its own Docker Engine, on a machine that can lose power.

use std::ffi::OsStr;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use kontiki_local_engine::docker;
use kontiki_tests::{eventually_within, kontiki_binary, run_checked};

use super::logs::Logs;
use super::machine::{ALL, Machine};
use super::replicas::Replicas;
use super::switch::{API, NODE_SLOT, Switch};

pub const NAME: &str = "real";
/// An engine is slow to start, especially when it cleans up after a crash.
const TIMEOUT: Duration = Duration::from_secs(120);

pub struct Node {
    switch: Arc<Switch>,
    dir: PathBuf,
    logs: Logs,
    /// The command that `kontiki token create` has printed.
    pub join: Vec<String>,
    /// Number of sessions in the log when the current agent started.
    earlier_sessions: usize,
    /// `None` while powered off.
    machine: Option<Machine>,
    engine: Option<Child>,
    agent: Option<Child>,
}

impl Node {
    /// Starts an engine, loads the sample images into it, and starts `program` as the agent.
    pub async fn start(replicas: &Replicas, program: &Path) -> Self {
        let dir = replicas.dir().join(NAME);
        std::fs::create_dir(&dir).unwrap();
        let mut node = Self {
            switch: replicas.switch.clone(),
            join: replicas.join_command("node", &dir).await,
            earlier_sessions: 0,
            dir,
            logs: replicas.logs.clone(),
            machine: None,
            engine: None,
            agent: None,
        };
        node.power_on().await;
        let mut load = Command::new(kontiki_binary());
        run_checked(load.args(["image", "sample"]).env("DOCKER_HOST", node.host()));
        node.replace_agent(program);
        node
    }

    /// Kills the agent, if there is one, and starts another one.
    pub fn replace_agent(&mut self, program: &Path) {
        if let Some(agent) = &mut self.agent {
            Machine::kill(agent);
        }
        self.earlier_sessions = self.sessions().len();
        let mut command = self.command(program);
        command
            .args(&self.join)
            .args(["--node-name", NAME, "--docker-host", &self.host()])
            .arg("--data-dir")
            .arg(self.dir.join("agent"));
        self.agent = Some(self.run(command, "agent"));
    }

    /// Kills the engine without a graceful shutdown, and waits for its replacement.
    pub async fn crash_engine(&mut self) {
        if let Some(engine) = &mut self.engine {
            Machine::kill(engine);
        }
        self.wait_for_engine().await;
    }

    /// Kills everything on the machine at once, and boots it again with the same disk.
    pub async fn lose_power(&mut self, program: &Path) {
        self.power_off();
        self.power_on().await;
        self.replace_agent(program);
    }

    /// The log lines that report a new agent session.
    fn sessions(&self) -> Vec<String> {
        self.logs.lines(&format!("{NAME}-agent"), "session open")
    }

    /// Waits until the agent that runs now has opened a session.
    pub async fn wait_for_session(&self) {
        eventually_within(TIMEOUT, "the agent opens a session", || async {
            (self.sessions().len() > self.earlier_sessions).then_some(())
        })
        .await;
    }

    /// Whether the agent's latest session is with the replica at an address.
    pub fn has_session_with(&self, replica: Ipv4Addr) -> bool {
        let latest = self.sessions().pop();
        latest.is_some_and(|line| line.contains(&format!("{replica}:{API}")))
    }

    /// The `/proc` directory of a running container's main process.
    pub fn process_of(&self, container: &str) -> Option<PathBuf> {
        let mut inspect = Command::new("docker");
        inspect.args(["--host", &self.host(), "inspect", "--format={{.State.Pid}}", container]);
        let pid = String::from_utf8(inspect.output().unwrap().stdout).ok()?;
        let pid = pid.trim().parse::<u32>().ok().filter(|pid| *pid > 0)?;
        let machine = self.machine.as_ref()?.first;
        Some(format!("/proc/{machine}/root/proc/{pid}").into())
    }

    pub fn ip(&self) -> IpAddr {
        self.machine.as_ref().expect("the node is powered off").ip.into()
    }

    fn power_off(&mut self) {
        self.machine = None;
        for mut process in [self.agent.take(), self.engine.take()].into_iter().flatten() {
            Machine::kill(&mut process);
        }
    }

    async fn power_on(&mut self) {
        let machine = Machine::boot(&ALL, &self.switch, NODE_SLOT);
        machine.divert(API);
        self.machine = Some(machine);
        self.wait_for_engine().await;
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let machine = self.machine.as_ref().expect("the node is powered off");
        machine.command(program)
    }

    fn run(&self, mut command: Command, name: &str) -> Child {
        let log = self.logs.open(&format!("{NAME}-{name}"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        command.spawn().unwrap()
    }

    fn host(&self) -> String {
        format!("unix://{}", self.dir.join("socket").display())
    }

    fn start_engine(&self) -> Child {
        let path = |name: &str| self.dir.join(name);
        let mut command = self.command("dockerd");
        command
            .arg("--data-root")
            .arg(path("data"))
            .arg("--exec-root")
            .arg(path("exec"))
            .arg("--pidfile")
            .arg(path("pid"))
            .args(["--bridge=none", "--iptables=false", "--ip6tables=false"])
            .args(["--host", &self.host()]);
        self.run(command, "engine")
    }

    /// Waits until the engine responds. It may exit on state left by a crash, so it is restarted,
    /// as systemd would do.
    async fn wait_for_engine(&mut self) {
        let host = self.host();
        eventually_within(TIMEOUT, "the engine responds", || {
            let has_exited = |engine: &mut Child| engine.try_wait().unwrap().is_some();
            if self.engine.as_mut().is_none_or(has_exited) {
                self.engine = Some(self.start_engine());
            }
            let host = host.clone();
            async move { docker::check(&host).await.ok() }
        })
        .await;
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.power_off();
    }
}
