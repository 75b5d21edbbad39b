//! Starts containerd with the process attributes of a fresh system service, regardless of how the
//! agent was started.
//!
//! Shims and containers inherit these attributes from containerd. An agent under `nohup` or `nice`
//! would otherwise give every pod an ignored SIGHUP or a low priority. `std::process::Command`
//! needs unsafe code to reset the attributes, so this module calls `posix_spawn` from a dedicated
//! thread.

use std::collections::BTreeMap;
use std::ffi::{CString, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use nix::libc;
use nix::sched::{CloneFlags, CpuSet, sched_setaffinity, unshare};
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawn};
use nix::sys::signal::SigSet;
use nix::sys::stat::{Mode, umask};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setpriority_process};

use crate::paths;
use crate::process::Process;

const UNLIMITED: u64 = u64::MAX;
/// The soft and hard resource limits for containerd. The limit on open files is not listed, because
/// containers get that limit from their OCI spec.
const LIMITS: [(Resource, u64, u64); 14] = [
    (Resource::As, UNLIMITED, UNLIMITED),
    (Resource::Core, 0, UNLIMITED),
    (Resource::Cpu, UNLIMITED, UNLIMITED),
    (Resource::Data, UNLIMITED, UNLIMITED),
    (Resource::Fsize, UNLIMITED, UNLIMITED),
    (Resource::Locks, UNLIMITED, UNLIMITED),
    (Resource::Memlock, 8 << 20, 8 << 20),
    (Resource::Msgqueue, 819_200, 819_200),
    (Resource::Nice, 0, 0),
    (Resource::Nproc, UNLIMITED, UNLIMITED),
    (Resource::Rss, UNLIMITED, UNLIMITED),
    (Resource::Rtprio, 0, 0),
    (Resource::Rttime, UNLIMITED, UNLIMITED),
    (Resource::Stack, 8 << 20, UNLIMITED),
];

/// Runs `command`, whose first word is a path, with `log` as its stderr.
pub(crate) fn spawn(
    command: &[OsString],
    environment: &BTreeMap<String, OsString>,
    log: &File,
) -> io::Result<Process> {
    let pid = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            if let Err(error) = reset_thread() {
                tracing::warn!(
                    %error,
                    "failed to reset containerd's priority and CPU affinity, so pods may inherit \
                     the agent's"
                );
            }
            spawn_from_this_thread(command, environment, log)
        })?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })?;
    // Limits and the OOM score apply to a whole process, so they are set on the child after the
    // spawn. The child has not started any shims yet.
    reset_limits(pid);
    reset_oom_score(pid);
    Process::open(pid.as_raw_nonzero().get())
}

/// Resets the attributes that Linux keeps for each thread.
fn reset_thread() -> io::Result<()> {
    unshare(CloneFlags::CLONE_FS)?;
    std::env::set_current_dir("/")?;
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    let mut cpus = CpuSet::new();
    (0..CpuSet::count()).try_for_each(|cpu| cpus.set(cpu))?;
    sched_setaffinity(nix::unistd::Pid::from_raw(0), &cpus)?;
    Ok(setpriority_process(None, 0)?)
}

fn spawn_from_this_thread(
    command: &[OsString],
    environment: &BTreeMap<String, OsString>,
    log: &File,
) -> io::Result<Pid> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    let mut files = PosixSpawnFileActions::init()?;
    for (file, target) in [(&null, 0), (&null, 1), (log, 2)] {
        files.add_dup2(file.as_raw_fd(), target)?;
    }
    for path in paths::list(Path::new("/proc/self/fd")) {
        if let Some(fd @ 3..) = path.file_name().and_then(|it| it.to_str()?.parse::<RawFd>().ok()) {
            files.add_close(fd)?;
        }
    }
    let arguments = command.iter().map(|word| CString::new(word.as_bytes()));
    let arguments = arguments.collect::<Result<Vec<_>, _>>()?;
    let variables = environment
        .iter()
        .map(|(name, value)| CString::new([name.as_bytes(), b"=", value.as_bytes()].concat()))
        .collect::<Result<Vec<_>, _>>()?;
    let program = arguments.first().ok_or(io::ErrorKind::InvalidInput)?;
    let run = |flags| {
        let mut attributes = PosixSpawnAttr::init()?;
        attributes.set_sigdefault(&SigSet::all())?;
        attributes.set_sigmask(&SigSet::empty())?;
        attributes.set_flags(flags)?;
        posix_spawn(program.as_c_str(), &files, &attributes, &arguments, &variables)
    };
    // With a process group of its own, the child does not get the terminal's Ctrl-C.
    let flags = PosixSpawnFlags::POSIX_SPAWN_SETPGROUP
        | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF
        | PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK;
    // Returning to the default scheduling policy can need `CAP_SYS_NICE`. If it fails, spawn the
    // process with the inherited policy.
    let default_policy = PosixSpawnFlags::from_bits_retain(libc::POSIX_SPAWN_SETSCHEDULER);
    let pid = run(flags | default_policy).or_else(|_| run(flags))?;
    Pid::from_raw(pid.as_raw()).ok_or_else(|| io::Error::other("no process was created"))
}

/// Sets the resource limits of a process to `LIMITS`. Hard limits are never lowered, because they
/// cap the `ulimits` that containers can ask for.
fn reset_limits(pid: Pid) {
    for (resource, soft, hard) in LIMITS.into_iter().chain(pending_signals_limit()) {
        let inherited = getrlimit(resource).maximum.unwrap_or(UNLIMITED);
        let set = |hard: u64| {
            let limit = Rlimit { current: Some(soft.min(hard)), maximum: Some(hard) };
            prlimit(Some(pid), resource, limit)
        };
        // Raising a hard limit needs `CAP_SYS_RESOURCE`. If it fails, keep the inherited hard
        // limit.
        if let Err(error) = set(hard.max(inherited)).or_else(|_| set(inherited)) {
            tracing::debug!(%error, ?resource, "failed to reset a limit of containerd");
        }
    }
}

/// The kernel's default limit of pending signals, which depends on the machine's memory.
fn pending_signals_limit() -> Option<(Resource, u64, u64)> {
    let text = fs::read_to_string("/proc/sys/kernel/threads-max").ok()?;
    let limit = text.trim().parse::<u64>().ok()? / 2;
    Some((Resource::Sigpending, limit, limit))
}

/// Resets a positive OOM score adjustment to 0. Without `CAP_SYS_RESOURCE`, containerd cannot give
/// a container a lower adjustment than it has itself.
fn reset_oom_score(pid: Pid) {
    let file = format!("/proc/{}/oom_score_adj", pid.as_raw_nonzero());
    let inherited = fs::read_to_string(&file).ok().and_then(|it| it.trim().parse::<i32>().ok());
    if inherited > Some(0)
        && let Err(error) = fs::write(&file, "0")
    {
        tracing::warn!(
            %error,
            "failed to reset containerd's OOM score adjustment, so pods inherit the agent's"
        );
    }
}
