//! Defaults of volumes: file modes, types, and the volume source if none is specified.

use kontiki_apimachinery::json::{
    Fields, child_mut, default_if_empty, default_if_null, ensure_object, is_unset, items_mut,
};
use kontiki_apimachinery::pod::image::pull_policy;
use serde_json::{Value, json};

/// File mode 0644, upstream's default for projected files.
const DEFAULT_MODE: i64 = 0o644;

pub fn default_volume(volume: &mut Fields) {
    if volume.iter().all(|(key, value)| key == "name" || value.is_null()) {
        volume.insert("emptyDir".to_owned(), json!({}));
    }
    for source in ["secret", "configMap", "downwardAPI", "projected"] {
        if let Some(source) = child_mut(volume, source) {
            default_if_null(source, "defaultMode", DEFAULT_MODE);
        }
    }
    if let Some(downward) = child_mut(volume, "downwardAPI") {
        items_mut(downward, "items").for_each(default_downward_item);
    }
    if let Some(projected) = child_mut(volume, "projected") {
        items_mut(projected, "sources").for_each(default_projection);
    }
    if let Some(host_path) = child_mut(volume, "hostPath") {
        default_if_null(host_path, "type", "");
    }
    if let Some(image) = child_mut(volume, "image")
        && is_unset(image, "pullPolicy")
    {
        let reference = image.get("reference").and_then(Value::as_str).unwrap_or_default();
        let policy = pull_policy(reference);
        image.insert("pullPolicy".to_owned(), policy.into());
    }
    if let Some(ephemeral) = child_mut(volume, "ephemeral")
        && let Some(template) = child_mut(ephemeral, "volumeClaimTemplate")
    {
        // Go clients always serialize `metadata`, even when it is empty.
        ensure_object(template, "metadata");
        if let Some(spec) = child_mut(template, "spec") {
            default_if_null(spec, "volumeMode", "Filesystem");
        }
    }
    default_network_storage(volume);
}

fn default_projection(source: &mut Fields) {
    if let Some(token) = child_mut(source, "serviceAccountToken") {
        default_if_null(token, "expirationSeconds", 3600);
    }
    if let Some(downward) = child_mut(source, "downwardAPI") {
        items_mut(downward, "items").for_each(default_downward_item);
    }
    if let Some(certificate) = child_mut(source, "podCertificate") {
        default_if_null(certificate, "maxExpirationSeconds", 86_400);
    }
}

/// Also applies to the `valueFrom` of an environment variable.
pub(super) fn default_downward_item(item: &mut Fields) {
    if let Some(reference) = child_mut(item, "fieldRef") {
        default_if_empty(reference, "apiVersion", "v1");
    }
    if let Some(reference) = child_mut(item, "resourceFieldRef") {
        default_if_null(reference, "divisor", "0");
    }
}

/// Sets the defaults of network storage sources, in a pod's volume or a PersistentVolume.
pub fn default_network_storage(volume: &mut Fields) {
    if let Some(iscsi) = child_mut(volume, "iscsi") {
        default_if_empty(iscsi, "iscsiInterface", "default");
    }
    if let Some(rbd) = child_mut(volume, "rbd") {
        default_if_empty(rbd, "pool", "rbd");
        default_if_empty(rbd, "user", "admin");
        default_if_empty(rbd, "keyring", "/etc/ceph/keyring");
    }
    if let Some(azure) = child_mut(volume, "azureDisk") {
        default_if_null(azure, "cachingMode", "ReadWrite");
        default_if_null(azure, "kind", "Shared");
        default_if_null(azure, "fsType", "ext4");
        default_if_null(azure, "readOnly", false);
    }
    if let Some(scale_io) = child_mut(volume, "scaleIO") {
        default_if_empty(scale_io, "storageMode", "ThinProvisioned");
        default_if_empty(scale_io, "fsType", "xfs");
    }
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::json::object_mut;

    use super::*;

    #[test]
    #[rustfmt::skip]
    fn sources_get_default_modes_and_types() {
        for (input, expected) in [
            (json!({"name": "v"}), json!({"name": "v", "emptyDir": {}})),
            (json!({"name": "v", "secret": {"secretName": "s"}}),
             json!({"name": "v", "secret": {"secretName": "s", "defaultMode": 420}})),
            (json!({"name": "v", "hostPath": {"path": "/x"}}), json!({"name": "v", "hostPath": {"path": "/x", "type": ""}})),
            (json!({"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}}),
             json!({"name": "v", "projected": {"defaultMode": 420, "sources": [
                 {"serviceAccountToken": {"path": "t", "expirationSeconds": 3600}},
             ]}})),
        ] {
            let mut value = input;
            default_volume(object_mut(&mut value));
            assert_eq!(value, expected);
        }
    }
}
