//! Runs the controllers: maps changed objects to keys, lets `reconcile` turn each key into a plan
//! of writes, and proposes the plans to the store.
//!
//! Many keys are reconciled with the same snapshot, and their writes share a proposal. A key can
//! only be reconciled again after its writes were applied on this replica, so that a controller
//! always sees its own earlier writes.
//!
//! There are two such loops. The controllers that route traffic have their own, on its own thread,
//! so that no reconcile of another controller can delay an endpoint.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join;
use kontiki_base::metrics::METRICS;
use kontiki_base::resources::{PODS, ResourceId};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_controllers::commit::{Committed, commit};
use kontiki_controllers::{
    CONTROLLERS, Plan, Role, View, WorkKey, Write, map_object, map_update, with_metadata,
};
use kontiki_registry::{Actor, ServedKinds};
use kontiki_replication::ReplicatedStore;
use kontiki_scheme::custom::CRD_RESOURCE;
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Event, EventKind, Object, Snapshot};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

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
use barriers::{Barriers, Request, Requester};
use bundle::Bundle;
use decode_errors::DecodeErrorLog;
use overload::{Load, Rollouts};
use pipeline::Pipeline;
use proposals::Outcome;
use relist::Relist;

/// The maximum number of keys reconciled against one snapshot.
const BATCH_SIZE: usize = 256;
/// The maximum duration of a batch. The limit keeps its first plans from waiting for the
/// others. A lower limit would reduce throughput, because it causes more log entries and more reads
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
    role: Role,
    backend: B,
    options: Options,
    /// When the term began, on the monotonic clock. Changes of the wall clock must not affect the
    /// nodes' grace period.
    elected_at: Duration,
    feed: Feed,
    relist: Relist,
    /// The served kinds, including custom ones, as of the last refresh.
    served: ServedKinds,
    pipeline: Pipeline,
    barriers: Barriers,
    routing: Requester,
    /// `None` in the routing loop.
    rollouts: Option<Rollouts>,
    load: Arc<Load>,
    api_requests: RequestCache,
    decode_errors: DecodeErrorLog,
    indexes: kontiki_controllers::Indexes,
    events: Events,
    overflowed: bool,
    /// The verdicts whose changes have been queued.
    verdicts: Arc<kontiki_controllers::NeighbourVerdicts>,
}

/// Runs both loops until one is fenced.
pub async fn run<B: ReplicatedStore + Clone>(
    backend: B,
    options: Options,
    elected_at: Duration,
) -> Ended {
    let load = Arc::new(Load::default());
    let (requester, barriers) = barriers::channel();
    let new_loop = |role: Role, barriers: Barriers| {
        Loop::new(
            role,
            backend.clone(),
            options.clone(),
            elected_at,
            barriers,
            requester.clone(),
            Arc::clone(&load),
        )
    };
    let routing = {
        let _runtime = options.routing_runtime.as_ref().map(Handle::enter);
        AbortOnDropHandle::new(spawn(TaskKind::Controller, new_loop(Role::Routing, barriers).run()))
    };
    let general = new_loop(Role::General, Barriers::default()).run();
    tokio::select! {
        biased;
        Ok(ended) = routing => ended,
        ended = general => ended,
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
    fn new(
        role: Role,
        backend: B,
        options: Options,
        elected_at: Duration,
        barriers: Barriers,
        routing: Requester,
        load: Arc<Load>,
    ) -> Self {
        let mut served = ServedKinds::default();
        served.update(&backend.store().snapshot());
        let name = "kube-controller-manager";
        let events = Events::new(Actor::Controller { name, field_manager: name }, &options);
        // Controllers watch the resources of kinds, and the cluster's settings. The loop itself
        // learns of new kinds from their definitions.
        let stored = served.kinds().stored().map(|kind| kind.resource().clone());
        let mut watched: Vec<ResourceId> = stored.chain([CONFIGURATION.into()]).collect();
        watched.retain(|resource| role.watches(resource) || resource == CRD_RESOURCE);
        let feed = Feed::start_filtered(backend.store(), &watched, move |it| !role.ignores(it));
        let queue_name = match role {
            Role::Routing => "routing",
            Role::General => "controllers",
        };
        Self {
            role,
            backend,
            options,
            elected_at,
            feed,
            relist: Relist::paced(),
            served,
            pipeline: Pipeline::new(queue_name),
            barriers,
            routing,
            rollouts: (role == Role::General).then(Rollouts::new),
            load,
            api_requests: RequestCache::default(),
            decode_errors: DecodeErrorLog::default(),
            indexes: kontiki_controllers::Indexes::default(),
            events,
            overflowed: false,
            verdicts: Arc::default(),
        }
    }

    async fn run(mut self) -> Ended {
        for (idx, controller) in CONTROLLERS.iter().enumerate() {
            for key in controller.initial_keys() {
                self.enqueue((idx, key));
            }
        }
        self.replay_recent_events();
        self.relist_all();
        loop {
            if let Some(ended) = self.run_once() {
                return ended;
            }
            if self.has_backlog() {
                tokio::task::yield_now().await;
            }
            if let Some(ended) = self.wait().await {
                return ended;
            }
        }
    }

    /// Returns whether the key will be reconciled.
    fn enqueue(&mut self, item: WorkItem) -> bool {
        if Role::of(item.0) != self.role || !self.options.runs(CONTROLLERS[item.0].name()) {
            return false;
        }
        let is_queued = self.pipeline.queue.add(item);
        self.overflowed |= !is_queued;
        is_queued
    }

    /// Reconciles some keys once more for a plan of the general loop.
    fn add_barrier(&mut self, request: Request) {
        for item in request.items {
            if self.enqueue(item.clone()) {
                self.barriers.add(item, Arc::clone(&request.hold));
            }
        }
    }

    /// Ends the processing of a key. A key that failed is retried with a backoff.
    fn finish(&mut self, item: &WorkItem, has_succeeded: bool, now: Duration) {
        self.barriers.end(item);
        let queue = &mut self.pipeline.queue;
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
            } else if self.role.watches(&resource) && self.feed.follow(&resource) {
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
        self.indexes.catch_up(&snapshot);
        let items = self.with_view(&snapshot, |view| {
            let items = events.iter().flat_map(|event| {
                map_event(self.role, view, event).into_iter().map(move |item| (event, item))
            });
            items.collect::<Vec<_>>()
        });
        for (event, item) in items {
            // A key's cooldown ends early for an urgent change, or for a change of the spec of the
            // key's own object. If other changes ended it too, each of thousands of new nodes would
            // cause a pass over all nodes.
            let is_own = || item.1 == WorkKey::for_object(&event.object);
            let queue = &mut self.pipeline.queue;
            if queue.is_cooling_down(&item)
                && (CONTROLLERS[item.0].is_urgent(event) || (is_own() && is_spec_change(event)))
            {
                queue.end_cooldown(&item);
            }
            self.enqueue(item);
        }
    }

    /// Processes new events, and a batch of keys.
    fn run_once(&mut self) -> Option<Ended> {
        self.process_feed();
        self.process_verdicts();
        let start = self.options.clock.monotonic();
        self.pipeline.queue.tick(start);
        while let Some(request) = self.barriers.try_next_request() {
            self.add_barrier(request);
        }
        self.load.pacer.lock().tick(start);
        self.check_load(start);
        if std::mem::take(&mut self.overflowed) {
            self.relist_all();
        }
        let relists = self.can_relist(start);
        if relists {
            self.relist_slice();
        }
        while let Some(outcome) = self.pipeline.advance().now_or_never() {
            if let Some(ended) = outcome.and_then(|it| self.handle_results(it)) {
                return Some(ended);
            }
        }
        self.run_batch();
        if self.role == Role::Routing {
            self.load.report_routing(self.pipeline.queue.waits_since());
        }
        if relists {
            self.relist.pause(start, self.options.clock.monotonic());
        }
        self.events.flush(&self.backend, &self.options);
        None
    }

    /// Proposes the plans that have passed admission. Then reconciles as many keys as the limits
    /// allow, and proposes their plans.
    fn run_batch(&mut self) {
        if !self.pipeline.can_proceed() {
            return;
        }
        let snapshot = self.backend.store().snapshot();
        let start = self.options.clock.monotonic();
        let mut bundles = Bundle::for_each_lane();
        while self.pipeline.can_propose()
            && let Some(prepared) = self.pipeline.admitted.pop_front()
        {
            self.pipeline.queue.unblock(&prepared.item);
            self.add_to_bundle(prepared, &mut bundles, start);
        }
        // Each atomic plan gets its own proposal, so a batch may exceed the limit of proposals in
        // flight.
        let n_chunks = if self.pipeline.can_reconcile() { BATCH_SIZE / CHUNK_SIZE } else { 0 };
        for _ in 0..n_chunks {
            let queue = &mut self.pipeline.queue;
            let items = std::iter::from_fn(|| queue.take()).take(CHUNK_SIZE).collect();
            self.reconcile(&snapshot, items, &mut bundles);
            let is_over = self.options.clock.monotonic() >= start + TIME_SLICE;
            if is_over || !self.pipeline.queue.has_ready() {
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
                Ok((_, plan))
                    if self.rollouts.as_mut().is_some_and(|it| it.defers(&item, &plan)) =>
                {
                    self.pipeline.queue.done(&item);
                }
                Ok((prerequisites, plan)) => {
                    let cooldown = self.cooldown(&item, &plan, elapsed);
                    if !cooldown.is_zero() {
                        self.pipeline.queue.cool_down(&item, now + cooldown);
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
            let mut pacer = self.load.pacer.lock();
            pacer.record_write(item);
            cooldown = pacer.delay(max);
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
        let is_urgent = self.role == Role::Routing || is_status_only(&plan);
        let pipeline = &mut self.pipeline;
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
        let routing = self.routing.clone();
        let mut preparing = Box::pin(async move {
            let committing = commit(&kinds, writer, plan.writes, plan.atomic);
            let ((), committed) = join(routing.after_next(prerequisites), committing).await;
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
fn map_event(role: Role, view: &View<'_>, event: &Event) -> Vec<WorkItem> {
    match &event.previous {
        Some(previous) if event.kind == EventKind::Modified => {
            map_update(role, view, previous, &event.object)
        }
        // The event of a deletion carries the object's last state.
        _ => map_object(role, view, &event.object),
    }
}

#[cfg(test)]
mod tests;
