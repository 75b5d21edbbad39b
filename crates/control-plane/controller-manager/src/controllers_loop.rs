//! The loop of the controllers: changes of objects are mapped to keys, `reconcile` turns keys into plans, and plans are
//! proposed.
//!
//! Many keys are reconciled with the same snapshot, and their writes share a proposal. A key can only be reconciled again after
//! its writes were applied on this replica, so that a controller always sees its own earlier writes.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use kontiki_base::limits;
use kontiki_base::metrics::METRICS;
use kontiki_controllers::commit::{Committed, commit};
use kontiki_controllers::{
    CONTROLLERS, Plan, View, WorkKey, Write, concerns_alike, defined, with_metadata,
};
use kontiki_kinds::Kinds;
use kontiki_registry::Actor;
use kontiki_replication::{Lane, ProposeError, ReplicatedStore};
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Event, Object, Op, OpResult, Proposal, Snapshot};

use crate::events::Events;
use crate::feed::{Feed, News};
use crate::queue::Queue;
use crate::sweep::{SLICE, Sweep};
use crate::{Ended, LeaderTerm, Options};

mod bundle;
mod questions;
mod unreadable;

use bundle::{Bundle, Share};
use questions::Questions;
use unreadable::Unreadable;

/// Keys reconciled against one snapshot.
const BATCH: usize = 256;
/// Proposals under way at once.
const IN_FLIGHT: usize = 4;
/// Plans that are waiting for admission, which may call slow webhooks.
const ADMITTING: usize = 256;
/// If reconciling a key takes at least this long and only updates a status, the key rests afterwards for `REST` times as long,
/// but at most for `REST_CAP`. Otherwise the status of a set with thousands of pods would keep a processor busy while they
/// start. This limits it to a twenty-fifth of a processor.
const DEAR: Duration = Duration::from_millis(2);
const REST: u32 = 24;
const REST_CAP: Duration = Duration::from_millis(500);

/// Delay before a controller's question is asked again, if too many are open.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// A controller and one of its keys.
type Job = (usize, WorkKey);

/// What became of a proposal.
struct Outcome {
    shares: Vec<Share>,
    ops: Vec<OpKind>,
    results: Result<Vec<OpResult>, ProposeError>,
}

/// The part of an operation that is needed to interpret its result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OpKind {
    Delete,
    Other,
}

struct Loop<B> {
    backend: B,
    options: Options,
    leader_term: LeaderTerm,
    feed: Feed,
    sweep: Sweep,
    /// What the sweep has queued so far. Without this, a set would be reconciled again for every slice of its pods.
    swept: HashSet<Job>,
    /// The kinds as of the last look.
    kinds: Kinds,
    queue: Queue<Job>,
    admitting: FuturesUnordered<BoxFuture<'static, Prepared>>,
    in_flight: FuturesUnordered<BoxFuture<'static, Outcome>>,
    questions: Questions,
    unreadable: Unreadable,
    events: Events,
    overflowed: bool,
}

/// Runs until fenced.
pub async fn run<B: ReplicatedStore + Clone>(
    backend: B,
    options: Options,
    leader_term: LeaderTerm,
) -> Ended {
    let kinds = defined(&Kinds::built_in(), &backend.store().snapshot());
    let feed = Feed::start(backend.store(), &resources(&kinds));
    let mut this = Loop {
        backend,
        options,
        leader_term,
        feed,
        sweep: Sweep::default(),
        swept: HashSet::new(),
        kinds,
        queue: Queue::default(),
        admitting: FuturesUnordered::new(),
        in_flight: FuturesUnordered::new(),
        questions: Questions::default(),
        unreadable: Unreadable::default(),
        events: Events::new(Actor::Controller {
            name: "kube-controller-manager",
            field_manager: "kube-controller-manager",
        }),
        overflowed: false,
    };
    for (idx, controller) in CONTROLLERS.iter().enumerate() {
        for key in controller.initial() {
            this.enqueue((idx, key));
        }
    }
    this.sweep_all();
    loop {
        this.work();
        if !this.sweep.is_done() {
            tokio::task::yield_now().await;
        }
        if let Some(ended) = this.wait().await {
            return ended;
        }
    }
}

/// The resources that controllers watch: those of all kinds, and the cluster's settings.
fn resources(kinds: &Kinds) -> Vec<Arc<str>> {
    let stored = kinds.stored().map(|kind| kind.resource().clone());
    stored.chain([CONFIGURATION.into()]).collect()
}

/// A plan that has passed the write path.
struct Prepared {
    job: Job,
    committed: Committed,
    /// Whether it only updates statuses.
    status_only: bool,
    atomic: bool,
}

impl<B: ReplicatedStore + Clone> Loop<B> {
    fn enqueue(&mut self, job: Job) {
        if self.options.runs(CONTROLLERS[job.0].name()) {
            self.overflowed |= !self.queue.add(job);
        }
    }

    fn with_view<T>(&self, snapshot: &Snapshot, look: impl FnOnce(&View<'_>) -> T) -> T {
        let settings = (self.options.settings)();
        let clock = &self.options.clock;
        let (now_ms, led) = (
            clock.unix_ms(),
            clock.monotonic().saturating_sub(self.leader_term.since),
        );
        look(&View {
            snapshot,
            now_ms,
            heartbeats: &*self.options.heartbeats,
            leader_since_ms: now_ms.saturating_sub(led.as_millis() as u64),
            settings: &settings,
            kinds: &self.kinds,
            answers: &self.questions.answers,
            unreadable: &|error| {
                if self.unreadable.is_news(error) {
                    tracing::warn!(%error, "an object cannot be decoded; controllers ignore it");
                }
            },
        })
    }

    /// Starts and stops watching custom resources as their definitions come and go.
    fn take_kinds(&mut self) {
        let kinds = defined(&self.kinds, &self.backend.store().snapshot());
        if kinds.is_same(&self.kinds) {
            return;
        }
        let added = self.feed.follow(&resources(&kinds));
        self.kinds = kinds;
        self.sweep.add(added);
        self.swept.clear();
    }

    /// Begins to look at all objects. Large resources come last, so that the others don't have to wait for a million pods.
    fn sweep_all(&mut self) {
        let snapshot = self.backend.store().snapshot();
        let mut resources: Vec<Arc<str>> = snapshot.resources().cloned().collect();
        resources.sort_by_key(|resource| snapshot.count(resource) / SLICE);
        self.sweep.add(resources);
        self.swept.clear();
    }

    /// The sweep leaves half of the queue to events.
    fn can_sweep(&self) -> bool {
        !self.sweep.is_done() && self.queue.len() < limits::WORK_QUEUE_KEYS / 2
    }

    fn sweep_slice(&mut self) {
        let snapshot = self.backend.store().snapshot();
        let slice = self.sweep.next_slice(&snapshot);
        let jobs = self.with_view(&snapshot, |view| {
            let jobs = slice.iter().flat_map(|object| concerned(view, object));
            jobs.collect::<Vec<_>>()
        });
        for job in jobs {
            if self.swept.insert(job.clone()) {
                self.enqueue(job);
            }
        }
        if self.sweep.is_done() || self.swept.len() >= limits::WORK_QUEUE_KEYS {
            self.swept = HashSet::new();
        }
    }

    fn take_news(&mut self) {
        // In this order, so that a definition among the new events is known before the events are processed.
        let news = self.feed.take();
        self.take_kinds();
        let events = match news {
            News::Relist => {
                self.sweep_all();
                return;
            }
            News::Events(events) if events.is_empty() => return,
            News::Events(events) => events,
        };
        let snapshot = self.backend.store().snapshot();
        let jobs = self.with_view(&snapshot, |view| {
            let jobs = events.iter().flat_map(|event| {
                let jobs = touched(view, event).into_iter();
                jobs.map(move |job| (event, job))
            });
            jobs.collect::<Vec<_>>()
        });
        for (event, job) in jobs {
            // Only status updates can wait. A change of the object's own spec ends the rest. Changes of others do not, or else
            // each of thousands of new nodes would cause a pass over all of them.
            let is_own = || job.1 == WorkKey::of(&event.object);
            if self.queue.is_resting(&job) && is_own() && asks_anew(event) {
                self.queue.rouse(&job);
            }
            self.enqueue(job);
        }
    }

    /// Processes new events and starts as much work as the limits allow.
    fn work(&mut self) {
        self.take_news();
        self.queue.tick(self.options.clock.monotonic());
        if std::mem::take(&mut self.overflowed) {
            self.sweep_all();
        }
        if self.can_sweep() {
            self.sweep_slice();
        }
        self.take_admitted();
        while self.in_flight.len() < IN_FLIGHT
            && self.admitting.len() < ADMITTING
            && self.queue.has_ready()
        {
            self.reconcile_batch();
            self.take_admitted();
        }
        self.events
            .flush(&self.backend, &self.options, self.leader_term);
    }

    fn reconcile_batch(&mut self) {
        let snapshot = self.backend.store().snapshot();
        let jobs: Vec<Job> = std::iter::from_fn(|| self.queue.take())
            .take(BATCH)
            .collect();
        let plans = self.with_view(&snapshot, |view| {
            let clock = &self.options.clock;
            let reconcile = |job: Job| {
                let begun = clock.monotonic();
                let plan = CONTROLLERS[job.0].reconcile(view, &job.1);
                (job, plan, clock.monotonic().saturating_sub(begun))
            };
            jobs.into_iter().map(reconcile).collect::<Vec<_>>()
        });
        let now = self.options.clock.monotonic();
        let mut bundles = [Bundle::new(Lane::System), Bundle::new(Lane::User)];
        for (job, plan, took) in plans {
            METRICS.reconciles_total.inc();
            match plan {
                Ok(plan) => {
                    if took >= DEAR && counts_only(&plan) {
                        self.queue.rest(&job, now + (took * REST).min(REST_CAP));
                    }
                    self.carry_out(&snapshot, job, plan, &mut bundles, now);
                }
                Err(error) => {
                    METRICS.reconcile_errors_total.inc();
                    if self.unreadable.is_news(&error) {
                        let controller = CONTROLLERS[job.0].name();
                        tracing::warn!(controller, key = ?job.1, %error, "reconcile failed");
                    }
                    self.queue.done(&job);
                    self.queue.failed(job, now);
                }
            }
        }
        bundles
            .into_iter()
            .for_each(|bundle| self.propose(bundle, false));
    }

    fn carry_out(
        &mut self,
        snapshot: &Snapshot,
        job: Job,
        plan: Plan,
        bundles: &mut [Bundle; 2],
        now: Duration,
    ) {
        let status_only = counts_only(&plan);
        if let Some(after) = plan.requeue_after {
            self.queue.add_at(job.clone(), now + after);
        }
        for question in plan.asks {
            if !self.questions.ask(&self.options.ask, question, &job) {
                self.queue.add_at(job.clone(), now + ASK_AGAIN);
            }
        }
        let component = CONTROLLERS[job.0].name();
        plan.events
            .into_iter()
            .for_each(|note| self.events.record(component, note));
        let actor = Actor::Controller {
            name: component,
            field_manager: CONTROLLERS[job.0].field_manager(),
        };
        let (kinds, writer) = (self.kinds.clone(), self.options.component(snapshot, actor));
        let mut preparing = Box::pin(async move {
            let committed = commit(&kinds, writer, plan.writes, plan.atomic).await;
            Prepared {
                job,
                committed,
                status_only,
                atomic: plan.atomic,
            }
        });
        // Only plans that wait for a webhook are set aside.
        match preparing.as_mut().now_or_never() {
            Some(prepared) => self.carry_on(prepared, bundles, now),
            None => self.admitting.push(preparing),
        }
    }

    /// Proposes the plans that have been admitted.
    fn take_admitted(&mut self) {
        let mut bundles = [Bundle::new(Lane::System), Bundle::new(Lane::User)];
        let now = self.options.clock.monotonic();
        while self.in_flight.len() < IN_FLIGHT
            && let Some(Some(prepared)) = self.admitting.next().now_or_never()
        {
            self.carry_on(prepared, &mut bundles, now);
        }
        bundles
            .into_iter()
            .for_each(|bundle| self.propose(bundle, false));
    }

    fn carry_on(&mut self, prepared: Prepared, bundles: &mut [Bundle; 2], now: Duration) {
        let (job, mut committed) = (prepared.job, prepared.committed);
        let component = CONTROLLERS[job.0].name();
        // Rejected creates are reported by events. Other rejections would go unnoticed.
        if let Some(status) = committed.rejections.first()
            && committed.failure_events.is_empty()
        {
            tracing::warn!(controller = component, key = ?job.1, error = status.message, "write rejected; it will be retried");
        }
        std::mem::take(&mut committed.failure_events)
            .into_iter()
            .for_each(|note| self.events.record(component, note));
        if committed.ops.is_empty() {
            self.queue.done(&job);
            if committed.rejections.is_empty() {
                self.queue.succeeded(&job);
            } else {
                METRICS.reconcile_errors_total.inc();
                self.queue.failed(job, now);
            }
            return;
        }
        let atomic = prepared.atomic || committed.charges_quotas;
        let bundle = &mut bundles[usize::from(!prepared.status_only)];
        if atomic {
            let mut alone = Bundle::new(bundle.lane);
            alone.push(job, committed);
            self.propose(alone, true);
            return;
        }
        if !bundle.has_room(&committed) {
            let full = std::mem::replace(bundle, Bundle::new(bundle.lane));
            self.propose(full, false);
        }
        bundles[usize::from(!prepared.status_only)].push(job, committed);
    }

    fn propose(&mut self, bundle: Bundle, atomic: bool) {
        if bundle.ops.is_empty() {
            return;
        }
        let kind = |op: &Op| match op {
            Op::Delete { .. } => OpKind::Delete,
            _ => OpKind::Other,
        };
        let ops = bundle.ops.iter().map(kind).collect();
        let proposal = if atomic {
            Proposal::transaction(bundle.ops)
        } else {
            Proposal::batch(bundle.ops)
        };
        let proposal = proposal.fenced(self.leader_term.term);
        let (backend, lane) = (self.backend.clone(), bundle.lane);
        let shares = bundle.shares;
        self.in_flight.push(Box::pin(async move {
            Outcome {
                shares,
                ops,
                results: backend.propose(proposal, lane).await,
            }
        }));
    }

    /// Sleeps until something changes, a deadline is reached, or a proposal is finished, unless the sweep can continue.
    async fn wait(&mut self) -> Option<Ended> {
        let now = self.options.clock.monotonic();
        let due = self.queue.next_due().map(|due| due.saturating_sub(now));
        let sleep = tokio::time::sleep(due.unwrap_or(Duration::from_secs(3600)));
        let can_sweep = self.can_sweep();
        tokio::select! {
            biased;
            Some(outcome) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                return self.settle(outcome);
            }
            Some(prepared) = self.admitting.next(), if self.in_flight.len() < IN_FLIGHT => {
                // Put it back, so that it shares a proposal with others that are ready.
                self.admitting.push(Box::pin(std::future::ready(prepared)));
            }
            Some((question, body)) = self.questions.next() => {
                let now_ms = self.options.clock.unix_ms();
                let jobs = self.questions.take(question, body, now_ms);
                jobs.into_iter().for_each(|job| self.enqueue(job));
            }
            () = self.events.settled() => {}
            () = self.feed.changed() => {}
            () = std::future::ready(()), if can_sweep => {}
            () = sleep => {}
        }
        None
    }

    fn settle(&mut self, outcome: Outcome) -> Option<Ended> {
        let now = self.options.clock.monotonic();
        let results = match outcome.results {
            Ok(results) => results,
            Err(error) => {
                tracing::debug!(%error, "proposal of controllers without result");
                for share in outcome.shares {
                    self.queue.done(&share.job);
                    self.queue.failed(share.job, now);
                }
                return None;
            }
        };
        if results
            .iter()
            .any(|result| matches!(result, OpResult::Fenced { .. }))
        {
            METRICS.fenced_total.inc();
            return Some(Ended::Fenced);
        }
        for share in outcome.shares {
            let good = |idx: usize| match results.get(idx) {
                Some(OpResult::Done { .. }) => true,
                Some(OpResult::NotFound) => outcome.ops[idx] == OpKind::Delete,
                _ => false,
            };
            let component = CONTROLLERS[share.job.0].name();
            let all_good = !share.refused && share.ops.clone().all(good);
            for (idx, note) in share.announced {
                if good(share.ops.start + idx) {
                    self.events.record(component, note);
                }
            }
            self.queue.done(&share.job);
            if all_good {
                self.queue.succeeded(&share.job);
                if share.is_cut {
                    self.enqueue(share.job);
                }
            } else {
                METRICS.reconcile_errors_total.inc();
                self.queue.failed(share.job, now);
            }
        }
        None
    }
}

/// Whether a plan only updates statuses.
fn counts_only(plan: &Plan) -> bool {
    let is_status = |write: &Write| {
        matches!(
            write,
            Write::Update {
                subresource: Some(_),
                ..
            }
        )
    };
    plan.writes.iter().all(is_status)
}

/// The keys to reconcile because of an object.
fn concerned(view: &View<'_>, object: &Object) -> Vec<Job> {
    let mut jobs = Vec::new();
    for (idx, controller) in CONTROLLERS.iter().enumerate() {
        for watch in controller.watches() {
            if watch.resource.is_empty() || watch.resource == &*object.key.resource {
                jobs.extend((watch.map)(view, object).into_iter().map(|key| (idx, key)));
            }
        }
    }
    jobs
}

/// Whether this is a change of a spec, and not just of a status or a pod.
fn asks_anew(event: &Event) -> bool {
    let generation = |object: &Object| with_metadata(object, |it| it.generation).ok().flatten();
    let is_new = |previous: &Arc<Object>| generation(previous) != generation(&event.object);
    &*event.object.key.resource != "pods" && event.previous.as_ref().is_none_or(is_new)
}

/// The keys to reconcile because of a change. If necessary, this includes those that only the previous state of the object
/// affects.
fn touched(view: &View<'_>, event: &Event) -> Vec<Job> {
    let mut jobs = concerned(view, &event.object);
    if let Some(previous) = event
        .previous
        .as_ref()
        .filter(|it| !concerns_alike(it, &event.object))
    {
        jobs.extend(concerned(view, previous));
    }
    jobs
}

#[cfg(test)]
mod tests;
