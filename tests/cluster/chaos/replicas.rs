//! Real replicas, each on a machine (`machine.rs`), a small disk and by a clock of its own.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use kontiki::https::Client;
use kontiki::kubeconfig;
use kontiki::server::STORE;
use kontiki_tests::{eventually, kontiki_binary};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::timeout;

use super::clock::{self, Clock};
use super::faults::Happened;
use super::logs::Logs;
use super::machine::{Machine, NETWORK};
use super::proxy::Shared;
use super::switch::{API, PEER, REPLICA_SLOTS, Switch, VIRTUAL_IP_SLOT};

/// Folders of this test, with the id of its process behind.
const PREFIX: &str = "kontiki-chaos-";
/// Room on a replica's disk, above the reserve under which a leader refuses writes.
const DISK: &str = "size=640m";
/// How long a replica may take to answer a question of the test.
const ANSWER: Duration = Duration::from_secs(3);

/// One replica; its process when it runs.
pub struct Replica {
    pub id: u64,
    name: String,
    arguments: Vec<String>,
    /// Only the founder is given it; the others learn it from the cluster.
    virtual_ip: Option<IpAddr>,
    pub machine: Machine,
    pub dir: PathBuf,
    pub clock: Clock,
    logs: Logs,
    /// What it runs from its next start on.
    pub program: PathBuf,
    process: Option<Child>,
}

/// All replicas, taken away with the test.
pub struct Replicas {
    pub all: Vec<Replica>,
    pub switch: Arc<Switch>,
    pub weather: Shared,
    /// Ways to all of them, for those who write and watch: replicas come and go.
    pub known: Known,
    /// What new ones run.
    pub program: PathBuf,
    pub logs: Logs,
    library: PathBuf,
    n_slots_used: u64,
    folder: TempDir,
}

/// Clients of the replicas that are there.
pub type Known = Arc<Mutex<Vec<Client>>>;

impl Replica {
    /// Starts the process.
    pub fn run(&mut self) {
        assert!(self.process.is_none(), "replica {} runs", self.id);
        let mut command = self.machine.command(&self.program);
        self.clock.give(&mut command);
        command.args(&self.arguments);
        // An earlier release may not know the flag.
        if let Some(ip) = self.virtual_ip.filter(|_| self.program == kontiki_binary()) {
            command.args(["--virtual-ip", &ip.to_string()]);
        }
        let process = command
            .stdout(Stdio::null())
            .stderr(self.logs.open(&self.name))
            .spawn();
        self.process = Some(process.unwrap());
    }

    /// `host:port` of its API.
    pub fn endpoint(&self) -> String {
        format!("{}:{API}", self.machine.ip)
    }

    /// Its process.
    pub fn pid(&self) -> Pid {
        let process = self.process.as_ref().expect("it runs");
        Pid::from_raw(process.id().cast_signed())
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap();
    }

    /// Kills it, if it has not ended.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            process.wait().unwrap();
        }
    }

    /// Asks it to end and waits until it has.
    pub async fn stop(&mut self) {
        self.signal(Signal::SIGTERM);
        self.ended("a replica ends when asked").await;
    }

    /// Waits until it ends by itself.
    pub async fn ended(&mut self, why: &str) {
        let process = self.process.as_mut().expect("it was started");
        eventually(why, || {
            let ended = process.try_wait().unwrap();
            std::future::ready(ended.map(|_| ()))
        })
        .await;
        self.process = None;
    }
}

impl Replicas {
    /// Starts the first replica of a build, which founds the cluster.
    pub async fn found(program: PathBuf) -> Self {
        let _ = rustls::crypto::ring::default_provider().install_default();
        sweep();
        let folder = tempfile::Builder::new()
            .prefix(&format!("{PREFIX}{}-", std::process::id()))
            .tempdir()
            .unwrap();
        let weather = Shared::default();
        let mut replicas = Self {
            all: Vec::new(),
            switch: Arc::new(Switch::start(&weather).await),
            weather,
            known: Known::default(),
            program,
            logs: Logs::new(folder.path()),
            library: clock::compile(folder.path()),
            n_slots_used: 0,
            folder,
        };
        let mut first = replicas.install();
        first.arguments.insert(0, "server".to_owned());
        first.virtual_ip = Some(replicas.virtual_ip());
        first.run();
        replicas.all.push(first);
        replicas.all_vote().await;
        replicas
    }

    /// Adds a replica with the command that `kontiki token create` prints, and waits until it votes.
    pub async fn join(&mut self) {
        let mut replica = self.install();
        let command = self.join_command("server", &replica.dir).await;
        replica.arguments.splice(..0, command);
        replica.run();
        self.all.push(replica);
        self.all_vote().await;
    }

    /// Waits until the members are exactly the replicas, at their present addresses, and all of them vote. Notes their ids.
    pub async fn all_vote(&mut self) {
        let ids = eventually("all replicas vote", || async {
            let members = self.kontiki(&["member", "list", "--json"]).await?;
            let members: Vec<Value> = serde_json::from_str(&members).ok()?;
            let id = |replica: &Replica| {
                let member = members
                    .iter()
                    .find(|it| it["apiEndpoint"] == replica.endpoint())?;
                member["id"].as_u64().filter(|_| member["voter"] == true)
            };
            let ids: Option<Vec<u64>> = self.all.iter().map(id).collect();
            ids.filter(|ids| ids.len() == members.len())
        });
        let ids = ids.await;
        for (replica, id) in self.all.iter_mut().zip(ids) {
            replica.id = id;
        }
        self.ready().await;
    }

    /// Waits until every replica is ready.
    pub async fn ready(&self) {
        for replica in &self.all {
            eventually("a replica is ready", || async {
                let answer = self.client(replica)?.get("/readyz").await.ok()?;
                (answer.code == 200).then_some(())
            })
            .await;
        }
        *self.known.lock().unwrap() = self.clients();
    }

    /// A slot that no replica has. That of one which is gone rests for as long as possible.
    pub fn free_slot(&mut self) -> u8 {
        loop {
            let slot = (self.n_slots_used % u64::from(REPLICA_SLOTS - 1)) as u8 + 1;
            self.n_slots_used += 1;
            let address = self.switch.address(slot);
            let is_taken = |it: &Replica| it.machine.port == slot || it.machine.ip == address;
            if !self.all.iter().any(is_taken) {
                return slot;
            }
        }
    }

    /// A machine, a disk and a clock for a new replica.
    fn install(&mut self) -> Replica {
        let slot = self.free_slot();
        let machine = Machine::boot(&NETWORK, &self.switch, slot);
        machine.divert(PEER);
        let name = format!("server-{}", self.n_slots_used);
        let dir = self.folder.path().join(&name);
        std::fs::create_dir(&dir).unwrap();
        let tmpfs = Some("tmpfs");
        mount(tmpfs, &dir, tmpfs, MsFlags::empty(), Some(DISK)).unwrap();
        let arguments = ["--name", &name, "--data-dir", dir.to_str().unwrap()];
        Replica {
            id: 0,
            arguments: arguments.map(str::to_owned).into(),
            virtual_ip: None,
            machine,
            clock: Clock::new(&self.library, dir.with_extension("clock")),
            name,
            dir,
            logs: self.logs.clone(),
            program: self.program.clone(),
            process: None,
        }
    }

    /// The address that one of the replicas holds.
    pub fn virtual_ip(&self) -> IpAddr {
        self.switch.address(VIRTUAL_IP_SLOT).into()
    }

    /// The administrator's kubeconfig of the oldest replica.
    pub fn kubeconfig(&self) -> PathBuf {
        self.all[0].dir.join("kubeconfig")
    }

    /// The format of what the first replica has on its disk.
    pub fn format(&self) -> String {
        let format = self.all[0].dir.join(STORE).join("format");
        std::fs::read_to_string(format).unwrap()
    }

    /// A folder on this machine's own disk.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// A client of a replica, once that has a kubeconfig.
    pub fn client(&self, replica: &Replica) -> Option<Client> {
        let access = kubeconfig::read(&replica.dir.join("kubeconfig")).ok()?;
        Client::new(access.at(&replica.endpoint())).ok()
    }

    /// Clients of all replicas.
    pub fn clients(&self) -> Vec<Client> {
        self.all
            .iter()
            .filter_map(|replica| self.client(replica))
            .collect()
    }

    /// Runs a `kontiki` command, which has to find a serving replica by itself.
    pub async fn kontiki(&self, args: &[&str]) -> Option<String> {
        let mut command = tokio::process::Command::new(kontiki_binary());
        command
            .args(args)
            .env("KUBECONFIG", self.kubeconfig())
            .env("XDG_CACHE_HOME", self.folder());
        let output = command.output().await.unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        output.status.success().then_some(text)
    }

    /// The arguments that `kontiki token create` prints for a role, with the token saved in a folder.
    pub async fn join_command(&self, role: &str, folder: &Path) -> Vec<String> {
        let args = ["token", "create", "--role", role];
        let printed = eventually("a token", || self.kontiki(&args)).await;
        let file = folder.join("join-token");
        std::fs::write(&file, printed.lines().next().unwrap()).unwrap();
        let command = printed
            .lines()
            .find_map(|line| line.trim().strip_prefix("kontiki "));
        let command = command
            .unwrap()
            .replace("join-token", file.to_str().unwrap());
        command.split(' ').map(str::to_owned).collect()
    }

    /// Where the leader stands in `all`, as `kontiki status` says.
    pub async fn leader(&self) -> usize {
        eventually("a leader", || self.leader_now()).await
    }

    async fn leader_now(&self) -> Option<usize> {
        let id = self.status().await?["leaderId"].as_u64()?;
        self.all.iter().position(|replica| replica.id == id)
    }

    async fn status(&self) -> Option<Value> {
        serde_json::from_str(&self.kontiki(&["status", "--json"]).await?).ok()
    }

    /// Moves the leadership.
    pub async fn make_leader(&self, idx: usize) {
        let id = self.all[idx].id.to_string();
        let transfer = ["member", "transfer", &id];
        eventually("the leadership moves", || self.kontiki(&transfer)).await;
    }

    /// Where the holder of the virtual IP stands in `all`.
    pub async fn virtual_ip_holder(&self) -> usize {
        eventually("a replica holds the virtual IP", || async {
            let holder = self.status().await?["virtualIP"]["holder"].take();
            self.all.iter().position(|replica| holder == replica.name)
        })
        .await
    }

    /// Waits until another replica leads.
    pub async fn succeeded(&self, leader: usize) {
        let others = self.all.iter().filter(|it| it.id != self.all[leader].id);
        let leads = async |replica: &Replica| {
            let metrics = timeout(ANSWER, self.client(replica)?.get("/metrics")).await;
            let metrics = metrics.ok()?.ok()?.body;
            let mut lines = str::from_utf8(&metrics).ok()?.lines();
            lines.find(|line| *line == "kontiki_leader 1").map(drop)
        };
        eventually("a successor", || async {
            let answers = join_all(others.clone().map(&leads)).await;
            answers.into_iter().flatten().next()
        })
        .await;
    }

    /// The address of the one that is so many places behind another in the row.
    pub fn ip_behind(&self, idx: usize, n_places: usize) -> IpAddr {
        self.all[(idx + n_places) % self.all.len()]
            .machine
            .ip
            .into()
    }

    /// Lets nothing pass on some ways for as long as `lasts` runs.
    pub async fn cut(
        &self,
        ways: BTreeSet<(IpAddr, IpAddr)>,
        lasts: impl AsyncFnOnce(),
    ) -> Happened {
        let n_held = || self.weather.lock().unwrap().n_held;
        let before = n_held();
        self.weather.lock().unwrap().cut = ways;
        lasts().await;
        self.weather.lock().unwrap().cut.clear();
        self.ready().await;
        if n_held() > before {
            Ok(())
        } else {
            Err("nobody had anything to say there")
        }
    }
}

/// Takes away the disks of tests that were killed: they are memory.
fn sweep() {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap();
    for disk in mounts.lines().filter_map(|line| line.split(' ').nth(1)) {
        let owner = disk.split_once(PREFIX);
        let owner = owner.and_then(|(_, rest)| rest.split('-').next());
        if owner.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            let _ = umount2(disk, MntFlags::MNT_DETACH);
            let folder = Path::new(disk).parent();
            let _ = folder.map(std::fs::remove_dir_all);
        }
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.kill();
        let _ = umount2(&self.dir, MntFlags::MNT_DETACH);
    }
}

impl Drop for Replicas {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.logs.show();
        }
    }
}
