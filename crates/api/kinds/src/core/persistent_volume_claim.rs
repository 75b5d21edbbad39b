//! PersistentVolumeClaim: defaults, admission, create and update strategy, and table columns.

mod validate;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec};
use kontiki_apimachinery::json::{
    Fields, decode, default_if_empty, default_if_null, ensure_object, list, object_mut, text,
};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::volumes::CLASS_ANNOTATION;
use kontiki_scheme::admission::{AdmissionContext, Denied};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use kontiki_scheme::table;
use serde_json::{Value, json};
pub(crate) use validate::{VOLUME_MODES, validate_access_modes, validate_spec};

use crate::pod_spec::warnings;
use crate::storage::storage_class;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "persistentvolumeclaim",
    short_names: &["pvc"],
    subresources: &[Subresource::Status],
    columns: COLUMNS,
    returns_deleted: true,
    hooks: Hooks {
        default: |object| set_defaults(object_mut(object)),
        admit,
        prepare_create,
        prepare_update: |new, old| sync_data_sources(new, Some(old)),
        prepare_status: |new, _| crate::disabled::remove_from(new, &["status", "healthStatus"]),
        validate: validate::validate,
        validate_status: validate::validate_status,
        warnings,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<PersistentVolumeClaim>()
});

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text("Status", "The phase of the claim."),
    Column::text("Volume", "The volume that the claim is bound to."),
    Column::text("Capacity", "The size of the bound volume."),
    Column::text("Access Modes", "How the bound volume can be mounted."),
    Column::text("StorageClass", "The requested StorageClass."),
    Column::text("VolumeAttributesClass", "The requested VolumeAttributesClass."),
    Column::AGE,
    Column::wide_text("VolumeMode", "Whether the volume is a file system or a device."),
];

/// Sets the defaults of a claim, or of a StatefulSet's claim template.
pub fn set_defaults(claim: &mut Fields) {
    default_if_empty(ensure_object(claim, "status"), "phase", "Pending");
    default_if_null(ensure_object(claim, "spec"), "volumeMode", "Filesystem");
}

/// Assigns the default StorageClass to a new claim that specifies none (upstream plugin
/// `DefaultStorageClass`).
fn admit(
    claim: &mut Value,
    old: Option<&Value>,
    admission: &AdmissionContext<'_>,
) -> Result<(), Denied> {
    let has_no_class = claim.pointer("/spec/storageClassName").is_none_or(Value::is_null)
        && Meta::new(claim).annotation(CLASS_ANNOTATION).is_none();
    if old.is_some() || admission.subresource.is_some() || !has_no_class {
        return Ok(());
    }
    if let Some(class) = storage_class::default_class(admission.objects) {
        let name = Meta::new(&class).name().to_owned();
        ensure_object(object_mut(claim), "spec").insert("storageClassName".to_owned(), name.into());
    }
    Ok(())
}

/// Denies an expansion unless the claim is bound and its class allows it (upstream plugin
/// `PersistentVolumeClaimResize`).
pub fn admit_resize(
    claim: &Value,
    old: &Value,
    get_class: impl FnOnce(&str) -> Option<Arc<Value>>,
) -> Result<(), Denied> {
    let size =
        |claim: &Value| text(claim, "/spec/resources/requests/storage").parse::<Quantity>().ok();
    // Validation rejects a missing or malformed size. An old one counts as smaller than any other.
    if size(claim) <= size(old) {
        return Ok(());
    }
    if text(old, "/status/phase") != "Bound" {
        let message = "Only bound persistent volume claims can be expanded";
        return Err(Denied(message.to_owned()));
    }
    let class = class_of(claim);
    let allows_expansion =
        get_class(class).is_some_and(|class| class["allowVolumeExpansion"] == true);
    if class != class_of(old) || !allows_expansion {
        let message = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must \
                   support resize";
        return Err(Denied(message.to_owned()));
    }
    Ok(())
}

fn class_of(claim: &Value) -> &str {
    let annotated = Meta::new(claim).annotation(CLASS_ANNOTATION);
    annotated.unwrap_or_else(|| text(claim, "/spec/storageClassName"))
}

fn prepare_create(object: &mut Value) {
    object_mut(object).insert("status".to_owned(), json!({"phase": "Pending"}));
    sync_data_sources(object, None);
}

/// Whether a `dataSource` is of a kind that clients from before `dataSourceRef` could name.
fn is_legacy_source(source: &Value) -> bool {
    matches!(
        (text(source, "/apiGroup"), text(source, "/kind")),
        ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
    )
}

/// Drops unsupported sources, and keeps `dataSource` and `dataSourceRef` in sync.
fn sync_data_sources(new: &mut Value, old: Option<&Value>) {
    let is_set = |value: Option<&Value>| value.is_some_and(|value| !value.is_null());
    let had = |field: &str| old.is_some_and(|old| !old["spec"][field].is_null());
    let spec = ensure_object(object_mut(new), "spec");
    let is_cross_namespace =
        spec.get("dataSourceRef").is_some_and(|source| !text(source, "/namespace").is_empty());
    // Cross-namespace sources are behind a feature gate that is off by default.
    if is_cross_namespace && !had("dataSourceRef") {
        spec.remove("dataSourceRef");
    }
    // Old clients expect a `dataSource` of any other kind to be dropped. Such sources belong in
    // `dataSourceRef`.
    let uses_sources =
        is_set(spec.get("dataSourceRef")) || had("dataSource") || had("dataSourceRef");
    if !uses_sources && !spec.get("dataSource").is_some_and(is_legacy_source) {
        spec.remove("dataSource");
    }
    // An update does not add `dataSourceRef` to a claim that was stored without it.
    if old.is_some() && !had("dataSourceRef") {
        return;
    }
    match (is_set(spec.get("dataSource")), is_set(spec.get("dataSourceRef"))) {
        (true, false) => {
            let source = spec["dataSource"].clone();
            spec.insert("dataSourceRef".to_owned(), source);
        }
        (false, true) if !is_cross_namespace => {
            let source = spec["dataSourceRef"].clone();
            spec.insert("dataSource".to_owned(), source);
        }
        _ => {}
    }
}

fn warnings(new: &Value, _: Option<&Value>) -> Vec<String> {
    let mut messages: Vec<String> = class_warning(new).into_iter().collect();
    if let Ok(spec) = decode::<PersistentVolumeClaimSpec>(new.get("spec")) {
        messages.extend(warnings::fractional_storage("spec", Some(&spec)));
    }
    messages
}

/// Warns about the deprecated storage class annotation.
pub(crate) fn class_warning(object: &Value) -> Option<String> {
    Meta::new(object).annotation(CLASS_ANNOTATION)?;
    Some(format!(
        "metadata.annotations[{CLASS_ANNOTATION}]: deprecated since v1.8; use \"storageClassName\" \
         attribute instead"
    ))
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let volume = text(object, "/spec/volumeName");
    let mut capacity = String::new();
    let mut modes = String::new();
    if !volume.is_empty() {
        capacity = capacity_cell(object, "/status/capacity/storage");
        modes = modes_cell(list(object, "/status/accessModes"));
    }
    vec![
        phase_cell(object),
        volume.into(),
        capacity.into(),
        modes.into(),
        class_cell(object),
        table::text(object, "/spec/volumeAttributesClassName", "<unset>"),
        table::text(object, "/spec/volumeMode", "<unset>"),
    ]
}

/// The phase, or `Terminating` while the object is being deleted.
pub(crate) fn phase_cell(object: &Value) -> Value {
    if Meta::new(object).is_deleting() {
        "Terminating".into()
    } else {
        table::text(object, "/status/phase", "")
    }
}

pub(crate) fn capacity_cell(object: &Value, pointer: &str) -> String {
    let amount = text(object, pointer);
    if amount.is_empty() { "0" } else { amount }.to_owned()
}

/// The storage class of a claim or volume. The annotation takes precedence.
pub(crate) fn class_cell(object: &Value) -> Value {
    match Meta::new(object).annotation(CLASS_ANNOTATION) {
        Some(class) => class.into(),
        None => table::text(object, "/spec/storageClassName", ""),
    }
}

/// Access modes as tables show them: `RWO,ROX`.
pub(crate) fn modes_cell(modes: &[Value]) -> String {
    let short = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    short
        .iter()
        .filter(|(mode, _)| modes.iter().any(|specified| specified == mode))
        .map(|(_, short)| *short)
        .collect::<Vec<_>>()
        .join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expansion_requires_a_bound_claim_and_an_expandable_class() {
        let get_class = |name: &str| match name {
            "grows" => Some(Arc::new(json!({"allowVolumeExpansion": true}))),
            "stays" => Some(Arc::new(json!({"allowVolumeExpansion": false}))),
            _ => None,
        };
        let claim = |class: &str, size: &str, phase: &str| {
            json!({"spec": {"storageClassName": class, "resources": {"requests": {"storage": size}}},
                "status": {"phase": phase}})
        };
        let unsupported = "only dynamically provisioned pvc can be resized and the storageclass that provisions the \
                           pvc must support resize";
        for (class, size, phase, expected) in [
            ("grows", "2Gi", "Bound", ""),
            ("grows", "1Gi", "Pending", ""),
            ("stays", "500Mi", "Bound", ""),
            ("grows", "2Gi", "Pending", "Only bound persistent volume claims can be expanded"),
            ("stays", "2Gi", "Bound", unsupported),
            ("none", "2Gi", "Bound", unsupported),
            ("", "2Gi", "Bound", unsupported),
        ] {
            let old = claim(class, "1Gi", phase);
            let new = claim(class, size, phase);
            let message = admit_resize(&new, &old, get_class)
                .map_or_else(|denied| denied.0, |()| String::new());
            assert_eq!(message, expected, "{class} {size} {phase}");
        }
    }

    #[test]
    fn new_claim_is_pending_and_data_sources_are_synced() {
        let mut claim = json!({
            "metadata": {"name": "data"},
            "spec": {"dataSource": {"kind": "PersistentVolumeClaim", "name": "other"}},
            "status": {"phase": "Bound", "capacity": {"storage": "1Gi"}},
        });
        KIND.default(&mut claim);
        KIND.prepare_create(&mut claim);
        assert_eq!(claim["status"], json!({"phase": "Pending"}));
        assert_eq!(claim["spec"]["volumeMode"], "Filesystem");
        assert_eq!(claim["spec"]["dataSourceRef"], claim["spec"]["dataSource"]);
        let mut claim = json!({"spec": {"dataSource": {"kind": "Odd", "name": "x"}}});
        KIND.prepare_create(&mut claim);
        assert_eq!(claim["spec"], json!({}));
    }

    #[test]
    fn row_shows_the_bound_volume() {
        let mut claim = json!({
            "metadata": {"name": "data"},
            "spec": {"storageClassName": "fast", "volumeMode": "Block"},
            "status": {"phase": "Pending", "accessModes": ["ReadWriteMany", "ReadWriteOnce"],
                "capacity": {"storage": "5Gi"}},
        });
        assert_eq!(KIND.row(&claim, 0)[1..7], ["Pending", "", "", "", "fast", "<unset>"]);
        claim["spec"]["volumeName"] = json!("pv1");
        assert_eq!(KIND.row(&claim, 0)[2..5], ["pv1", "5Gi", "RWO,RWX"]);
    }

    #[test]
    fn fractional_bytes_and_class_annotation_produce_warnings() {
        let claim = json!({"metadata": {"annotations": {CLASS_ANNOTATION: "x"}},
            "spec": {"resources": {"requests": {"storage": "500m"}}}});
        assert_eq!(
            warnings(&claim, None),
            [
                "metadata.annotations[volume.beta.kubernetes.io/storage-class]: deprecated since v1.8; \
                 use \"storageClassName\" attribute instead",
                "spec.resources.requests[storage]: fractional byte value \"500m\" is invalid, must be an \
                 integer",
            ]
        );
    }
}
