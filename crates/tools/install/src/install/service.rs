//! Starts a service, waits until it serves, and says why if it does not.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use kontiki_base::clock::SystemClock;
use kontiki_base::retry::Policy;
use kontiki_io::output::{ERROR_PREFIX, Progress};
use tokio::time::Instant;

use super::draft::Draft;
use crate::machine::{Machine, Role, RoleConfig};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often the user is told what the command is waiting for.
const NOTE_INTERVAL: Duration = Duration::from_secs(15);
/// How often the journal is read until it has the error message of a process that has exited. The
/// journal stores that a moment after the exit.
const JOURNAL_READS: u32 = 8;

/// A service that has been started, or was running already.
pub struct Service<'a> {
    machine: &'a Machine,
    role: Role,
    /// This command has started the process.
    pub is_restarted: bool,
    after_exit: AfterExit,
    /// The process to wait for; `None` if it has exited already.
    pid: Option<u32>,
    since_unix_ms: u64,
}

/// What to do if the process exits. systemd alone would restart it for ever.
enum AfterExit {
    /// Disable and stop the service, which has never worked.
    DisableAndStop,
    /// Restore the config that this command has replaced, with which the service worked.
    RestoreConfig,
    Nothing,
}

impl<'a> Service<'a> {
    /// Saves the config and enables the unit. It is only restarted if the config has changed, or it
    /// does not run.
    pub async fn start<T: RoleConfig>(machine: &'a Machine, draft: &Draft<T>) -> Result<Self> {
        let systemd = machine.systemd();
        let unit = T::ROLE.unit();
        let since_unix_ms = SystemClock::shared().unix_ms();
        let mut state = systemd.state(&unit).await?;
        let has_changed = draft.save(machine)?;
        if !state.is_enabled {
            systemd.run(&["enable", &unit]).await?;
        }
        let is_restarted = has_changed || state.pid.is_none();
        if is_restarted {
            systemd.run(&["restart", &unit]).await?;
            state = systemd.state(&unit).await?;
        }
        let after_exit = match (draft.is_established(), has_changed) {
            (false, _) => AfterExit::DisableAndStop,
            (true, true) => AfterExit::RestoreConfig,
            (true, false) => AfterExit::Nothing,
        };
        Ok(Self { machine, role: T::ROLE, is_restarted, after_exit, pid: state.pid, since_unix_ms })
    }

    /// Repeats a probe until it returns the result of the current step. The probe's error says what
    /// is still missing.
    pub async fn wait(
        &self,
        progress: &mut Progress,
        timeout: Duration,
        mut probe: impl AsyncFnMut() -> Result<String>,
    ) -> Result<()> {
        let systemd = self.machine.systemd();
        let unit = self.role.unit();
        let mut next_note = Instant::now() + NOTE_INTERVAL;
        let mut noted = String::new();
        let mut attempts = Policy::within(timeout, POLL_INTERVAL).start();
        let mut missing = anyhow!("the service has not been probed");
        while attempts.next().await {
            let outcome = probe().await;
            // Checked after the probe, because another process may have answered the probe.
            if self.pid.is_none() || systemd.state(&unit).await?.pid != self.pid {
                progress.fail();
                return Err(self.explain_exit().await);
            }
            missing = match outcome {
                Ok(result) => {
                    progress.end(&result);
                    return Ok(());
                }
                Err(missing) => missing,
            };
            if Instant::now() >= next_note {
                next_note = Instant::now() + NOTE_INTERVAL;
                let mut note = format!("waiting: {missing:#}");
                if let Some(line) = self.journal().await.last() {
                    note = format!("{note}\n    journal: {line}");
                }
                if note != noted {
                    progress.note(&note);
                    noted = note;
                }
            }
        }
        progress.fail();
        print_journal(&unit, &self.journal().await);
        Err(missing.context(format!(
            "{unit} is not ready after {} s and keeps trying. Run this command again to wait for \
             it. Cause",
            timeout.as_secs()
        )))
    }

    async fn journal(&self) -> Vec<String> {
        let systemd = self.machine.systemd();
        let unit = self.role.unit();
        systemd.journal(&unit, self.since_unix_ms).await
    }

    async fn explain_exit(&self) -> anyhow::Error {
        let unit = self.role.unit();
        let mut lines = Vec::new();
        let mut attempts = Policy::attempts(JOURNAL_READS).with_delay(POLL_INTERVAL).start();
        while cause(&lines).is_none() && attempts.next().await {
            lines = self.journal().await;
        }
        print_journal(&unit, &lines);
        match self.settle().await {
            Ok(outcome) => println!("\n{outcome}"),
            Err(error) => eprintln!("note: {error:#}"),
        }
        match cause(&lines) {
            Some(cause) => anyhow!("{unit} has exited: {cause}"),
            None => anyhow!("{unit} has exited. See `journalctl -u {unit}`."),
        }
    }

    /// Leaves the machine in a state that works, if there was one, and describes it.
    async fn settle(&self) -> Result<String> {
        let systemd = self.machine.systemd();
        let unit = self.role.unit();
        let config = self.machine.config(self.role);
        Ok(match self.after_exit {
            AfterExit::DisableAndStop => {
                systemd.disable_and_stop(&unit).await?;
                format!(
                    "The service is stopped. Run this command again with other flags, or after you have edited {}. \
                     `kontiki uninstall` removes what was installed.",
                    config.display()
                )
            }
            AfterExit::RestoreConfig => {
                std::fs::rename(self.machine.previous_config(self.role), &config)
                    .with_context(|| format!("cannot restore {}", config.display()))?;
                systemd.run(&["restart", &unit]).await?;
                "The service was started again with its previous config.".to_owned()
            }
            AfterExit::Nothing => "systemd keeps restarting the service.".to_owned(),
        })
    }
}

fn cause(journal: &[String]) -> Option<&str> {
    journal.iter().rev().find_map(|line| line.strip_prefix(ERROR_PREFIX))
}

fn print_journal(unit: &str, lines: &[String]) {
    if !lines.is_empty() {
        println!("\nThe end of `journalctl -u {unit}`:");
    }
    for line in lines {
        println!("  {line}");
    }
}
