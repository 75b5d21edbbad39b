//! Runs `systemctl` and `journalctl`.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tokio::process::Command;

/// How long a call may take. Stopping a unit can take as long as its `TimeoutStopSec`, 90 s by
/// default.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);
/// The number of lines that are read from the end of a unit's journal.
const JOURNAL_LINES: usize = 10;

pub struct Systemd {
    /// Where the programs are; `None` for the `PATH`.
    dir: Option<PathBuf>,
}

/// The state of a unit. A unit that does not exist is stopped.
#[derive(Debug, PartialEq, Eq)]
pub struct UnitState {
    /// The main process, while the unit is active.
    pub pid: Option<u32>,
    /// The unit is not running, and systemd is not about to restart it.
    pub is_stopped: bool,
    pub is_enabled: bool,
}

impl UnitState {
    fn parse(properties: &str) -> Self {
        let value = |name: &str| {
            let mut pairs = properties.lines().filter_map(|line| line.split_once('='));
            pairs.find(|(key, _)| *key == name).map_or("", |it| it.1)
        };
        let state = value("ActiveState");
        let pid = value("MainPID").parse().ok();
        Self {
            pid: pid.filter(|pid| *pid != 0 && state == "active"),
            is_stopped: matches!(state, "inactive" | "failed" | ""),
            is_enabled: value("UnitFileState") == "enabled",
        }
    }
}

impl Systemd {
    pub fn new(dir: Option<PathBuf>) -> Self {
        Self { dir }
    }

    /// Runs `systemctl`, which must succeed.
    pub async fn run(&self, args: &[&str]) -> Result<()> {
        self.call("systemctl", args).await.map(drop)
    }

    pub async fn state(&self, unit: &str) -> Result<UnitState> {
        let properties = "--property=ActiveState,MainPID,UnitFileState";
        let shown = self.call("systemctl", &["show", properties, unit]).await?;
        Ok(UnitState::parse(&shown))
    }

    /// Stops a unit, and keeps it from starting at the next boot.
    pub async fn disable_and_stop(&self, unit: &str) -> Result<()> {
        let state = self.state(unit).await?;
        if state.is_enabled {
            self.run(&["disable", unit]).await?;
        }
        if !state.is_stopped {
            self.run(&["stop", unit]).await?;
        }
        // This fails for a unit that systemd has already unloaded, which is the goal.
        let _ = self.run(&["reset-failed", unit]).await;
        Ok(())
    }

    /// The last lines that a unit has logged since a time; none if the journal cannot be read.
    pub async fn journal(&self, unit: &str, since_unix_ms: u64) -> Vec<String> {
        let seconds = since_unix_ms / 1000;
        let millis = since_unix_ms % 1000;
        let since = format!("--since=@{seconds}.{millis:03}");
        let args = ["--quiet", "--output=cat", &since, "--unit", unit];
        // Not `--lines`: some versions count those from the start when they also get `--since`.
        let text = self.call("journalctl", &args).await.unwrap_or_default();
        let n_skipped = text.lines().count().saturating_sub(JOURNAL_LINES);
        text.lines().skip(n_skipped).map(str::to_owned).collect()
    }

    async fn call(&self, program: &str, args: &[&str]) -> Result<String> {
        let path = self.dir.clone().unwrap_or_default().join(program);
        let mut command = Command::new(path);
        command.args(args).stdin(Stdio::null()).kill_on_drop(true);
        let failed = || format!("`{program} {}` failed", args.join(" "));
        let output = tokio::time::timeout(CALL_TIMEOUT, command.output())
            .await
            .with_context(failed)?
            .with_context(failed)?;
        if !output.status.success() {
            let complaint = String::from_utf8_lossy(&output.stderr);
            bail!("{}: {}", failed(), complaint.trim());
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_that_waits_for_its_restart_is_neither_running_nor_stopped() {
        for (text, pid, is_stopped, is_enabled) in [
            ("MainPID=7\nActiveState=active\nUnitFileState=enabled\n", Some(7), false, true),
            ("MainPID=0\nActiveState=activating\nUnitFileState=enabled\n", None, false, true),
            ("MainPID=0\nActiveState=failed\nUnitFileState=disabled\n", None, true, false),
            ("MainPID=0\nActiveState=inactive\nUnitFileState=\n", None, true, false),
        ] {
            let expected = UnitState { pid, is_stopped, is_enabled };
            assert_eq!(UnitState::parse(text), expected, "{text}");
        }
    }
}
