//! Validation of a pod's volumes.
//!
//! Sources that Kontiki's nodes support are validated fully. For those that need a vendor's driver, `sources` only checks the
//! required fields.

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

/// The volumes of a pod by name.
pub type Volumes<'a> = BTreeMap<&'a str, &'a Volume>;

/// Validates the volumes and returns those with a valid name. `pod` is the pod's name, or empty in a template.
pub fn validate<'a>(
    errors: &mut Errors,
    path: &Path<'_>,
    volumes: &'a [Volume],
    pod: &str,
) -> Volumes<'a> {
    let mut valid = Volumes::new();
    // The claims that will be created for this pod's ephemeral volumes.
    let ephemeral_claims: BTreeSet<String> = volumes
        .iter()
        .filter(|volume| volume.ephemeral.is_some() && !pod.is_empty())
        .map(|volume| format!("{pod}-{}", volume.name))
        .collect();
    for (path, volume) in path.items(volumes) {
        let error_count = errors.0.len();
        errors.check_required(path.child("name"), &volume.name, names::dns1123_label);
        if valid.contains_key(volume.name.as_str()) {
            errors.duplicate(path.child("name"), volume.name.as_str());
        }
        let claim = volume.persistent_volume_claim.as_ref();
        let claim = claim.map_or("", |claim| claim.claim_name.as_str());
        if ephemeral_claims.contains(claim) {
            let path = path.child("persistentVolumeClaim.claimName");
            let detail = "must not reference a PVC that gets created for an ephemeral volume";
            errors.invalid(path, claim, detail);
        }
        let has_valid_name = errors.0.len() == error_count;
        validate_source(errors, &path, volume, pod);
        if has_valid_name {
            valid.insert(&volume.name, volume);
        }
    }
    valid
}

/// The names of the sources that are set, in alphabetical order.
fn set_sources(volume: &Volume) -> impl Iterator<Item = &'static str> + Clone {
    let all = [
        (
            "awsElasticBlockStore",
            volume.aws_elastic_block_store.is_some(),
        ),
        ("azureDisk", volume.azure_disk.is_some()),
        ("azureFile", volume.azure_file.is_some()),
        ("cephfs", volume.cephfs.is_some()),
        ("cinder", volume.cinder.is_some()),
        ("configMap", volume.config_map.is_some()),
        ("csi", volume.csi.is_some()),
        ("downwardAPI", volume.downward_api.is_some()),
        ("emptyDir", volume.empty_dir.is_some()),
        ("ephemeral", volume.ephemeral.is_some()),
        ("fc", volume.fc.is_some()),
        ("flexVolume", volume.flex_volume.is_some()),
        ("flocker", volume.flocker.is_some()),
        ("gcePersistentDisk", volume.gce_persistent_disk.is_some()),
        ("gitRepo", volume.git_repo.is_some()),
        ("glusterfs", volume.glusterfs.is_some()),
        ("hostPath", volume.host_path.is_some()),
        ("image", volume.image.is_some()),
        ("iscsi", volume.iscsi.is_some()),
        ("nfs", volume.nfs.is_some()),
        (
            "persistentVolumeClaim",
            volume.persistent_volume_claim.is_some(),
        ),
        (
            "photonPersistentDisk",
            volume.photon_persistent_disk.is_some(),
        ),
        ("portworxVolume", volume.portworx_volume.is_some()),
        ("projected", volume.projected.is_some()),
        ("quobyte", volume.quobyte.is_some()),
        ("rbd", volume.rbd.is_some()),
        ("scaleIO", volume.scale_io.is_some()),
        ("secret", volume.secret.is_some()),
        ("storageos", volume.storageos.is_some()),
        ("vsphereVolume", volume.vsphere_volume.is_some()),
    ];
    all.into_iter()
        .filter(|(_, is_set)| *is_set)
        .map(|(name, _)| name)
}

/// Validates the source of a volume, and that there is exactly one.
fn validate_source(errors: &mut Errors, path: &Path<'_>, volume: &Volume, pod: &str) {
    let specified = set_sources(volume);
    if specified.clone().next().is_none() {
        errors.required(*path, "must specify a volume type");
    }
    for extra in specified.clone().skip(1) {
        errors.forbidden(path.child(extra), "may not specify more than 1 volume type");
    }
    // Serializing the volume is slow, so it is only done for the rare sources that need it.
    let mut shared = specified.filter(|name| sources::has_rules(name)).peekable();
    if shared.peek().is_some() {
        let tree = to_value(volume);
        for name in shared {
            sources::validate(errors, &path.child(name), name, &tree[name]);
        }
    }
    if let Some(source) = &volume.host_path {
        validate_host_path(errors, &path.child("hostPath"), source);
    }
    if let Some(source) = &volume.empty_dir {
        validate_empty_dir(errors, &path.child("emptyDir"), source);
    }
    if let Some(source) = &volume.secret {
        validate_secret(errors, &path.child("secret"), source);
    }
    if let Some(source) = &volume.config_map {
        validate_config_map(errors, &path.child("configMap"), source);
    }
    if let Some(source) = &volume.downward_api {
        validate_downward_api(errors, &path.child("downwardAPI"), source);
    }
    if let Some(claim) = &volume.persistent_volume_claim
        && claim.claim_name.is_empty()
    {
        errors.required(path.child("persistentVolumeClaim.claimName"), "");
    }
    if let Some(source) = &volume.projected {
        projected::validate(errors, &path.child("projected"), source);
    }
    if let Some(source) = &volume.csi {
        validate_csi(errors, &path.child("csi"), source);
    }
    if let Some(source) = &volume.ephemeral {
        validate_ephemeral(errors, path, source, &volume.name, pod);
    }
    if let Some(source) = &volume.image {
        validate_image(errors, &path.child("image"), source);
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

/// Validates the claim template of the ephemeral volume `name` of `pod`. `path` is that of the volume.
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

/// Validates the template of a claim. The pod determines the name of the claim, so the template's metadata can only contain
/// labels and annotations.
fn validate_claim_template(
    errors: &mut Errors,
    path: &Path<'_>,
    template: &PersistentVolumeClaimTemplate,
) {
    if let Some(metadata) = &template.metadata {
        let metadata_path = path.child("metadata");
        let annotations = metadata.annotations.as_ref();
        names::validate_annotation_map(errors, &metadata_path.child("annotations"), annotations);
        names::validate_label_map(
            errors,
            &metadata_path.child("labels"),
            metadata.labels.as_ref(),
        );
        let fields = to_value(metadata);
        let fields = fields.as_object().into_iter().flatten();
        for (field, _) in fields.filter(|(field, _)| !matches!(&***field, "annotations" | "labels"))
        {
            errors.forbidden(metadata_path.child(field), "cannot be set");
        }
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
        for name in volume.fields.keys().filter(|name| &***name != "name") {
            let mut tree = json!({"name": "v"});
            tree[&**name] = json!({});
            let volume: Volume = serde_json::from_value(tree).unwrap();
            let input: Vec<&str> = set_sources(&volume).collect();
            assert_eq!(input, [&**name]);
        }
    }
}
