//! Validation of volume sources that both pods and persistent volumes can use: their required fields.

use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{list, text};
use kontiki_apimachinery::names::range_error;
use serde_json::Value;

/// The required fields of each source type.
const REQUIRED_FIELDS: &[(&str, &[&str])] = &[
    ("gcePersistentDisk", &["pdName"]),
    ("awsElasticBlockStore", &["volumeID"]),
    ("gitRepo", &["repository"]),
    ("glusterfs", &["endpoints", "path"]),
    ("nfs", &["server", "path"]),
    ("rbd", &["monitors", "image"]),
    ("quobyte", &["volume"]),
    ("cephfs", &["monitors"]),
    ("iscsi", &["targetPortal", "iqn"]),
    ("cinder", &["volumeID"]),
    ("flexVolume", &["driver"]),
    ("azureFile", &["secretName", "shareName"]),
    ("vsphereVolume", &["volumePath"]),
    ("photonPersistentDisk", &["pdID"]),
    ("portworxVolume", &["volumeID"]),
    ("azureDisk", &["diskName", "diskURI"]),
    ("scaleIO", &["gateway", "system", "volumeName"]),
];

/// Whether [`validate`] has checks for the source type `field`.
pub fn has_rules(field: &str) -> bool {
    matches!(field, "fc" | "flocker")
        || REQUIRED_FIELDS
            .iter()
            .any(|(source_type, _)| *source_type == field)
}

/// Validates the source at `path`, whose type is `field`. Types that are not listed here are validated elsewhere.
pub fn validate(errors: &mut Errors, field_path: &Path<'_>, field: &str, source: &Value) {
    let required = REQUIRED_FIELDS
        .iter()
        .find(|(source_type, _)| *source_type == field);
    for name in required.map_or(&[][..], |(_, required)| required) {
        let is_empty = match &source[*name] {
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            _ => true,
        };
        if is_empty {
            errors.required(field_path.child(name), "");
        }
    }
    match field {
        "nfs" => {
            let path = text(source, "/path");
            if !path.is_empty() && !path.starts_with('/') {
                errors.invalid(field_path.child("path"), path, "must be an absolute path");
            }
        }
        "gcePersistentDisk" | "awsElasticBlockStore" => {
            validate_u8_range(errors, field_path, source, "partition")
        }
        "quobyte" if text(source, "/registry").is_empty() => {
            let detail = "must be a host:port pair or multiple pairs separated by commas";
            errors.required(field_path.child("registry"), detail);
        }
        "flocker" => validate_flocker(errors, field_path, source),
        "iscsi" => validate_iscsi(errors, field_path, source),
        "fc" => validate_fibre_channel(errors, field_path, source),
        _ => {}
    }
}

/// Requires `field` to be between 0 and 255.
fn validate_u8_range(errors: &mut Errors, path: &Path<'_>, source: &Value, field: &str) {
    let number = source[field].as_i64().unwrap_or_default();
    if !(0..=255).contains(&number) {
        errors.invalid(path.child(field), number, range_error(0, 255));
    }
}

fn validate_flocker(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    let (name, uuid) = (text(source, "/datasetName"), text(source, "/datasetUUID"));
    match (name.is_empty(), uuid.is_empty()) {
        (true, true) => errors.required(*path, "one of datasetName and datasetUUID is required"),
        (false, false) => {
            let detail = "datasetName and datasetUUID can not be specified simultaneously";
            errors.invalid(*path, "resource", detail);
        }
        _ => {}
    }
    if name.contains('/') {
        errors.invalid(path.child("datasetName"), name, "must not contain '/'");
    }
}

fn validate_iscsi(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    let iqn = text(source, "/iqn");
    if !iqn.is_empty()
        && !["iqn", "eui", "naa"]
            .iter()
            .any(|form| iqn.starts_with(form))
    {
        let detail = "must be valid format starting with iqn, eui, or naa";
        errors.invalid(path.child("iqn"), iqn, detail);
    }
    validate_u8_range(errors, path, source, "lun");
    let authenticates = ["chapAuthDiscovery", "chapAuthSession"]
        .iter()
        .any(|field| source[*field] == true);
    if authenticates && source["secretRef"].is_null() {
        errors.required(path.child("secretRef"), "");
    }
}

fn validate_fibre_channel(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    let (names, ids) = (list(source, "/targetWWNs"), list(source, "/wwids"));
    let names_path = path.child("targetWWNs");
    match (names.is_empty(), ids.is_empty()) {
        (true, true) => errors.required(
            names_path,
            "must specify either targetWWNs or wwids, but not both",
        ),
        (false, false) => errors.invalid(
            names_path,
            names,
            "targetWWNs and wwids can not be specified simultaneously",
        ),
        (false, true) if source["lun"].is_null() => {
            let detail = "lun is required if targetWWNs is specified";
            errors.required(path.child("lun"), detail);
        }
        (false, true) => validate_u8_range(errors, path, source, "lun"),
        (true, false) => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    #[rustfmt::skip]
    fn each_source_needs_its_fields() {
        for (field, source, expected) in [
            ("rbd", json!({"monitors": []}), "v.rbd.monitors: Required value"),
            ("fc", json!({"targetWWNs": ["x"]}), "v.fc.lun: Required value: lun is required if targetWWNs is specified"),
            ("flocker", json!({}), "v.flocker: Required value: one of datasetName and datasetUUID is required"),
            ("iscsi", json!({"targetPortal": "p", "iqn": "x"}),
             "v.iscsi.iqn: Invalid value: \"x\": must be valid format starting with iqn, eui, or naa"),
            ("gcePersistentDisk", json!({"pdName": "d", "partition": 256}),
             "v.gcePersistentDisk.partition: Invalid value: 256: must be between 0 and 255, inclusive"),
        ] {
            let mut errors = Errors::default();
            let path = Path::root("v");
            validate(&mut errors, &path.child(field), field, &source);
            assert_eq!(errors.0[0].to_string(), expected);
        }
        let mut errors = Errors::default();
        validate(&mut errors, &Path::root("v"), "emptyDir", &json!({}));
        assert_eq!(errors.0, []);
    }
}
