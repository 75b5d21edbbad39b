//! Machines that are network namespaces with a directory each, on a private bridge. They share this
//! machine's Docker Engine.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kontiki_tests::{KillOnDrop, kontiki_binary, run_checked};

/// From the range for benchmarks (RFC 2544). Machine N has the address `NETWORK.N`.
pub const NETWORK: &str = "198.18.0";

pub struct Machine {
    /// The processes come first, so that they end before their namespace.
    processes: Vec<KillOnDrop>,
    holder: KillOnDrop,
    pub dir: PathBuf,
}

impl Machine {
    /// The machine with the bridge, and with the address `NETWORK.254`.
    pub fn hub(dir: &Path) -> Self {
        let hub = Self::new(dir);
        // Without an address of its own, a bridge changes it as ports come and go, and the machines
        // cannot reach it until their neighbour entries expire.
        hub.run(&format!(
            "ip link add br0 address 02:00:00:00:00:fe up type bridge
            ip address add {NETWORK}.254/24 dev br0"
        ));
        hub
    }

    /// A machine with the name `mN`, and an empty directory.
    pub fn boot(hub: &Self, number: u8) -> Self {
        let machine = Self::new(&hub.dir.join(format!("m{number}")));
        let pid = machine.holder.0.id();
        hub.run(&format!(
            "ip link add m{number} up master br0 type veth peer name eth0 netns {pid}"
        ));
        machine.run(&format!(
            "echo m{number} >/proc/sys/kernel/hostname; ip address add {NETWORK}.{number}/24 dev eth0
            ip link set eth0 up; ip route add default via {NETWORK}.254"
        ));
        machine
    }

    fn new(dir: &Path) -> Self {
        fs::create_dir_all(dir).unwrap();
        let mut holder = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "unshare", "--net", "--uts"])
            .args(["sh", "-c", "ip link set lo up; echo; exec sleep infinity"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        Self { processes: Vec::new(), holder: KillOnDrop(holder), dir: dir.to_owned() }
    }

    /// A script, in which `$KONTIKI` and `kubectl` use the cluster of the machine's replica.
    fn shell(&self, script: &str) -> Command {
        let prelude = r#"kubectl() { command "${KUBECTL:-kubectl}" --request-timeout=20s "$@"; }"#;
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "nsenter", "--net", "--uts", "--target"])
            .arg(self.holder.0.id().to_string())
            .args(["bash", "-ec", &format!("{prelude}\n{script}")])
            .current_dir(&self.dir)
            .env("KONTIKI", kontiki_binary())
            .env("KUBECONFIG", self.dir.join("server/kubeconfig"))
            .env("HOME", &self.dir)
            .envs([("NO_PROXY", "*"), ("no_proxy", "*")]);
        command
    }

    pub fn run(&self, script: &str) -> String {
        run_checked(&mut self.shell(script)).trim().to_owned()
    }

    pub fn try_run(&self, script: &str) -> Option<String> {
        let output = self.shell(script).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        output.status.success().then_some(text)
    }

    /// Starts a program that runs until the machine is dropped.
    pub fn start(&mut self, command: &str) {
        let log = File::options().append(true).create(true).open(self.dir.join("log")).unwrap();
        let mut shell = self.shell(&format!("exec {command}"));
        let child = shell.stdout(log.try_clone().unwrap()).stderr(log).spawn();
        self.processes.push(KillOnDrop(child.unwrap()));
    }
}

/// Kills the machine's processes and containers, and deletes all its files.
impl Drop for Machine {
    fn drop(&mut self) {
        self.processes.clear();
        if std::thread::panicking() {
            let log = self.try_run("tail -n 30 log").unwrap_or_default();
            eprintln!("{}:\n{log}", self.dir.display());
        }
        if self.dir.join("agent").exists() {
            self.try_run(r#""$KONTIKI" agent --cleanup --now --data-dir "$PWD/agent""#);
        }
        // The namespace can outlive its processes, and would answer for its successor's address.
        self.try_run("ip link delete eth0");
        let _ = fs::remove_dir_all(&self.dir);
    }
}
