//! Validates the source of a persistent volume: there must be exactly one, with its required fields.

use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::text;
use kontiki_apimachinery::names;
use serde_json::Value;

use crate::pod_spec::{sources, volumes};

/// Sources in upstream's order.
const SOURCES: &[&str] = &[
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
];

const MAX_DRIVER_NAME_BYTES: usize = 63;
/// The Secret references of a CSI source.
const CSI_SECRETS: &[&str] = &[
    "controllerPublishSecretRef",
    "controllerExpandSecretRef",
    "nodePublishSecretRef",
    "nodeStageSecretRef",
    "nodeExpandSecretRef",
];

/// Extracts the volume source fields from a spec.
pub fn source_of(spec: &Value) -> Value {
    let fields = SOURCES
        .iter()
        .filter_map(|field| Some(((*field).to_owned(), spec.get(field)?.clone())));
    Value::Object(fields.collect())
}

pub fn validate(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let mut present = SOURCES.iter().filter(|field| spec[**field].is_object());
    let Some(field) = present.next() else {
        return errors.required(*path, "must specify a volume type");
    };
    validate_source(errors, &path.child(field), field, &spec[*field]);
    for extra in present {
        errors.forbidden(path.child(extra), "may not specify more than 1 volume type");
    }
    if spec["local"].is_object() && !spec["nodeAffinity"].is_object() {
        let detail = "Local volume requires node affinity";
        errors.required(path.child("nodeAffinity"), detail);
    }
}

fn validate_source(errors: &mut Errors, field_path: &Path<'_>, field: &str, source: &Value) {
    let path = text(source, "/path");
    match field {
        "hostPath" | "local" => {
            if path.is_empty() {
                errors.required(field_path.child("path"), "");
            }
            names::validate_no_backsteps(errors, field_path.child("path"), path);
            let path_type = source["type"].as_str();
            volumes::validate_host_path_type(errors, field_path.child("type"), path_type);
        }
        "csi" => validate_csi(errors, field_path, source),
        _ => sources::validate(errors, field_path, field, source),
    }
}

fn validate_csi(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    let driver = text(source, "/driver");
    let driver_path = path.child("driver");
    if driver.is_empty() {
        errors.required(driver_path, "");
    } else {
        if driver.len() > MAX_DRIVER_NAME_BYTES {
            errors.too_long(driver_path, MAX_DRIVER_NAME_BYTES);
        }
        let messages = names::dns1123_subdomain(&driver.to_lowercase());
        errors.invalid_each(driver_path, driver, messages);
    }
    if text(source, "/volumeHandle").is_empty() {
        errors.required(path.child("volumeHandle"), "");
    }
    for field in CSI_SECRETS
        .iter()
        .filter(|field| source[**field].is_object())
    {
        for part in ["name", "namespace"] {
            if source[*field][part].as_str().is_none_or(str::is_empty) {
                errors.required(path.child(field).child(part), "");
            }
        }
    }
}
