//! Handles writes, both single calls and the operations of a batch.
//!
//! Every response is shrunk to fit gRPC's message size limit. If a response were too large, the
//! client would get an error even though its write had succeeded.

use kontiki_apimachinery::field_error::truncated;
use kontiki_apiserver::{
    Body, Context, DeleteOptions, ListOptions, Operation as Write, PatchType, Propagation, Target,
    WriteResponse,
};
use kontiki_base::status::{Reason, Status};
use kontiki_kinds::Kinds;
use kontiki_kinds::discovery::verbs;
use kontiki_proto::api::patch_request::Type;
use kontiki_proto::api::v2::batch_operation::Operation;
use kontiki_proto::api::{self as proto, v2};
use prost::Message as _;

use crate::MAX_MESSAGE_BYTES;
use crate::convert::{
    collection, create_target, non_empty, object_target, to_proto_result, write_options,
};
use crate::interceptor::CallInterceptor;

const MAX_WARNINGS: usize = 256;
const MAX_WARNING_BYTES: usize = 4096;
const MAX_FAILURE_BYTES: usize = 1 << 20;

pub async fn run(
    interceptor: &CallInterceptor,
    context: &Context,
    operation: Operation,
) -> Result<v2::WriteResponse, Status> {
    let write = resolve(interceptor, context, operation).await?;
    let target = write.target().clone();
    let written = interceptor.api.execute(context, write).await?;
    context.audit.record_response(|| written.object.json());
    Ok(response(&target, written))
}

/// Looks up the kind of object that an operation writes, and parses the operation's body and
/// options.
pub async fn resolve(
    interceptor: &CallInterceptor,
    context: &Context,
    operation: Operation,
) -> Result<Write, Status> {
    let reference = match &operation {
        Operation::Create(request) | Operation::Update(request) => &request.r#ref,
        Operation::Patch(request) => &request.r#ref,
        Operation::Apply(request) => &request.r#ref,
        Operation::Delete(request) => &request.r#ref,
    };
    let kinds = interceptor.kinds_for(context, reference.as_ref()).await?;
    parse(&kinds, operation)
}

fn parse(kinds: &Kinds, operation: Operation) -> Result<Write, Status> {
    Ok(match operation {
        Operation::Create(request) => Write::Create {
            target: create_target(kinds, request.r#ref)?,
            options: write_options(request.options)?,
            body: Body::from_json(request.json.as_bytes())?,
        },
        Operation::Update(request) => Write::Update {
            target: object_target(kinds, request.r#ref)?,
            options: write_options(request.options)?,
            body: Body::from_json(request.json.as_bytes())?,
        },
        Operation::Patch(request) => Write::Patch {
            patch: match request.r#type() {
                Type::Json => PatchType::Json,
                Type::Merge => PatchType::Merge,
                Type::StrategicMerge => PatchType::Strategic,
                Type::Unspecified => return Err(Status::bad_request("type: Required value")),
            },
            target: object_target(kinds, request.r#ref)?,
            options: write_options(request.options)?,
            body: Body::from_json(request.patch.as_bytes())?,
        },
        Operation::Apply(request) => {
            let target = object_target(kinds, request.r#ref)?;
            let options = write_options(request.options)?;
            if options.field_manager.is_none() {
                return Err(Status::bad_request("options.field_manager: Required value"));
            }
            let body = Body::from_json(request.json.as_bytes())?;
            Write::Patch { target, patch: PatchType::Apply { force: request.force }, body, options }
        }
        Operation::Delete(request) => {
            let revision = request.precondition_revision;
            let target = object_target(kinds, request.r#ref)?;
            let options = DeleteOptions {
                grace_period_seconds: request.grace_period_seconds,
                uid: non_empty(request.precondition_uid),
                resource_version: (revision > 0).then(|| revision.to_string()),
                ..delete_options(&request.propagation_policy, request.options)?
            };
            Write::Delete { target, options }
        }
    })
}

fn delete_options(
    policy: &str,
    options: Option<proto::WriteOptions>,
) -> Result<DeleteOptions, Status> {
    let propagation = Propagation::parse(policy);
    if propagation.is_none() && !policy.is_empty() {
        let message = format!("propagation_policy: Unsupported value: {policy:?}");
        return Err(Status::bad_request(message));
    }
    let dry_run = write_options(options)?.dry_run;
    Ok(DeleteOptions { propagation, dry_run, ..DeleteOptions::default() })
}

pub async fn delete_collection(
    interceptor: &CallInterceptor,
    context: &Context,
    request: v2::DeleteCollectionRequest,
) -> Result<v2::DeleteCollectionResponse, Status> {
    let kinds = interceptor.kinds_for(context, request.r#ref.as_ref()).await?;
    let target = collection(&kinds, request.r#ref)?;
    if !verbs(&target.kind).contains(&"deletecollection") {
        let message = format!("{} cannot be deleted as a collection", target.kind.plural());
        return Err(Status::new(Reason::MethodNotAllowed, message));
    }
    if target.kind.namespaced() && target.namespace.is_empty() {
        return Err(Status::bad_request("ref.namespace: Required value"));
    }
    let options = DeleteOptions {
        grace_period_seconds: request.grace_period_seconds,
        ..delete_options(&request.propagation_policy, request.options)?
    };
    let select = ListOptions {
        label_selector: non_empty(request.label_selector),
        field_selector: non_empty(request.field_selector),
        ..ListOptions::default()
    };
    let mut deleted = 0;
    let api = &interceptor.api;
    match api.delete_selected(context, &target, &options, &select, &mut deleted).await.err() {
        Some(status) if deleted == 0 => Err(status),
        status => Ok(v2::DeleteCollectionResponse { deleted, failure: status.map(failure) }),
    }
}

pub fn response(target: &Target, written: WriteResponse) -> v2::WriteResponse {
    let warnings = written.warnings.into_iter().take(MAX_WARNINGS);
    let mut response = v2::WriteResponse {
        object: to_proto_result(target, &written.object),
        warnings: warnings.map(|warning| truncated(warning, MAX_WARNING_BYTES)).collect(),
        created: written.created,
    };
    if response.encoded_len() > MAX_MESSAGE_BYTES
        && let Some(object) = &mut response.object
    {
        object.json = String::new();
    }
    response
}

pub fn failure(status: Status) -> v2::BatchResult {
    v2::BatchResult {
        reason: status.reason.as_str().to_owned(),
        code: status.http_code().into(),
        message: truncated(status.message, MAX_FAILURE_BYTES),
        ..v2::BatchResult::default()
    }
}
