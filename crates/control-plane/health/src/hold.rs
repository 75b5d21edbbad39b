//! Delays the notification about a problem (a `Finding`) whose current cause began only recently. A
//! finding is only sent as a notification after it has lasted for its hold time.

use std::time::Duration;

use kontiki_findings::Finding;

/// A hold time so long that the notification is never sent.
const INDEFINITE: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Suppresses the notification until both `due_ms` and the finding's own hold time have passed.
///
/// When the cause of a finding changes, the caller still counts the hold time from the start of the
/// first cause. For example, a slow image pull can use up the hold time of a pod. Without this
/// function, the first failed readiness probe after that pull would be reported at once.
pub(crate) fn hold_until(finding: Finding, due_ms: u64, now_ms: u64) -> Finding {
    let own_ms = finding.since_unix_ms.saturating_add(finding.hold_seconds.saturating_mul(1000));
    if now_ms < due_ms.max(own_ms) { finding.with_hold(INDEFINITE) } else { finding }
}
