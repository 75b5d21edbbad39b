//! The event ring buffers of a gateway: one for each watched kind and version, each filled by one
//! feed from a replica.
//!
//! An interrupted feed continues at its last revision, if necessary from another replica, without
//! watchers noticing. If events were missed, or the kind is no longer served, the ring is closed
//! and its watchers have to list again (410).

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use kontiki_apiserver::watch::feed::{Feed, Start};
use kontiki_apiserver::watch::relay::Replicas;
use kontiki_base::backoff::Backoff;
use kontiki_base::clock::{SharedClock, SystemClock};
use kontiki_base::limits::GATEWAY_RINGS;
use kontiki_base::metrics::METRICS;
use kontiki_base::random::SystemRandom;
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_scheme::kind::Kind;
use kontiki_state::{History as _, RemoteHistories, RemoteHistory, Revision, TRIM_INTERVAL};
use tokio::sync::OnceCell;
use tokio::time::MissedTickBehavior;

/// How long a watch waits for the feed of a new ring to open. After that, a replica serves the
/// watch.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a ring is checked for watchers.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The number of consecutive checks without watchers after which a ring is dropped.
const MAX_IDLE_CHECKS: u32 = 5;
/// Bounds of the backoff between attempts to reopen a feed.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// Group, version and plural.
type RingKey = (String, String, String);

pub struct Rings {
    replicas: Arc<dyn Replicas>,
    histories: RemoteHistories,
    clock: SharedClock,
    slots: Mutex<HashMap<RingKey, Arc<OnceCell<Arc<Ring>>>>>,
}

pub struct Ring {
    pub relay: RemoteHistory,
    _gauge: GaugeGuard,
}

impl Ring {
    /// Whether the ring can serve a watch from this revision.
    pub fn can_resume(&self, kind: &Kind, from: Revision) -> bool {
        self.relay.events_since(kind.resource(), from, 0).is_ok()
    }
}

/// Keeps the `gateway_rings` gauge up to date.
struct GaugeGuard;

impl GaugeGuard {
    fn new() -> Self {
        METRICS.gateway_rings.inc();
        Self
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        METRICS.gateway_rings.sub(1);
    }
}

impl Rings {
    pub fn new(replicas: Arc<dyn Replicas>, history_bytes: usize) -> Self {
        Self {
            replicas,
            histories: RemoteHistories::new(history_bytes),
            clock: SystemClock::shared(),
            slots: Mutex::default(),
        }
    }

    /// The memory that the events of all rings keep in use.
    pub fn size_bytes(&self) -> usize {
        self.histories.size_bytes()
    }

    /// Returns the ring of a kind, and creates it if needed. `None` if there are too many rings or
    /// no replica provides a feed.
    pub async fn get_or_open(self: &Arc<Self>, kind: &Kind) -> Option<Arc<Ring>> {
        let key = ring_key(kind);
        let slot = {
            let mut slots = self.slots();
            if !slots.contains_key(&key) && slots.len() >= GATEWAY_RINGS {
                tracing::warn!(
                    "more than {GATEWAY_RINGS} kinds are watched, so watches of further kinds are \
                     forwarded to replicas"
                );
                return None;
            }
            Arc::clone(slots.entry(key.clone()).or_default())
        };
        match slot.get_or_try_init(|| self.open(kind)).await {
            Ok(ring) => Some(Arc::clone(ring)),
            Err(status) => {
                tracing::debug!(%status, kind = kind.kind(), "failed to watch a kind on a replica");
                let mut slots = self.slots();
                if slots.get(&key).is_some_and(|slot| !slot.initialized()) {
                    slots.remove(&key);
                }
                None
            }
        }
    }

    async fn open(self: &Arc<Self>, kind: &Kind) -> Result<Arc<Ring>, Status> {
        let timed_out = |_| {
            Status::new(
                Reason::Timeout,
                "timed out opening a stream of watch events from a replica",
            )
        };
        let feed =
            tokio::time::timeout(OPEN_TIMEOUT, self.replicas.feed(kind.clone(), Start::Oldest))
                .await
                .map_err(timed_out)??;
        let ring = Arc::new(Ring {
            relay: self.histories.open(feed.start_revision),
            _gauge: GaugeGuard::new(),
        });
        let filler = RingFiller {
            rings: Arc::clone(self),
            kind: kind.clone(),
            ring: Arc::clone(&ring),
            idle_checks: 0,
        };
        spawn(TaskKind::Housekeeping, filler.run(feed));
        Ok(ring)
    }

    fn slots(&self) -> std::sync::MutexGuard<'_, HashMap<RingKey, Arc<OnceCell<Arc<Ring>>>>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn ring_key(kind: &Kind) -> RingKey {
    (kind.group().to_owned(), kind.version().to_owned(), kind.plural().to_owned())
}

/// The background task that fills one ring.
struct RingFiller {
    rings: Arc<Rings>,
    kind: Kind,
    ring: Arc<Ring>,
    idle_checks: u32,
}

enum FeedEnd {
    /// The feed failed and can be resumed.
    Interrupted,
    /// Events were missed, or the kind is no longer served.
    Expired,
    /// The ring has no watchers.
    Idle,
}

impl RingFiller {
    async fn run(mut self, feed: Feed) {
        let mut next = Some(feed);
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        loop {
            let end = match next.take() {
                Some(feed) => self.fill(feed, &mut backoff).await,
                None => self.reopen(&mut next).await,
            };
            match end {
                Some(FeedEnd::Interrupted) => {
                    tokio::time::sleep(backoff.next_delay(&SystemRandom)).await
                }
                Some(FeedEnd::Expired) => {
                    self.remove();
                    return self.ring.relay.close();
                }
                Some(FeedEnd::Idle) => return,
                None => {}
            }
        }
    }

    /// Publishes the events of a feed until it ends or the ring becomes idle.
    async fn fill(&mut self, mut feed: Feed, backoff: &mut Backoff) -> Option<FeedEnd> {
        let mut idle_check = tokio::time::interval(IDLE_CHECK_INTERVAL);
        let mut trim = tokio::time::interval(TRIM_INTERVAL);
        trim.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                chunk = feed.chunks.next() => match chunk {
                    Some(Ok(chunk)) => {
                        self.ring.relay.publish(chunk.events, chunk.revision);
                        backoff.reset();
                    }
                    Some(Err(status)) => return Some(classify(&status)),
                    None => return Some(FeedEnd::Interrupted),
                },
                _ = trim.tick() => self.ring.relay.trim(self.rings.clock.monotonic()),
                _ = idle_check.tick() => {
                    if self.remove_if_idle() {
                        return Some(FeedEnd::Idle);
                    }
                }
            }
        }
    }

    /// Opens a new feed at the revision where the last one ended.
    async fn reopen(&self, next: &mut Option<Feed>) -> Option<FeedEnd> {
        let start = Start::After(self.ring.relay.revision());
        match self.rings.replicas.feed(self.kind.clone(), start).await {
            Ok(feed) => {
                *next = Some(feed);
                None
            }
            Err(status) => Some(classify(&status)),
        }
    }

    /// Removes the ring if only this task and the map have referred to it during the last checks.
    /// Returns whether it did.
    fn remove_if_idle(&mut self) -> bool {
        let mut slots = self.rings.slots();
        self.idle_checks = match Arc::strong_count(&self.ring) {
            0..=2 => self.idle_checks + 1,
            _ => 0,
        };
        let is_idle = self.idle_checks > MAX_IDLE_CHECKS;
        if is_idle {
            slots.remove(&ring_key(&self.kind));
        }
        is_idle
    }

    fn remove(&self) {
        self.rings.slots().remove(&ring_key(&self.kind));
    }
}

fn classify(status: &Status) -> FeedEnd {
    match status.reason {
        Reason::Expired | Reason::Gone | Reason::NotFound => FeedEnd::Expired,
        _ => FeedEnd::Interrupted,
    }
}
