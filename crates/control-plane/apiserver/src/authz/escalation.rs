//! Prevents privilege escalation: users can only write roles and bindings that grant rights which
//! they have themselves (upstream `registry/rbac/*/policybased`).
//!
//! The rules of a role must be covered by the user's own, unless the user may `escalate` it. The
//! same holds for the role that a binding refers to, unless the user may `bind` it.

use k8s_openapi::api::rbac::v1::PolicyRule;
use kontiki_apimachinery::json::decode;
use kontiki_base::status::Status;
use kontiki_policy::rbac as rules;
use kontiki_policy::rbac::GROUP;
use serde_json::Value;

use super::index::rules_of;
use super::{Attributes, MASTERS, forbidden_target};
use crate::request::{Context, Target};
use crate::server::ApiServer;

const CLUSTER_ADMIN_ONLY: &str = "must have cluster-admin privileges to use the aggregationRule";

/// Checks a new or changed role or binding.
pub(super) fn check(
    server: &ApiServer,
    context: &Context,
    target: &Target,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), Status> {
    if target.kind.group() != GROUP || context.user.is_in(MASTERS) {
        return Ok(());
    }
    if old.is_some_and(|old| changes_only_gc_fields(old, new)) {
        return Ok(());
    }
    match target.kind.plural() {
        "roles" | "clusterroles" => check_role(server, context, target, old, new),
        _ => check_binding(server, context, target, new),
    }
}

fn check_role(
    server: &ApiServer,
    context: &Context,
    target: &Target,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), Status> {
    let escalate = Attributes::new(&context.user, "escalate", target);
    if server.decide(&escalate).is_allowed() {
        return Ok(());
    }
    let target = &target.named_by(new);
    let rules: Vec<PolicyRule> = decode(new.get("rules"))
        .map_err(|error| Status::bad_request(format!("failed to decode the rules: {error}")))?;
    check_covered(server, context, target, &rules)?;
    let aggregates = |role: &Value| role.get("aggregationRule").is_some_and(Value::is_object);
    if aggregates(new) || old.is_some_and(aggregates) {
        // An aggregation rule can select any ClusterRole.
        check_covered(server, context, target, &everything())
            .map_err(|_| forbidden_target(target, CLUSTER_ADMIN_ONLY))?;
    }
    Ok(())
}

fn check_binding(
    server: &ApiServer,
    context: &Context,
    target: &Target,
    new: &Value,
) -> Result<(), Status> {
    let text = |field: &str| new["roleRef"][field].as_str().unwrap_or_default();
    let kind = text("kind");
    let name = text("name");
    let plural = if kind == "Role" { "roles" } else { "clusterroles" };
    let mut bind = Attributes::new(&context.user, "bind", target);
    bind.ask.resource = plural;
    bind.ask.name = name;
    if server.decide(&bind).is_allowed() {
        return Ok(());
    }
    let snapshot = server.store().snapshot();
    let granted = rules_of(&snapshot, (kind, name), &target.namespace)
        .ok_or_else(|| Status::not_found(GROUP, plural, name))?;
    check_covered(server, context, &target.named_by(new), granted.rules())
}

/// Fails unless the user already holds all rules in `given`.
fn check_covered(
    server: &ApiServer,
    context: &Context,
    target: &Target,
    given: &[PolicyRule],
) -> Result<(), Status> {
    let index = server.0.policies.current();
    let user = &context.user;
    let (owned, errors) = super::rbac::rules_for(&index, user, &target.namespace);
    let missing = rules::missing(&owned, given);
    if missing.is_empty() {
        return Ok(());
    }
    let mut missing: Vec<String> = missing.iter().map(rules::describe).collect();
    missing.sort();
    missing.dedup();
    let mut message = format!(
        "user {} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}",
        kontiki_apimachinery::field_error::go_quote(&user.name),
        rules::quoted(&user.groups),
        missing.join("\n")
    );
    if !errors.is_empty() {
        message += &format!("; resolution errors: [{}]", errors.join(" "));
    }
    Err(forbidden_target(target, &message))
}

fn everything() -> [PolicyRule; 2] {
    let all = || vec![rules::ALL.to_owned()];
    let resources = PolicyRule {
        verbs: all(),
        api_groups: Some(all()),
        resources: Some(all()),
        ..PolicyRule::default()
    };
    let urls = PolicyRule { verbs: all(), non_resource_urls: Some(all()), ..PolicyRule::default() };
    [resources, urls]
}

/// Whether only finalizers and owner references differ. The garbage collector changes those without
/// holding the role's rules.
fn changes_only_gc_fields(old: &Value, new: &Value) -> bool {
    let without_gc_fields = |object: &Value| {
        let mut without_gc_fields = object.clone();
        if let Some(metadata) = without_gc_fields.get_mut("metadata").and_then(Value::as_object_mut)
        {
            for field in ["ownerReferences", "finalizers", "managedFields", "resourceVersion"] {
                metadata.remove(field);
            }
        }
        without_gc_fields
    };
    without_gc_fields(old) == without_gc_fields(new)
}
