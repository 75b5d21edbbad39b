//! The health check `settings`. It verifies that all control-plane replicas use the same settings,
//! and that the settings stored in the cluster are in effect.

use kontiki_client::settings::{ReplicaState, Row, Settings, Source, disagree};
use kontiki_findings::{Check, Finding, ObjectRef, Reason, Report, reasons};
use kontiki_settings::is_replica_key;

use crate::facts::Facts;
use crate::facts::machines::{LONG_HOLD, Machines, summarize_unchecked};
use crate::storage::BACKUP_TO;

// `hold` is how long a problem must last before a notification is sent. It is long here, because
// replicas are expected to differ during an upgrade, or while their config files are being changed.
reasons! {
    list: REASONS;

    REPLICA_OUTDATED {
        name: "ReplicaOutdated",
        checks: [SETTINGS],
        severity: Error,
        hold: LONG_HOLD,
        page: "operate/upgrade",
        meaning: "A replica runs a release that ignores a stored setting.",
    }

    SETTING_NOT_IN_EFFECT {
        name: "SettingNotInEffect",
        checks: [SETTINGS],
        severity: Warning,
        hold: LONG_HOLD,
        page: "operate/settings#see-what-is-in-effect",
        meaning: "A replica cannot use a stored setting.",
    }

    SETTINGS_DIFFER {
        name: "SettingsDiffer",
        checks: [SETTINGS],
        severity: Warning,
        hold: LONG_HOLD,
        page: "operate/settings#move-a-setting-from-the-files-to-the-cluster",
        meaning: "Replicas use different values of a key.",
    }
}

/// A value with more characters than this, such as a whole file, is not quoted in a message.
const MAX_SHOWN_CHARS: usize = 60;

struct Problem {
    reason: &'static Reason,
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
    if let Some(Problem { reason, remedy, .. }) = problems.first() {
        let cause = problems.iter().map(|it| it.cause.as_str()).collect::<Vec<_>>().join(" ");
        report.findings.push(Finding::new(reason, ObjectRef::cluster(), cause, *remedy));
    }
}

/// Returns all problems of the settings, with the most important first.
fn problems(facts: &Facts, settings: &Settings) -> Vec<Problem> {
    let keys = settings.by_key();
    let mut problems = Vec::new();
    let is_stored = |rows: &[Row<'_>]| rows.iter().any(|it| it.setting.source == Source::Store);
    let stored = keys.iter().filter(|(key, rows)| is_replica_key(key) && is_stored(rows));
    let stored = stored.map(|(key, _)| *key).collect::<Vec<_>>().join(", ");
    if !stored.is_empty() {
        for name in settings.names(ReplicaState::Outdated) {
            problems.push(Problem {
                reason: REPLICA_OUTDATED,
                cause: format!(
                    "The replica {name} runs an earlier release, which ignores {stored}."
                ),
                remedy: "Upgrade that replica. See `kontiki help operate/upgrade`.",
            });
        }
    }
    // Skip `backup.to` if backups are failing, because the check `backups` already reports that.
    let backups_fail = facts.backups.problem.is_some() || facts.backups.failure.is_some();
    for (key, rows) in keys.iter().filter(|(key, _)| **key != BACKUP_TO || !backups_fail) {
        problems.extend(rows.iter().filter_map(|row| {
            let problem = row.setting.problem.as_ref()?;
            let replicas = row.replicas.join(", ");
            Some(Problem {
                reason: SETTING_NOT_IN_EFFECT,
                cause: format!("The setting {key} has a problem on {replicas}: {problem}."),
                remedy: "Correct the setting, and check the result with `kontiki config list`.",
            })
        }));
    }
    for (key, rows) in keys.iter().filter(|(_, rows)| disagree(rows)) {
        let values = rows.iter().map(describe).collect::<Vec<_>>().join("; ");
        problems.push(Problem {
            reason: SETTINGS_DIFFER,
            cause: format!("The replicas disagree on {key}: {values}."),
            remedy: if is_replica_key(key) {
                "Set the key for the whole cluster with `kontiki config set`. See \
                 `kontiki help operate/settings`."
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
