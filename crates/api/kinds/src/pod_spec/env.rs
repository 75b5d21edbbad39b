//! Validation of a container's environment variables.

use std::cell::LazyCell;

use k8s_openapi::api::core::v1::{
    Container, EnvFromSource, EnvVar, FileKeySelector, ObjectFieldSelector, PodSpec,
    ResourceFieldSelector,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::names;
use serde_json::Value;

use super::volumes::Volumes;

const ENV_FIELDS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

/// The pod fields that a downward API volume may expose.
pub const VOLUME_FIELDS: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];

/// Pod fields that upstream recognizes in a `fieldPath`, but supports in neither variables nor
/// volumes.
const UNEXPOSED_FIELDS: &[&str] = &["spec.restartPolicy", "spec.schedulerName", "status.phase"];

const RESOURCES: &[&str] = &[
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

pub fn validate(errors: &mut Errors, path: &Path<'_>, container: &Container) {
    for (path, variable) in path.child("env").items(container.env.or_empty()) {
        errors.check_required(path.child("name"), &variable.name, names::env_var);
        validate_value_from(errors, &path.child("valueFrom"), variable);
    }
    let from_path = path.child("envFrom");
    for (i, source) in container.env_from.or_empty().iter().enumerate() {
        validate_env_from(errors, &from_path, i, source);
    }
}

fn validate_value_from(errors: &mut Errors, path: &Path<'_>, variable: &EnvVar) {
    let Some(source) = &variable.value_from else {
        return;
    };
    let mut source_count = 0;
    if let Some(reference) = &source.field_ref {
        source_count += 1;
        validate_field_selector(errors, &path.child("fieldRef"), reference, ENV_FIELDS);
    }
    if let Some(reference) = &source.resource_field_ref {
        source_count += 1;
        validate_resource_selector(errors, &path.child("resourceFieldRef"), reference, false);
    }
    if let Some(reference) = &source.config_map_key_ref {
        source_count += 1;
        validate_key_selector(
            errors,
            &path.child("configMapKeyRef"),
            &reference.name,
            &reference.key,
        );
    }
    if let Some(reference) = &source.secret_key_ref {
        source_count += 1;
        validate_key_selector(errors, &path.child("secretKeyRef"), &reference.name, &reference.key);
    }
    if let Some(reference) = &source.file_key_ref {
        source_count += 1;
        validate_file_selector(errors, &path.child("fileKeyRef"), reference);
    }
    let detail = if source_count == 0 {
        "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or \
         `fileKeyRef`"
    } else if !variable.value.or_empty().is_empty() {
        "may not be specified when `value` is not empty"
    } else if source_count > 1 {
        "may not have more than one field specified at a time"
    } else {
        return;
    };
    errors.invalid(*path, "", detail);
}

fn validate_key_selector(errors: &mut Errors, path: &Path<'_>, name: &str, key: &str) {
    errors.check(path.child("name"), name, names::dns1123_subdomain);
    errors.check_required(path.child("key"), key, names::config_map_key);
}

fn validate_file_selector(errors: &mut Errors, path: &Path<'_>, reference: &FileKeySelector) {
    errors.check_required(path.child("key"), &reference.key, names::env_var);
    errors.check_required(path.child("volumeName"), &reference.volume_name, names::dns1123_label);
    if reference.path.is_empty() {
        errors.required(path.child("path"), "");
    } else {
        names::validate_local_nonreserved_path(errors, path.child("path"), &reference.path);
    }
}

/// Requires the volume of each `fileKeyRef` to be an `emptyDir`. `path` is that of the pod spec.
pub fn validate_file_volumes(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec) {
    let volumes = LazyCell::new(|| {
        let volumes = spec.volumes.or_empty().iter();
        volumes.map(|volume| (volume.name.as_str(), volume)).collect::<Volumes<'_>>()
    });
    let mut validate = |container: Path<'_>, variables: &[EnvVar]| {
        for (path, variable) in container.child("env").items(variables) {
            let source = variable.value_from.as_ref();
            let Some(reference) = source.and_then(|source| source.file_key_ref.as_ref()) else {
                continue;
            };
            let name = reference.volume_name.as_str();
            let path = path.child("valueFrom.fileKeyRef.volumeName");
            match volumes.get(name) {
                None => errors.not_found(path, name),
                Some(volume) if volume.empty_dir.is_none() => {
                    errors.invalid(path, name, "referenced volume must be of type emptyDir");
                }
                Some(_) => {}
            }
        }
    };
    let init = ("initContainers", spec.init_containers.or_empty());
    for (list, containers) in [init, ("containers", &spec.containers)] {
        for (path, container) in path.child(list).items(containers) {
            validate(path, container.env.or_empty());
        }
    }
    let ephemeral = spec.ephemeral_containers.or_empty();
    for (path, container) in path.child("ephemeralContainers").items(ephemeral) {
        validate(path, container.env.or_empty());
    }
}

pub fn validate_field_selector(
    errors: &mut Errors,
    field_path: &Path<'_>,
    reference: &ObjectFieldSelector,
    supported: &[&str],
) {
    if reference.api_version.or_empty().is_empty() {
        errors.required(field_path.child("apiVersion"), "");
        return;
    }
    let path = reference.field_path.as_str();
    if path.is_empty() {
        errors.required(field_path.child("fieldPath"), "");
        return;
    }
    if reference.api_version.or_empty() != "v1" {
        let detail = format!(
            "error converting fieldPath: unsupported pod version: {}",
            reference.api_version.or_empty()
        );
        errors.invalid(field_path.child("fieldPath"), path, detail);
        return;
    }
    if let Some((path, subscript)) = path.strip_suffix("']").and_then(|p| p.split_once("['")) {
        match path {
            "metadata.annotations" => {
                let lower = subscript.to_lowercase();
                errors.check(*field_path, &lower, names::qualified_name);
            }
            "metadata.labels" => {
                errors.check(*field_path, subscript, names::qualified_name);
            }
            _ => {
                let detail = "error converting fieldPath: field label does not support subscript";
                let path = field_path.child("fieldPath");
                errors.invalid(path, reference.field_path.as_str(), detail);
            }
        }
        return;
    }
    let known = [ENV_FIELDS, VOLUME_FIELDS, UNEXPOSED_FIELDS];
    if !known.iter().any(|fields| fields.contains(&path)) {
        let detail = format!("error converting fieldPath: field label not supported: {path}");
        errors.invalid(field_path.child("fieldPath"), path, detail);
        return;
    }
    if !supported.contains(&path) {
        errors.not_supported(field_path.child("fieldPath"), path, supported);
    }
}

pub fn validate_resource_selector(
    errors: &mut Errors,
    path: &Path<'_>,
    reference: &ResourceFieldSelector,
    in_volume: bool,
) {
    let resource = reference.resource.as_str();
    let hugepages =
        resource.starts_with("requests.hugepages-") || resource.starts_with("limits.hugepages-");
    if in_volume && reference.container_name.or_empty().is_empty() {
        errors.required(path.child("containerName"), "");
    } else if resource.is_empty() {
        errors.required(path.child("resource"), "");
    } else if !RESOURCES.contains(&resource) && !hugepages {
        errors.not_supported(path.child("resource"), resource, RESOURCES);
    }
    if let Some(Quantity(divisor)) = &reference.divisor {
        validate_divisor(errors, path, resource, divisor);
    }
}

fn validate_divisor(errors: &mut Errors, path: &Path<'_>, resource: &str, divisor: &str) {
    const SIZES: &[&str] =
        &["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];
    if matches!(divisor, "" | "0") {
        return;
    }
    let (supported, name): (&[&str], _) = match resource {
        "limits.cpu" | "requests.cpu" => (&["1m", "1"], "cpu"),
        "limits.memory" | "requests.memory" => (SIZES, "memory"),
        "limits.ephemeral-storage" | "requests.ephemeral-storage" => {
            (SIZES, "local ephemeral storage")
        }
        _ if resource.contains(".hugepages-") => (SIZES, "hugepages"),
        _ => return,
    };
    if !supported.contains(&divisor) {
        let list = if name == "cpu" { "1m and 1".to_owned() } else { supported.join(", ") };
        let detail = format!("only divisor's values {list} are supported with the {name} resource");
        errors.invalid(path.child("divisor"), Value::from(resource), detail);
    }
}

fn validate_env_from(
    errors: &mut Errors,
    list_path: &Path<'_>,
    index: usize,
    source: &EnvFromSource,
) {
    let path = list_path.index(index);
    let prefix = source.prefix.or_empty();
    errors.check_if_set(path.child("prefix"), prefix, names::env_var);
    let mut source_count = 0;
    let config_map = source.config_map_ref.as_ref().map(|reference| &reference.name);
    let secret = source.secret_ref.as_ref().map(|reference| &reference.name);
    for (field, name) in [("configMapRef", config_map), ("secretRef", secret)] {
        let Some(name) = name else { continue };
        source_count += 1;
        let path = path.child(field);
        // Upstream validates the name as a prefix, which may end in a hyphen.
        errors.check_required(path.child("name"), name, |name| {
            names::name_is_dns_subdomain(name, true)
        });
    }
    // Upstream reports these errors on the list, not on the item.
    if source_count == 0 {
        let detail = "must specify one of: `configMapRef` or `secretRef`";
        errors.invalid(*list_path, "", detail);
    } else if source_count > 1 {
        let detail = "may not have more than one field specified at a time";
        errors.invalid(*list_path, "", detail);
    }
}
