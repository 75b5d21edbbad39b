//! `Batch`: several writes that are proposed together, each with its own result.
//!
//! An atomic batch is a single transaction of the API server. Otherwise, all writes run concurrently and share the log's group
//! commit, and writes to the same object have no defined order.

use futures::{StreamExt as _, stream};
use kontiki_apiserver::{Body, Context, Operation as Write, Outcome, Target};
use kontiki_base::status::{Reason, Status};
use kontiki_kinds::Kinds;
use kontiki_proto::api as proto;
use kontiki_proto::api::batch_operation::Operation;

use crate::convert::{answer, creatable, named, write_options};
use crate::face::Face;
use crate::object;

/// Writes of one batch.
const MAX_OPERATIONS: usize = 1000;
/// Writes of one batch that run at once.
const CONCURRENCY: usize = 64;
/// Bytes of objects and messages in the results of one batch. Defaults can make each result far larger than its operation.
const RESULTS_BYTES: usize = 64 << 20;
/// Bytes of a message in the results beyond `RESULTS_BYTES`.
const SHORT_MESSAGE_BYTES: usize = 1024;

/// The result of operations in an atomic batch that were not executed because another one has failed: the canonical code
/// ABORTED, whose HTTP status is 409.
const ABORTED: (&str, i32) = ("Aborted", 409);

/// Runs a batch.
pub async fn run(
    face: &Face,
    context: &Context,
    request: proto::BatchRequest,
) -> Result<proto::BatchResponse, Status> {
    let n_operations = request.operations.len();
    if n_operations > MAX_OPERATIONS {
        let message = format!("operations: {n_operations} are more than {MAX_OPERATIONS}");
        return Err(Status::new(Reason::RequestEntityTooLarge, message));
    }
    if request.atomic {
        let results = transact(face, context, request.operations).await?;
        return Ok(proto::BatchResponse { results });
    }
    let results = stream::iter(request.operations)
        .map(|operation| run_one(face, context, operation.operation))
        .buffered(CONCURRENCY)
        .map(size_limiter())
        .collect()
        .await;
    Ok(proto::BatchResponse { results })
}

async fn run_one(
    face: &Face,
    context: &Context,
    operation: Option<Operation>,
) -> proto::BatchResult {
    let context = &context.part();
    let outcome = match operation {
        Some(Operation::Create(create)) => object::create(face, context, create)
            .await
            .map(|done| done.object),
        Some(Operation::Update(update)) => object::update(face, context, update)
            .await
            .map(|done| done.object),
        Some(Operation::Delete(delete)) => object::delete(face, context, delete)
            .await
            .map(|done| done.object),
        None => Err(Status::bad_request("operation: Required value")),
    };
    context.audit.complete_with(outcome.as_ref().map(|_| 200));
    outcome.map_or_else(|status| failure(&status), success)
}

/// All operations or none.
async fn transact(
    face: &Face,
    context: &Context,
    operations: Vec<proto::BatchOperation>,
) -> Result<Vec<proto::BatchResult>, Status> {
    let n_operations = operations.len();
    let kinds = face.api.kinds();
    let mut writes = Vec::with_capacity(n_operations);
    let mut targets = Vec::with_capacity(n_operations);
    for (idx, operation) in operations.into_iter().enumerate() {
        match write(&kinds, operation.operation) {
            Ok((target, write)) => {
                targets.push(target);
                writes.push(write);
            }
            Err(status) => {
                let mut results = vec![aborted(idx); n_operations];
                results[idx] = failure(&status);
                return Ok(results);
            }
        }
    }
    let outcomes = face.api.transact(context, writes).await?;
    let is_failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
    let culprit = outcomes.iter().position(is_failed).unwrap_or(0);
    let result = |(outcome, target): (Outcome, Target)| match outcome {
        Outcome::Done(written) => success(answer(&target, &written.object)),
        Outcome::Failed(status) => failure(&status),
        Outcome::Aborted => aborted(culprit),
    };
    Ok(outcomes
        .into_iter()
        .zip(targets)
        .map(result)
        .map(size_limiter())
        .collect())
}

fn write(kinds: &Kinds, operation: Option<Operation>) -> Result<(Target, Write), Status> {
    match operation {
        Some(Operation::Create(create)) => {
            let (target, options) = (
                creatable(kinds, create.r#ref)?,
                write_options(create.options)?,
            );
            let body = Body::from_json(&create.json)?;
            let write = Write::Create {
                target: target.clone(),
                body,
                options,
            };
            Ok((target, write))
        }
        Some(Operation::Update(update)) => {
            let (target, options) = (named(kinds, update.r#ref)?, write_options(update.options)?);
            let body = Body::from_json(&update.json)?;
            let write = Write::Update {
                target: target.clone(),
                body,
                options,
            };
            Ok((target, write))
        }
        Some(Operation::Delete(delete)) => {
            let (target, options) = object::deletion(kinds, delete)?;
            let write = Write::Delete {
                target: target.clone(),
                options,
            };
            Ok((target, write))
        }
        None => Err(Status::bad_request("operation: Required value")),
    }
}

/// Passes results on. Beyond `RESULTS_BYTES`, objects come without their JSON, and messages are cut.
fn size_limiter() -> impl FnMut(proto::BatchResult) -> proto::BatchResult {
    let mut n_bytes = 0;
    move |mut result| {
        n_bytes += result.message.len() + result.object.as_ref().map_or(0, |it| it.json.len());
        if n_bytes > RESULTS_BYTES {
            let end = result.message.floor_char_boundary(SHORT_MESSAGE_BYTES);
            result.message = result.message[..end].to_owned();
            if let Some(object) = &mut result.object {
                drop(std::mem::take(&mut object.json));
            }
        }
        result
    }
}

fn success(object: Option<proto::Object>) -> proto::BatchResult {
    proto::BatchResult {
        object,
        ..proto::BatchResult::default()
    }
}

fn failure(status: &Status) -> proto::BatchResult {
    proto::BatchResult {
        object: None,
        reason: status.reason.as_str().to_owned(),
        code: status.http_code().into(),
        message: status.message.clone(),
    }
}

fn aborted(culprit: usize) -> proto::BatchResult {
    let (reason, code) = ABORTED;
    proto::BatchResult {
        object: None,
        reason: reason.to_owned(),
        code,
        message: format!("operations[{culprit}] failed, hence nothing of the batch was written"),
    }
}
