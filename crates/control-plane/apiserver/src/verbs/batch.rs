//! Several writes as one transaction: all of them happen, or none.
//!
//! ```text
//! each operation ▸ its verb, against a store that only records proposals ─┐ an error here fails the batch
//!                                                                         ▼
//!                               one transaction ▸ committed: fill in the revisions of the responses
//!                                               ▸ conflict: run all verbs again on the new state
//! ```
//! The ordinary verbs run, so authorization, admission, defaults, validation and address allocation
//! apply as usual. Each verb sees the state before the batch. So two operations on one object are
//! rejected, and a namespace is the only object that a batch can both create and use.
//!
//! Batches that are not atomic are made of single writes by the caller.

mod staging;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use kontiki_apimachinery::meta::Meta;
use kontiki_base::limits;
use kontiki_base::status::{Reason, Status};
use kontiki_scheme::custom::CRD_RESOURCE;
use kontiki_state::{Key, Op, OpResult, Proposal};
use staging::Staged;

use crate::errors::{
    MODIFIED, already_exists, conflict, definition_unavailable, first_failure, namespace_not_found,
    namespace_terminating,
};
use crate::request::body::Body;
use crate::request::{Context, DeleteOptions, PatchType, Target, WriteOptions, WriteResponse};
use crate::server::ApiServer;
use crate::verbs::contention::Contention;

/// One write of a batch.
#[derive(Clone)]
pub enum Operation {
    /// As `ApiServer::create`.
    Create {
        /// A collection, or a subresource such as `binding`.
        target: Target,
        body: Body,
        options: WriteOptions,
    },
    /// As `ApiServer::update`.
    Update { target: Target, body: Body, options: WriteOptions },
    /// As `ApiServer::patch`.
    Patch { target: Target, patch: PatchType, body: Body, options: WriteOptions },
    /// As `ApiServer::delete`.
    Delete { target: Target, options: DeleteOptions },
}

/// The result of one operation of a batch.
#[derive(Debug, Clone)]
pub enum Outcome {
    /// All operations were committed.
    Done(WriteResponse),
    /// This operation failed, so nothing was written.
    Failed(Status),
    /// Another operation failed.
    Aborted,
}

/// The result of one attempt to commit a batch.
enum Attempt {
    Done(Vec<Outcome>),
    /// The operation at this index failed permanently.
    Failed(usize, Status),
    /// This operation needs a generated name that is taken, or a key that another operation of the
    /// batch writes. If that still happens after all retries, the batch fails with this error.
    Conflicted(usize, Status),
    /// Another request has changed the object of this operation since it was read, or its quota or
    /// address.
    Overtaken(usize),
}

impl ApiServer {
    /// Executes one operation by itself.
    pub async fn execute(
        &self,
        context: &Context,
        operation: Operation,
    ) -> Result<WriteResponse, Status> {
        match operation {
            Operation::Create { target, body, options } => {
                self.create(context, &target, body, &options).await
            }
            Operation::Update { target, body, options } => {
                self.update(context, &target, body, &options).await
            }
            Operation::Patch { target, patch, body, options } => {
                self.patch(context, &target, patch, body, &options).await
            }
            Operation::Delete { target, options } => self.delete(context, &target, &options).await,
        }
    }

    /// Commits all operations or none. An `Err` is about the batch as a whole, not about one
    /// operation.
    pub async fn transact(
        &self,
        context: &Context,
        operations: Vec<Operation>,
    ) -> Result<Vec<Outcome>, Status> {
        let dry_run = check(&operations)?;
        let contexts: Vec<Context> = operations.iter().map(|_| context.for_batch_item()).collect();
        let outcomes = self.commit_with_retries(context, &contexts, &operations, dry_run).await?;
        for (context, outcome) in contexts.iter().zip(&outcomes) {
            context.audit.complete_with(match outcome {
                Outcome::Done(written) => {
                    context.audit.record_response(|| written.object.json());
                    Ok(200)
                }
                Outcome::Failed(status) => Err(status),
                Outcome::Aborted => Err(&*ABORTED),
            });
        }
        Ok(outcomes)
    }

    async fn commit_with_retries(
        &self,
        context: &Context,
        contexts: &[Context],
        operations: &[Operation],
        dry_run: bool,
    ) -> Result<Vec<Outcome>, Status> {
        let mut contention = Contention::new();
        let mut n_conflicts = 0;
        loop {
            let revision = self.store().revision();
            match self.attempt(context, contexts, operations, dry_run).await? {
                Attempt::Done(outcomes) => {
                    let keys = Vec::from_iter(operations.iter().filter_map(Operation::key));
                    contention.yield_to_losers(self, &keys, revision).await;
                    return Ok(outcomes);
                }
                Attempt::Failed(idx, status) => return Ok(failed(operations.len(), idx, status)),
                Attempt::Overtaken(idx) => {
                    contention.wait_to_retry(self, context, operations[idx].target()).await?;
                }
                Attempt::Conflicted(idx, status) => {
                    n_conflicts += 1;
                    if n_conflicts == limits::UPDATE_RETRIES {
                        return Ok(failed(operations.len(), idx, status));
                    }
                    self.read_barrier(context).await?;
                }
            }
        }
    }

    async fn attempt(
        &self,
        context: &Context,
        contexts: &[Context],
        operations: &[Operation],
        dry_run: bool,
    ) -> Result<Attempt, Status> {
        let mut staged = Vec::with_capacity(operations.len());
        let mut charges = Vec::new();
        let mut staged_bytes = 0;
        for (idx, operation) in operations.iter().enumerate() {
            let charged = charges.clone();
            match self.stage(&contexts[idx], operation.clone(), charged).await {
                Ok(mut operation_ops) => {
                    let all = operation_ops.take_charges();
                    if !all.is_empty() {
                        charges = all;
                    }
                    staged_bytes += operation_ops.size_bytes();
                    staged.push(operation_ops);
                }
                Err(status) => return Ok(Attempt::Failed(idx, status)),
            }
            // The size is checked after each operation, not only at the end, because defaults can
            // make each object far larger than it is in the request.
            if staged_bytes > limits::PROPOSAL_BYTES {
                let message = format!(
                    "operations: the objects of an atomic batch exceed the limit of {} bytes",
                    limits::PROPOSAL_BYTES
                );
                return Err(Status::new(Reason::RequestEntityTooLarge, message));
            }
            // Yield, so that a large batch does not block the executor.
            tokio::task::yield_now().await;
        }
        // One update per quota carries the charges of all operations.
        if let Some(last) = staged.last_mut() {
            last.ops.append(&mut charges);
        }
        if let Some((first, second, key)) = find_duplicate_key(&staged) {
            let detail = format!("{} is taken by operations[{first}] of the same batch", key.name);
            let (kind, name) = named(operations, &staged, second);
            return Ok(Attempt::Conflicted(second, conflict(kind, &name, &detail)));
        }
        let (ops, origins) = merge_ops(&staged);
        let proposal = Proposal::transaction(ops);
        if let Err(error) = proposal.check_limits() {
            let message = format!("operations: {error}");
            return Err(Status::new(Reason::RequestEntityTooLarge, message));
        }
        let ops = proposal.ops;
        let results = if dry_run {
            let refusal = self.store().snapshot().first_failure(&ops);
            refusal.map_or_else(Vec::new, |(idx, result)| {
                let mut results = vec![OpResult::Aborted; ops.len()];
                results[idx] = result;
                results
            })
        } else if ops.is_empty() {
            Vec::new()
        } else {
            self.propose(context, &ops, staging::lane(&staged)).await?
        };
        if let Some((position, result)) = first_failure(&results) {
            return Ok(interpret_failure(
                operations,
                &staged,
                &ops[position],
                origins[position],
                result,
            ));
        }
        Ok(Attempt::Done(staging::finish(staged, &ops, &origins, &results)))
    }
}

/// The audit log's status for aborted operations.
static ABORTED: LazyLock<Status> = LazyLock::new(|| {
    let message = "another operation of the batch failed, so nothing was written";
    Status::new(Reason::Conflict, message)
});

/// Checks the batch without looking at the store. Returns whether it is a dry run.
fn check(operations: &[Operation]) -> Result<bool, Status> {
    let mut seen: BTreeMap<Key, usize> = BTreeMap::new();
    for (idx, operation) in operations.iter().enumerate() {
        let Some(key) = operation.key() else { continue };
        if let Some(first) = seen.insert(key.clone(), idx) {
            let message = format!(
                "operations[{idx}]: {key} is written by operations[{first}] already. An atomic \
                 batch can write each object only once."
            );
            return Err(Status::bad_request(message));
        }
    }
    let dry_run = operations.first().is_some_and(Operation::dry_run);
    let mismatch = operations.iter().position(|operation| operation.dry_run() != dry_run);
    if let Some(idx) = mismatch {
        let message = format!(
            "operations[{idx}].options.validate_only: must be the same for all operations of an atomic batch"
        );
        return Err(Status::bad_request(message));
    }
    Ok(dry_run)
}

fn failed(n_operations: usize, idx: usize, status: Status) -> Vec<Outcome> {
    let mut outcomes = vec![Outcome::Aborted; n_operations];
    outcomes[idx] = Outcome::Failed(status);
    outcomes
}

/// All store operations, and for each one the index of its batch operation. Drops repeated checks
/// of a namespace, and checks of one that the transaction creates.
fn merge_ops(staged: &[Staged]) -> (Vec<Op>, Vec<usize>) {
    let all = || {
        staged
            .iter()
            .enumerate()
            .flat_map(|(idx, operation_ops)| operation_ops.ops.iter().map(move |op| (op, idx)))
    };
    let creates = |op: &Op| matches!(op, Op::Create { .. });
    let mut checked: BTreeSet<&Key> =
        all().filter(|(op, _)| creates(op)).map(|(op, _)| op.key()).collect();
    let mut ops = Vec::new();
    let mut origins = Vec::new();
    for (op, idx) in all() {
        if !matches!(op, Op::Check { .. }) || checked.insert(op.key()) {
            ops.push(op.clone());
            origins.push(idx);
        }
    }
    (ops, origins)
}

/// Finds two operations that write the same key, because they chose the same address or generated
/// name.
fn find_duplicate_key(staged: &[Staged]) -> Option<(usize, usize, Key)> {
    let mut writers: BTreeMap<&Key, usize> = BTreeMap::new();
    for (idx, operation_ops) in staged.iter().enumerate() {
        for op in operation_ops.ops.iter().filter(|op| op.writes()) {
            if let Some(first) = writers.insert(op.key(), idx) {
                return Some((first, idx, op.key().clone()));
            }
        }
    }
    None
}

fn named<'a>(
    operations: &'a [Operation],
    staged: &[Staged],
    idx: usize,
) -> (&'a kontiki_scheme::kind::Kind, String) {
    let kind = &operations[idx].target().kind;
    let name = staged[idx].ops.first().map_or("", |op| &*op.key().name);
    (kind, name.to_owned())
}

/// Interprets the failure of one store operation of the transaction.
fn interpret_failure(
    operations: &[Operation],
    staged: &[Staged],
    op: &Op,
    idx: usize,
    result: &OpResult,
) -> Attempt {
    let (kind, name) = named(operations, staged, idx);
    let target = operations[idx].target();
    let is_main_op = staged[idx].ops.first().is_some_and(|first| first.key() == op.key());
    match (op, result) {
        (Op::Check { key, .. }, _) if key.resource == CRD_RESOURCE => {
            Attempt::Failed(idx, definition_unavailable(target, result))
        }
        (Op::Check { key, .. }, OpResult::NotFound) => {
            Attempt::Failed(idx, namespace_not_found(&key.name))
        }
        (Op::Check { key, .. }, OpResult::Deleting) => {
            Attempt::Failed(idx, namespace_terminating(target, &key.name))
        }
        (Op::Create { .. }, OpResult::AlreadyExists { .. }) if is_main_op => {
            let status = already_exists(kind, &name);
            // An apply is retried, because its next attempt updates the object that another request
            // has just created.
            if matches!(operations[idx], Operation::Patch { .. }) {
                Attempt::Overtaken(idx)
            } else if operations[idx].generates_name() {
                Attempt::Conflicted(idx, status)
            } else {
                Attempt::Failed(idx, status)
            }
        }
        (_, OpResult::Conflict { .. } | OpResult::NotFound | OpResult::AlreadyExists { .. }) => {
            Attempt::Overtaken(idx)
        }
        _ => Attempt::Conflicted(idx, conflict(kind, &name, MODIFIED)),
    }
}

impl Operation {
    pub fn target(&self) -> &Target {
        match self {
            Self::Create { target, .. }
            | Self::Update { target, .. }
            | Self::Patch { target, .. }
            | Self::Delete { target, .. } => target,
        }
    }

    fn dry_run(&self) -> bool {
        match self {
            Self::Create { options, .. }
            | Self::Update { options, .. }
            | Self::Patch { options, .. } => options.dry_run,
            Self::Delete { options, .. } => options.dry_run,
        }
    }

    fn generates_name(&self) -> bool {
        matches!(self, Self::Create { target, body, .. }
            if target.subresource.is_none() && Meta::new(&body.value).name().is_empty())
    }

    /// The key of the written object, if its name is known.
    fn key(&self) -> Option<Key> {
        let target = self.target();
        let name = match self {
            Self::Create { body, .. } if target.subresource.is_none() => {
                Meta::new(&body.value).name()
            }
            _ => &target.name,
        };
        let key = || Key::new(target.kind.resource().clone(), target.namespace.as_str(), name);
        (!name.is_empty()).then(key)
    }
}
