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
const NO_SESSION: &str = "failed to open a session";

pub struct Node {
    pub name: String,
    switch: Arc<Switch>,
    dir: PathBuf,
    logs: Logs,
    /// The command that `kontiki token create` has printed.
    pub join: Vec<String>,
    /// Number of sessions in the log when the current agent started.
    earlier_sessions: usize,
    /// Likewise, the number of failed attempts to open one.
    earlier_failures: usize,
    /// `None` while powered off.
    machine: Option<Machine>,
    engine: Option<Child>,
    agent: Option<Child>,
}

impl Node {
    /// Starts the node `NAME` on a machine of its own.
    pub async fn start(replicas: &Replicas, program: &Path) -> Self {
        Self::start_on(own_machine(&replicas.switch), NAME, replicas, program).await
    }

    /// Starts an engine, loads the sample images into it, and starts `program` as the agent.
    pub async fn start_on(
        machine: Machine,
        name: &str,
        replicas: &Replicas,
        program: &Path,
    ) -> Self {
        let dir = replicas.dir().join(name);
        std::fs::create_dir(&dir).unwrap();
        let mut node = Self {
            name: name.to_owned(),
            switch: replicas.switch.clone(),
            join: replicas.join_command("node", &dir).await,
            earlier_sessions: 0,
            earlier_failures: 0,
            dir,
            logs: replicas.logs.clone(),
            machine: None,
            engine: None,
            agent: None,
        };
        node.power_on(machine).await;
        let mut load = Command::new(kontiki_binary());
        run_checked(load.args(["image", "sample"]).env("DOCKER_HOST", node.host()));
        node.replace_agent(program);
        node
    }

    /// Kills the agent, if there is one, and starts another one.
    pub fn replace_agent(&mut self, program: &Path) {
        self.kill_agent();
        self.earlier_sessions = self.sessions().len();
        self.earlier_failures = self.log_lines(NO_SESSION).len();
        let mut command = self.command(program);
        command
            .args(&self.join)
            .args(["--node-name", &self.name, "--docker-host", &self.host()])
            .arg("--data-dir")
            .arg(self.dir.join("agent"));
        self.agent = Some(self.run(command, "agent"));
    }

    pub fn kill_agent(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            Machine::kill(&mut agent);
        }
    }

    /// Sends SIGTERM to the agent and waits for its exit.
    pub async fn stop_agent(&mut self) {
        let agent = self.agent.as_mut().expect("the agent is not running");
        Machine::terminate(agent);
        eventually_within(TIMEOUT, "the agent exits on SIGTERM", || {
            std::future::ready(agent.try_wait().unwrap())
        })
        .await;
        self.agent = None;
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
        self.power_on(own_machine(&self.switch)).await;
        self.replace_agent(program);
    }

    /// The log lines that report a new agent session.
    fn sessions(&self) -> Vec<String> {
        self.log_lines("session open")
    }

    /// The lines that contain `text` in the log of the agent and its traffic processes.
    pub fn log_lines(&self, text: &str) -> Vec<String> {
        self.logs.lines(&format!("{}-agent", self.name), text)
    }

    /// Waits until the agent that runs now has opened a session.
    pub async fn wait_for_session(&self) {
        eventually_within(TIMEOUT, "the agent opens a session", || async {
            (self.sessions().len() > self.earlier_sessions).then_some(())
        })
        .await;
    }

    /// Waits until the agent that runs now has tried to open a session, with any result.
    pub async fn wait_for_attempt(&self) {
        eventually_within(TIMEOUT, "the agent tries to open a session", || async {
            let has_failed = self.log_lines(NO_SESSION).len() > self.earlier_failures;
            (has_failed || self.sessions().len() > self.earlier_sessions).then_some(())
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

    pub fn power_off(&mut self) {
        self.machine = None;
        for mut process in [self.agent.take(), self.engine.take()].into_iter().flatten() {
            Machine::kill(&mut process);
        }
    }

    /// Starts the engine, but not the agent.
    pub async fn power_on(&mut self, machine: Machine) {
        self.machine = Some(machine);
        self.wait_for_engine().await;
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let machine = self.machine.as_ref().expect("the node is powered off");
        machine.command(program)
    }

    fn run(&self, mut command: Command, name: &str) -> Child {
        let log = self.logs.open(&format!("{}-{name}", self.name));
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

fn own_machine(switch: &Arc<Switch>) -> Machine {
    let machine = Machine::boot(&ALL, switch, NODE_SLOT);
    machine.divert(API);
    machine
}

impl Drop for Node {
    fn drop(&mut self) {
        self.power_off();
    }
}
