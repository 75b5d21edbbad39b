//! Runs the controllers: maps changed objects to keys, lets `reconcile` turn each key into a plan
//! of writes, and proposes the plans to the store.
//!
//! Many keys are reconciled with the same snapshot, and their writes share a proposal. A key can
//! only be reconciled again after its writes were applied on this replica, so that a controller
//! always sees its own earlier writes.
//!
//! Each iteration gives one time slice to the controllers that route traffic, and then one time
//! slice to the other controllers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use kontiki_base::metrics::METRICS;
use kontiki_base::resources::{PODS, ResourceId};
use kontiki_controllers::commit::{Committed, commit};
use kontiki_controllers::{
    CONTROLLERS, Plan, View, WorkKey, Write, map_object, map_update, with_metadata,
};
use kontiki_registry::{Actor, ServedKinds};
use kontiki_replication::ReplicatedStore;
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Event, EventKind, Object, Snapshot};

use crate::events::Events;
use crate::feed::{Feed, FeedUpdate};
use crate::queue::Namespaced;
use crate::{Ended, Options};

mod api_requests;
mod barriers;
mod bundle;
mod decode_errors;
mod overload;
mod pacer;
mod pipeline;
mod proposals;
mod relist;
mod verdicts;
mod wait;

use api_requests::RequestCache;
use barriers::Barriers;
use bundle::Bundle;
use decode_errors::DecodeErrorLog;
use overload::Rollouts;
use pacer::Pacer;
use pipeline::{Pipelines, Priority};
use proposals::Outcome;
use relist::Relist;

/// The maximum number of keys reconciled against one snapshot.
const BATCH_SIZE: usize = 256;
/// The maximum duration of a batch. The limit keeps endpoint changes from waiting behind a long
/// batch. A lower limit would reduce throughput, because it causes more log entries and more reads
/// of the feed.
const TIME_SLICE: Duration = Duration::from_millis(200);
/// The number of keys that are reconciled between two readings of the clock.
const CHUNK_SIZE: usize = 8;
/// If a reconcile takes at least this long and only updates statuses, its key cools down for
/// `COOLDOWN_FACTOR` times as long, up to `MAX_COOLDOWN`. This limits it to a twenty-fifth of a
/// CPU. Otherwise the status of a ReplicaSet with thousands of pods would keep a CPU busy while
/// they start.
const SLOW_RECONCILE: Duration = Duration::from_millis(2);
const COOLDOWN_FACTOR: u32 = 24;
const MAX_COOLDOWN: Duration = Duration::from_millis(500);

/// The delay before a key is requeued if its API request could not be sent because too many are in
/// flight.
const REQUEST_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The index of a controller in `CONTROLLERS`, and one of its keys.
type WorkItem = (usize, WorkKey);

impl Namespaced for WorkItem {
    fn namespace(&self) -> Arc<str> {
        Arc::clone(&self.1.namespace)
    }
}

struct Loop<B> {
    backend: B,
    options: Options,
    /// When the term began, on the monotonic clock. Changes of the wall clock must not affect the
    /// nodes' grace period.
    elected_at: Duration,
    feed: Feed,
    relist: Relist,
    /// The served kinds, including custom ones, as of the last refresh.
    served: ServedKinds,
    pipelines: Pipelines,
    barriers: Barriers,
    rollouts: Rollouts,
    pacer: Pacer,
    api_requests: RequestCache,
    decode_errors: DecodeErrorLog,
    indexes: kontiki_controllers::Indexes,
    events: Events,
    overflowed: bool,
    /// The verdicts whose changes have been queued.
    verdicts: Arc<kontiki_controllers::NeighbourVerdicts>,
}

/// Runs until fenced.
pub async fn run<B: ReplicatedStore + Clone>(
    backend: B,
    options: Options,
    elected_at: Duration,
) -> Ended {
    let mut served = ServedKinds::default();
    served.update(&backend.store().snapshot());
    let name = "kube-controller-manager";
    let events = Events::new(Actor::Controller { name, field_manager: name }, &options);
    // Controllers watch the resources of all kinds, and the cluster's settings.
    let stored = served.kinds().stored().map(|kind| kind.resource().clone());
    let watched: Vec<ResourceId> = stored.chain([CONFIGURATION.into()]).collect();
    let feed = Feed::start(backend.store(), &watched);
    let mut this = Loop {
        backend,
        options,
        elected_at,
        feed,
        relist: Relist::paced(),
        served,
        pipelines: Pipelines::new(),
        barriers: Barriers::default(),
        rollouts: Rollouts::new(),
        pacer: Pacer::default(),
        api_requests: RequestCache::default(),
        decode_errors: DecodeErrorLog::default(),
        indexes: kontiki_controllers::Indexes::default(),
        events,
        overflowed: false,
        verdicts: Arc::default(),
    };
    for (idx, controller) in CONTROLLERS.iter().enumerate() {
        for key in controller.initial_keys() {
            this.enqueue((idx, key));
        }
    }
    this.replay_recent_events();
    this.relist_all();
    loop {
        if let Some(ended) = this.run_once() {
            return ended;
        }
        if this.has_backlog() {
            tokio::task::yield_now().await;
        }
        if let Some(ended) = this.wait().await {
            return ended;
        }
    }
}

/// A plan that has passed the write path.
struct Prepared {
    item: WorkItem,
    committed: Committed,
    /// Whether the plan routes traffic or only updates statuses. Such a plan is proposed on the
    /// system lane.
    is_urgent: bool,
    atomic: bool,
}

impl<B: ReplicatedStore + Clone> Loop<B> {
    /// Returns whether the key will be reconciled.
    fn enqueue(&mut self, item: WorkItem) -> bool {
        if !self.options.runs(CONTROLLERS[item.0].name()) {
            return false;
        }
        let is_queued = self.pipelines.queue_of(&item).add(item);
        self.overflowed |= !is_queued;
        is_queued
    }

    /// Ends the processing of a key. A key that failed is retried with a backoff.
    fn finish(&mut self, item: &WorkItem, has_succeeded: bool, now: Duration) {
        self.barriers.end(item);
        let queue = self.pipelines.queue_of(item);
        queue.done(item);
        if has_succeeded {
            queue.succeeded(item);
        } else {
            METRICS.reconcile_errors_total.inc();
            queue.failed(item.clone(), now);
        }
    }

    fn with_view<T>(&self, snapshot: &Snapshot, read: impl FnOnce(&View<'_>) -> T) -> T {
        let settings = (self.options.settings)();
        let clock = &self.options.clock;
        let now_ms = clock.unix_ms();
        let leader_for = clock.monotonic().saturating_sub(self.elected_at);
        let elected_ms = now_ms.saturating_sub(leader_for.as_millis() as u64);
        read(&View {
            snapshot,
            now_ms,
            heartbeats: &*self.options.heartbeats,
            verdicts: &self.verdicts,
            leader_since_ms: elected_ms.max((self.options.last_outage)()),
            settings: &settings,
            kinds: self.served.kinds(),
            responses: &self.api_requests.responses,
            indexes: &self.indexes,
            on_decode_error: &|error| {
                if self.decode_errors.should_log(error) {
                    tracing::warn!(%error, "the controllers ignore an object that cannot be decoded");
                }
            },
        })
    }

    /// Starts and stops watching custom resources as their definitions come and go.
    fn refresh_kinds(&mut self) {
        for resource in self.served.update(&self.backend.store().snapshot()) {
            if self.served.kinds().by_resource(&resource).is_none() {
                self.feed.unfollow(&resource);
            } else if self.feed.follow(&resource) {
                self.relist.add(vec![resource]);
            }
        }
    }

    fn process_feed(&mut self) {
        // In this order, so that a definition among the new events is known before the events are
        // processed.
        let update = self.feed.take();
        self.refresh_kinds();
        let events = match update {
            FeedUpdate::Relist => {
                self.relist_all();
                return;
            }
            FeedUpdate::Events(events) if events.is_empty() => return,
            FeedUpdate::Events(events) => events,
        };
        self.enqueue_events(&events);
    }

    fn enqueue_events(&mut self, events: &[Arc<Event>]) {
        let snapshot = self.backend.store().snapshot();
        let items = self.with_view(&snapshot, |view| {
            let items = events.iter().flat_map(|event| {
                map_event(view, event).into_iter().map(move |item| (event, item))
            });
            items.collect::<Vec<_>>()
        });
        for (event, item) in items {
            // A key's cooldown ends early for an urgent change, or for a change of the spec of the
            // key's own object. If other changes ended it too, each of thousands of new nodes would
            // cause a pass over all nodes.
            let is_own = || item.1 == WorkKey::for_object(&event.object);
            let queue = self.pipelines.queue_of(&item);
            if queue.is_cooling_down(&item)
                && (CONTROLLERS[item.0].is_urgent(event) || (is_own() && is_spec_change(event)))
            {
                queue.end_cooldown(&item);
            }
            self.enqueue(item);
        }
    }

    /// Processes new events, and a batch of keys of each priority.
    fn run_once(&mut self) -> Option<Ended> {
        self.process_feed();
        self.process_verdicts();
        let start = self.options.clock.monotonic();
        for pipeline in &mut self.pipelines.0 {
            pipeline.queue.tick(start);
        }
        self.pacer.tick(start);
        self.check_load(start);
        if std::mem::take(&mut self.overflowed) {
            self.relist_all();
        }
        let relists = self.can_relist(start);
        if relists {
            self.relist_slice();
        }
        for priority in [Priority::Routing, Priority::Normal] {
            // Polling also submits the proposals of the previous batch.
            while let Some(outcome) = self.pipelines.advance().now_or_never() {
                if let Some(ended) = outcome.and_then(|it| self.handle_results(it)) {
                    return Some(ended);
                }
            }
            self.run_batch(priority);
        }
        if relists {
            self.relist.pause(start, self.options.clock.monotonic());
        }
        self.events.flush(&self.backend, &self.options);
        None
    }

    /// Proposes the plans that have passed admission. Then reconciles as many keys as the limits
    /// allow, and proposes their plans.
    fn run_batch(&mut self, priority: Priority) {
        if !self.pipelines[priority].can_proceed() {
            return;
        }
        let snapshot = self.backend.store().snapshot();
        let start = self.options.clock.monotonic();
        let mut bundles = Bundle::for_each_lane();
        while self.pipelines[priority].can_propose()
            && let Some(prepared) = self.pipelines[priority].admitted.pop_front()
        {
            self.pipelines[priority].queue.unblock(&prepared.item);
            self.add_to_bundle(prepared, &mut bundles, start);
        }
        // Each atomic plan gets its own proposal, so a batch may exceed the limit of proposals in
        // flight.
        let n_chunks =
            if self.pipelines[priority].can_reconcile() { BATCH_SIZE / CHUNK_SIZE } else { 0 };
        for _ in 0..n_chunks {
            let queue = &mut self.pipelines[priority].queue;
            let items = std::iter::from_fn(|| queue.take()).take(CHUNK_SIZE).collect();
            self.reconcile(&snapshot, items, &mut bundles);
            let is_over = self.options.clock.monotonic() >= start + TIME_SLICE;
            if is_over || !self.pipelines[priority].queue.has_ready() {
                break;
            }
        }
        bundles.into_iter().for_each(|bundle| self.propose(bundle, false));
    }

    fn reconcile(&mut self, snapshot: &Snapshot, items: Vec<WorkItem>, bundles: &mut [Bundle; 2]) {
        let plans = self.with_view(snapshot, |view| {
            let clock = &self.options.clock;
            let reconcile = |item: WorkItem| {
                let start = clock.monotonic();
                let plan = CONTROLLERS[item.0].reconcile(view, &item.1);
                let plan = plan.map(|plan| (barriers::prerequisites(view, &item, &plan), plan));
                (item, plan, clock.monotonic().saturating_sub(start))
            };
            items.into_iter().map(reconcile).collect::<Vec<_>>()
        });
        let now = self.options.clock.monotonic();
        for (item, plan, elapsed) in plans {
            METRICS.reconciles_total.inc();
            self.barriers.begin(&item);
            match plan {
                Ok((_, plan)) if self.rollouts.defers(&item, &plan) => {
                    self.pipelines.queue_of(&item).done(&item);
                }
                Ok((prerequisites, plan)) => {
                    let cooldown = self.cooldown(&item, &plan, elapsed);
                    if !cooldown.is_zero() {
                        self.pipelines.queue_of(&item).cool_down(&item, now + cooldown);
                    }
                    if let Some(prepared) = self.prepare(snapshot, item, plan, prerequisites, now) {
                        self.add_to_bundle(prepared, bundles, now);
                    }
                }
                Err(error) => {
                    if self.decode_errors.should_log(&error) {
                        let controller = CONTROLLERS[item.0].name();
                        tracing::warn!(controller, key = ?item.1, %error, "reconcile failed");
                    }
                    self.finish(&item, false, now);
                }
            }
        }
    }

    /// How long a key has to wait after a reconcile that took `elapsed`.
    fn cooldown(&mut self, item: &WorkItem, plan: &Plan, elapsed: Duration) -> Duration {
        let mut cooldown = Duration::ZERO;
        let max = CONTROLLERS[item.0].max_cooldown();
        if !max.is_zero() && !plan.writes.is_empty() {
            self.pacer.record_write(item);
            cooldown = self.pacer.delay(max);
        }
        if elapsed >= SLOW_RECONCILE && is_status_only(plan) {
            cooldown = cooldown.max((elapsed * COOLDOWN_FACTOR).min(MAX_COOLDOWN));
        }
        cooldown
    }

    /// Passes a plan through the write path. A plan that has to wait is set aside instead.
    fn prepare(
        &mut self,
        snapshot: &Snapshot,
        item: WorkItem,
        plan: Plan,
        prerequisites: BTreeSet<WorkItem>,
        now: Duration,
    ) -> Option<Prepared> {
        let mut barriers = Vec::new();
        for key in prerequisites {
            if self.enqueue(key.clone()) {
                barriers.push(self.barriers.after_next(key));
            }
        }
        let is_urgent = Priority::of(&item) == Priority::Routing || is_status_only(&plan);
        let pipeline = &mut self.pipelines[Priority::of(&item)];
        if let Some(after) = plan.requeue_after {
            pipeline.queue.add_at(item.clone(), now + after);
        }
        for request in plan.requests {
            if !self.api_requests.send(&self.options.api_client, request, &item) {
                pipeline.queue.add_at(item.clone(), now + REQUEST_RETRY_DELAY);
            }
        }
        let component = CONTROLLERS[item.0].name();
        plan.events.into_iter().for_each(|event| self.events.record(component, event));
        let actor = Actor::Controller {
            name: component,
            field_manager: CONTROLLERS[item.0].field_manager(),
        };
        let kinds = self.served.kinds().clone();
        let quota = self.backend.store().quota();
        let writer = self.options.component(snapshot, actor).with_quota(quota);
        let key = item.clone();
        let mut preparing = Box::pin(async move {
            let committed = commit(&kinds, writer, plan.writes, plan.atomic).await;
            futures::future::join_all(barriers).await;
            Prepared { item, committed, is_urgent, atomic: plan.atomic }
        });
        let prepared = preparing.as_mut().now_or_never();
        if prepared.is_none() {
            pipeline.queue.block(&key);
            pipeline.admitting.push(preparing);
        }
        prepared
    }
}

fn is_status_only(plan: &Plan) -> bool {
    let is_status = |write: &Write| matches!(write, Write::Update { subresource: Some(_), .. });
    plan.writes.iter().all(is_status)
}

/// Whether an event creates an object or changes its spec. Events of pods never count.
fn is_spec_change(event: &Event) -> bool {
    let generation = |object: &Object| with_metadata(object, |it| it.generation).ok().flatten();
    let is_new = |previous: &Arc<Object>| generation(previous) != generation(&event.object);
    event.object.key.resource != PODS && event.previous.as_ref().is_none_or(is_new)
}

/// The keys to reconcile because of a change.
fn map_event(view: &View<'_>, event: &Event) -> Vec<WorkItem> {
    match &event.previous {
        Some(previous) if event.kind == EventKind::Modified => {
            map_update(view, previous, &event.object)
        }
        // The event of a deletion carries the object's last state.
        _ => map_object(view, &event.object),
    }
}

#[cfg(test)]
mod tests;
