//! PersistentVolume: defaults, create strategy, warnings and table columns.

mod sources;
mod validate;

use k8s_openapi::api::core::v1::{NodeSelectorTerm, PersistentVolume};
use kontiki_apimachinery::field_path::Path;
use kontiki_apimachinery::json::{
    child_mut, decode, default_if_empty, default_if_null, ensure_object, list, object_mut, text,
};
use kontiki_apimachinery::meta::Meta;
use kontiki_scheme::admission::{AdmissionContext, Denied};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use kontiki_scheme::table;
use serde_json::{Value, json};

pub(crate) use self::validate::validate_inline;
use super::persistent_volume_claim::{
    capacity_cell, class_cell, class_warning, modes_cell, phase_cell,
};
use crate::pod_spec::default_volumes;
use crate::pod_spec::warnings::{REMOVED_SOURCES, warn_node_selector_term};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "persistentvolume",
    short_names: &["pv"],
    namespaced: false,
    subresources: &[Subresource::Status],
    columns: COLUMNS,
    returns_deleted: true,
    hooks: Hooks {
        default,
        admit,
        prepare_create,
        validate: validate::validate,
        warnings,
        row,
        fields,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<PersistentVolume>()
});

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text("Capacity", "The size of the volume."),
    Column::text("Access Modes", "How the volume can be mounted."),
    Column::text("Reclaim Policy", "What happens to the volume when its claim is deleted."),
    Column::text("Status", "The phase of the volume."),
    Column::text("Claim", "The claim that the volume is bound to."),
    Column::text("StorageClass", "The volume's StorageClass."),
    Column::text("VolumeAttributesClass", "The volume's VolumeAttributesClass."),
    Column::text("Reason", "Why the volume is in its phase."),
    Column::AGE,
    Column::wide_text("VolumeMode", "Whether the volume is a file system or a device."),
];

/// The deprecated predecessor of `spec.mountOptions`.
const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";

fn default(object: &mut Value) {
    let fields = object_mut(object);
    default_if_empty(ensure_object(fields, "status"), "phase", "Pending");
    let spec = ensure_object(fields, "spec");
    default_if_empty(spec, "persistentVolumeReclaimPolicy", "Retain");
    default_if_null(spec, "volumeMode", "Filesystem");
    default_volumes::default_network_storage(spec);
    if let Some(host_path) = child_mut(spec, "hostPath") {
        default_if_null(host_path, "type", "");
    }
}

/// Sets `lastPhaseTransitionTime` on a status update, unless the client has sent a new value.
fn admit(
    new: &mut Value,
    old: Option<&Value>,
    admission: &AdmissionContext<'_>,
) -> Result<(), Denied> {
    const SINCE: &str = "/status/lastPhaseTransitionTime";
    if admission.subresource.is_none() {
        return Ok(());
    }
    let Some(old) = old else {
        return Ok(());
    };
    let sent = text(new, SINCE);
    let stored = text(old, SINCE);
    let is_same_phase = text(new, "/status/phase") == text(old, "/status/phase");
    let since = if is_same_phase { stored } else { admission.now };
    if (sent.is_empty() || sent == stored) && !since.is_empty() {
        ensure_object(object_mut(new), "status")
            .insert("lastPhaseTransitionTime".to_owned(), since.into());
    }
    Ok(())
}

fn prepare_create(object: &mut Value) {
    // The first phase begins at the creation timestamp, which is already set.
    let created = Meta::new(object).get("creationTimestamp").cloned();
    let mut status = json!({"phase": "Pending"});
    if let Some(created) = created {
        status["lastPhaseTransitionTime"] = created;
    }
    object_mut(object).insert("status".to_owned(), status);
}

fn warnings(new: &Value, _: Option<&Value>) -> Vec<String> {
    let mut warnings: Vec<String> = class_warning(new).into_iter().collect();
    if Meta::new(new).annotation(MOUNT_OPTIONS).is_some() {
        warnings.push(format!(
            "metadata.annotations[{MOUNT_OPTIONS}]: deprecated since v1.31; use \"mountOptions\" \
             attribute instead"
        ));
    }
    if text(new, "/spec/persistentVolumeReclaimPolicy") == "Recycle" {
        let warning = "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. \
                       Instead, the recommended approach is to use dynamic provisioning.";
        warnings.push(warning.to_owned());
    }
    let terms = new.pointer("/spec/nodeAffinity/required/nodeSelectorTerms");
    if let Ok(terms) = decode::<Vec<NodeSelectorTerm>>(terms) {
        for (path, term) in Path::root("spec.nodeAffinity.required.nodeSelectorTerms").items(&terms)
        {
            warn_node_selector_term(&mut warnings, &path, term);
        }
    }
    for (source, warning) in REMOVED_SOURCES {
        if new["spec"][source].is_object() {
            warnings.push(format!("spec.{source}: {warning}"));
        }
    }
    warnings
}

/// Makes local volumes selectable by `spec.nodeName`, like pods, so that a node can watch its own.
fn fields(volume: &Value) -> Vec<(&'static str, String)> {
    let node = kontiki_apimachinery::volumes::local_node(volume);
    node.map(|node| ("spec.nodeName", node.to_owned())).into_iter().collect()
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let claim = match object.pointer("/spec/claimRef") {
        Some(claim @ Value::Object(_)) => {
            format!("{}/{}", text(claim, "/namespace"), text(claim, "/name"))
        }
        _ => String::new(),
    };
    vec![
        capacity_cell(object, "/spec/capacity/storage").into(),
        modes_cell(list(object, "/spec/accessModes")).into(),
        table::text(object, "/spec/persistentVolumeReclaimPolicy", ""),
        phase_cell(object),
        claim.into(),
        class_cell(object),
        table::text(object, "/spec/volumeAttributesClassName", "<unset>"),
        table::text(object, "/status/reason", ""),
        table::text(object, "/spec/volumeMode", "<unset>"),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_volumes_are_pending() {
        let mut volume = json!({
            "metadata": {"name": "pv1", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"hostPath": {"path": "/data"}, "iscsi": {}},
            "status": {"phase": "Bound"},
        });
        KIND.default(&mut volume);
        KIND.prepare_create(&mut volume);
        assert_eq!(
            volume["spec"],
            json!({
                "hostPath": {"path": "/data", "type": ""},
                "iscsi": {"iscsiInterface": "default"},
                "persistentVolumeReclaimPolicy": "Retain",
                "volumeMode": "Filesystem",
            })
        );
        assert_eq!(
            volume["status"],
            json!({"phase": "Pending", "lastPhaseTransitionTime": "2026-01-01T00:00:00Z"})
        );
    }

    #[test]
    fn row_shows_the_claim() {
        let volume = json!({
            "metadata": {"name": "pv1", "deletionTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {
                "capacity": {"storage": "5Gi"}, "accessModes": ["ReadOnlyMany"],
                "persistentVolumeReclaimPolicy": "Delete",
                "claimRef": {"namespace": "default", "name": "data"},
            },
            "status": {"phase": "Bound"},
        });
        assert_eq!(
            KIND.row(&volume, 0)[1..8],
            ["5Gi", "ROX", "Delete", "Terminating", "default/data", "", "<unset>",]
        );
    }

    #[test]
    fn deprecated_features_produce_warnings() {
        let volume = json!({"spec": {"persistentVolumeReclaimPolicy": "Recycle", "rbd": {}}});
        let warnings = warnings(&volume, None);
        assert_eq!(warnings.len(), 2);
        assert_eq!(warnings[1], "spec.rbd: deprecated in v1.28, non-functional in v1.31+");
    }

    #[test]
    fn change_of_phase_is_timed() {
        let objects = crate::testing::FakeObjects::new(Vec::new());
        let mut admission = objects.admission();
        admission.subresource = Some(Subresource::Status);
        let before = "2020-01-01T00:00:00Z";
        let old = json!({"status": {"phase": "Pending", "lastPhaseTransitionTime": before}});
        for (phase, since) in [("Pending", before), ("Available", admission.now)] {
            let mut new = json!({"status": {"phase": phase}});
            admit(&mut new, Some(&old), &admission).unwrap();
            assert_eq!(new["status"]["lastPhaseTransitionTime"], since);
        }
    }
}
