//! The internal records of notifications: which ones have been sent, and which findings are
//! silenced.

use kontiki_base::clock::SystemClock;
use kontiki_notifier::{Record as Sent, Silences};
use kontiki_replication::{IfUndecodable, Record};
use kontiki_state::Snapshot;

// Notifications are still sent if one of these records cannot be decoded, because a repeated or
// unwanted message does less harm than a missing one.
pub(super) const SENT: Record<Sent> = Record::new("notifications", IfUndecodable::SetAside);
pub(super) const SILENCES: Record<Silences> = Record::new("silences", IfUndecodable::SetAside);

pub(super) fn sent(snapshot: &Snapshot) -> Sent {
    SENT.read_or_log(snapshot).as_deref().cloned().unwrap_or_default()
}

/// The silences that have not expired.
pub(super) fn silences(snapshot: &Snapshot) -> Silences {
    let mut silences = SILENCES.read_or_log(snapshot).as_deref().cloned().unwrap_or_default();
    silences.remove_expired(SystemClock::shared().unix_ms());
    silences
}
