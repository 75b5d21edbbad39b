//! Validation of a PersistentVolume (upstream `ValidatePersistentVolumeSpec` and
//! `ValidatePersistentVolumeUpdate`).

use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::json::{diff, object_mut, semantic_eq};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::names;
use kontiki_apimachinery::pod::resources::parse;
use kontiki_apimachinery::volumes::is_btrfs_volume;
use serde_json::Value;

use super::sources;
use crate::core::persistent_volume_claim::{VOLUME_MODES, validate_access_modes};
use crate::deprecated_labels;
use crate::pod_spec::placement;
use crate::validation::{SPEC, decode_field, decode_new, deep_equal, validate_immutable};

const RECLAIM_POLICIES: &[&str] = &["Delete", "Recycle", "Retain"];

pub fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<PersistentVolumeSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    let modes_path = SPEC.child("accessModes");
    if spec.access_modes.or_empty().is_empty() {
        errors.required(modes_path, "");
    }
    validate_access_modes(&mut errors, modes_path, spec.access_modes.or_empty());
    validate_capacity(&mut errors, &spec);
    let policy = spec.persistent_volume_reclaim_policy.or_empty();
    let policy_path = SPEC.child("persistentVolumeReclaimPolicy");
    if !policy.is_empty() {
        errors.one_of_if_set(policy_path, Some(policy), RECLAIM_POLICIES);
    }
    if let Some(affinity) = &spec.node_affinity {
        let field_path = SPEC.child("nodeAffinity.required");
        match &affinity.required {
            Some(selector) => placement::validate_node_selector(&mut errors, &field_path, selector),
            None => errors.required(field_path, "must specify required node constraints"),
        }
    }
    sources::validate(&mut errors, &SPEC, &new["spec"], Meta::new(new).name());
    let is_root = |path: &str| {
        let mut parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
        path.starts_with('/') && parts.next().is_none()
    };
    let host_path = spec.host_path.as_ref();
    if policy == "Recycle" && host_path.is_some_and(|host| is_root(&host.path)) {
        let detail = "may not be 'recycle' for a hostPath mount of '/'";
        errors.forbidden(policy_path, detail);
    }
    validate_classes(&mut errors, &spec);
    let mode = spec.volume_mode.as_deref();
    errors.one_of_if_set(SPEC.child("volumeMode"), mode, VOLUME_MODES);
    if let Some(old) = old {
        validate_update(&mut errors, new, old);
    }
    errors.0
}

/// Validates the spec of a volume that only exists in a VolumeAttachment.
pub fn validate_inline(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    const CONTEXT: &str = "in the context of inline volumes";
    for field in ["claimRef", "capacity", "nodeAffinity", "storageClassName"] {
        if !spec[field].is_null() {
            errors.forbidden(path.child(field), format!("may not be specified {CONTEXT}"));
        }
    }
    if spec["csi"].is_null() {
        errors.required(path.child("csi"), format!("has to be specified {CONTEXT}"));
    }
    let modes: Vec<String> =
        decode_field(errors, path.child("accessModes"), &spec["accessModes"]).unwrap_or_default();
    if modes.is_empty() {
        errors.required(path.child("accessModes"), "");
    }
    validate_access_modes(errors, path.child("accessModes"), &modes);
    for (field, only, rule) in [
        ("persistentVolumeReclaimPolicy", "Retain", "may only be"),
        ("volumeMode", "Filesystem", "may not specify volumeMode other than"),
    ] {
        if spec[field].as_str().is_some_and(|value| value != only) {
            errors.forbidden(path.child(field), format!("{rule} {only} {CONTEXT}"));
        }
    }
    sources::validate(errors, path, spec, "");
}

fn validate_capacity(errors: &mut Errors, spec: &PersistentVolumeSpec) {
    let path = SPEC.child("capacity");
    let capacity = spec.capacity.clone().unwrap_or_default();
    if capacity.is_empty() {
        errors.required(path, "");
    }
    if !capacity.contains_key("storage") || capacity.len() > 1 {
        errors.not_supported(path, to_value(&capacity), &["storage"]);
    }
    for (name, amount) in &capacity {
        let Some(value) = parse(amount) else { continue };
        if value.sign() < 0 {
            let detail = "must be a valid resource quantity";
            errors.invalid(path.key(name), amount.0.as_str(), detail);
        }
        if value.sign() < 1 {
            let detail = "must be greater than zero";
            errors.invalid(path.key(name), amount.0.as_str(), detail);
        }
    }
}

fn validate_classes(errors: &mut Errors, spec: &PersistentVolumeSpec) {
    let class = spec.storage_class_name.or_empty();
    errors.check_if_set(SPEC.child("storageClassName"), class, names::dns1123_subdomain);
    let Some(class) = &spec.volume_attributes_class_name else {
        return;
    };
    let path = SPEC.child("volumeAttributesClassName");
    if class.is_empty() {
        errors.required(path, "an empty string is disallowed");
    } else {
        errors.check(path, class, names::dns1123_subdomain);
    }
    if spec.csi.is_none() {
        let detail = "has to be specified when using volumeAttributesClassName";
        errors.required(SPEC.child("csi"), detail);
    }
}

/// The source, the volume mode and the node affinity are immutable. The exception is a volume of
/// the class `standby`, which can switch to another of its copies.
fn validate_update(errors: &mut Errors, new: &Value, old: &Value) {
    let may_move = is_btrfs_volume(old) && is_btrfs_volume(new);
    let mut source = sources::source_of(&new["spec"]);
    let old_source = sources::source_of(&old["spec"]);
    // `controllerExpandSecretRef` may be set once.
    if source["csi"].is_object() && old_source["csi"]["controllerExpandSecretRef"].is_null() {
        object_mut(&mut source["csi"]).remove("controllerExpandSecretRef");
    }
    if !may_move && !deep_equal(&source, &old_source) {
        let detail = format!(
            "spec.persistentvolumesource is immutable after creation\n{}",
            diff(&old_source, &source)
        );
        errors.forbidden(SPEC.child("persistentvolumesource"), detail);
    }
    let new = &new["spec"];
    let old = &old["spec"];
    let path = Path::root("volumeMode");
    validate_immutable(errors, path, &new["volumeMode"], &old["volumeMode"]);
    if new["volumeAttributesClassName"].is_null() && !old["volumeAttributesClassName"].is_null() {
        let detail = "update from non-nil value to nil is forbidden";
        errors.forbidden(SPEC.child("volumeAttributesClassName"), detail);
    }
    let new = &new["nodeAffinity"];
    let old = &old["nodeAffinity"];
    if !may_move
        && !old.is_null()
        && !semantic_eq(&with_current_labels(old), &with_current_labels(new))
    {
        validate_immutable(errors, Path::root("nodeAffinity"), new, old);
    }
}

/// Replaces deprecated labels with their successors. An update may make this change to the
/// otherwise immutable node affinity.
fn with_current_labels(affinity: &Value) -> Value {
    match affinity {
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| (name.as_str(), with_current_labels(value))).collect()
        }
        Value::Array(items) => items.iter().map(with_current_labels).collect(),
        Value::String(label) => {
            let successor = deprecated_labels::successor(label);
            successor.map_or(label.as_str(), |(_, successor)| successor).into()
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::KIND;
    use super::*;
    use crate::testing::texts;

    fn volume() -> Value {
        let mut volume = json!({
            "metadata": {"name": "pv1"},
            "spec": {
                "capacity": {"storage": "5Gi"},
                "accessModes": ["ReadWriteOnce"],
                "hostPath": {"path": "/data"},
            },
        });
        KIND.default(&mut volume);
        volume
    }

    fn errors_for(new: &Value, old: Option<&Value>) -> Vec<String> {
        texts(&validate(new, old))
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        assert_eq!(errors_for(&volume(), None), [""; 0]);
        for (field, value, expected) in [
            ("accessModes", json!([]), "spec.accessModes: Required value"),
            ("capacity", json!({}), "spec.capacity: Required value"),
            ("capacity", json!({"storage": "1", "cpu": "1"}),
             "spec.capacity: Unsupported value: {\"cpu\":\"1\",\"storage\":\"1\"}: supported \
              values: \"storage\""),
            ("capacity", json!({"storage": "0"}), "spec.capacity[storage]: Invalid value: \"0\": must be greater than zero"),
            ("persistentVolumeReclaimPolicy", json!("Burn"),
             "spec.persistentVolumeReclaimPolicy: Unsupported value: \"Burn\": supported values: \
              \"Delete\", \"Recycle\", \"Retain\""),
            ("hostPath", json!(null), "spec: Required value: must specify a volume type"),
            ("hostPath", json!({"path": "/a/../b"}), "spec.hostPath.path: Invalid value: \"/a/../b\": must not contain '..'"),
            ("nfs", json!({"server": "s", "path": "/x"}), "spec.nfs: Forbidden: may not specify more than 1 volume type"),
            ("nodeAffinity", json!({}), "spec.nodeAffinity.required: Required value: must specify required node constraints"),
            ("volumeAttributesClassName", json!("gold"),
             "spec.csi: Required value: has to be specified when using volumeAttributesClassName"),
        ] {
            let mut object = volume();
            object["spec"][field] = value;
            assert_eq!(errors_for(&object, None)[0], expected);
        }
    }

    #[test]
    #[rustfmt::skip]
    fn sources_need_their_fields() {
        for (source, input, expected) in [
            ("local", json!({"path": "/mnt"}), "spec.nodeAffinity: Required value: Local volume requires node affinity"),
            ("nfs", json!({"server": "s"}), "spec.nfs.path: Required value"),
            ("nfs", json!({"server": "s", "path": "x"}), "spec.nfs.path: Invalid value: \"x\": must be an absolute path"),
            ("csi", json!({"volumeHandle": "h"}), "spec.csi.driver: Required value"),
            ("csi", json!({"driver": "d", "volumeHandle": "h", "nodePublishSecretRef": {"name": "s"}}),
             "spec.csi.nodePublishSecretRef.namespace: Required value"),
            ("iscsi", json!({"targetPortal": "p", "iqn": "iqn.2001-04.com.example:disk", "lun": 256}),
             "spec.iscsi.lun: Invalid value: 256: must be between 0 and 255, inclusive"),
        ] {
            let mut object = volume();
            object["spec"]["hostPath"] = json!(null);
            object["spec"][source] = input;
            assert_eq!(errors_for(&object, None)[0], expected);
        }
    }

    #[test]
    fn source_is_immutable_and_root_host_path_cannot_be_recycled() {
        let old = volume();
        let mut new = volume();
        new["spec"]["capacity"]["storage"] = json!("6Gi");
        assert_eq!(errors_for(&new, Some(&old)), [""; 0]);
        new["spec"]["hostPath"]["path"] = json!("/other");
        new["spec"]["volumeMode"] = json!("Block");
        assert_eq!(
            errors_for(&new, Some(&old)),
            [
                "spec.persistentvolumesource: Forbidden: spec.persistentvolumesource is immutable \
                 after creation\n  - hostPath.path: \"/data\"\n  + hostPath.path: \"/other\"\n",
                "volumeMode: Invalid value: \"Block\": field is immutable",
            ]
        );
        let mut new = volume();
        new["spec"]["hostPath"]["path"] = json!("/");
        new["spec"]["persistentVolumeReclaimPolicy"] = json!("Recycle");
        assert_eq!(
            errors_for(&new, None),
            ["spec.persistentVolumeReclaimPolicy: Forbidden: may not be 'recycle' for a hostPath \
                 mount of '/'"]
        );
    }
}
