//! Supervises a trial. This runs in the old binary, so a rollback does not depend on the new one.

use std::os::unix::process::CommandExt as _;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::folder::Folder;
use crate::launch::{Role, own_binary};
use crate::record::{Record, Trial};

/// How long a binary that has failed its trial may take to stop.
const KILL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the binary on trial may take to stop if the whole process is being stopped. A node may
/// have to terminate its pods.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(600);
/// How long to wait for a signal that may still arrive. A service manager signals both this process
/// and its child, and the child may exit before this process sees the signal.
const SIGNAL_DELAY: Duration = Duration::from_millis(20);

/// SIGTERM and SIGINT.
pub(crate) struct StopSignals([unix::Signal; 2]);

impl StopSignals {
    pub fn new() -> Result<Self, Error> {
        let listen = |kind| signal(kind).map_err(Error::Restart);
        Ok(Self([listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?]))
    }

    pub async fn next(&mut self) {
        let [terminate, interrupt] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }

    pub async fn has_arrived(&mut self) -> bool {
        timeout(SIGNAL_DELAY, self.next()).await.is_ok()
    }
}

/// Runs the recorded trial, and then executes the new binary if it was confirmed, or else the old
/// one. Only returns with an error.
pub(crate) async fn run(folder: &Folder) -> Result<(), Error> {
    let mut signals = StopSignals::new()?;
    let _lock = folder.lock()?;
    let mut record = folder.read()?;
    let mut is_stopping = false;
    if let Some(trial) = record.trial.clone() {
        let mut reason;
        (reason, is_stopping) = watch(folder, &trial, &mut signals).await;
        is_stopping |= signals.has_arrived().await;
        // The child has ended, so the record no longer changes.
        if folder.read().is_ok_and(|now| is_confirmed(&now, &trial)) {
            if is_stopping {
                std::process::exit(0);
            }
            let error = Role::Permanent.command(&folder.binary_on_trial(&trial)).exec();
            reason = format!("the new binary could not be started again: {error}");
        }
        eprintln!(
            "the upgrade has failed, so this process goes back to its previous binary: {reason}"
        );
        record.fail_trial(reason);
        if let Err(error) = folder.write(&record) {
            eprintln!("{error}");
        }
    }
    if is_stopping {
        std::process::exit(0);
    }
    Err(Error::Restart(Role::Permanent.command(&own_binary()).exec()))
}

fn is_confirmed(record: &Record, trial: &Trial) -> bool {
    let mut confirmed = Record { trial: Some(trial.clone()), ..record.clone() };
    confirmed.confirm_trial();
    confirmed == *record
}

/// Runs the new binary until it exits. Returns the reason for the exit, and whether the whole
/// process should stop.
async fn watch(folder: &Folder, trial: &Trial, signals: &mut StopSignals) -> (String, bool) {
    let mut command = Command::from(Role::Trial.command(&folder.binary_on_trial(trial)));
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            return (format!("the new binary could not be started: {error}"), false);
        }
    };
    tokio::select! {
        biased;
        () = signals.next() => {
            stop(&mut child, SHUTDOWN_TIMEOUT).await;
            ("the process was stopped during the trial".into(), true)
        }
        status = child.wait() => {
            let status = status.map_or_else(|error| error.to_string(), |it| it.to_string());
            (format!("the new binary ended ({status})"), false)
        }
        () = sleep(Duration::from_secs(trial.timeout_s.into())) => {
            stop(&mut child, KILL_TIMEOUT).await;
            (format!("the new binary was not confirmed as ready within {} s", trial.timeout_s), false)
        }
    }
}

async fn stop(child: &mut Child, limit: Duration) {
    if let Some(pid) = child.id() {
        let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM);
    }
    if timeout(limit, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
}
