//! The init process (PID 1) for containers that ask for one, like Docker's `--init`. containerd has
//! no init of its own.
//!
//! It runs its arguments as a command, forwards signals to that command, reaps orphans, and exits
//! with the command's exit code.
//!
//! `build.rs` links it statically, so that it runs in any image.

use std::io::ErrorKind;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus, exit};
use std::ptr::null_mut;

// Linux's numbers on x86-64 and arm64.
const SIGCHLD: i32 = 17;
const SIG_SETMASK: i32 = 2;
const WNOHANG: i32 = 1;

/// The C library's `sigset_t`.
type Signals = [u64; 16];

unsafe extern "C" {
    fn sigfillset(set: *mut Signals) -> i32;
    fn sigprocmask(how: i32, set: *const Signals, old: *mut Signals) -> i32;
    fn sigwait(set: *const Signals, signal: *mut i32) -> i32;
    safe fn kill(pid: i32, signal: i32) -> i32;
    fn waitpid(pid: i32, status: *mut i32, options: i32) -> i32;
    safe fn setpgid(pid: i32, group: i32) -> i32;
    safe fn getpgrp() -> i32;
    safe fn tcsetpgrp(terminal: i32, group: i32) -> i32;
}

fn main() {
    let mut all = [0; 16];
    let mut original = [0; 16];
    // SAFETY: both sets are as large as the C library expects.
    unsafe {
        sigfillset(&mut all);
        sigprocmask(SIG_SETMASK, &all, &mut original);
    }
    let child = start(original);
    loop {
        let mut signal = SIGCHLD;
        let mut status = 0;
        // SAFETY: the pointers are those of live variables.
        unsafe { sigwait(&all, &mut signal) };
        if signal != SIGCHLD {
            kill(child, signal);
        }
        // SAFETY: as above.
        while let pid @ 1.. = unsafe { waitpid(-1, &mut status, WNOHANG) } {
            if pid == child {
                let status = ExitStatus::from_raw(status);
                exit(status.code().unwrap_or(128 + status.signal().unwrap_or(0)));
            }
        }
    }
}

/// Starts the command with a signal mask, or exits as a shell would.
fn start(mask: Signals) -> i32 {
    let mut arguments = std::env::args_os().skip(1);
    let program = arguments.next().unwrap_or_default();
    let mut command = Command::new(&program);
    // SAFETY: all of these calls are async-signal-safe.
    unsafe {
        command.args(arguments).pre_exec(move || {
            // As the terminal's foreground group, the command gets Ctrl-C once and not twice.
            setpgid(0, 0);
            tcsetpgrp(0, getpgrp());
            sigprocmask(SIG_SETMASK, &mask, null_mut());
            Ok(())
        });
    }
    match command.spawn() {
        Ok(child) => child.id() as i32,
        Err(error) => {
            eprintln!("init: failed to run {program:?}: {error}");
            exit(if error.kind() == ErrorKind::NotFound { 127 } else { 126 })
        }
    }
}
