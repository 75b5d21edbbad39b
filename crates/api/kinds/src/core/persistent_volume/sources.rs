//! Validates the source of a persistent volume: there must be exactly one, with its required
//! fields.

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

/// The Secret references of a CSI source that upstream validates: all but `nodeStageSecretRef`.
const CSI_SECRETS: &[&str] = &[
    "controllerPublishSecretRef",
    "controllerExpandSecretRef",
    "nodePublishSecretRef",
    "nodeExpandSecretRef",
];

/// Extracts the volume source fields from a spec.
pub fn source_of(spec: &Value) -> Value {
    let fields =
        SOURCES.iter().filter_map(|field| Some(((*field).to_owned(), spec.get(field)?.clone())));
    Value::Object(fields.collect())
}

/// Validates the source in the spec of the volume `name`.
pub fn validate(errors: &mut Errors, path: &Path<'_>, spec: &Value, name: &str) {
    let mut present = SOURCES.iter().filter(|field| spec[**field].is_object());
    let Some(field) = present.next() else {
        errors.required(*path, "must specify a volume type");
        return;
    };
    validate_source(errors, path, field, &spec[*field], name);
    for extra in present {
        sources::forbid_extra(errors, path, extra);
    }
    if *field == "local" && !spec["nodeAffinity"].is_object() {
        let detail = "Local volume requires node affinity";
        errors.required(path.child("nodeAffinity"), detail);
    }
}

fn validate_source(errors: &mut Errors, spec: &Path<'_>, field: &str, source: &Value, name: &str) {
    sources::validate(errors, spec, field, source);
    let field_path = &spec.child(field);
    match field {
        "hostPath" | "local" => match text(source, "/path") {
            "" => errors.required(field_path.child("path"), ""),
            path => {
                names::validate_no_backsteps(errors, field_path.child("path"), path);
                let path_type = source["type"].as_str();
                volumes::validate_host_path_type(errors, field_path.child("type"), path_type);
            }
        },
        "csi" => validate_csi(errors, field_path, source),
        "cinder" | "storageos" => {
            sources::require_in_secret_ref(errors, field_path, source, "namespace")
        }
        "iscsi" => {
            sources::require_in_secret_ref(errors, field_path, source, "name");
            let portal = text(source, "/targetPortal");
            if source["initiatorName"].is_string()
                && sources::is_iscsi_interface_too_long(name, portal)
            {
                errors.invalid(
                    field_path.child("targetportal"),
                    portal,
                    sources::ISCSI_INTERFACE_TOO_LONG,
                );
            }
        }
        "glusterfs" => {
            if let Some(namespace) = source["endpointsNamespace"].as_str() {
                errors.check(
                    field_path.child("endpointsNamespace"),
                    namespace,
                    names::dns1123_label,
                );
            }
        }
        "azureFile" if source["secretNamespace"] == "" => {
            errors.required(field_path.child("secretNamespace"), "");
        }
        _ => {}
    }
}

fn validate_csi(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    names::validate_csi_driver_name(errors, path.child("driver"), text(source, "/driver"));
    if text(source, "/volumeHandle").is_empty() {
        errors.required(path.child("volumeHandle"), "");
    }
    for field in CSI_SECRETS.iter().filter(|field| source[**field].is_object()) {
        let path = path.child(field);
        let secret = &source[*field];
        errors.check_required(path.child("name"), text(secret, "/name"), names::dns1123_subdomain);
        errors.check_required(
            path.child("namespace"),
            text(secret, "/namespace"),
            names::dns1123_label,
        );
    }
}
