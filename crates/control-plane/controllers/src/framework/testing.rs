//! Runs a single controller against an in-memory store, for unit tests.

use kontiki_kinds::Kinds;
use kontiki_registry::testing::{fixture_writer, ready};
use kontiki_state::{Command, Proposal, Snapshot, Store};

use crate::commit::commit;
use crate::{ApiResponses, Controller, Indexes, Plan, Settings, View, WorkKey};

/// Calls `read` with a view of `snapshot` at time 0, with default settings.
pub fn with_view<T>(snapshot: &Snapshot, read: impl FnOnce(&View<'_>) -> T) -> T {
    read(&View {
        snapshot,
        now_ms: 0,
        heartbeats: &|_| None,
        verdicts: &crate::NeighbourVerdicts::new(),
        leader_since_ms: 0,
        settings: &Settings::default(),
        kinds: &Kinds::built_in(),
        responses: &ApiResponses::new(),
        indexes: &Indexes::default(),
        on_decode_error: &|_| (),
    })
}

#[derive(Default)]
pub struct TestStore(Store);

impl TestStore {
    pub fn snapshot(&self) -> Snapshot {
        self.0.snapshot()
    }

    pub fn reconcile(&self, controller: &dyn Controller, key: &WorkKey) -> Plan {
        with_view(&self.snapshot(), |view| controller.reconcile(view, key)).unwrap()
    }

    pub fn apply(&self, plan: Plan) {
        let snapshot = self.snapshot();
        let writer = fixture_writer(&snapshot, 0, snapshot.revision());
        let ops = ready(commit(&Kinds::built_in(), writer, plan.writes, false)).ops;
        let proposals = vec![Proposal::batch(ops)];
        self.0.apply(snapshot.index() + 1, 1, &Command::Batch { proposals });
    }
}
