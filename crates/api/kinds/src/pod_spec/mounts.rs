//! Validation of a container's mounts and block devices.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, VolumeMount};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::names;

use super::volumes::Volumes;

pub fn validate(
    errors: &mut Errors,
    path: &Path<'_>,
    container: &Container,
    volumes: &Volumes<'_>,
) {
    validate_volume_mounts(errors, &path.child("volumeMounts"), container, volumes);
    validate_volume_devices(errors, &path.child("volumeDevices"), container, volumes);
}

fn validate_volume_mounts(
    errors: &mut Errors,
    field_path: &Path<'_>,
    container: &Container,
    volumes: &Volumes<'_>,
) {
    // Sets avoid quadratic time: only the request size bounds the two lists.
    let devices = container.volume_devices.or_empty();
    let device_names: BTreeSet<&str> = devices.iter().map(|entry| entry.name.as_str()).collect();
    let device_paths: BTreeSet<&str> =
        devices.iter().map(|entry| entry.device_path.as_str()).collect();
    let mut paths = BTreeSet::new();
    for (item, mount) in field_path.items(container.volume_mounts.or_empty()) {
        let name = mount.name.as_str();
        let path = mount.mount_path.as_str();
        if name.is_empty() {
            errors.required(item.child("name"), "");
        }
        if !volumes.contains_key(name) {
            errors.not_found(item.child("name"), name);
        }
        if path.is_empty() {
            errors.required(item.child("mountPath"), "");
        }
        if !paths.insert(path) {
            errors.invalid(item.child("mountPath"), path, "must be unique");
        }
        if device_names.contains(name) {
            let detail = "must not already exist in volumeDevices";
            errors.invalid(item.child("name"), name, detail);
        }
        if device_paths.contains(path) {
            let detail = "must not already exist as a path in volumeDevices";
            errors.invalid(item.child("mountPath"), path, detail);
        }
        validate_sub_paths(errors, field_path, &item, mount);
        if let Some(propagation) = mount.mount_propagation.as_deref() {
            let field_path = field_path.child("mountPropagation");
            validate_mount_propagation(errors, field_path, propagation, container);
        }
        if let Some(mode) = mount.recursive_read_only.as_deref() {
            validate_recursive_read_only(
                errors,
                field_path.child("recursiveReadOnly"),
                mode,
                mount,
            );
        }
    }
}

/// Upstream reports an invalid sub-path on the list, not on the item.
fn validate_sub_paths(errors: &mut Errors, list: &Path<'_>, item: &Path<'_>, mount: &VolumeMount) {
    let path = mount.sub_path.or_empty();
    let expression = mount.sub_path_expr.or_empty();
    if !path.is_empty() {
        names::validate_local_descending_path(errors, list.child("subPath"), path);
    }
    if !expression.is_empty() {
        if !path.is_empty() {
            let detail = "subPathExpr and subPath are mutually exclusive";
            errors.invalid(item.child("subPathExpr"), expression, detail);
        }
        names::validate_local_descending_path(errors, list.child("subPathExpr"), expression);
    }
}

fn validate_mount_propagation(
    errors: &mut Errors,
    path: Path<'_>,
    mode: &str,
    container: &Container,
) {
    let supported = &["Bidirectional", "HostToContainer", "None"];
    errors.one_of_if_set(path, Some(mode), supported);
    let context = container.security_context.as_ref();
    let privileged = context.and_then(|context| context.privileged).unwrap_or_default();
    if mode == "Bidirectional" && !privileged {
        let detail = "Bidirectional mount propagation is available only to privileged containers";
        errors.forbidden(path, detail);
    }
}

fn validate_recursive_read_only(
    errors: &mut Errors,
    path: Path<'_>,
    mode: &str,
    mount: &VolumeMount,
) {
    match mode {
        "Disabled" => {}
        "Enabled" | "IfPossible" => {
            if !mount.read_only.unwrap_or_default() {
                errors.forbidden(path, "may only be specified when readOnly is true");
            }
            if !matches!(mount.mount_propagation.or_empty(), "" | "None") {
                let detail = "may only be specified when mountPropagation is None or not specified";
                errors.forbidden(path, detail);
            }
        }
        _ => errors.not_supported(path, mode, &["Disabled", "Enabled", "IfPossible"]),
    }
}

fn validate_volume_devices(
    errors: &mut Errors,
    field_path: &Path<'_>,
    container: &Container,
    volumes: &Volumes<'_>,
) {
    if container.volume_devices.or_empty().is_empty() {
        return;
    }
    let mounts = container.volume_mounts.or_empty();
    let mount_names: BTreeSet<&str> = mounts.iter().map(|entry| entry.name.as_str()).collect();
    let mount_paths: BTreeSet<&str> =
        mounts.iter().map(|entry| entry.mount_path.as_str()).collect();
    let mut names = BTreeSet::new();
    let mut paths = BTreeSet::new();
    for (field_path, device) in field_path.items(container.volume_devices.or_empty()) {
        let name = device.name.as_str();
        let path = device.device_path.as_str();
        if name.is_empty() {
            errors.required(field_path.child("name"), "");
        }
        if !names.insert(name) {
            errors.invalid(field_path.child("name"), name, "must be unique");
        }
        match volumes.get(name) {
            None => errors.not_found(field_path.child("name"), name),
            Some(volume)
                if volume.persistent_volume_claim.is_none() && volume.ephemeral.is_none() =>
            {
                let detail = "can only use volume source type of PersistentVolumeClaim or \
                              Ephemeral for block mode";
                errors.invalid(field_path.child("name"), name, detail);
            }
            Some(_) => {}
        }
        if path.is_empty() {
            errors.required(field_path.child("devicePath"), "");
        }
        if path.split('/').any(|part| part == "..") {
            let detail = "can not contain backsteps ('..')";
            errors.invalid(field_path.child("devicePath"), path, detail);
        } else if !paths.insert(path) {
            errors.invalid(field_path.child("devicePath"), path, "must be unique");
        }
        if mount_names.contains(name) {
            let detail = "must not already exist in volumeMounts";
            errors.invalid(field_path.child("name"), name, detail);
        }
        if mount_paths.contains(path) {
            let detail = "must not already exist as a path in volumeMounts";
            errors.invalid(field_path.child("devicePath"), path, detail);
        }
    }
}
