//! Requires the author of a policy or binding to be allowed to read its parameters. A policy can
//! copy them into messages and objects, and they may be Secrets.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::json::text;
use kontiki_base::resources::{self, ResourceId};
use kontiki_base::status::Status;
use kontiki_policy::rbac::RequestAttributes;
use serde_json::Value;

use super::super::{OperationMatcher, Plugin, Request};
use crate::authz::{Attributes, Decision};

pub(in crate::admission) struct ParamAccess;

impl Plugin for ParamAccess {
    fn matchers(&self) -> &'static [OperationMatcher] {
        static MATCHERS: [OperationMatcher; 4] = [
            OperationMatcher::write(resources::MUTATING_ADMISSION_POLICIES),
            OperationMatcher::write(resources::MUTATING_ADMISSION_POLICY_BINDINGS),
            OperationMatcher::write(resources::VALIDATING_ADMISSION_POLICIES),
            OperationMatcher::write(resources::VALIDATING_ADMISSION_POLICY_BINDINGS),
        ];
        &MATCHERS
    }

    fn validate_sync(&self, request: &Request<'_>, new: &Value) -> Result<(), Status> {
        let kind = &request.target.kind;
        let error = match kind.resource() {
            resources::MUTATING_ADMISSION_POLICY_BINDINGS => {
                check_binding(request, new, resources::MUTATING_ADMISSION_POLICIES)
            }
            resources::VALIDATING_ADMISSION_POLICY_BINDINGS => {
                check_binding(request, new, resources::VALIDATING_ADMISSION_POLICIES)
            }
            _ => check_policy(request, new),
        };
        error.map_or(Ok(()), |error| Err(kind.invalid(new, &[error])))
    }
}

fn is_unchanged(request: &Request<'_>, new: &Value, field: &str) -> bool {
    request.old.is_some_and(|old| old["spec"][field] == new["spec"][field])
}

fn check_policy(request: &Request<'_>, policy: &Value) -> Option<FieldError> {
    let kind = &policy["spec"]["paramKind"];
    if kind.is_null()
        || is_unchanged(request, policy, "paramKind")
        || may_read(request, kind, "get", "*", "*")
    {
        return None;
    }
    let detail = format!(
        "user {} must have \"get\" permission on all objects of the referenced paramKind (kind={}, apiVersion={})",
        request.context.user.name,
        text(kind, "/kind"),
        text(kind, "/apiVersion")
    );
    Some(FieldError::forbidden("spec.paramKind", detail))
}

fn check_binding(
    request: &Request<'_>,
    binding: &Value,
    policies: &ResourceId,
) -> Option<FieldError> {
    let reference = &binding["spec"]["paramRef"];
    if reference.is_null()
        || ["paramRef", "policyName"].iter().all(|field| is_unchanged(request, binding, field))
    {
        return None;
    }
    let snapshot = request.server.store().snapshot();
    let policy = snapshot
        .find(policies, "", text(binding, "/spec/policyName"))
        .map(|policy| policy.value())
        .unwrap_or_default();
    let name = text(reference, "/name");
    let verb = if name.is_empty() { "list" } else { "get" };
    let kind = &policy["spec"]["paramKind"];
    if may_read(request, kind, verb, text(reference, "/namespace"), name) {
        return None;
    }
    let detail = format!(
        "user {} does not have \"{verb}\" permission on the object referenced by paramRef",
        request.context.user.name
    );
    Some(FieldError::forbidden("spec.paramRef", detail))
}

/// Whether the user may read the parameters. A kind that is not served yet could become any
/// resource, so it requires permission to read all resources.
fn may_read(
    request: &Request<'_>,
    param_kind: &Value,
    verb: &str,
    namespace: &str,
    name: &str,
) -> bool {
    let served = request.server.kinds();
    let kind = served.by_gvk(text(param_kind, "/apiVersion"), text(param_kind, "/kind"));
    let (group, resource) = kind.map_or(("*", "*"), |kind| (kind.group(), kind.plural()));
    let attributes = Attributes {
        user: &request.context.user,
        namespace,
        ask: RequestAttributes { verb, group, resource, subresource: "", name, path: None },
        node_name: None,
    };
    matches!(request.server.decide(&attributes), Decision::Allow(_))
}
