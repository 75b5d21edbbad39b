//! Runs the expiry of Events on a store without consensus, with a paused clock.

use std::collections::VecDeque;

use futures::future::BoxFuture;
use kontiki_apimachinery::time::rfc3339;
use kontiki_base::clock::ManualClock;
use kontiki_controllers::Settings;
use kontiki_registry::testing::{create_op, update_op};
use kontiki_replication::Fenced;
use kontiki_replication::{ProposeError, ReadError};
use kontiki_state::{Command, Store};
use parking_lot::Mutex;
use serde_json::json;

use super::*;
use crate::testing::{TERM, fenced, options};

const TTL: Duration = Duration::from_secs(600);
const START_MS: u64 = 1_000_000_000;

/// What happens to a proposal before it is applied.
enum Fault {
    Refuse,
    ApplyFirst(Op),
}

#[derive(Clone, Default)]
struct LocalStore {
    store: Store,
    faults: Arc<Mutex<VecDeque<Fault>>>,
    /// The number of operations of each proposal.
    proposed: Arc<Mutex<Vec<usize>>>,
}

impl LocalStore {
    fn apply(&self, proposal: Proposal) -> Vec<OpResult> {
        let index = self.store.snapshot().index() + 1;
        let proposals = vec![proposal];
        let mut applied = self.store.apply(index, TERM, &Command::Batch { proposals });
        applied.results.remove(0)
    }

    fn record(&self, names: impl IntoIterator<Item = usize>, at_ms: u64) {
        let create = |name| create_op(&event::KIND, event_at(name, at_ms));
        let results = self.apply(Proposal::batch(names.into_iter().map(create).collect()));
        assert!(results.iter().all(OpResult::is_done));
    }

    fn count(&self) -> usize {
        self.store.snapshot().count(EVENTS)
    }
}

impl ReplicatedStore for LocalStore {
    fn store(&self) -> &Store {
        &self.store
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        Box::pin(async { Ok(()) })
    }

    fn wait_revision(&self, _: Revision, _: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        self.read_barrier()
    }

    fn propose(
        &self,
        proposal: Proposal,
        _: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        Box::pin(async move {
            self.proposed.lock().push(proposal.ops.len());
            match self.faults.lock().pop_front() {
                Some(Fault::Refuse) => return Err(ProposeError::TooLarge),
                Some(Fault::ApplyFirst(op)) => drop(self.apply(Proposal::batch(vec![op]))),
                None => {}
            }
            Ok(self.apply(proposal))
        })
    }
}

fn event_at(name: usize, at_ms: u64) -> Value {
    json!({
        "metadata": {"name": name.to_string(), "namespace": "default"},
        "lastTimestamp": rfc3339(at_ms),
    })
}

/// Advances the wall clock, and runs the loop until it has nothing left to do. Tokio's clock is
/// paused, so this takes no time.
async fn advance(clock: &ManualClock, by: Duration) {
    clock.advance(by);
    sleep(2 * MAX_SLEEP).await;
}

fn options_with(clock: &Arc<ManualClock>) -> Options {
    Options {
        clock: clock.clone(),
        settings: Arc::new(|| Settings { event_ttl: TTL, ..Settings::default() }),
        ..options()
    }
}

#[tokio::test(start_paused = true)]
async fn events_expire_in_batches_after_their_ttl() {
    let backend = LocalStore::default();
    let clock = ManualClock::new(START_MS);
    backend.record(0..2 * BATCH_SIZE + 1, START_MS);
    let scenario = async {
        advance(&clock, TTL - Duration::from_secs(1)).await;
        backend.record([9999], START_MS + 5000);
        advance(&clock, Duration::ZERO).await;
        assert!(backend.proposed.lock().is_empty());
        advance(&clock, Duration::from_secs(1)).await;
        assert_eq!(*backend.proposed.lock(), [BATCH_SIZE, BATCH_SIZE, 1]);
        assert_eq!(backend.count(), 1);
        advance(&clock, Duration::from_secs(5)).await;
        assert_eq!(backend.count(), 0);
    };
    tokio::select! {
        ended = run(fenced(backend.clone()), options_with(&clock)) => panic!("{ended:?}"),
        () = scenario => {}
    }
}

#[tokio::test(start_paused = true)]
async fn refused_deletion_is_retried_and_a_repeated_event_stays() {
    let backend = LocalStore::default();
    let clock = ManualClock::new(START_MS);
    backend.record([0, 1], START_MS);
    let stored = backend.store.snapshot().find(EVENTS, "default", "0");
    let again = event_at(0, START_MS + TTL.as_millis() as u64);
    let repeat = update_op(&event::KIND, stored.unwrap().revision, again);
    let faults = [Fault::Refuse, Fault::ApplyFirst(repeat)];
    backend.faults.lock().extend(faults);
    let scenario = async {
        advance(&clock, TTL).await;
        assert_eq!(*backend.proposed.lock(), [2, 2]);
        assert!(backend.store.snapshot().find(EVENTS, "default", "0").is_some());
        assert_eq!(backend.count(), 1);
        advance(&clock, TTL).await;
        assert_eq!(backend.count(), 0);
    };
    tokio::select! {
        ended = run(fenced(backend.clone()), options_with(&clock)) => panic!("{ended:?}"),
        () = scenario => {}
    }
}

#[tokio::test(start_paused = true)]
async fn former_leader_deletes_nothing() {
    let backend = LocalStore::default();
    let clock = ManualClock::new(START_MS);
    backend.record([0], 0);
    let former = Fenced::new(backend.clone(), TERM - 1);
    let ended = run(former, options_with(&clock)).await;
    assert_eq!((ended, backend.count()), (Ended::Fenced, 1));
}
