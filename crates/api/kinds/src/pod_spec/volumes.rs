//! Validation of a pod's volumes.
//!
//! Sources that Kontiki's nodes support are validated here. Those that need a vendor's driver are
//! validated in `sources`.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    CSIVolumeSource, ConfigMapVolumeSource, DownwardAPIVolumeFile, DownwardAPIVolumeSource,
    EmptyDirVolumeSource, EphemeralVolumeSource, HostPathVolumeSource, ImageVolumeSource,
    KeyToPath, PersistentVolumeClaimTemplate, SecretVolumeSource, Volume,
};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::names;

use super::env::{VOLUME_FIELDS, validate_field_selector, validate_resource_selector};
use super::{projected, sources};
use crate::core::persistent_volume_claim;
use crate::validation::validate_template_metadata;

/// The volumes of a pod by name.
pub type Volumes<'a> = BTreeMap<&'a str, &'a Volume>;

/// Validates the volumes and returns the valid ones. `pod` is the pod's name, or `None` in a
/// template.
pub fn validate<'a>(
    errors: &mut Errors,
    path: &Path<'_>,
    volumes: &'a [Volume],
    pod: Option<&str>,
) -> Volumes<'a> {
    let mut valid = Volumes::new();
    // The claims that will be created for this pod's ephemeral volumes.
    let ephemeral_claims: BTreeSet<String> = volumes
        .iter()
        .filter(|volume| volume.ephemeral.is_some())
        .filter_map(|volume| Some(format!("{}-{}", pod?, volume.name)))
        .collect();
    for (path, volume) in path.items(volumes) {
        let error_count = errors.0.len();
        validate_source(errors, &path, volume, pod);
        errors.check_required(path.child("name"), &volume.name, names::dns1123_label);
        if valid.contains_key(volume.name.as_str()) {
            errors.duplicate(path.child("name"), volume.name.as_str());
        }
        if errors.0.len() == error_count {
            valid.insert(&volume.name, volume);
        }
        let claim =
            volume.persistent_volume_claim.as_ref().map_or("", |claim| claim.claim_name.as_str());
        if ephemeral_claims.contains(claim) {
            let path = path.child("persistentVolumeClaim.claimName");
            let detail = "must not reference a PVC that gets created for an ephemeral volume";
            errors.invalid(path, claim, detail);
        }
    }
    valid
}

/// The names of the sources that are set, in the order in which upstream looks for the one to
/// validate.
fn specified_sources(volume: &Volume) -> impl Iterator<Item = &'static str> {
    let all = [
        ("emptyDir", volume.empty_dir.is_some()),
        ("hostPath", volume.host_path.is_some()),
        ("gitRepo", volume.git_repo.is_some()),
        ("gcePersistentDisk", volume.gce_persistent_disk.is_some()),
        ("awsElasticBlockStore", volume.aws_elastic_block_store.is_some()),
        ("secret", volume.secret.is_some()),
        ("nfs", volume.nfs.is_some()),
        ("iscsi", volume.iscsi.is_some()),
        ("glusterfs", volume.glusterfs.is_some()),
        ("flocker", volume.flocker.is_some()),
        ("persistentVolumeClaim", volume.persistent_volume_claim.is_some()),
        ("rbd", volume.rbd.is_some()),
        ("cinder", volume.cinder.is_some()),
        ("cephfs", volume.cephfs.is_some()),
        ("quobyte", volume.quobyte.is_some()),
        ("downwardAPI", volume.downward_api.is_some()),
        ("fc", volume.fc.is_some()),
        ("flexVolume", volume.flex_volume.is_some()),
        ("configMap", volume.config_map.is_some()),
        ("azureFile", volume.azure_file.is_some()),
        ("vsphereVolume", volume.vsphere_volume.is_some()),
        ("photonPersistentDisk", volume.photon_persistent_disk.is_some()),
        ("portworxVolume", volume.portworx_volume.is_some()),
        ("azureDisk", volume.azure_disk.is_some()),
        ("storageos", volume.storageos.is_some()),
        ("projected", volume.projected.is_some()),
        ("scaleIO", volume.scale_io.is_some()),
        ("csi", volume.csi.is_some()),
        ("ephemeral", volume.ephemeral.is_some()),
        ("image", volume.image.is_some()),
    ];
    all.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name)
}

/// Validates the source of a volume, and that there is exactly one.
fn validate_source(errors: &mut Errors, path: &Path<'_>, volume: &Volume, pod: Option<&str>) {
    let mut specified = specified_sources(volume);
    let Some(first) = specified.next() else {
        errors.required(*path, "must specify a volume type");
        return;
    };
    validate_source_of_type(errors, path, first, volume, pod);
    for extra in specified {
        // Upstream misspells this field in this message.
        let extra = if extra == "downwardAPI" { "downwarAPI" } else { extra };
        sources::forbid_extra(errors, path, extra);
    }
    if let Some(iscsi) = &volume.iscsi
        && iscsi.initiator_name.is_some()
        && sources::is_iscsi_interface_too_long(&volume.name, &iscsi.target_portal)
    {
        errors.invalid(path.child("name"), volume.name.as_str(), sources::ISCSI_INTERFACE_TOO_LONG);
    }
}

fn validate_source_of_type(
    errors: &mut Errors,
    volume_path: &Path<'_>,
    field: &str,
    volume: &Volume,
    pod: Option<&str>,
) {
    let path = &volume_path.child(field);
    if let ("emptyDir", Some(source)) = (field, &volume.empty_dir) {
        validate_empty_dir(errors, path, source);
    } else if let ("hostPath", Some(source)) = (field, &volume.host_path) {
        validate_host_path(errors, path, source);
    } else if let ("secret", Some(source)) = (field, &volume.secret) {
        validate_secret(errors, path, source);
    } else if let ("configMap", Some(source)) = (field, &volume.config_map) {
        validate_config_map(errors, path, source);
    } else if let ("downwardAPI", Some(source)) = (field, &volume.downward_api) {
        validate_downward_api(errors, path, source);
    } else if let ("persistentVolumeClaim", Some(claim)) = (field, &volume.persistent_volume_claim)
    {
        if claim.claim_name.is_empty() {
            errors.required(path.child("claimName"), "");
        }
    } else if let ("projected", Some(source)) = (field, &volume.projected) {
        projected::validate(errors, path, source);
    } else if let ("csi", Some(source)) = (field, &volume.csi) {
        validate_csi(errors, path, source);
    } else if let ("ephemeral", Some(source)) = (field, &volume.ephemeral) {
        validate_ephemeral(errors, volume_path, source, &volume.name, pod.unwrap_or_default());
    } else if let ("image", Some(source)) = (field, &volume.image) {
        validate_image(errors, path, source);
    } else {
        // Serializing the volume is slow, but these sources are rare.
        sources::validate(errors, volume_path, field, &to_value(volume)[field]);
    }
}

fn validate_host_path(errors: &mut Errors, path: &Path<'_>, source: &HostPathVolumeSource) {
    if source.path.is_empty() {
        errors.required(path.child("path"), "");
    } else {
        names::validate_no_backsteps(errors, path.child("path"), &source.path);
        validate_host_path_type(errors, path.child("type"), source.type_.as_deref());
    }
}

fn validate_empty_dir(errors: &mut Errors, path: &Path<'_>, source: &EmptyDirVolumeSource) {
    let limit = source.size_limit.as_ref();
    if limit.is_some_and(|limit| limit.0.starts_with('-')) {
        let detail = "SizeLimit field must be a valid resource quantity";
        errors.forbidden(path.child("sizeLimit"), detail);
    }
}

fn validate_secret(errors: &mut Errors, path: &Path<'_>, source: &SecretVolumeSource) {
    if source.secret_name.or_empty().is_empty() {
        errors.required(path.child("secretName"), "");
    }
    validate_mode(errors, path.child("defaultMode"), source.default_mode);
    validate_items(errors, &path.child("items"), source.items.or_empty());
}

fn validate_config_map(errors: &mut Errors, path: &Path<'_>, source: &ConfigMapVolumeSource) {
    if source.name.is_empty() {
        errors.required(path.child("name"), "");
    }
    validate_mode(errors, path.child("defaultMode"), source.default_mode);
    validate_items(errors, &path.child("items"), source.items.or_empty());
}

fn validate_downward_api(errors: &mut Errors, path: &Path<'_>, source: &DownwardAPIVolumeSource) {
    validate_mode(errors, path.child("defaultMode"), source.default_mode);
    for file in source.items.or_empty() {
        // Upstream reports errors of all items on the source itself.
        validate_downward_file(errors, path, file);
    }
}

/// Validates the claim template of the ephemeral volume `name` of `pod`. `path` is that of the
/// volume.
fn validate_ephemeral(
    errors: &mut Errors,
    path: &Path<'_>,
    source: &EphemeralVolumeSource,
    name: &str,
    pod: &str,
) {
    let source_path = path.child("ephemeral");
    let template_path = source_path.child("volumeClaimTemplate");
    match &source.volume_claim_template {
        Some(template) => validate_claim_template(errors, &template_path, template),
        None => errors.required(template_path, ""),
    }
    if pod.is_empty() || name.is_empty() {
        return;
    }
    let claim = format!("{pod}-{name}");
    for message in names::dns1123_subdomain(&claim) {
        let detail = format!("PVC name {claim:?}: {message}");
        errors.invalid(path.child("name"), name, detail);
    }
}

/// A pod template may omit `reference`, because a controller may fill it in.
fn validate_image(errors: &mut Errors, path: &Path<'_>, source: &ImageVolumeSource) {
    const POLICIES: &[&str] = &["Always", "IfNotPresent", "Never"];
    if source.reference.or_empty().is_empty() {
        errors.required(path.child("reference"), "");
    }
    let path = path.child("pullPolicy");
    errors.one_of(path, source.pull_policy.or_empty(), POLICIES);
}

fn validate_csi(errors: &mut Errors, path: &Path<'_>, source: &CSIVolumeSource) {
    names::validate_csi_driver_name(errors, path.child("driver"), &source.driver);
    if let Some(secret) = &source.node_publish_secret_ref {
        if secret.name.is_empty() {
            errors.required(path.child("nodePublishSecretRef.name"), "");
        } else {
            errors.check(path.child("name"), &secret.name, names::dns1123_subdomain);
        }
    }
}

fn validate_claim_template(
    errors: &mut Errors,
    path: &Path<'_>,
    template: &PersistentVolumeClaimTemplate,
) {
    if let Some(metadata) = &template.metadata {
        validate_template_metadata(errors, &path.child("metadata"), metadata);
    }
    persistent_volume_claim::validate_spec(errors, &path.child("spec"), &template.spec);
}

pub fn validate_host_path_type(errors: &mut Errors, path: Path<'_>, kind: Option<&str>) {
    const TYPES: &[&str] = &[
        "",
        "BlockDevice",
        "CharDevice",
        "Directory",
        "DirectoryOrCreate",
        "File",
        "FileOrCreate",
        "Socket",
    ];
    errors.one_of_if_set(path, kind, TYPES);
}

pub(super) fn validate_mode(errors: &mut Errors, path: Path<'_>, mode: Option<i32>) {
    if let Some(mode) = mode
        && !(0..=0o777).contains(&mode)
    {
        let detail = "must be a number between 0 and 0777 (octal), both inclusive";
        errors.invalid(path, mode, detail);
    }
}

pub(super) fn validate_items(errors: &mut Errors, path: &Path<'_>, items: &[KeyToPath]) {
    for (path, item) in path.items(items) {
        if item.key.is_empty() {
            errors.required(path.child("key"), "");
        }
        if item.path.is_empty() {
            errors.required(path.child("path"), "");
        }
        names::validate_local_nonreserved_path(errors, path.child("path"), &item.path);
        validate_mode(errors, path.child("mode"), item.mode);
    }
}

pub(super) fn validate_downward_file(
    errors: &mut Errors,
    path: &Path<'_>,
    file: &DownwardAPIVolumeFile,
) {
    if file.path.is_empty() {
        errors.required(path.child("path"), "");
    }
    names::validate_local_nonreserved_path(errors, path.child("path"), &file.path);
    match (&file.field_ref, &file.resource_field_ref) {
        (Some(reference), other) => {
            validate_field_selector(errors, &path.child("fieldRef"), reference, VOLUME_FIELDS);
            if other.is_some() {
                let detail = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.invalid(*path, "resource", detail);
            }
        }
        (None, Some(reference)) => {
            validate_resource_selector(errors, &path.child("resourceFieldRef"), reference, true);
        }
        (None, None) => {
            errors.required(*path, "one of fieldRef and resourceFieldRef is required");
        }
    }
    validate_mode(errors, path.child("mode"), file.mode);
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::schema::Schema;
    use serde_json::json;

    use super::*;

    #[test]
    fn every_source_of_the_schema_is_known() {
        let schema = crate::core::pod::KIND.schema();
        let Some(Schema::Object(volume)) = schema.at_path(&["spec", "volumes", "[]"]) else {
            panic!("a pod has volumes");
        };
        for name in volume.fields.keys().map(|name| &**name).filter(|name| *name != "name") {
            let mut tree = json!({"name": "v"});
            tree[name] = json!({});
            let volume: Volume = serde_json::from_value(tree).unwrap();
            let input: Vec<&str> = specified_sources(&volume).collect();
            assert_eq!(input, [name]);
        }
    }
}
