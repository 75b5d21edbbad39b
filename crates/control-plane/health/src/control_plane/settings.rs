//! The check that all replicas use the same settings, and that those in the store are in effect.

use kontiki_client::settings::{ReplicaState, Row, Settings, Source, disagree};
use kontiki_findings::{Check, Finding, ObjectRef, Report, Severity};
use kontiki_settings::is_replica_key;

use crate::facts::Facts;
use crate::facts::machines::{LONG_HOLD, Machines, summarize_unchecked};
use crate::storage::BACKUP_TO;

/// A longer value, such as a whole file, is left out of a finding.
const MAX_SHOWN_CHARS: usize = 60;

struct Problem {
    severity: Severity,
    reason: &'static str,
    cause: String,
    remedy: &'static str,
}

pub(super) fn check(facts: &Facts, machines: &Machines<'_>, report: &mut Report) {
    let mut settings = Settings { replicas: Vec::new() };
    let mut unchecked = Vec::new();
    for replica in &facts.replicas {
        match replica.answer.as_ref().map(|it| &it.settings) {
            Ok(Some(reported)) => settings.replicas.push(reported.clone()),
            Ok(None) => unchecked.push((&*replica.name, "it did not report its settings")),
            Err(_) => {}
        }
    }
    let n_reported = settings.names(ReplicaState::Reported).len();
    let n_all = facts.replicas.len();
    let summary = format!("the same on {n_reported} of {n_all} replicas");
    report.add_check(Check::SETTINGS, summary).extend(summarize_unchecked(&unchecked));
    report.findings.extend(machines.unchecked_replicas(&Check::SETTINGS, "settings"));

    let problems = problems(facts, &settings);
    if let Some(Problem { severity, reason, remedy, .. }) = problems.first() {
        let cause = problems.iter().map(|it| it.cause.as_str()).collect::<Vec<_>>().join(" ");
        let object = ObjectRef::cluster();
        let finding = Finding::new(Check::SETTINGS, object, *severity, reason, cause, *remedy);
        // Replicas differ for as long as an upgrade or a change of their files takes.
        report.findings.push(finding.with_hold(LONG_HOLD));
    }
}

/// The most important problem comes first.
fn problems(facts: &Facts, settings: &Settings) -> Vec<Problem> {
    let keys = settings.by_key();
    let mut problems = Vec::new();
    let is_stored = |rows: &[Row<'_>]| rows.iter().any(|it| it.setting.source == Source::Store);
    let stored = keys.iter().filter(|(key, rows)| is_replica_key(key) && is_stored(rows));
    let stored = stored.map(|(key, _)| *key).collect::<Vec<_>>().join(", ");
    for name in settings.names(ReplicaState::Outdated).into_iter().filter(|_| !stored.is_empty()) {
        problems.push(Problem {
            severity: Severity::Error,
            reason: "ReplicaOutdated",
            cause: format!("The replica {name} runs an earlier release, which ignores {stored}."),
            remedy: "Upgrade it (docs/operate/upgrade.md).",
        });
    }
    // The check of backups reports these.
    let backups_fail = facts.backups.problem.is_some() || facts.backups.failure.is_some();
    for (key, rows) in keys.iter().filter(|(key, _)| **key != BACKUP_TO || !backups_fail) {
        problems.extend(rows.iter().filter_map(|row| {
            let problem = row.setting.problem.as_ref()?;
            let replicas = row.replicas.join(", ");
            Some(Problem {
                severity: Severity::Warning,
                reason: "SettingNotInEffect",
                cause: format!("The setting {key} on {replicas}: {problem}."),
                remedy: "Correct it, and check with `kontiki config list`.",
            })
        }));
    }
    for (key, rows) in keys.iter().filter(|(_, rows)| disagree(rows)) {
        let values = rows.iter().map(describe).collect::<Vec<_>>().join("; ");
        problems.push(Problem {
            severity: Severity::Warning,
            reason: "SettingsDiffer",
            cause: format!("The replicas disagree on {key}: {values}."),
            remedy: if is_replica_key(key) {
                "Set it for the whole cluster with `kontiki config set` (docs/operate/settings.md)."
            } else {
                "Give all replicas the same release, and the same value in their config files."
            },
        });
    }
    problems
}

fn describe(row: &Row<'_>) -> String {
    let value = match row.setting.value.as_deref() {
        None => "none",
        Some(value) if value.chars().count() > MAX_SHOWN_CHARS => "a long value",
        Some(value) => value,
    };
    format!("{value} ({}) on {}", row.setting.source, row.replicas.join(", "))
}
