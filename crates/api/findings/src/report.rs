//! A [`Report`] is the result of running all health checks once.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Check, Finding, reasons};

reasons! {
    list: REASONS;

    pub NOT_CHECKED {
        name: "NotChecked",
        checks: [DISK, CERTIFICATES, SETTINGS],
        severity: Warning,
        hold: Duration::from_hours(1),
        hold_note: "listed in the message of its cause, if it has one",
        page: "operate/nodes#if-a-machine-is-down",
        meaning: "The machine is down, so this check could not run on it.",
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    pub checked_unix_ms: u64,
    /// What each check has looked at. See [`Report::is_complete`] for checks that are not listed.
    pub checks: Vec<Coverage>,
    pub findings: Vec<Finding>,
    /// The findings that were left out of `findings`, because the length of that list is limited.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub omitted: Vec<Omission>,
}

/// How many findings of one check in one namespace were left out of a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Omission {
    pub check: Check,
    /// Empty for objects without a namespace.
    pub namespace: String,
    pub count: usize,
}

/// What one check has looked at, and what it could not check. Without this, a check that has failed
/// would look like a check that has found nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Coverage {
    pub check: Check,
    /// The text to show if the check has no finding, such as `3 ready`.
    pub summary: String,
    /// What could not be checked, and why. While this list has entries, no finding of this check
    /// counts as resolved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unchecked: Vec<String>,
}

impl Report {
    /// Records that a check has run, and returns its [`Coverage::unchecked`] list for the caller to
    /// fill in.
    pub fn add_check(&mut self, check: Check, summary: impl Into<String>) -> &mut Vec<String> {
        let coverage = Coverage { check, summary: summary.into(), unchecked: Vec::new() };
        &mut self.checks.push_mut(coverage).unchecked
    }

    /// Whether this report would list the finding with this id if its problem still existed. Only
    /// then does the absence of the finding show that it has ended.
    pub fn would_list(&self, id: &str) -> bool {
        let (check, object) = id.split_once(':').unwrap_or((id, ""));
        let parts = Vec::from_iter(object.split('/'));
        let namespace = if let [_, namespace, _] = parts[..] { namespace } else { "" };
        self.is_complete(check)
            && !self
                .omitted
                .iter()
                .any(|it| it.check.as_str() == check && it.namespace == namespace)
    }

    /// Whether a check has run and has looked at everything.
    ///
    /// The checks of images, standby volumes and volume backups are missing from the report if the
    /// cluster does not use these features. They then count as complete if the check of volumes is
    /// complete.
    pub fn is_complete(&self, check: &str) -> bool {
        let mut own = self.checks.iter().filter(|it| it.check.as_str() == check).peekable();
        if own.peek().is_some() {
            return own.all(|it| it.unchecked.is_empty());
        }
        let optional = [Check::IMAGES, Check::STANDBYS, Check::VOLUME_BACKUPS];
        optional.iter().any(|it| it.as_str() == check) && self.is_complete(Check::VOLUMES.as_str())
    }
}
