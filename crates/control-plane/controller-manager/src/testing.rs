//! Set-up that the tests of both loops share.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::clock::Clock;
use kontiki_base::random::SeededRandom;
use kontiki_controllers::Settings;
use kontiki_replication::Fenced;
use tokio::time::Instant;

use crate::Options;

pub const TERM: u64 = 3;

/// Wraps `store` in the fence that the leader of `TERM` writes through.
pub fn fenced<S>(store: S) -> Fenced<S> {
    Fenced::new(store, TERM)
}

/// Reads tokio's paused clock, which only advances when all tasks are idle. The loops delay work
/// that took long, so with the system's clock their behaviour would depend on the machine's load.
struct PausedClock(Instant);

impl Clock for PausedClock {
    fn unix_ms(&self) -> u64 {
        self.monotonic().as_millis() as u64
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

pub fn options() -> Options {
    let clock = Arc::new(PausedClock(Instant::now()));
    Options {
        event_throttle: Arc::new(kontiki_registry::EventThrottle::new(clock.clone())),
        clock,
        random: Arc::new(SeededRandom::new(5)),
        settings: Arc::new(Settings::default),
        heartbeats: Arc::new(|_| None),
        last_outage: Arc::new(|| 0),
        verdicts: tokio::sync::watch::channel(Arc::default()).1,
        admission: Arc::new(kontiki_registry::AdmitAll),
        service_ranges: Default::default(),
        profiles: tokio::sync::watch::channel(Vec::new()).1,
        api_client: Arc::new(|_| {
            Box::pin(std::future::ready(Err("no API in this test".to_owned())))
        }),
        local_certificates: false,
        routing_runtime: None,
        only: None,
    }
}
