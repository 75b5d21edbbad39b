//! The record of a process's upgrades, `upgrade/record.json`.
//!
//! The installed binary reads the record at every start, and may be much older than the binary that
//! wrote it. So later versions may add fields, but must keep the meaning of existing ones.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::binary::Digest;

pub(crate) const VERSION: u32 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    pub version: u32,
    /// The installed binary, as it was at the last upgrade.
    pub installed: Option<Installed>,
    /// The binary in `upgrade/` that is started instead of the installed one.
    pub current: Option<Digest>,
    /// The version that the last upgrade has brought this process to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgraded_to: Option<String>,
    /// The binary that ran before the last upgrade, which is kept for going back.
    pub previous: Option<Digest>,
    /// Whether the last upgrade has succeeded on all processes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_finished: bool,
    pub trial: Option<Trial>,
    /// The last trial, if it failed.
    pub failure: Option<Failure>,
}

/// The binary that the systemd unit, or another launcher, starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Installed {
    pub path: PathBuf,
    pub sha256: Digest,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Trial {
    pub id: String,
    pub from: Digest,
    pub to: Digest,
    pub timeout_s: u32,
    pub installed: Installed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Failure {
    pub trial_id: String,
    pub reason: String,
}

impl Default for Record {
    fn default() -> Self {
        Self {
            version: VERSION,
            installed: None,
            current: None,
            upgraded_to: None,
            previous: None,
            is_finished: false,
            trial: None,
            failure: None,
        }
    }
}

impl Record {
    /// Makes the binary on trial the permanent one.
    pub fn confirm_trial(&mut self) {
        if let Some(trial) = self.trial.take() {
            self.current = Some(trial.to).filter(|to| *to != trial.installed.sha256);
            self.previous = Some(trial.from);
            self.is_finished = false;
            self.installed = Some(trial.installed);
        }
    }

    pub fn fail_trial(&mut self, reason: String) {
        if let Some(Trial { id: trial_id, .. }) = self.trial.take() {
            self.failure = Some(Failure { trial_id, reason });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = include_str!("../../../../tests/golden/upgrade-v1-record.json");

    #[test]
    fn record_keeps_its_format() {
        let record: Record = serde_json::from_str(GOLDEN).unwrap();
        assert_eq!(serde_json::to_string_pretty(&record).unwrap(), GOLDEN.trim_end());
    }

    #[test]
    fn going_back_to_the_installed_binary_needs_no_other() {
        let mut record: Record = serde_json::from_str(GOLDEN).unwrap();
        let mut trial = record.trial.clone().unwrap();
        record.confirm_trial();
        assert_eq!((&record.current, &record.trial), (&Some(trial.to.clone()), &None));
        assert_eq!(record.previous, Some(trial.from.clone()));

        trial.to = trial.installed.sha256.clone();
        record.trial = Some(trial);
        record.confirm_trial();
        assert_eq!(record.current, None);
    }
}
