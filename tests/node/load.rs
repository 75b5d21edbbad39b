//! Counts the requests of clients that keep running during an update.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use kontiki_tests::eventually;
use tokio::time::Interval;

/// A test waits for this many requests before and after its update, so that the load spans all of
/// it.
const MIN_REQUESTS: usize = 50;

/// The stop flag and request counters that all clients share.
#[derive(Default)]
pub struct Load {
    is_stopped: AtomicBool,
    sent: AtomicUsize,
    failed: AtomicUsize,
}

impl Load {
    /// Waits for the next tick, and returns false once the load is stopped.
    pub async fn next_tick(&self, tick: &mut Interval) -> bool {
        tick.tick().await;
        !self.is_stopped.load(Ordering::Relaxed)
    }

    pub fn count(&self, is_served: bool) {
        self.sent.fetch_add(1, Ordering::Relaxed);
        self.failed.fetch_add(usize::from(!is_served), Ordering::Relaxed);
    }

    /// Waits until the clients have completed another [`MIN_REQUESTS`] requests.
    pub async fn wait_for_requests(&self) {
        let wanted = self.sent.load(Ordering::Relaxed) + MIN_REQUESTS;
        eventually("the clients complete their requests", || async {
            (self.sent.load(Ordering::Relaxed) >= wanted).then_some(())
        })
        .await;
    }

    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    #[track_caller]
    pub fn assert_no_failures(&self, target: &str) {
        let sent = &self.sent;
        let failed = self.failed.load(Ordering::Relaxed);
        assert_eq!(failed, 0, "failures among {sent:?} requests to {target}");
    }
}
