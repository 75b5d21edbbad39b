//! `Batch`: several writes that are proposed together, each with its own result.
//!
//! An atomic batch is a single transaction of the API server. Otherwise, all writes run
//! concurrently and share the log's group commit, and writes to the same object have no defined
//! order.

use futures::{StreamExt as _, stream};
use kontiki_apimachinery::field_error::truncated;
use kontiki_apiserver::{Context, Outcome, Target};
use kontiki_base::status::{Reason, Status};
use kontiki_proto::api::v2 as proto;
use kontiki_proto::api::v2::batch_operation::Operation;
use prost::Message as _;

use crate::MAX_MESSAGE_BYTES;
use crate::interceptor::CallInterceptor;
use crate::write::{self, failure};

const MAX_OPERATIONS: usize = 1000;
/// How many operations of a non-atomic batch run at once.
const CONCURRENCY: usize = 64;
/// The maximum length of a result's message after the result was shrunk to fit into the response.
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
    let mut results = if request.atomic {
        transact(interceptor, context, request.operations).await?
    } else {
        stream::iter(request.operations)
            .map(|operation| run_one(interceptor, context, operation))
            .buffered(CONCURRENCY)
            .map(memory_limiter())
            .collect()
            .await
    };
    fit_into_message(&mut results);
    Ok(proto::BatchResponse { results })
}

fn required(operation: proto::BatchOperation) -> Result<Operation, Status> {
    operation.operation.ok_or_else(|| Status::bad_request("operation: Required value"))
}

async fn run_one(
    interceptor: &CallInterceptor,
    context: &Context,
    operation: proto::BatchOperation,
) -> proto::BatchResult {
    let context = &context.for_batch_item();
    let outcome = async { write::run(interceptor, context, required(operation)?).await }.await;
    context.audit.complete_with(outcome.as_ref().map(|_| 200));
    outcome.map_or_else(failure, success)
}

/// Commits all operations or none.
async fn transact(
    interceptor: &CallInterceptor,
    context: &Context,
    operations: Vec<proto::BatchOperation>,
) -> Result<Vec<proto::BatchResult>, Status> {
    let n_operations = operations.len();
    let mut writes = Vec::with_capacity(n_operations);
    let mut targets = Vec::with_capacity(n_operations);
    for (idx, operation) in operations.into_iter().enumerate() {
        let resolving = async { write::resolve(interceptor, context, required(operation)?).await };
        match resolving.await {
            Ok(write) => {
                targets.push(write.target().clone());
                writes.push(write);
            }
            Err(status) => {
                let mut results = vec![aborted(idx); n_operations];
                results[idx] = failure(status);
                return Ok(results);
            }
        }
    }
    let outcomes = interceptor.api.transact(context, writes).await?;
    let is_failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
    let failed_idx = outcomes.iter().position(is_failed).unwrap_or(0);
    let result = |(outcome, target): (Outcome, Target)| match outcome {
        Outcome::Done(written) => success(write::response(&target, written)),
        Outcome::Failed(status) => failure(status),
        Outcome::Aborted => aborted(failed_idx),
    };
    Ok(outcomes.into_iter().zip(targets).map(result).map(memory_limiter()).collect())
}

/// Returns a function that shrinks each result once the results no longer fit into a response. This
/// limits memory, because defaulting can make a result far larger than its operation.
fn memory_limiter() -> impl FnMut(proto::BatchResult) -> proto::BatchResult {
    let mut n_bytes = 0;
    move |mut result| {
        n_bytes += size(&result);
        if n_bytes > MAX_MESSAGE_BYTES {
            shrink(&mut result);
        }
        result
    }
}

/// Shrinks the last results until the response fits.
fn fit_into_message(results: &mut [proto::BatchResult]) {
    let mut n_bytes: usize = results.iter().map(size).sum();
    for result in results.iter_mut().rev() {
        if n_bytes <= MAX_MESSAGE_BYTES {
            break;
        }
        n_bytes -= size(result);
        shrink(result);
        n_bytes += size(result);
    }
}

/// The bytes of a result within the response, with its tag and length.
fn size(result: &proto::BatchResult) -> usize {
    let n_bytes = result.encoded_len();
    1 + prost::length_delimiter_len(n_bytes) + n_bytes
}

/// Reduces a result to the parts that tell whether the operation succeeded.
fn shrink(result: &mut proto::BatchResult) {
    result.message = truncated(std::mem::take(&mut result.message), TRUNCATED_MESSAGE_BYTES);
    result.warnings = Vec::new();
    if let Some(object) = &mut result.object {
        object.json = String::new();
    }
}

fn success(response: proto::WriteResponse) -> proto::BatchResult {
    let proto::WriteResponse { object, warnings, .. } = response;
    proto::BatchResult { object, warnings, ..proto::BatchResult::default() }
}

fn aborted(failed_idx: usize) -> proto::BatchResult {
    let (reason, code) = ABORTED;
    proto::BatchResult {
        reason: reason.to_owned(),
        code,
        message: format!("operations[{failed_idx}] failed, so nothing in the batch was written"),
        ..proto::BatchResult::default()
    }
}
