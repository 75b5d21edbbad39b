//! Simulated machines, built from a network namespace and optionally PID and mount namespaces.
//! Dropping a machine removes all of it, and every machine dies with the test process, even if that
//! is killed.

use std::ffi::OsStr;
use std::io::Read as _;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use kontiki_tests::run_checked;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::switch::Switch;

/// The set of namespaces that a machine has.
pub struct Namespaces {
    unshare: &'static [&'static str],
    enter: &'static [&'static str],
    /// A shell script that prints a line once the namespaces exist, and then keeps them alive.
    first: &'static str,
}

/// Only a network namespace. Processes stay visible to the test, for signals and debuggers.
pub const NETWORK: Namespaces =
    Namespaces { unshare: &["--net"], enter: &["--net"], first: "echo; exec sleep infinity" };

/// Also PID and mount namespaces, so that all processes die with the machine, as in a power loss.
pub const ALL: Namespaces = Namespaces {
    unshare: &["--net", "--mount", "--mount-proc", "--pid", "--fork", "--kill-child"],
    enter: &["--net", "--mount", "--pid"],
    // Mount a private /run/netns, so that the names of the pods' network namespaces disappear with
    // the machine. The script does not use `exec`, because PID 1 must reap orphans, and the shell
    // does that.
    first: "
        mount --mkdir -t tmpfs -o mode=755 tmpfs /run/netns || exit
        echo; while :; do sleep 1000; done",
};

/// Like `ALL`, but in the network of another machine. It has a `/run` of its own, so that nothing
/// in memory survives a power loss. `/etc/resolv.conf` may be a link into `/run`.
const NESTED: Namespaces = Namespaces {
    unshare: &["--mount", "--mount-proc", "--pid", "--fork", "--kill-child"],
    enter: ALL.enter,
    first: r#"
        file=$(readlink -m /etc/resolv.conf)
        text=$(cat "$file")
        mount -t tmpfs -o mode=755 tmpfs /run || exit
        case $file in /run/*) mkdir -p "${file%/*}" && echo "$text" >"$file" ;; esac
        echo; while :; do sleep 1000; done"#,
};

impl Namespaces {
    /// Starts the process that holds the namespaces, and waits until they exist.
    pub fn start(&self) -> Child {
        self.start_with(child_command("unshare"))
    }

    fn start_with(&self, mut unshare: Command) -> Child {
        let mut holder = unshare
            .args(self.unshare)
            .args(["sh", "-c", self.first])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut byte = [0];
        let stdout = holder.stdout.as_mut().unwrap();
        stdout.read_exact(&mut byte).unwrap();
        holder
    }

    /// The first process in the namespaces of `holder`.
    fn first_process(&self, holder: &Child) -> Pid {
        if self.unshare.contains(&"--fork") {
            child_of(holder).expect("unshare has forked its child")
        } else {
            Pid::from_raw(holder.id().cast_signed())
        }
    }
}

/// A running machine.
pub struct Machine {
    holder: Child,
    /// The first process in its namespaces.
    pub first: Pid,
    namespaces: &'static Namespaces,
    switch: Arc<Switch>,
    /// Its port on the switch, numbered after the slot of its first address.
    pub port: u8,
    pub ip: Ipv4Addr,
}

/// A command whose process is killed when the test process dies.
pub fn child_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(program);
    command
}

/// Runs `ip` on the host.
pub fn ip(args: &str) {
    run_checked(Command::new("ip").args(args.split(' ')));
}

/// The PID of the only child of `process`.
fn child_of(process: &Child) -> Option<Pid> {
    let id = process.id();
    let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).ok()?;
    children.trim().parse().ok().map(Pid::from_raw)
}

impl Machine {
    /// Starts a machine with the address of `slot`.
    pub fn boot(namespaces: &'static Namespaces, switch: &Arc<Switch>, slot: u8) -> Self {
        let holder = namespaces.start();
        let first = namespaces.first_process(&holder);
        switch.plug(slot, "eth0", first.as_raw().cast_unsigned());
        let mut machine = Self {
            holder,
            first,
            namespaces,
            switch: switch.clone(),
            port: slot,
            ip: Ipv4Addr::UNSPECIFIED,
        };
        machine.renumber(slot);
        machine
    }

    /// Adds PID and mount namespaces to this machine. Dropping the result also unplugs this one.
    pub fn nest(&self) -> Self {
        let holder = NESTED.start_with(self.command("unshare"));
        Self {
            first: NESTED.first_process(&holder),
            holder,
            namespaces: &NESTED,
            switch: self.switch.clone(),
            port: self.port,
            ip: self.ip,
        }
    }

    /// Replaces its namespaces by empty ones, with the address of its port.
    pub fn reboot(&mut self) {
        self.halt();
        self.holder = self.namespaces.start();
        self.first = self.namespaces.first_process(&self.holder);
        self.switch.plug(self.port, "eth0", self.first.as_raw().cast_unsigned());
        self.renumber(self.port);
    }

    fn halt(&mut self) {
        // With a PID namespace, the holder exits once all processes in it have.
        let _ = kill(self.first, Signal::SIGKILL);
        let _ = self.holder.wait();
        self.switch.unplug(self.port);
    }

    pub fn has_address(&self, ip: Ipv4Addr) -> bool {
        let addresses = run_checked(self.command("ip").args(["address", "show", "dev", "eth0"]));
        addresses.contains(&format!("inet {ip}/"))
    }

    /// The file of its network namespace.
    pub fn network(&self) -> PathBuf {
        format!("/proc/{}/ns/net", self.first).into()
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
            run_checked(self.command("ip").args(args.split(' ')));
        }
    }

    /// Redirects its connections to the replicas' `port` through the proxies.
    pub fn divert(&self, port: u16) {
        run_checked(self.command("nft").arg(self.switch.diversion(port)));
    }

    /// Sets its port of the switch `up` or `down`.
    pub fn set_link(&self, state: &str) {
        self.switch.ip(&format!("link set port{} {state}", self.port));
    }

    /// A command that runs on this machine.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = child_command("nsenter");
        command
            .args(["--target", &self.first.to_string()])
            .args(self.namespaces.enter)
            .arg(program);
        command
    }

    /// Sends SIGTERM to a program in a machine's PID namespace.
    pub fn terminate(process: &Child) {
        kill(child_of(process).expect("the program has exited"), Signal::SIGTERM).unwrap();
    }

    /// Kills a program in a machine's PID namespace. `process` is only its `nsenter` parent.
    pub fn kill(process: &mut Child) {
        if process.try_wait().unwrap().is_none() {
            if let Some(child) = child_of(process) {
                let _ = kill(child, Signal::SIGKILL);
            }
            let _ = process.kill();
            process.wait().unwrap();
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.halt();
    }
}
