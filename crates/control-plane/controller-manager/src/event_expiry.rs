//! Deletes Events once `event-ttl` has passed since they last occurred.
//!
//! A busy cluster has more Events than other objects, so this is not a controller but a loop of its
//! own, with a queue of all Events by their time. As with etcd's leases in Kubernetes, neither
//! admission nor finalizers apply to the deletion.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kontiki_base::resources::{CONFIG_MAPS, EVENTS};
use kontiki_kinds::core::event;
use kontiki_registry::Registry;
use kontiki_replication::{Lane, ReplicatedStore};
use kontiki_state::{Collection, Interest, Object, Op, OpResult, Proposal, Revision};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::{Ended, Options};

/// The name under which `Options::only` selects this loop.
const NAME: &str = "event-ttl-controller";
/// The maximum number of deletions in one proposal.
const BATCH_SIZE: usize = 512;
/// The loop pauses after reading this many Events, so that a new leader's other work comes first.
const SLICE_SIZE: usize = 256;
const SLICE_PAUSE: Duration = Duration::from_millis(8);
/// The pause after a proposal that was not full or has failed, so that deletions share proposals.
const PROPOSAL_PAUSE: Duration = Duration::from_secs(1);
/// The longest sleep, after which a change of the wall clock is noticed.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// Runs until fenced.
pub async fn run<B: ReplicatedStore>(backend: B, options: Options) -> Ended {
    if !options.runs(NAME) {
        return std::future::pending().await;
    }
    let changed = Arc::new(Notify::new());
    let settings = Interest {
        namespace: Some(kontiki_settings::NAMESPACE.into()),
        name: Some(kontiki_settings::NAME.into()),
        ..Interest::resource(CONFIG_MAPS)
    };
    let _subscriptions = [Interest::resource(EVENTS), settings].map(|interest| {
        let notify = Arc::clone(&changed);
        backend.store().subscribe(&interest, Arc::new(move || notify.notify_one()))
    });
    let mut queue = Queue::default();
    loop {
        let ttl = (options.settings)().event_ttl;
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let events = backend.store().snapshot().collection(EVENTS);
        queue.catch_up(events).await;
        let now_ms = options.clock.unix_ms();
        let ops = deletions(&backend, &options, queue.due(now_ms, ttl_ms));
        if ops.is_empty() {
            let due_ms = queue.next_due_ms(ttl_ms).unwrap_or(u64::MAX);
            let left = Duration::from_millis(due_ms.saturating_sub(now_ms));
            tokio::select! {
                biased;
                () = changed.notified() => sleep(PROPOSAL_PAUSE).await,
                () = sleep(left.min(MAX_SLEEP)) => {}
            }
            continue;
        }
        let is_full = ops.len() == BATCH_SIZE;
        let proposal = Proposal::batch(ops);
        // Deletions do not use `Lane::Events`, because that lane is shed under load, just when
        // Events pile up.
        let is_fenced = |result: &OpResult| matches!(result, OpResult::Fenced { .. });
        match backend.propose(proposal, Lane::User).await {
            Ok(results) if results.iter().any(is_fenced) => return Ended::Fenced,
            Ok(_) if is_full => {}
            Ok(_) => sleep(PROPOSAL_PAUSE).await,
            Err(error) => {
                tracing::debug!(%error, "failed to delete expired events. The deletion will be retried.");
                sleep(PROPOSAL_PAUSE).await;
            }
        }
    }
}

/// The operations that delete Events, unless they have occurred again meanwhile.
fn deletions(
    backend: &impl ReplicatedStore,
    options: &Options,
    events: impl Iterator<Item = Arc<Object>>,
) -> Vec<Op> {
    let registry = Registry::new(
        backend.store().snapshot(),
        options.clock.unix_ms(),
        Arc::clone(&options.random),
    );
    // The content only matters for objects that hold addresses.
    events.flat_map(|object| registry.remove(&event::KIND, &object, &Value::Null)).collect()
}

/// The Events of one revision, oldest first. An Event only leaves the queue when it changes in the
/// store, so a failed deletion needs no bookkeeping.
#[derive(Default)]
struct Queue {
    seen: Collection,
    /// By the time of the last occurrence, in Unix milliseconds, and revision.
    by_time: BTreeMap<(u64, Revision), EventName>,
}

/// The queue holds names, because the store keeps Events packed, in half the memory of their
/// objects.
struct EventName {
    namespace: Arc<str>,
    name: Arc<str>,
}

impl Queue {
    async fn catch_up(&mut self, events: Collection) {
        for (idx, (old, new)) in self.seen.diff_cloned(&events).enumerate() {
            if let Some(position) = old.and_then(|old| position(&old)) {
                self.by_time.remove(&position);
            }
            if let Some(new) = new
                && let Some(position) = position(&new)
            {
                let namespace = new.key.namespace.clone();
                let name = new.key.name.clone();
                self.by_time.insert(position, EventName { namespace, name });
            }
            if (idx + 1).is_multiple_of(SLICE_SIZE) {
                sleep(SLICE_PAUSE).await;
            }
        }
        self.seen = events;
    }

    /// The next batch of expired Events.
    fn due(&self, now_ms: u64, ttl_ms: u64) -> impl Iterator<Item = Arc<Object>> {
        self.by_time
            .iter()
            .take_while(move |((seen_ms, _), _)| seen_ms.saturating_add(ttl_ms) <= now_ms)
            .take(BATCH_SIZE)
            .filter_map(|(_, event)| self.seen.find_cloned(&event.namespace, &event.name))
    }

    fn next_due_ms(&self, ttl_ms: u64) -> Option<u64> {
        let (seen_ms, _) = self.by_time.keys().next()?;
        Some(seen_ms.saturating_add(ttl_ms))
    }
}

/// An Event's key in the queue; `None` if its times cannot be decoded. This bypasses the cache of
/// decoded objects, from which Events would evict entries that are still needed.
fn position(event: &Object) -> Option<(u64, Revision)> {
    let times: Times = kontiki_base::json::from_slice(&event.bytes())
        .inspect_err(|error| tracing::debug!(event = %event.key, %error, "event cannot expire"))
        .ok()?;
    let series = times.series.and_then(|series| series.last_observed_time);
    let seen = [
        series.map(|time| time.0),
        times.last_timestamp.map(|time| time.0),
        times.event_time.map(|time| time.0),
        times.metadata.creation_timestamp.map(|time| time.0),
    ];
    let last = seen.into_iter().flatten().max();
    let last_ms = last.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    Some((last_ms.unwrap_or(0), event.revision))
}

/// The timestamps of an Event.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Times {
    metadata: Created,
    series: Option<Series>,
    last_timestamp: Option<Time>,
    event_time: Option<MicroTime>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Created {
    creation_timestamp: Option<Time>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Series {
    last_observed_time: Option<MicroTime>,
}

#[cfg(test)]
mod tests;
