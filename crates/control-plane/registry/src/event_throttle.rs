//! Drops most `Normal` Events while the control plane is overloaded.
//!
//! Most of the cost of an Event arises in the write path, so Events are dropped before they enter
//! it. Each namespace may still write a few, so that one team's rollouts do not suppress the Events
//! of another team.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_base::clock::SharedClock;

/// The number of Events that a namespace may write in each period. This is enough for about ten pod
/// starts.
const EVENTS_PER_PERIOD: u32 = 50;
const PERIOD: Duration = Duration::from_secs(60);
/// The maximum number of namespaces that are tracked in a period. The Events of further namespaces
/// are dropped.
const MAX_NAMESPACES: usize = 16_384;
/// The throttle turns itself off after this time unless it is activated again, because the leader
/// that activated it may be gone.
const LEASE: Duration = Duration::from_secs(30);

/// Limits the Events of one control-plane replica. All components of the replica that write Events,
/// such as the controllers and the scheduler, share one throttle.
pub struct EventThrottle {
    clock: SharedClock,
    state: Mutex<State>,
}

/// Times are readings of the monotonic clock.
#[derive(Default)]
struct State {
    active_until: Duration,
    period_end: Duration,
    n_admitted: HashMap<String, u32>,
}

impl EventThrottle {
    pub fn new(clock: SharedClock) -> Self {
        Self { clock, state: Mutex::default() }
    }

    pub fn set_active(&self, is_active: bool) {
        self.state().active_until =
            if is_active { self.clock.monotonic() + LEASE } else { Duration::ZERO };
    }

    pub fn is_active(&self) -> bool {
        self.clock.monotonic() < self.state().active_until
    }

    /// Whether a `Normal` Event of a namespace is to be written.
    pub fn admits(&self, namespace: &str) -> bool {
        let mut state = self.state();
        let now = self.clock.monotonic();
        if now >= state.period_end {
            (state.period_end, state.n_admitted) = (now + PERIOD, HashMap::new());
        }
        if now >= state.active_until {
            return true;
        }
        if state.n_admitted.len() >= MAX_NAMESPACES && !state.n_admitted.contains_key(namespace) {
            return false;
        }
        let n_admitted = state.n_admitted.entry(namespace.to_owned()).or_default();
        let has_room = *n_admitted < EVENTS_PER_PERIOD;
        *n_admitted += u32::from(has_room);
        has_room
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::clock::ManualClock;

    use super::*;

    #[test]
    fn each_namespace_keeps_some_events_under_overload() {
        let clock = ManualClock::new(0);
        let throttle = EventThrottle::new(clock.clone());
        let n_admitted =
            |namespace| (0..200).map(|_| usize::from(throttle.admits(namespace))).sum::<usize>();
        for _period in 0..2 {
            assert_eq!(n_admitted("red"), 200, "nobody has confirmed the overload");
            throttle.set_active(true);
            assert_eq!(["red", "blue", "red"].map(n_admitted), [50, 50, 0]);
            clock.advance(PERIOD);
        }
    }
}
