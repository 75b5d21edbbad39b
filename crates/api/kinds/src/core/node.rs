//! Node (upstream `pkg/registry/core/node`, `ValidateNode`).

use std::collections::{BTreeSet, HashSet};

use k8s_openapi::api::core::v1::{Node, NodeStatus};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::json::{list, text};
use kontiki_apimachinery::meta::{Meta, object_mut};
use kontiki_apimachinery::names;
use kontiki_apimachinery::pod::resources;
use kontiki_scheme::admission::{AdmissionContext, Denied};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use kontiki_scheme::table;
use serde_json::{Value, json};

use crate::addresses::validate_cidr;
use crate::validation::{SPEC, decode_new};

const STATUS: Path<'static> = Path::root("status");
const EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];
/// Node labels that are copied to pods when they are bound (upstream plugin `PodTopologyLabels`).
pub const TOPOLOGY_LABELS: [&str; 2] =
    ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];
const NOT_READY: &str = "node.kubernetes.io/not-ready";
const ROLE_PREFIX: &str = "node-role.kubernetes.io/";
const ROLE_LABEL: &str = "kubernetes.io/role";

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "node",
    short_names: &["no"],
    namespaced: false,
    subresources: &[Subresource::Proxy, Subresource::Status],
    columns: &[
        Column::NAME,
        Column::text("Status", "The status of the node"),
        Column::text("Roles", "The roles of the node"),
        Column::AGE,
        Column::text("Version", "Kubelet Version reported by the node."),
        Column::wide_text("Internal-IP", "List of addresses reachable to the node."),
        Column::wide_text("External-IP", "List of addresses reachable to the node."),
        Column::wide_text("OS-Image", "OS Image reported by the node."),
        Column::wide_text("Kernel-Version", "Kernel Version reported by the node."),
        Column::wide_text("Container-Runtime", "ContainerRuntime Version reported by the node."),
    ],
    row_fields: &[
        "metadata.labels",
        "spec.unschedulable",
        "status.addresses",
        "status.conditions.status",
        "status.conditions.type",
        "status.nodeInfo",
    ],
    selectable: &["spec.unschedulable"],
    status_on_create: true,
    hooks: Hooks {
        default,
        admit,
        prepare_create: drop_config_source,
        prepare_update: |new, _| drop_config_source(new),
        validate,
        validate_status: |new, old| validate_status(new, Some(old)),
        warnings,
        row,
        fields,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<Node>()
});

/// Dynamic kubelet configuration was removed. Upstream drops its field only after admission, which
/// forbids a node to set it.
fn drop_config_source(object: &mut Value) {
    crate::disabled::remove_from(object, &["spec", "configSource"]);
}

fn default(object: &mut Value) {
    crate::disabled::remove_from(object, &["spec", "podPreemptionPolicy"]);
    if let Some(Value::Object(spec)) = object.get_mut("spec") {
        let first = spec.get("podCIDRs").and_then(|list| list.get(0)).cloned();
        match (spec.get("podCIDR").cloned(), first) {
            // If they differ, the legacy `podCIDR` wins, because old clients only know that field.
            (Some(cidr), first) if first.as_ref() != Some(&cidr) => {
                spec.insert("podCIDRs".to_owned(), json!([cidr]));
            }
            (None, Some(first)) => {
                spec.insert("podCIDR".to_owned(), first);
            }
            _ => {}
        }
    }
    if let Some(Value::Object(status)) = object.get_mut("status") {
        status.remove("config");
    }
    if let Some(status) = object.get_mut("status")
        && status.get("allocatable").is_none()
        && let Some(capacity) = status.get("capacity").cloned()
    {
        object_mut(status).insert("allocatable".to_owned(), capacity);
    }
}

/// Taints a new node as not ready until its conditions are known (upstream plugin
/// `TaintNodesByCondition`).
fn admit(
    node: &mut Value,
    old: Option<&Value>,
    admission: &AdmissionContext<'_>,
) -> Result<(), Denied> {
    if old.is_some() || admission.subresource.is_some() {
        return Ok(());
    }
    let spec = object_mut(object_mut(node).entry("spec").or_insert_with(|| json!({})));
    let taints = spec.entry("taints").or_insert_with(|| json!([]));
    if taints.is_null() {
        *taints = json!([]);
    }
    if let Some(taints) = taints.as_array_mut() {
        let is_not_ready =
            |taint: &Value| taint["key"] == NOT_READY && taint["effect"] == "NoSchedule";
        if !taints.iter().any(is_not_ready) {
            taints.push(json!({"key": NOT_READY, "effect": "NoSchedule"}));
        }
    }
    Ok(())
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = validate_taints(new);
    errors.extend(validate_status(new, old));
    errors.extend(validate_pod_cidrs(new));
    let Some(old) = old else { return errors };
    for (field, supported) in [("podCIDRs", "podCIDR"), ("providerID", "providerID")] {
        let old_value = old["spec"].get(field);
        let is_set = old_value.is_some_and(|value| *value != json!([]) && *value != json!(""));
        if is_set && old_value != new["spec"].get(field) {
            let detail =
                format!("node updates may not change {supported} except from \"\" to valid");
            errors.push(FieldError::forbidden(format!("spec.{field}"), detail));
        }
    }
    if text(new, "/spec/externalID") != text(old, "/spec/externalID") {
        errors.push(FieldError::forbidden("spec.externalID", "may not be updated"));
    }
    errors
}

/// Validates the status, which can be set both on create and through the subresource.
fn validate_status(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(status) = decode_new::<NodeStatus>(&mut errors, new, old, "/status") else {
        return errors.0;
    };
    for (list, amounts) in [("capacity", &status.capacity), ("allocatable", &status.allocatable)] {
        let path = STATUS.child(list);
        for (name, amount) in amounts.iter().flatten() {
            resources::validate_amount(&mut errors, path.child(name), name, amount);
        }
    }
    let mut seen = HashSet::new();
    for (path, address) in STATUS.child("addresses").items(status.addresses.or_empty()) {
        if old.is_some() && !seen.insert((&address.type_, &address.address)) {
            errors.duplicate(path, to_value(address));
        }
    }
    errors.0
}

/// Upstream reports taint errors under `metadata`, and clients rely on that.
fn validate_taints(node: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let mut seen = HashSet::new();
    for (idx, taint) in list(node, "/spec/taints").iter().enumerate() {
        let path = format!("metadata.taints[{idx}]");
        let [key, value, effect] = ["/key", "/value", "/effect"].map(|field| text(taint, field));
        errors.extend(FieldError::check(&format!("{path}.key"), key, names::qualified_name));
        let messages = names::label_value(value);
        if !messages.is_empty() {
            let field = format!("{path}.value");
            errors.push(FieldError::invalid(field, value, messages.join(";")));
        }
        if effect.is_empty() {
            errors.push(FieldError::required(format!("{path}.effect"), ""));
        } else if !EFFECTS.contains(&effect) {
            let field = format!("{path}.effect");
            errors.push(FieldError::not_supported(field, effect, EFFECTS));
        }
        if !seen.insert((key, effect)) {
            let mut error = FieldError::duplicate(path, taint);
            error.detail = "taints must be unique by key and effect pair".to_owned();
            errors.push(error);
        }
    }
    errors
}

fn validate_pod_cidrs(node: &Value) -> Vec<FieldError> {
    let cidrs: Vec<&str> = list(node, "/spec/podCIDRs").iter().filter_map(Value::as_str).collect();
    let mut errors = Errors::default();
    for (path, cidr) in SPEC.child("podCIDRs").items(&cidrs) {
        validate_cidr(&mut errors, path, cidr);
    }
    let families: Vec<bool> = cidrs.iter().map(|cidr| cidr.contains(':')).collect();
    let is_malformed = !errors.0.is_empty();
    if cidrs.len() > 2 || matches!(families[..], [one, two] if one == two || is_malformed) {
        let detail = "may specify no more than one CIDR for each IP family";
        errors.push(FieldError::invalid("spec.podCIDRs", &cidrs, detail));
    }
    errors.0
}

fn warnings(node: &Value, _: Option<&Value>) -> Vec<String> {
    let mut warnings = Vec::new();
    if !text(node, "/spec/externalID").is_empty() {
        let warning = "spec.externalID: this field is deprecated, and is unused by Kubernetes";
        warnings.push(warning.to_owned());
    }
    warnings
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let info = |field: &str, otherwise: &str| {
        table::text(object, &format!("/status/nodeInfo/{field}"), otherwise)
    };
    vec![
        status(object).into(),
        roles(object).into(),
        info("kubeletVersion", ""),
        address(object, "InternalIP").into(),
        address(object, "ExternalIP").into(),
        info("osImage", "<unknown>"),
        info("kernelVersion", "<unknown>"),
        info("containerRuntimeVersion", "<unknown>"),
    ]
}

fn status(node: &Value) -> String {
    let ready =
        list(node, "/status/conditions").iter().find(|condition| condition["type"] == "Ready");
    let readiness = match ready.and_then(|condition| condition.get("status")?.as_str()) {
        Some("True") => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    };
    if is_unschedulable(node) {
        format!("{readiness},SchedulingDisabled")
    } else {
        readiness.to_owned()
    }
}

fn is_unschedulable(node: &Value) -> bool {
    node["spec"]["unschedulable"] == true
}

fn roles(node: &Value) -> String {
    let roles: BTreeSet<&str> = Meta::new(node)
        .labels()
        .filter_map(|(key, value)| match key.strip_prefix(ROLE_PREFIX) {
            Some(role) => Some(role),
            None if key == ROLE_LABEL => Some(value),
            None => None,
        })
        .filter(|role| !role.is_empty())
        .collect();
    if roles.is_empty() {
        "<none>".to_owned()
    } else {
        roles.into_iter().collect::<Vec<_>>().join(",")
    }
}

fn address(node: &Value, kind: &str) -> String {
    list(node, "/status/addresses")
        .iter()
        .find(|address| address["type"] == kind)
        .and_then(|address| address["address"].as_str())
        .unwrap_or("<none>")
        .to_owned()
}

fn fields(object: &Value) -> Vec<(&'static str, String)> {
    vec![("spec.unschedulable", is_unschedulable(object).to_string())]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::texts;

    #[test]
    fn row_shows_status_roles_and_addresses() {
        let node = json!({"metadata": {"name": "n", "labels": {
                "node-role.kubernetes.io/worker": "", "kubernetes.io/role": "edge"}},
            "spec": {"unschedulable": true},
            "status": {"conditions": [{"type": "Ready", "status": "Unknown"}],
                "addresses": [{"type": "InternalIP", "address": "10.0.0.1"}]}});
        let cells = KIND.row(&node, 0);
        assert_eq!(cells[1], "NotReady,SchedulingDisabled");
        assert_eq!(cells[2], "edge,worker");
        assert_eq!((&cells[5], &cells[6]), (&json!("10.0.0.1"), &json!("<none>")));
        assert_eq!(KIND.row(&json!({}), 0)[1], "Unknown");
    }

    #[test]
    fn invalid_taints_are_rejected() {
        let node = json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"},
            {"key": "a", "effect": "NoSchedule"}, {"key": "b", "effect": "Never"}]}});
        assert_eq!(
            texts(&validate(&node, None)),
            [
                "metadata.taints[1]: Duplicate value: {\"effect\":\"NoSchedule\",\"key\":\"a\"}: taints \
             must be unique by key and effect pair",
                "metadata.taints[2].effect: Unsupported value: \"Never\": supported values: \
             \"NoSchedule\", \"PreferNoSchedule\", \"NoExecute\"",
            ]
        );
    }

    #[test]
    fn pod_cidrs_are_set_once_and_mirrored() {
        let mut old = json!({"spec": {"podCIDR": "10.244.1.0/24"}});
        default(&mut old);
        assert_eq!(old["spec"]["podCIDRs"], json!(["10.244.1.0/24"]));
        let mut new = old.clone();
        new["spec"]["podCIDR"] = json!("10.244.2.0/24");
        default(&mut new);
        assert_eq!(new["spec"]["podCIDRs"], json!(["10.244.2.0/24"]));
        assert_eq!(
            validate(&new, Some(&old))[0].to_string(),
            "spec.podCIDRs: Forbidden: node updates may not change podCIDR except from \"\" to valid"
        );
        assert_eq!(validate(&json!({"spec": {"podCIDRs": ["x"]}}), None).len(), 1);
    }

    #[test]
    fn external_id_is_immutable() {
        let old = json!({});
        let new = json!({"spec": {"externalID": "x"}});
        assert_eq!(
            validate(&new, Some(&old))[0].to_string(),
            "spec.externalID: Forbidden: may not be updated"
        );
        assert_eq!(validate(&new, Some(&new)), []);
    }
}
