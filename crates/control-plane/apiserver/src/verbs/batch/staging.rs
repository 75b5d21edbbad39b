//! Runs a verb without proposing its operations. They are collected, together with a response that
//! still lacks its revision.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_apimachinery::meta::metadata_mut;
use kontiki_base::resources::RESOURCE_QUOTAS;
use kontiki_base::status::Status;
use kontiki_replication::{Lane, ProposeError, ReadError, ReplicatedStore};
use kontiki_state::{Object, Op, OpResult, Proposal, Revision, Store};
use parking_lot::Mutex;

use super::{Operation, Outcome};
use crate::request::{Context, ResponseObject, WriteResponse};
use crate::server::ApiServer;

/// A placeholder for the revision of an uncommitted write. No store ever reaches it.
const PENDING: Revision = Revision::MAX;

/// One operation of a batch, ready to commit.
pub(super) struct Staged {
    /// The store operations, starting with the one on the object itself. Empty if nothing changes.
    pub(super) ops: Vec<Op>,
    written: WriteResponse,
    lane: Option<Lane>,
}

impl Staged {
    /// The total size of the written objects.
    pub(super) fn size_bytes(&self) -> usize {
        let size = |op: &Op| match op {
            Op::Create { bytes, .. } | Op::Update { bytes, .. } => bytes.len(),
            _ => 0,
        };
        self.ops.iter().map(size).sum()
    }

    /// The updates of quotas by this operation and those before it, from which the next one
    /// continues.
    pub(super) fn take_charges(&mut self) -> Vec<Op> {
        let is_charge =
            |op: &Op| matches!(op, Op::Update { key, .. } if key.resource == RESOURCE_QUOTAS);
        // The first operation is the write itself, even if it updates a quota.
        let rest = self.ops.split_off(self.ops.len().min(1));
        let (charges, kept) = rest.into_iter().partition(is_charge);
        self.ops.extend::<Vec<Op>>(kept);
        charges
    }
}

/// A store that records proposals and reports them as committed.
struct RecordingStore {
    server: ApiServer,
    recorded: Arc<Mutex<(Vec<Op>, Option<Lane>)>>,
}

impl ReplicatedStore for RecordingStore {
    fn propose(
        &self,
        proposal: Proposal,
        lane: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        let done = OpResult::Done { revision: PENDING, object: None };
        let results = vec![done; proposal.ops.len()];
        *self.recorded.lock() = (proposal.ops, Some(lane));
        Box::pin(async move { Ok(results) })
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        self.server.backend().read_barrier()
    }

    fn wait_revision(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), ReadError>> {
        self.server.backend().wait_revision(revision, timeout)
    }

    fn store(&self) -> &Store {
        self.server.store()
    }
}

impl ApiServer {
    /// Runs one operation's verb without committing anything.
    pub(super) async fn stage(
        &self,
        context: &Context,
        mut operation: Operation,
        charged: Vec<Op>,
    ) -> Result<Staged, Status> {
        let recorded = Arc::new(Mutex::new((Vec::new(), None)));
        let recorder = RecordingStore { server: self.clone(), recorded: Arc::clone(&recorded) };
        let server = self.with_backend(recorder, charged);
        // Dry runs are staged like real writes, because the transaction is checked as a whole.
        match &mut operation {
            Operation::Create { options, .. }
            | Operation::Update { options, .. }
            | Operation::Patch { options, .. } => options.dry_run = false,
            Operation::Delete { options, .. } => options.dry_run = false,
        }
        let written = server.execute(context, operation).await?;
        let (ops, lane) = std::mem::take(&mut *recorded.lock());
        Ok(Staged { ops, written, lane })
    }
}

/// The lane of the whole batch. The events lane has the lowest priority, so it is only used if all
/// operations are in it.
pub(super) fn lane(staged: &[Staged]) -> Lane {
    let mut lanes = staged.iter().filter_map(|operation| operation.lane);
    lanes.find(|lane| *lane != Lane::Events).unwrap_or(Lane::Events)
}

/// Fills in the revisions of the responses. `results` is empty for a dry run.
pub(super) fn finish(
    staged: Vec<Staged>,
    ops: &[Op],
    origins: &[usize],
    results: &[OpResult],
) -> Vec<Outcome> {
    let finish = |(idx, mut operation): (usize, Staged)| {
        let own = origins.iter().position(|origin| *origin == idx);
        let revision = match own.and_then(|position| results.get(position)) {
            Some(OpResult::Done { revision, .. }) => Some(*revision),
            _ => None,
        };
        operation.written.object = match revision {
            Some(revision) => with_revision(operation.written.object, revision),
            None => dry_run_response(operation.written.object, own.map(|position| &ops[position])),
        };
        Outcome::Done(operation.written)
    };
    staged.into_iter().enumerate().map(finish).collect()
}

/// Replaces the placeholder revision of a response.
fn with_revision(answer: ResponseObject, revision: Revision) -> ResponseObject {
    match answer {
        ResponseObject::Object(object) if object.revision == PENDING => {
            let created = object.created;
            let created = if created == PENDING { revision } else { created };
            let key = object.key.clone();
            let header = object.header.clone();
            ResponseObject::Object(Arc::new(Object::new(
                key,
                revision,
                created,
                header,
                object.bytes(),
            )))
        }
        ResponseObject::Rendered(mut tree) => {
            let pending = PENDING.to_string();
            if tree["metadata"]["resourceVersion"] == *pending {
                tree["metadata"]["resourceVersion"] = revision.to_string().into();
            }
            ResponseObject::Rendered(tree)
        }
        answer => answer,
    }
}

/// The response of a dry run: a new object has no revision, and a changed one keeps its current
/// revision.
fn dry_run_response(answer: ResponseObject, op: Option<&Op>) -> ResponseObject {
    let current_revision = match op {
        Some(Op::Update { pre, .. } | Op::Delete { pre, .. }) => pre.revision,
        _ => None,
    };
    match (answer, current_revision) {
        (answer, Some(revision)) => with_revision(answer, revision),
        (ResponseObject::Object(object), None) if object.revision == PENDING => {
            let mut tree = object.value();
            metadata_mut(&mut tree).remove("resourceVersion");
            ResponseObject::Rendered(tree)
        }
        (answer, None) => answer,
    }
}
