//! Machines within this one: a network each, and processes and mounts as well if asked for. All of it is gone with the machine,
//! whatever ran there, and every machine with the test, also with one that is killed.

use std::ffi::OsStr;
use std::io::Read as _;
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::switch::Switch;

/// What of a machine is its own.
pub struct Own {
    unshare: &'static [&'static str],
    enter: &'static [&'static str],
    /// Says that the machine is there, and stays.
    first: &'static str,
}

/// The network. Processes are the test's, for signals and debuggers.
pub const NETWORK: Own = Own {
    unshare: &["--net"],
    enter: &["--net"],
    first: "echo; exec sleep infinity",
};

/// Processes and mounts too: they end with the machine, as when somebody pulls the plug.
pub const ALL: Own = Own {
    unshare: &[
        "--net",
        "--mount",
        "--mount-proc",
        "--pid",
        "--fork",
        "--kill-child",
    ],
    enter: &["--net", "--mount", "--pid"],
    // Not exec: a first process has to reap what others leave behind, and a shell does.
    first: "echo; while :; do sleep 1000; done",
};

impl Own {
    /// Starts the process that holds the namespaces, and waits until they exist.
    pub fn start(&self) -> Child {
        let mut holder = with_test("unshare")
            .args(self.unshare)
            .args(["sh", "-c", self.first])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut word = [0];
        let stdout = holder.stdout.as_mut().unwrap();
        stdout.read_exact(&mut word).unwrap();
        holder
    }
}

/// A machine that is on.
pub struct Machine {
    holder: Child,
    /// The first of its processes.
    pub first: Pid,
    enter: &'static [&'static str],
    switch: Arc<Switch>,
    /// Its port of the switch, which is the slot of its first address.
    pub port: u8,
    pub ip: Ipv4Addr,
}

/// A program that ends with the test.
pub fn with_test(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(program);
    command
}

/// Runs a program that must succeed.
pub fn must(command: &mut Command) {
    let output = command.output().unwrap();
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {complaint}");
}

/// Runs `ip` on this machine.
pub fn ip(args: &str) {
    must(Command::new("ip").args(args.split(' ')));
}

/// The process that a program has forked and waits for.
fn child_of(process: &Child) -> Option<Pid> {
    let id = process.id();
    let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).ok()?;
    children.trim().parse().ok().map(Pid::from_raw)
}

impl Machine {
    /// Switches one on, with the address of a slot.
    pub fn boot(own: &Own, switch: &Arc<Switch>, slot: u8) -> Self {
        let holder = own.start();
        let first = if own.unshare.contains(&"--fork") {
            child_of(&holder).expect("who spoke is its child")
        } else {
            Pid::from_raw(holder.id().cast_signed())
        };
        switch.plug(slot, "eth0", first.as_raw().cast_unsigned());
        let mut machine = Self {
            holder,
            first,
            enter: own.enter,
            switch: switch.clone(),
            port: slot,
            ip: Ipv4Addr::UNSPECIFIED,
        };
        machine.renumber(slot);
        machine
    }

    /// Replaces its address with that of a slot.
    pub fn renumber(&mut self, slot: u8) {
        self.ip = self.switch.address(slot);
        for args in [
            "link set lo up".to_owned(),
            "link set eth0 up".to_owned(),
            "-4 address flush dev eth0".to_owned(),
            format!("address add {}/24 dev eth0", self.ip),
            format!("route add default via {}", self.switch.hub()),
        ] {
            must(self.command("ip").args(args.split(' ')));
        }
    }

    /// Leads its connections to a port of the replicas through the proxies.
    pub fn divert(&self, port: u16) {
        must(self.command("nft").arg(self.switch.diversion(port)));
    }

    /// Sets its port of the switch `up` or `down`.
    pub fn set_link(&self, state: &str) {
        self.switch
            .ip(&format!("link set port{} {state}", self.port));
    }

    /// A program on the machine.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = with_test("nsenter");
        command
            .args(["--target", &self.first.to_string()])
            .args(self.enter)
            .arg(program);
        command
    }

    /// Kills a program of a machine that has processes of its own: what was started here is only its parent.
    pub fn kill(process: &mut Child) {
        if process.try_wait().unwrap().is_none() {
            if let Some(own) = child_of(process) {
                let _ = kill(own, Signal::SIGKILL);
            }
            let _ = process.kill();
            process.wait().unwrap();
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The holder of a machine with processes of its own ends once all of these have.
        let _ = kill(self.first, Signal::SIGKILL);
        let _ = self.holder.wait();
        self.switch.unplug(self.port);
    }
}
