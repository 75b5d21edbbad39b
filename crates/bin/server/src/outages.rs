//! Tracks when this replica was last unable to receive heartbeats, because it had no quorum or was
//! paused.
//!
//! A leader can keep its term through such an outage. Without this record, the leader would then
//! consider all nodes lost, and stop sending traffic to their pods.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kontiki_base::clock::SharedClock;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::ticks;
use kontiki_consensus::Contact;
use tokio::sync::watch;

const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// A longer gap between two checks means that the process was paused. This is a third of the
/// shortest grace period of nodes.
const PAUSE_MS: u64 = 5_000;

/// Tracks the last outage. All times are milliseconds of the monotonic clock.
pub(crate) struct Outages {
    clock: SharedClock,
    contact: watch::Receiver<Contact>,
    checked_ms: AtomicU64,
    last_outage_ms: AtomicU64,
}

impl Outages {
    /// Checks for outages until the result is dropped.
    pub(crate) fn start(clock: SharedClock, contact: watch::Receiver<Contact>) -> Arc<Self> {
        let outages = Arc::new(Self::new(clock, contact));
        let weak = Arc::downgrade(&outages);
        spawn(TaskKind::Housekeeping, async move {
            while weak.upgrade().map(|outages| outages.check()).is_some() {
                ticks::next(CHECK_PERIOD).await;
            }
        });
        outages
    }

    fn new(clock: SharedClock, contact: watch::Receiver<Contact>) -> Self {
        let now_ms = clock.monotonic().as_millis() as u64;
        Self { clock, contact, checked_ms: now_ms.into(), last_outage_ms: now_ms.into() }
    }

    /// When the last outage ended, in Unix milliseconds; during an outage, the current time.
    pub(crate) fn last_unix_ms(&self) -> u64 {
        // After a pause, the caller may run before the periodic check.
        let age_ms = self.check();
        self.clock.unix_ms().saturating_sub(age_ms)
    }

    /// Returns the milliseconds since the last outage.
    fn check(&self) -> u64 {
        let now_ms = self.clock.monotonic().as_millis() as u64;
        let was_paused = now_ms.saturating_sub(self.checked_ms.load(Ordering::SeqCst)) > PAUSE_MS;
        if was_paused || *self.contact.borrow() == Contact::Lost {
            self.last_outage_ms.fetch_max(now_ms, Ordering::SeqCst);
        }
        self.checked_ms.fetch_max(now_ms, Ordering::SeqCst);
        now_ms.saturating_sub(self.last_outage_ms.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::clock::ManualClock;

    use super::*;

    #[test]
    fn lost_quorum_and_pause_count_as_outages() {
        let clock = ManualClock::new(100_000);
        let contact = watch::Sender::new(Contact::Confirmed);
        let outages = Outages::new(clock.clone(), contact.subscribe());
        let after = |seconds| {
            clock.advance(Duration::from_secs(seconds));
            outages.last_unix_ms()
        };
        assert_eq!([after(4), after(4)], [100_000, 100_000]);
        contact.send_replace(Contact::Lost);
        assert_eq!([after(1), after(1)], [109_000, 110_000]);
        contact.send_replace(Contact::Confirmed);
        assert_eq!(after(1), 110_000);
        assert_eq!([after(60), after(1)], [171_000, 171_000]);
    }
}
