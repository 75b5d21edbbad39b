//! A node with a Docker Engine of its own, on a machine that can lose its power.

use std::ffi::OsStr;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use kontiki::local::docker;
use kontiki_tests::{eventually_within, kontiki_binary};

use super::logs::Logs;
use super::machine::{ALL, Machine, must};
use super::replicas::Replicas;
use super::switch::{API, NODE_SLOT, Switch};

/// Its name.
pub const NAME: &str = "real";
/// An engine takes a while to start, and to tidy up after its death.
const PATIENCE: Duration = Duration::from_secs(120);

/// The node.
pub struct Node {
    switch: Arc<Switch>,
    folder: PathBuf,
    logs: Logs,
    /// The command that `kontiki token create` has printed.
    pub join: Vec<String>,
    /// The sessions in the log when the agent was started.
    n_earlier_sessions: usize,
    /// None without power.
    machine: Option<Machine>,
    engine: Option<Child>,
    agent: Option<Child>,
}

impl Node {
    /// Starts an engine, gives it the images of the sample, and starts an agent of a build.
    pub async fn start(replicas: &Replicas, program: &Path) -> Self {
        let folder = replicas.folder().join(NAME);
        std::fs::create_dir(&folder).unwrap();
        let mut node = Self {
            switch: replicas.switch.clone(),
            join: replicas.join_command("node", &folder).await,
            n_earlier_sessions: 0,
            folder,
            logs: replicas.logs.clone(),
            machine: None,
            engine: None,
            agent: None,
        };
        node.power_on().await;
        let mut load = Command::new(kontiki_binary());
        must(
            load.args(["image", "sample"])
                .env("DOCKER_HOST", node.host()),
        );
        node.replace_agent(program);
        node
    }

    /// Kills the agent, if there is one, and starts another one.
    pub fn replace_agent(&mut self, program: &Path) {
        if let Some(agent) = &mut self.agent {
            Machine::kill(agent);
        }
        self.n_earlier_sessions = self.sessions().len();
        let mut command = self.command(program);
        command
            .args(&self.join)
            .args(["--node-name", NAME, "--docker-host", &self.host()])
            .arg("--data-dir")
            .arg(self.folder.join("agent"));
        self.agent = Some(self.run(command, "agent"));
    }

    /// Kills the engine, which goes without a word to its containers, and waits for the next one.
    pub async fn crash_engine(&mut self) {
        if let Some(engine) = &mut self.engine {
            Machine::kill(engine);
        }
        self.engine_answers().await;
    }

    /// Everything on the machine ends at once. Its disk is there when it is back.
    pub async fn lose_power(&mut self, program: &Path) {
        self.power_off();
        self.power_on().await;
        self.replace_agent(program);
    }

    /// The lines in which agents have logged a new session.
    fn sessions(&self) -> Vec<String> {
        self.logs.lines(&format!("{NAME}-agent"), "session open")
    }

    /// Waits until the agent that runs now has opened a session.
    pub async fn opens_a_session(&self) {
        eventually_within(PATIENCE, "the agent opens a session", || async {
            (self.sessions().len() > self.n_earlier_sessions).then_some(())
        })
        .await;
    }

    /// Whether the agent's latest session is with the replica at an address.
    pub fn has_session_with(&self, replica: Ipv4Addr) -> bool {
        let latest = self.sessions().pop();
        latest.is_some_and(|line| line.contains(&format!("{replica}:{API}")))
    }

    /// The folder in /proc of a running container's first process.
    pub fn process_of(&self, container: &str) -> Option<PathBuf> {
        let mut inspect = Command::new("docker");
        inspect.args([
            "--host",
            &self.host(),
            "inspect",
            "--format={{.State.Pid}}",
            container,
        ]);
        let pid = String::from_utf8(inspect.output().unwrap().stdout).ok()?;
        let pid = pid.trim().parse::<u32>().ok().filter(|pid| *pid > 0)?;
        let machine = self.machine.as_ref()?.first;
        Some(format!("/proc/{machine}/root/proc/{pid}").into())
    }

    /// Where its agent speaks from.
    pub fn ip(&self) -> IpAddr {
        self.machine.as_ref().expect("it has power").ip.into()
    }

    fn power_off(&mut self) {
        self.machine = None;
        for mut process in [self.agent.take(), self.engine.take()]
            .into_iter()
            .flatten()
        {
            Machine::kill(&mut process);
        }
    }

    async fn power_on(&mut self) {
        let machine = Machine::boot(&ALL, &self.switch, NODE_SLOT);
        machine.divert(API);
        self.machine = Some(machine);
        self.engine_answers().await;
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let machine = self.machine.as_ref().expect("it has power");
        machine.command(program)
    }

    fn run(&self, mut command: Command, name: &str) -> Child {
        let log = self.logs.open(&format!("{NAME}-{name}"));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        command.spawn().unwrap()
    }

    fn host(&self) -> String {
        format!("unix://{}", self.folder.join("socket").display())
    }

    fn start_engine(&self) -> Child {
        let at = |name: &str| self.folder.join(name);
        let mut command = self.command("dockerd");
        command
            .arg("--data-root")
            .arg(at("data"))
            .arg("--exec-root")
            .arg(at("exec"))
            .arg("--pidfile")
            .arg(at("pid"))
            .args(["--bridge=none", "--iptables=false", "--ip6tables=false"])
            .args(["--host", &self.host()]);
        self.run(command, "engine")
    }

    /// Waits until the engine answers. It may fail over what the one before it left, and is started again, as by a service
    /// manager.
    async fn engine_answers(&mut self) {
        let host = self.host();
        eventually_within(PATIENCE, "the engine answers", || {
            let has_ended = |engine: &mut Child| engine.try_wait().unwrap().is_some();
            if self.engine.as_mut().is_none_or(has_ended) {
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
