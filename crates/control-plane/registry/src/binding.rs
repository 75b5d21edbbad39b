//! Binds a pod to a node (the `pods/binding` subresource).
//!
//! Thousands of pods may be bound in a second, so only the members that change are decoded. The
//! others are copied as text.

use std::collections::BTreeMap;

use kontiki_apimachinery::field_error::invalid_status;
use kontiki_apimachinery::json::text;
use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_apimachinery::selector::Lookup as _;
use kontiki_base::resources;
use kontiki_base::status::{Details, Reason, Status};
use kontiki_kinds::core::node::TOPOLOGY_LABELS;
use kontiki_kinds::core::pod;
use kontiki_state::{JsonMembers, Object, Snapshot};
use serde_json::{Value, json};

use crate::encoding::{Encoded, json_of};
use crate::errors::{MODIFIED, conflict, malformed};
use crate::registry::Registry;

impl Registry {
    /// Validates an admitted Binding, and applies it to the pod. Like upstream's, a binding gets no
    /// managed fields.
    pub fn bind(&self, stored: &Object, binding: &Value) -> Result<Encoded, Status> {
        validate_binding(&stored.key.name, binding)?;
        check_bindable(stored, Meta::new(binding))?;
        validate_annotations(stored, Meta::new(binding))?;
        let node = text(binding, "/target/name");
        let bytes = stored.bytes();
        let mut header = stored.header.clone();
        let mut members =
            JsonMembers::parse_nested(&bytes, &["metadata", "spec"]).map_err(malformed)?;

        let mut gates = Value::Null;
        let set_node = |spec: &mut JsonMembers<'_>| {
            gates = spec.value("schedulingGates")?;
            spec.set("nodeName", node)
        };
        members.edit("spec", set_node).map_err(malformed)?;
        if gates.as_array().is_some_and(|gates| !gates.is_empty()) {
            let name = &stored.key.name;
            return Err(binding_conflict(
                name,
                &format!("pod {name} has non-empty .spec.schedulingGates"),
            ));
        }
        header.set_field("spec.nodeName", node);

        let mut partial = json!({});
        partial["status"] = members.value("status").map_err(malformed)?;
        if let Some(status) = partial["status"].as_object_mut() {
            status.remove("nominatedNodeName");
        }
        header.set_field("status.nominatedNodeName", "");
        // Without `observedGeneration`, which the node adds later, as upstream's kubelet does.
        set_pod_condition(
            &mut partial,
            json!({"type": "PodScheduled", "status": "True"}),
            &self.timestamp(),
        );
        members.set_text("status", json_of(&partial["status"]));

        for field in ["annotations", "labels"] {
            if let Some(entries) = binding["metadata"][field].as_object() {
                let merge = |map: &mut JsonMembers<'_>| {
                    entries.iter().try_for_each(|(key, value)| map.set(key, value))
                };
                members
                    .edit("metadata", |metadata| metadata.edit(field, merge))
                    .map_err(malformed)?;
            }
        }
        let added = Meta::new(binding).labels().map(|(key, value)| (key.into(), value.into()));
        let labels: BTreeMap<_, _> = header.labels.iter().cloned().chain(added).collect();
        header.labels = labels.into_iter().collect();
        Encoded::new(stored.key.clone(), header, members.bytes().map_err(malformed)?)
    }
}

/// Validates a Binding by itself, for callers that must do so before they look up the pod.
pub fn validate_binding(name: &str, binding: &Value) -> Result<(), Status> {
    match pod::validate_binding(binding).as_slice() {
        [] => Ok(()),
        errors => Err(invalid_status("", "Binding", name, errors)),
    }
}

/// A binding may only add the annotations that an update of the pod could add.
fn validate_annotations(stored: &Object, binding: Meta<'_>) -> Result<(), Status> {
    if binding.annotations().next().is_none() {
        return Ok(());
    }
    let old = stored.value();
    let mut new = old.clone();
    for (key, value) in binding.annotations() {
        new["metadata"]["annotations"][key] = value.into();
    }
    match crate::validation::update_errors(&pod::KIND, None, &new, &old).as_slice() {
        [] => Ok(()),
        errors => Err(invalid_status("", "Binding", &stored.key.name, errors)),
    }
}

fn check_bindable(stored: &Object, binding: Meta<'_>) -> Result<(), Status> {
    let name = &stored.key.name;
    let uid = &*stored.header.uid;
    let node = stored.header.field("spec.nodeName").unwrap_or_default();
    let reason = if !binding.uid().is_empty() && binding.uid() != uid {
        format!(
            "Precondition failed: UID in precondition: {}, UID in object meta: {uid}",
            binding.uid()
        )
    } else if !binding.resource_version().is_empty()
        && binding.resource_version() != stored.revision.to_string()
    {
        return Err(conflict(&pod::KIND, name, MODIFIED));
    } else if stored.header.deleting {
        format!("pod {name} is being deleted, cannot be assigned to a host")
    } else if !node.is_empty() {
        format!("pod {name} is already assigned to node \"{node}\"")
    } else {
        return Ok(());
    };
    Err(binding_conflict(name, &reason))
}

fn binding_conflict(name: &str, reason: &str) -> Status {
    let message = format!("Operation cannot be fulfilled on pods/binding \"{name}\": {reason}");
    Status::new(Reason::Conflict, message).with_details(Details {
        name: name.to_owned(),
        kind: "pods/binding".into(),
        ..Details::default()
    })
}

/// Copies the zone and region labels of a node to a Binding or pod that names it (upstream's plugin
/// `PodTopologyLabels`).
pub fn copy_topology_labels(snapshot: &Snapshot, object: &mut Value) {
    let node = match text(object, "/kind") {
        "Binding" if object["target"]["kind"] == "Node" => text(object, "/target/name"),
        _ => text(object, "/spec/nodeName"),
    };
    let Some(node) = snapshot.find(resources::NODES, "", node) else {
        return;
    };
    for key in TOPOLOGY_LABELS {
        if let Some(value) = node.header.labels.lookup(key) {
            metadata_mut(object).entry("labels").or_insert_with(|| json!({}))[key] = value.into();
        }
    }
}

/// Adds or replaces a condition of a pod. Its `lastTransitionTime` becomes `now` only if its status
/// changes.
pub fn set_pod_condition(pod: &mut Value, mut condition: Value, now: &str) {
    condition["lastTransitionTime"] = now.into();
    condition["lastProbeTime"] = Value::Null;
    if let Some(generation) = pod.pointer("/metadata/generation") {
        condition["observedGeneration"] = generation.clone();
    }
    let Some(conditions) = pod["status"]["conditions"].as_array_mut() else {
        pod["status"]["conditions"] = vec![condition].into();
        return;
    };
    match conditions.iter_mut().find(|old| old["type"] == condition["type"]) {
        Some(old) => {
            if old["status"] == condition["status"] {
                condition["lastTransitionTime"] = old["lastTransitionTime"].take();
            }
            *old = condition;
        }
        None => conditions.push(condition),
    }
}
