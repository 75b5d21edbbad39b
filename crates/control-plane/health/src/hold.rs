//! Delays the notification of a finding whose current cause began only recently.

use std::time::Duration;

use kontiki_findings::Finding;

/// A hold time that no finding outlasts.
const INDEFINITE: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Holds a finding back until `due_ms`, and until its own hold time has passed.
///
/// The leader keeps the earliest start of a finding when its cause changes. Without this delay, a
/// pod that fails its first readiness probe after a slow pull would be reported at once, because
/// the pull has used up the hold time.
pub(crate) fn hold_until(finding: Finding, due_ms: u64, now_ms: u64) -> Finding {
    let own_ms = finding.since_unix_ms.saturating_add(finding.hold_seconds.saturating_mul(1000));
    if now_ms < due_ms.max(own_ms) { finding.with_hold(INDEFINITE) } else { finding }
}
