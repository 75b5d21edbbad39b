//! `Batch`: several writes that are proposed together, each with its own result.
//!
//! An atomic batch is a single transaction of the API server. Otherwise, all writes run
//! concurrently and share the log's group commit, and writes to the same object have no defined
//! order.

use futures::{StreamExt as _, stream};
use kontiki_apiserver::{Body, Context, Operation as Write, Outcome, Target};
use kontiki_base::status::{Reason, Status};
use kontiki_kinds::Kinds;
use kontiki_proto::api as proto;
use kontiki_proto::api::batch_operation::Operation;

use crate::convert::{create_target, object_target, to_proto_result, write_options};
use crate::interceptor::CallInterceptor;
use crate::object;

const MAX_OPERATIONS: usize = 1000;
/// How many operations of a non-atomic batch run at once.
const CONCURRENCY: usize = 64;
/// The budget for objects and messages in the results of one batch. Defaults can make each result
/// far larger than its operation.
const RESULTS_BYTES: usize = 64 << 20;
/// Messages are truncated to this length after `RESULTS_BYTES` is used up.
const TRUNCATED_MESSAGE_BYTES: usize = 1024;

/// The result of operations in an atomic batch that were not executed because another one has
/// failed: the canonical code ABORTED, whose HTTP status is 409.
const ABORTED: (&str, i32) = ("Aborted", 409);

pub async fn run(
    interceptor: &CallInterceptor,
    context: &Context,
    request: proto::BatchRequest,
) -> Result<proto::BatchResponse, Status> {
    let n_operations = request.operations.len();
    if n_operations > MAX_OPERATIONS {
        let message = format!(
            "operations: Too many: {n_operations}: must have at most {MAX_OPERATIONS} items"
        );
        return Err(Status::new(Reason::RequestEntityTooLarge, message));
    }
    if request.atomic {
        let results = transact(interceptor, context, request.operations).await?;
        return Ok(proto::BatchResponse { results });
    }
    let results = stream::iter(request.operations)
        .map(|operation| run_one(interceptor, context, operation.operation))
        .buffered(CONCURRENCY)
        .map(size_limiter())
        .collect()
        .await;
    Ok(proto::BatchResponse { results })
}

async fn run_one(
    interceptor: &CallInterceptor,
    context: &Context,
    operation: Option<Operation>,
) -> proto::BatchResult {
    let context = &context.for_batch_item();
    let outcome = match operation {
        Some(Operation::Create(create)) => {
            object::create(interceptor, context, create).await.map(|response| response.object)
        }
        Some(Operation::Update(update)) => {
            object::update(interceptor, context, update).await.map(|response| response.object)
        }
        Some(Operation::Delete(delete)) => {
            object::delete(interceptor, context, delete).await.map(|response| response.object)
        }
        None => Err(Status::bad_request("operation: Required value")),
    };
    context.audit.complete_with(outcome.as_ref().map(|_| 200));
    outcome.map_or_else(|status| failure(&status), success)
}

/// Commits all operations or none.
async fn transact(
    interceptor: &CallInterceptor,
    context: &Context,
    operations: Vec<proto::BatchOperation>,
) -> Result<Vec<proto::BatchResult>, Status> {
    let n_operations = operations.len();
    let kinds = interceptor.api.kinds();
    let mut writes = Vec::with_capacity(n_operations);
    let mut targets = Vec::with_capacity(n_operations);
    for (idx, operation) in operations.into_iter().enumerate() {
        match write(&kinds, operation.operation) {
            Ok(write) => {
                targets.push(write.target().clone());
                writes.push(write);
            }
            Err(status) => {
                let mut results = vec![aborted(idx); n_operations];
                results[idx] = failure(&status);
                return Ok(results);
            }
        }
    }
    let outcomes = interceptor.api.transact(context, writes).await?;
    let is_failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
    let failed_idx = outcomes.iter().position(is_failed).unwrap_or(0);
    let result = |(outcome, target): (Outcome, Target)| match outcome {
        Outcome::Done(written) => success(to_proto_result(&target, &written.object)),
        Outcome::Failed(status) => failure(&status),
        Outcome::Aborted => aborted(failed_idx),
    };
    Ok(outcomes.into_iter().zip(targets).map(result).map(size_limiter()).collect())
}

fn write(kinds: &Kinds, operation: Option<Operation>) -> Result<Write, Status> {
    match operation {
        Some(Operation::Create(create)) => Ok(Write::Create {
            target: create_target(kinds, create.r#ref)?,
            options: write_options(create.options)?,
            body: Body::from_json(&create.json)?,
        }),
        Some(Operation::Update(update)) => Ok(Write::Update {
            target: object_target(kinds, update.r#ref)?,
            options: write_options(update.options)?,
            body: Body::from_json(&update.json)?,
        }),
        Some(Operation::Delete(delete)) => {
            let (target, options) = object::parse_delete(kinds, delete)?;
            Ok(Write::Delete { target, options })
        }
        None => Err(Status::bad_request("operation: Required value")),
    }
}

/// Returns a filter for results. After `RESULTS_BYTES`, it removes the JSON of objects and
/// truncates messages.
fn size_limiter() -> impl FnMut(proto::BatchResult) -> proto::BatchResult {
    let mut n_bytes = 0;
    move |mut result| {
        n_bytes +=
            result.message.len() + result.object.as_ref().map_or(0, |object| object.json.len());
        if n_bytes > RESULTS_BYTES {
            let end = result.message.floor_char_boundary(TRUNCATED_MESSAGE_BYTES);
            result.message = result.message[..end].to_owned();
            if let Some(object) = &mut result.object {
                drop(std::mem::take(&mut object.json));
            }
        }
        result
    }
}

fn success(object: Option<proto::Object>) -> proto::BatchResult {
    proto::BatchResult { object, ..proto::BatchResult::default() }
}

fn failure(status: &Status) -> proto::BatchResult {
    proto::BatchResult {
        object: None,
        reason: status.reason.as_str().to_owned(),
        code: status.http_code().into(),
        message: status.message.clone(),
    }
}

fn aborted(failed_idx: usize) -> proto::BatchResult {
    let (reason, code) = ABORTED;
    proto::BatchResult {
        object: None,
        reason: reason.to_owned(),
        code,
        message: format!("operations[{failed_idx}] failed, so nothing in the batch was written"),
    }
}
