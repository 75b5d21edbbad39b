//! The scheduler's loop: passes changes of nodes and pods to the scheduler, and proposes its
//! decisions, hundreds of bindings at a time.
//!
//! The scheduler reserves the resources of its decisions, so it can continue while earlier bindings
//! are being committed. They are only released if a binding has definitely failed. A binding with
//! an unknown outcome is proposed again until the outcome is known.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use kontiki_base::backoff::Backoff;
use kontiki_base::limits;
use kontiki_base::metrics::METRICS;
use kontiki_base::random::Random;
use kontiki_base::resources::{PODS, ResourceId};
use kontiki_controllers::EventRecord;
use kontiki_registry::{Actor, Component};
use kontiki_replication::{Lane, ProposeError, ReplicatedStore};
use kontiki_scheduler::{Decision, PodRef, Profile, Scheduler, WATCHED_RESOURCES};
use kontiki_state::{EventKind, OpResult, Proposal};
use tokio::sync::oneshot;

use crate::events::Events;
use crate::feed::{Feed, FeedUpdate};
use crate::placement::devices::{self, Binding, Group};
use crate::placement::place;
use crate::sweep::Sweep;
use crate::{Ended, Options};

mod stored;

use stored::observe;

/// The source component of the scheduler's events.
const COMPONENT: &str = "default-scheduler";
/// The maximum number of proposals in flight.
const MAX_IN_FLIGHT: usize = 3;
/// Largest total size of bindings in one proposal. This leaves room for the last decision, which
/// may delete many pods.
const MAX_BINDINGS_BYTES: usize = limits::PROPOSAL_BYTES / 2;
/// Delays between attempts to find out the outcome of bindings.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// The purpose of a proposal. The scheduler is informed of the outcome by the pod's uid.
enum Purpose {
    /// Binds a pod to a node.
    Binding(Arc<str>),
    /// Writes the selected node to a pod's claims.
    Volumes(Arc<str>),
    /// Deletes victims to make room for a pod.
    Preemption,
    /// A condition and an event tell users why a pod is waiting.
    Report,
}

/// A decision whose proposal is in flight.
struct PendingDecision {
    purpose: Purpose,
    ops: std::ops::Range<usize>,
    events: Vec<EventRecord>,
}

type Outcome = (Vec<PendingDecision>, Result<Vec<OpResult>, ProposeError>);

struct Loop<B> {
    backend: B,
    options: Options,
    feed: Feed,
    /// The objects that the scheduler has not seen yet. It makes no decisions before it knows all.
    sweep: Sweep,
    scheduler: Scheduler,
    /// The profiles that `scheduler` was created with.
    profiles: Vec<Profile>,
    /// Set if the scheduler was reset while bindings were in flight, so that it does not know the
    /// resources that they use.
    has_unknown_bindings: bool,
    in_flight: FuturesUnordered<BoxFuture<'static, Outcome>>,
    events: Events,
}

/// Proposes until the outcome is known. Every operation has a revision as its precondition, so at
/// most one attempt takes effect, and if the last one is refused, the earlier ones will not take
/// effect either.
async fn propose_until_known<B: ReplicatedStore + Clone>(
    backend: &B,
    proposal: Proposal,
    random: &dyn Random,
) -> Result<Vec<OpResult>, ProposeError> {
    let mut backoff = RETRY;
    let mut in_doubt = false;
    loop {
        let result = backend.propose(proposal.clone(), Lane::System).await;
        in_doubt |= matches!(result, Err(ProposeError::Unknown));
        if result.is_ok() || !in_doubt {
            return result;
        }
        tokio::time::sleep(backoff.next_delay(random)).await;
    }
}

/// Runs until fenced. Notifies `loaded` once the scheduler knows all objects.
pub async fn run<B: ReplicatedStore + Clone>(
    backend: B,
    options: Options,
    loaded: oneshot::Sender<()>,
) -> Ended {
    let resources = WATCHED_RESOURCES.map(ResourceId::clone);
    let feed = Feed::start(backend.store(), &resources);
    let profiles = options.profiles.borrow().clone();
    let mut scheduler = Scheduler::new(profiles.clone());
    scheduler.reserve(backend.store().snapshot().count(PODS));
    let events = Events::new(Actor::Scheduler, &options);
    let mut this = Loop {
        backend,
        options,
        feed,
        sweep: Sweep::default(),
        scheduler,
        profiles,
        has_unknown_bindings: false,
        in_flight: FuturesUnordered::new(),
        events,
    };
    this.sweep.add(resources);
    this.catch_up().await;
    let _ = loaded.send(()); // the receiver may have stopped waiting
    loop {
        this.catch_up().await;
        this.decide().await;
        this.events.flush(&this.backend, &this.options);
        if let Some(ended) = this.wait().await {
            return ended;
        }
    }
}

impl<B: ReplicatedStore + Clone> Loop<B> {
    /// The time for back-offs. This is monotonic, so that a correction of the wall clock does not
    /// delay pods.
    fn monotonic_ms(&self) -> u64 {
        self.options.clock.monotonic().as_millis() as u64
    }

    /// Returns when the scheduler knows all objects and all events so far.
    async fn catch_up(&mut self) {
        if *self.options.profiles.borrow() != self.profiles {
            self.start_over();
        }
        self.process_feed();
        while !self.sweep.is_done() {
            let now_ms = self.monotonic_ms();
            for object in self.sweep.next_slice(&self.backend.store().snapshot()) {
                observe(&mut self.scheduler, &object, true, now_ms);
            }
            if !self.sweep.is_done() {
                tokio::task::yield_now().await;
            }
            self.process_feed();
        }
    }

    /// Replaces the scheduler with a new one that uses the current profiles. The new scheduler has
    /// to read all objects again.
    fn start_over(&mut self) {
        self.profiles.clone_from(&self.options.profiles.borrow());
        self.scheduler = Scheduler::new(self.profiles.clone());
        self.sweep = Sweep::default();
        self.sweep.add(WATCHED_RESOURCES.map(ResourceId::clone));
        self.has_unknown_bindings = true;
    }

    fn process_feed(&mut self) {
        let events = match self.feed.take() {
            FeedUpdate::Events(events) => events,
            FeedUpdate::Relist => return self.start_over(),
        };
        let now_ms = self.monotonic_ms();
        for event in events {
            let exists = event.kind != EventKind::Deleted;
            observe(&mut self.scheduler, &event.object, exists, now_ms);
        }
    }

    /// Makes one batch of decisions. New events are processed before the next batch, because
    /// decisions that evict pods can take long.
    async fn decide(&mut self) {
        self.has_unknown_bindings &= !self.in_flight.is_empty();
        if self.has_unknown_bindings {
            return;
        }
        let ready = self.scheduler.take_ready_bindings(self.monotonic_ms());
        for ready in ready.chunks(limits::BINDINGS_PER_PROPOSAL) {
            self.send(ready).await;
        }
        if self.can_decide() {
            let now_ms = self.monotonic_ms();
            let decisions = self.scheduler.schedule(now_ms, limits::BINDINGS_PER_PROPOSAL);
            METRICS.pods_unschedulable.set(self.scheduler.n_unschedulable() as u64);
            if !decisions.is_empty() {
                self.send(&decisions).await;
            }
        }
    }

    fn can_decide(&self) -> bool {
        !self.has_unknown_bindings && self.in_flight.len() < MAX_IN_FLIGHT
    }

    async fn send(&mut self, decisions: &[Decision]) {
        let mut writer = self.options.component(&self.backend.store().snapshot(), Actor::Scheduler);
        let mut ops = Vec::new();
        let mut size_bytes = 0;
        let mut pending = Vec::new();
        let mut with_devices = Vec::new();
        for decision in decisions {
            let mut placement = place(&mut writer, decision).await;
            let mut grants = Vec::new();
            if let Decision::Bind { pod, .. } = decision
                && !placement.waits
                && !placement.ops.is_empty()
            {
                grants = self.scheduler.take_claim_updates(&pod.uid);
                devices::add_extended_claim(&mut writer, pod, &grants, &mut placement).await;
            }
            if placement.ops.is_empty() {
                for event in placement.events.drain(..) {
                    self.events.record(COMPONENT, event);
                }
            }
            let purpose = match decision {
                Decision::Bind { pod, .. } if placement.ops.is_empty() => {
                    self.finish_without_write(pod, placement.waits);
                    continue;
                }
                Decision::Bind { pod, .. } if placement.waits => Purpose::Volumes(pod.uid.clone()),
                Decision::Bind { pod, .. } => {
                    if !grants.is_empty() {
                        with_devices.push(Binding { pod: pod.clone(), grants, placement });
                        continue;
                    }
                    Purpose::Binding(pod.uid.clone())
                }
                Decision::Unschedulable { victims, .. } if placement.ops.is_empty() => {
                    if !victims.is_empty() && placement.is_rejected {
                        self.scheduler.preemption_failed(self.monotonic_ms());
                    }
                    continue;
                }
                Decision::Unschedulable { victims, .. } if victims.is_empty() => Purpose::Report,
                Decision::Unschedulable { .. } => Purpose::Preemption,
            };
            if size_bytes > MAX_BINDINGS_BYTES {
                let full = Proposal::batch(std::mem::take(&mut ops));
                self.propose(std::mem::take(&mut pending), full);
                size_bytes = 0;
            }
            let start = ops.len();
            size_bytes += placement.size_bytes();
            ops.extend(placement.ops);
            pending.push(PendingDecision {
                purpose,
                ops: start..ops.len(),
                events: placement.events,
            });
        }
        if !ops.is_empty() {
            self.propose(pending, Proposal::batch(ops));
        }
        for group in devices::group(with_devices) {
            self.send_with_devices(&mut writer, group).await;
        }
    }

    /// Handles a decision that requires no write.
    fn finish_without_write(&mut self, pod: &PodRef, waits: bool) {
        if waits {
            self.scheduler.wait_for_volumes(&pod.uid)
        } else {
            self.scheduler.bind_failed(&pod.uid, self.monotonic_ms())
        }
    }

    /// Binds pods together with their devices in one transaction, so that no pod runs without them.
    async fn send_with_devices(&mut self, writer: &mut Component, mut group: Group) {
        let monotonic_ms = self.monotonic_ms();
        for binding in group.split_off(MAX_BINDINGS_BYTES) {
            // Retried with the next batch, because this proposal is going to change its claims.
            self.scheduler.bind_failed(&binding.pod.uid, monotonic_ms);
        }
        let (mut ops, refused) = devices::allocate(writer, &mut group).await;
        for binding in refused {
            self.scheduler.bind_failed(&binding.pod.uid, monotonic_ms);
        }
        for binding in &mut group.bindings {
            ops.append(&mut binding.placement.ops);
        }
        if ops.is_empty() {
            return;
        }
        let pending = group.bindings.into_iter().map(|binding| PendingDecision {
            purpose: Purpose::Binding(binding.pod.uid),
            ops: 0..ops.len(),
            events: binding.placement.events,
        });
        let pending: Vec<PendingDecision> = pending.collect();
        self.propose(pending, Proposal::transaction(ops));
    }

    fn propose(&mut self, pending: Vec<PendingDecision>, proposal: Proposal) {
        let backend = self.backend.clone();
        let random = self.options.random.clone();
        self.in_flight.push(Box::pin(async move {
            (pending, propose_until_known(&backend, proposal, &*random).await)
        }));
    }

    async fn wait(&mut self) -> Option<Ended> {
        let now_ms = self.monotonic_ms();
        let due = self.scheduler.next_deadline_ms().map(|due| due.saturating_sub(now_ms));
        let sleep = tokio::time::sleep(Duration::from_millis(due.unwrap_or(3_600_000)));
        // Only a decision clears a deadline that has passed, so waiting for one would be a busy
        // loop for as long as proposals in flight prevent decisions.
        let has_work = self.scheduler.has_work();
        let can_decide = self.can_decide();
        tokio::select! {
            biased;
            Some((pending, results)) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                return self.handle_results(pending, results);
            }
            () = self.events.settled() => {}
            () = self.feed.changed() => {}
            Ok(()) = self.options.profiles.changed() => {}
            () = tokio::task::yield_now(), if can_decide && has_work => {}
            () = sleep, if can_decide && !has_work => {}
        }
        None
    }

    fn handle_results(
        &mut self,
        pending: Vec<PendingDecision>,
        results: Result<Vec<OpResult>, ProposeError>,
    ) -> Option<Ended> {
        self.process_feed(); // observe what was applied before retrying what failed
        let now_ms = self.monotonic_ms();
        let results = results.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to commit pod bindings. They will be retried.");
            Vec::new()
        });
        if results.iter().any(|result| matches!(result, OpResult::Fenced { .. })) {
            METRICS.fenced_total.inc();
            return Some(Ended::Fenced);
        }
        for decision in pending {
            let done =
                decision.ops.clone().all(|idx| results.get(idx).is_some_and(OpResult::is_done));
            if done {
                decision.events.into_iter().for_each(|event| self.events.record(COMPONENT, event));
            }
            match (decision.purpose, done) {
                (Purpose::Binding(_), true) => METRICS.bindings_total.inc(),
                (Purpose::Volumes(uid), true) => self.scheduler.wait_for_volumes(&uid),
                (Purpose::Binding(uid) | Purpose::Volumes(uid), false) => {
                    self.scheduler.bind_failed(&uid, now_ms);
                }
                (Purpose::Preemption, false) => self.scheduler.preemption_failed(now_ms),
                (Purpose::Preemption | Purpose::Report, _) => {}
            }
        }
        None
    }
}

impl<B> Drop for Loop<B> {
    /// The next leader will report the waiting pods.
    fn drop(&mut self) {
        METRICS.pods_unschedulable.set(0);
    }
}

#[cfg(test)]
mod tests;
