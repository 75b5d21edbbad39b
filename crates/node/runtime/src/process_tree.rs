//! Kills a command that was run in a container, with all processes that it has started.
//!
//! Neither engine has a call for this. The OCI runtime makes the command the leader of a session,
//! so its processes are the members of that session and their descendants. Only a daemon, which has
//! left both its session and its parent, is not found.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// How often the processes are listed again, because some were forking while they were stopped.
const MAX_ROUNDS: usize = 16;
/// The generations of processes that are killed one after another. The remaining ones are killed
/// together.
const MAX_GENERATIONS: usize = 8;
/// How many times `REAP_PAUSE` a parent gets to reap its killed children.
const REAP_PAUSES: usize = 100;
const REAP_PAUSE: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KillOrder {
    /// No process continues, not even to react to the end of another.
    AtOnce,
    /// Parents see their children fail, and reap them. If both were killed together, the children
    /// would stay as zombies of the container's first process, which rarely reaps them.
    ChildrenFirst,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    pid: i32,
    parent: i32,
    session: i32,
}

pub(crate) struct ProcessTree {
    /// The process id of the command.
    pub leader: i32,
    /// A part of the path of the processes' cgroup: the container's id. No process outside of this
    /// cgroup is killed, whatever the engine reports as `leader`.
    pub cgroup: String,
}

impl ProcessTree {
    /// Kills all processes of the tree. Blocks while parents reap their children.
    pub fn kill(&self, order: KillOrder) {
        if order == KillOrder::ChildrenFirst {
            let generations = self.generations(&BTreeSet::new());
            for generation in generations.iter().skip(1).rev().take(MAX_GENERATIONS) {
                signal(generation, Signal::SIGKILL);
                wait_until_reaped(generation);
            }
        }
        // Stopped processes cannot fork, and keep their children findable.
        let mut stopped = BTreeSet::new();
        for _ in 0..MAX_ROUNDS {
            let mut found = self.generations(&stopped).concat();
            found.retain(|pid| !stopped.contains(pid));
            if found.is_empty() {
                break;
            }
            signal(&found, Signal::SIGSTOP);
            stopped.extend(found);
        }
        signal(&stopped, Signal::SIGKILL);
    }

    /// The processes, parents before their children. Those in `known` belong to the tree even if
    /// their parent has ended.
    fn generations(&self, known: &BTreeSet<i32>) -> Vec<Vec<i32>> {
        let mut others = list();
        let is_member = |it: &Process| it.session == self.leader || known.contains(&it.pid);
        let members: BTreeSet<i32> =
            others.iter().filter(|it| is_member(it)).map(|it| it.pid).collect();
        let is_root = |it: &mut Process| is_member(it) && !members.contains(&it.parent);
        let mut next: BTreeSet<i32> = others.extract_if(.., is_root).map(|it| it.pid).collect();
        let mut generations = Vec::new();
        loop {
            next.retain(|pid| self.is_in_cgroup(*pid));
            if next.is_empty() {
                return generations;
            }
            generations.push(next.iter().copied().collect());
            let children = others.extract_if(.., |it| next.contains(&it.parent));
            next = children.map(|it| it.pid).collect();
        }
    }

    fn is_in_cgroup(&self, pid: i32) -> bool {
        let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup"));
        cgroups.is_ok_and(|cgroups| cgroups.contains(&self.cgroup))
    }
}

/// The processes of the machine, except init.
fn list() -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let read = |pid| parse_stat(pid, &fs::read(format!("/proc/{pid}/stat")).ok()?);
    pids.filter(|pid| *pid > 1).filter_map(read).collect()
}

/// Parses `pid (name) state parent group session ...`. The name can contain any bytes.
fn parse_stat(pid: i32, stat: &[u8]) -> Option<Process> {
    let after_name = stat.rsplit(|byte| *byte == b')').next()?;
    let mut fields = std::str::from_utf8(after_name).ok()?.split_whitespace();
    Some(Process {
        pid,
        parent: fields.nth(1)?.parse().ok()?,
        session: fields.nth(1)?.parse().ok()?,
    })
}

fn signal<'a>(pids: impl IntoIterator<Item = &'a i32>, signal: Signal) {
    for pid in pids {
        // The process may have ended by itself.
        let _ = kill(Pid::from_raw(*pid), signal);
    }
}

fn wait_until_reaped(pids: &[i32]) {
    let exists = |pid| Path::new(&format!("/proc/{pid}")).exists();
    for _ in 0..REAP_PAUSES {
        if !pids.iter().any(exists) {
            return;
        }
        std::thread::sleep(REAP_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _};
    use std::process::{Child, ChildStdout, Command, Stdio};

    use super::*;

    /// Starts a script as the leader of a session, and waits for its first line.
    fn start(script: &str) -> (Child, BufReader<ChildStdout>) {
        let mut command = Command::new("setsid");
        command.args(["sh", "-c", script]).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        output.read_line(&mut String::new()).unwrap();
        (child, output)
    }

    fn tree(child: &Child, cgroup: &str) -> ProcessTree {
        ProcessTree { leader: child.id() as i32, cgroup: cgroup.into() }
    }

    #[test]
    fn orphans_and_children_in_other_sessions_are_killed() {
        for order in [KillOrder::AtOnce, KillOrder::ChildrenFirst] {
            let script = "(sleep 600 &); setsid sh -c 'echo started; exec sleep 600'; echo next";
            let (mut child, mut output) = start(script);
            tree(&child, "/").kill(order);
            // The pipe ends when no process holds it any more.
            let mut rest = String::new();
            output.read_to_string(&mut rest).unwrap();
            child.wait().unwrap();
            assert!(order != KillOrder::AtOnce || rest.is_empty(), "{rest}");
        }
    }

    #[test]
    fn processes_of_other_cgroups_are_left_alone() {
        let (mut child, _output) = start("echo started; exec sleep 600");
        let none = BTreeSet::new();
        let own = tree(&child, "/").generations(&none);
        let foreign = tree(&child, "another-container").generations(&none);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(own, [[child.id() as i32]]);
        assert!(foreign.is_empty());
    }

    #[test]
    fn process_name_cannot_fake_the_other_fields() {
        let found = parse_stat(7, b"7 (a) S 1 1 1 \xff) S 4 5 6 0 -1").unwrap();
        assert_eq!((found.parent, found.session), (4, 6));
    }
}
