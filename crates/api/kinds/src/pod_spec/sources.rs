//! Validation of volume sources that both pods and persistent volumes can use.

use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{list, text};
use kontiki_apimachinery::names::{self, range_error};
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

/// The error for an iSCSI volume for which [`is_iscsi_interface_too_long`] holds.
pub const ISCSI_INTERFACE_TOO_LONG: &str = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if \
                                  iscsi.initiatorName is specified.";
const HOST_PORT_PAIRS: &str = "must be a host:port pair or multiple pairs separated by commas";

/// Whether `volume:portal`, the name of the iSCSI interface that a custom initiator gets, is too
/// long.
pub fn is_iscsi_interface_too_long(volume: &str, portal: &str) -> bool {
    volume.len() + 1 + portal.len() > 64
}

/// Rejects a second source of the volume at `path`.
pub fn forbid_extra(errors: &mut Errors, path: &Path<'_>, field: &str) {
    // Upstream spells this path like the Go field.
    let field = if field == "cephfs" { "cephFS" } else { field };
    errors.forbidden(path.child(field), "may not specify more than 1 volume type");
}

/// Validates the source of type `field` of the volume at `volume`. Types that are not listed here
/// are validated elsewhere.
pub fn validate(errors: &mut Errors, volume: &Path<'_>, field: &str, source: &Value) {
    // Upstream reports this type under its former name.
    let path = &volume.child(if field == "gcePersistentDisk" { "persistentDisk" } else { field });
    let required = REQUIRED_FIELDS.iter().find(|(source_type, _)| *source_type == field);
    for name in required.map_or(&[][..], |(_, required)| required) {
        let is_empty = match &source[*name] {
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            _ => true,
        };
        if is_empty {
            errors.required(path.child(name), "");
        }
    }
    match field {
        "nfs" if !text(source, "/path").starts_with('/') => {
            errors.invalid(path.child("path"), text(source, "/path"), "must be an absolute path");
        }
        "gitRepo" => {
            let directory = text(source, "/directory");
            names::validate_local_descending_path(errors, path.child("directory"), directory);
        }
        "gcePersistentDisk" | "awsElasticBlockStore" => {
            validate_u8_range(errors, path, source, "partition");
        }
        "quobyte" => validate_quobyte(errors, path, source),
        "flocker" => validate_flocker(errors, path, source),
        "iscsi" => validate_iscsi(errors, path, source),
        "fc" => validate_fibre_channel(errors, path, source),
        "flexVolume" => validate_flex_options(errors, &path.child("options"), &source["options"]),
        "azureDisk" => validate_azure_disk(errors, path, source),
        "cinder" => require_in_secret_ref(errors, path, source, "name"),
        "storageos" => {
            let name = text(source, "/volumeName");
            let namespace = text(source, "/volumeNamespace");
            errors.check_required(path.child("volumeName"), name, names::dns1123_label);
            errors.check_if_set(path.child("volumeNamespace"), namespace, names::dns1123_label);
            require_in_secret_ref(errors, path, source, "name");
        }
        _ => {}
    }
}

/// Requires `field` in the source's `secretRef`, if it has one.
pub fn require_in_secret_ref(errors: &mut Errors, path: &Path<'_>, source: &Value, field: &str) {
    let reference = &source["secretRef"];
    if reference.is_object() && reference[field].as_str().is_none_or(str::is_empty) {
        errors.required(path.child("secretRef").child(field), "");
    }
}

fn validate_quobyte(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    let is_pair = |pair: &str| {
        pair.rsplit_once(':').is_some_and(|(host, _)| {
            !host.contains(':') || (host.starts_with('[') && host.ends_with(']'))
        })
    };
    let registry = text(source, "/registry");
    if registry.is_empty() {
        errors.required(path.child("registry"), HOST_PORT_PAIRS);
    } else if text(source, "/tenant").len() > 64 {
        let detail = "must be a UUID and may not exceed a length of 64 characters";
        errors.required(path.child("tenant"), detail);
    } else if !registry.split(',').all(is_pair) {
        errors.invalid(path.child("registry"), registry, HOST_PORT_PAIRS);
    }
}

fn validate_flex_options(errors: &mut Errors, path: &Path<'_>, options: &Value) {
    for (key, _) in options.as_object().into_iter().flatten() {
        let domain = key.split_once('/').map_or(key.as_str(), |(domain, _)| domain);
        let domain = format!(".{}", domain.to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            let detail = "kubernetes.io and k8s.io namespaces are reserved";
            errors.invalid(path.key(key), key.as_str(), detail);
        }
    }
}

fn validate_azure_disk(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    let caching = source["cachingMode"].as_str();
    let kind = source["kind"].as_str();
    errors.one_of_if_set(path.child("cachingMode"), caching, &["None", "ReadOnly", "ReadWrite"]);
    errors.one_of_if_set(path.child("kind"), kind, &["Dedicated", "Managed", "Shared"]);
    let (prefix, form) = match kind {
        None => return,
        Some("Managed") => (
            "/subscriptions/",
            "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}",
        ),
        Some(_) => (
            "https://",
            "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd",
        ),
    };
    let uri = text(source, "/diskURI");
    if !uri.starts_with(prefix) {
        errors.not_supported(path.child("diskURI"), uri, &[form]);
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
    let name = text(source, "/datasetName");
    let uuid = text(source, "/datasetUUID");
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
    if !iqn.is_empty() {
        validate_iscsi_name(errors, path.child("iqn"), iqn);
    }
    validate_u8_range(errors, path, source, "lun");
    let authenticates =
        ["chapAuthDiscovery", "chapAuthSession"].iter().any(|field| source[*field] == true);
    if authenticates && source["secretRef"].is_null() {
        errors.required(path.child("secretRef"), "");
    }
    if let Some(initiator) = source["initiatorName"].as_str() {
        // Upstream spells the field in lower case.
        validate_iscsi_name(errors, path.child("initiatorname"), initiator);
    }
}

/// Validates the name of a target or an initiator (RFC 3720 and RFC 3980).
fn validate_iscsi_name(errors: &mut Errors, path: Path<'_>, name: &str) {
    let is_identifier = |length: usize| {
        let id = name.get(4..).unwrap_or_default();
        id.len() == length && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    let is_valid = match name.get(..3) {
        Some("iqn") => is_qualified_iscsi_name(name),
        Some("eui") => is_identifier(16),
        Some("naa") => is_identifier(32),
        _ => {
            let detail = "must be valid format starting with iqn, eui, or naa";
            errors.invalid(path, name, detail);
            return;
        }
    };
    if !is_valid {
        errors.invalid(path, name, "must be valid format");
    }
}

/// Whether `name` has the form `iqn.2001-04.com.example:disk`.
fn is_qualified_iscsi_name(name: &str) -> bool {
    const PREFIX: &[u8] = b"iqn.0000-00.";
    let (authority, unique) = name.split_once(':').unwrap_or_default();
    let has_prefix = authority
        .bytes()
        .zip(PREFIX)
        .all(|(byte, expected)| byte == *expected || (*expected == b'0' && byte.is_ascii_digit()));
    has_prefix
        && authority.len() > PREFIX.len()
        && authority.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
        && !unique.is_empty()
        && !unique.contains(|c: char| ",;*&$|".contains(c) || c.is_ascii_whitespace())
}

fn validate_fibre_channel(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    let names = list(source, "/targetWWNs");
    let ids = list(source, "/wwids");
    let names_path = path.child("targetWWNs");
    match (names.is_empty(), ids.is_empty()) {
        (true, true) => {
            errors.required(names_path, "must specify either targetWWNs or wwids, but not both")
        }
        (false, false) => errors.invalid(
            names_path,
            names,
            "targetWWNs and wwids can not be specified simultaneously",
        ),
        _ => {}
    }
    if !names.is_empty() {
        if source["lun"].is_null() {
            let detail = "lun is required if targetWWNs is specified";
            errors.required(path.child("lun"), detail);
        }
        validate_u8_range(errors, path, source, "lun");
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
             "v.persistentDisk.partition: Invalid value: 256: must be between 0 and 255, inclusive"),
        ] {
            let mut errors = Errors::default();
            let path = Path::root("v");
            validate(&mut errors, &path, field, &source);
            assert_eq!(errors.0[0].to_string(), expected);
        }
        let mut errors = Errors::default();
        validate(&mut errors, &Path::root("v"), "emptyDir", &json!({}));
        assert_eq!(errors.0, []);
    }
}
