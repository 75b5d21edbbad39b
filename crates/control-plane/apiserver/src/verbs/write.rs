//! Helpers for clients' writes, on top of `kontiki-registry`: the field manager, the lane, and the
//! transaction.

use std::sync::Arc;

use kontiki_apimachinery::meta::metadata_mut;
use kontiki_apimachinery::time;
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_registry::{header_of, key_of, render};
use kontiki_replication::Lane;
use kontiki_scheme::custom::CRD_RESOURCE;
use kontiki_scheme::kind::Kind;
use kontiki_scheme::managed_fields::FieldManager;
use kontiki_state::quota::Writer;
use kontiki_state::{Key, Object, Op, OpResult, Precondition};
use serde_json::Value;

use crate::authn::service_accounts;
use crate::authz::MASTERS;
use crate::errors::{
    conflict, definition_unavailable, first_failure, namespace_not_found, namespace_terminating,
};
use crate::history::is_component;
use crate::request::{Context, MANAGER_BYTES, ResponseObject, Target, WriteOptions, WriteResponse};
use crate::server::ApiServer;

/// The queue that a write waits in.
pub(crate) fn lane(context: &Context, kind: &Kind) -> Lane {
    if kind.kind() == "Event" {
        Lane::Events
    } else if is_system(&context.user.name) {
        Lane::System
    } else {
        Lane::User
    }
}

/// Whether a user is part of the system: its nodes and components, not the ServiceAccounts of
/// workloads.
fn is_system(user: &str) -> bool {
    user.starts_with("system:") && !user.starts_with(service_accounts::PREFIX)
}

/// Which share of the store's quota a transaction may use. Administrators get the system's share in
/// `kube-system`, because adding a replica and upgrading create objects there.
pub(crate) fn quota_writer(context: &Context, ops: &[Op]) -> Writer {
    let is_in_kube_system = |op: &Op| !op.writes() || &*op.key().namespace == "kube-system";
    let user = &context.user;
    if is_component(&user.name) || (user.is_in(MASTERS) && ops.iter().all(is_in_kube_system)) {
        Writer::System
    } else {
        Writer::User
    }
}

/// The field manager under which a request's changes are tracked: the manager that the request
/// names, or else the client's user agent.
pub(crate) fn field_manager(context: &Context, options: &WriteOptions) -> String {
    if let Some(manager) = options.field_manager.as_deref().filter(|name| !name.is_empty()) {
        return manager.to_owned();
    }
    let product = context.user_agent.split('/').next().unwrap_or_default();
    product.chars().filter(|c| !c.is_control()).take(MANAGER_BYTES).collect()
}

impl ApiServer {
    /// The writer that updates the managed fields for a request.
    pub(crate) fn writer<'a>(
        &self,
        target: &'a Target,
        manager: &'a str,
        now: &'a str,
    ) -> FieldManager<'a> {
        FieldManager::new(&target.kind, manager, now).with_subresource(target.subresource)
    }

    /// The current time in RFC 3339.
    pub(crate) fn now_rfc3339(&self) -> String {
        time::rfc3339(self.now_unix_ms())
    }

    /// Commits a transaction whose first operation is about the target, and returns the result of
    /// that operation.
    pub(crate) async fn commit(
        &self,
        context: &Context,
        target: &Target,
        mut ops: Vec<Op>,
    ) -> Result<OpResult, Status> {
        ops.extend(self.attribution(context, target, &ops[0]));
        let results = self.propose(context, &ops, lane(context, &target.kind)).await?;
        if let Some((idx, failure)) = first_failure(&results) {
            return match (&ops[idx], failure) {
                (Op::Check { key, .. }, failure) if key.resource == CRD_RESOURCE => {
                    Err(definition_unavailable(target, failure))
                }
                (Op::Check { key, .. }, OpResult::NotFound) => Err(namespace_not_found(&key.name)),
                (Op::Check { key, .. }, OpResult::Deleting) => {
                    Err(namespace_terminating(target, &key.name))
                }
                (_, failure) if idx == 0 => Ok(failure.clone()),
                // Someone else has taken an address or port that we chose, so the caller has to
                // choose another.
                _ => Ok(OpResult::Aborted),
            };
        }
        results.into_iter().next().ok_or_else(|| Status::internal("a proposal without results"))
    }
}

/// Makes sure that the namespace of a new object exists and is not being deleted.
pub(crate) fn namespace_check(target: &Target) -> Option<Op> {
    target.kind.namespaced().then(|| Op::Check {
        key: Key::new(resources::NAMESPACES, "", target.namespace.as_str()),
        pre: Precondition::NONE,
        not_deleting: true,
    })
}

/// Makes sure that the CustomResourceDefinition of a new object exists and is not being deleted.
pub(crate) fn definition_check(kind: &Kind) -> Option<Op> {
    kind.definition().map(|definition| Op::Check {
        key: Key::new(CRD_RESOURCE, "", &*definition.resource),
        pre: Precondition::uid(&*definition.uid),
        not_deleting: true,
    })
}

/// Upstream's error for a failed store operation.
pub(crate) fn op_error(kind: &Kind, name: &str, result: &OpResult) -> Status {
    match result {
        OpResult::NotFound => Status::not_found(kind.group(), kind.plural(), name),
        OpResult::AlreadyExists { .. } => crate::errors::already_exists(kind, name),
        _ => conflict(kind, name, crate::errors::MODIFIED),
    }
}

/// An object that is computed for a response and never stored.
pub(crate) fn computed(kind: &Kind, value: Value) -> Arc<Object> {
    render(key_of(kind, &value), header_of(kind, &value), value, 0, 0)
}

/// The response to a write that created nothing.
pub(crate) fn write_response(object: ResponseObject, warnings: Vec<String>) -> WriteResponse {
    WriteResponse { object, created: false, accepted: false, warnings }
}

/// Puts a field of the metadata that the client has sent into the response of a dry run. Upstream
/// only clears `selfLink`, and the `resourceVersion` of a new object, when it stores the object.
pub(crate) fn echo(response: ResponseObject, field: &str, sent: Option<Value>) -> ResponseObject {
    let Some(sent) = sent else {
        return response;
    };
    let mut object = response.value();
    metadata_mut(&mut object).insert(field.to_owned(), sent);
    ResponseObject::Rendered(object)
}
