//! Validation of a pod's volumes.
//!
//! Sources that a node here can provide are checked in full, the many that need a vendor's driver for the fields that
//! they cannot do without (`sources`).

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    CSIVolumeSource, ConfigMapVolumeSource, DownwardAPIVolumeFile, DownwardAPIVolumeSource,
    EmptyDirVolumeSource, EphemeralVolumeSource, HostPathVolumeSource, ImageVolumeSource,
    KeyToPath, PersistentVolumeClaimTemplate, SecretVolumeSource, Volume,
};
use kontiki_apimachinery::field_path::{Errors, Given, Path, to_value};
use kontiki_apimachinery::names;

use super::env::{VOLUME_FIELDS, field_selector, resource_selector};
use super::{projected, sources};
use crate::core::persistent_volume_claim;

/// The volumes of a pod by name.
pub type Volumes<'a> = BTreeMap<&'a str, &'a Volume>;

/// Checks the volumes and returns those with a usable name. `pod` is the pod's name, or empty within a template.
pub fn validate<'a>(
    errors: &mut Errors,
    at: &Path<'_>,
    volumes: &'a [Volume],
    pod: &str,
) -> Volumes<'a> {
    let mut known = Volumes::new();
    // Claims that will be made for volumes of this pod.
    let made = volumes
        .iter()
        .filter(|it| it.ephemeral.is_some() && !pod.is_empty());
    let made: BTreeSet<String> = made.map(|it| format!("{pod}-{}", it.name)).collect();
    for (i, volume) in volumes.iter().enumerate() {
        let at = at.index(i);
        let before = errors.0.len();
        if volume.name.is_empty() {
            errors.required(at.child("name"), "");
        } else {
            let messages = names::dns1123_label(&volume.name);
            errors.invalid_each(at.child("name"), &volume.name, messages);
        }
        if known.contains_key(volume.name.as_str()) {
            errors.duplicate(at.child("name"), volume.name.as_str());
        }
        let claim = volume.persistent_volume_claim.as_ref();
        let claim = claim.map_or("", |claim| claim.claim_name.as_str());
        if made.contains(claim) {
            let at = at.child("persistentVolumeClaim.claimName");
            let detail = "must not reference a PVC that gets created for an ephemeral volume";
            errors.invalid(at, claim, detail);
        }
        let named = errors.0.len() == before;
        source(errors, &at, volume, pod);
        if named {
            known.insert(&volume.name, volume);
        }
    }
    known
}

/// The sources that a volume has, in the order of their names.
fn given_sources(volume: &Volume) -> impl Iterator<Item = &'static str> + Clone {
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
    let given = all.into_iter().filter(|(_, is_given)| *is_given);
    given.map(|(name, _)| name)
}

/// Validates the source of a volume, and that there is exactly one.
fn source(errors: &mut Errors, at: &Path<'_>, volume: &Volume, pod: &str) {
    let given = given_sources(volume);
    if given.clone().next().is_none() {
        errors.required(*at, "must specify a volume type");
    }
    for extra in given.clone().skip(1) {
        errors.forbidden(at.child(extra), "may not specify more than 1 volume type");
    }
    // Few volumes have such a source, and their tree takes long to make.
    let mut shared = given.filter(|name| sources::has_rules(name)).peekable();
    if shared.peek().is_some() {
        let tree = to_value(volume);
        for name in shared {
            sources::validate(errors, &at.child(name), name, &tree[name]);
        }
    }
    if let Some(source) = &volume.host_path {
        host_path(errors, &at.child("hostPath"), source);
    }
    if let Some(source) = &volume.empty_dir {
        empty_dir(errors, &at.child("emptyDir"), source);
    }
    if let Some(source) = &volume.secret {
        secret(errors, &at.child("secret"), source);
    }
    if let Some(source) = &volume.config_map {
        config_map(errors, &at.child("configMap"), source);
    }
    if let Some(source) = &volume.downward_api {
        downward_api(errors, &at.child("downwardAPI"), source);
    }
    if let Some(claim) = &volume.persistent_volume_claim
        && claim.claim_name.is_empty()
    {
        errors.required(at.child("persistentVolumeClaim.claimName"), "");
    }
    if let Some(source) = &volume.projected {
        projected::validate(errors, &at.child("projected"), source);
    }
    if let Some(source) = &volume.csi {
        csi(errors, &at.child("csi"), source);
    }
    if let Some(source) = &volume.ephemeral {
        ephemeral(errors, at, source, &volume.name, pod);
    }
    if let Some(source) = &volume.image {
        image(errors, &at.child("image"), source);
    }
}

fn host_path(errors: &mut Errors, at: &Path<'_>, source: &HostPathVolumeSource) {
    if source.path.is_empty() {
        errors.required(at.child("path"), "");
    } else {
        names::no_backsteps(errors, at.child("path"), &source.path);
        host_path_type(errors, at.child("type"), source.type_.as_deref());
    }
}

fn empty_dir(errors: &mut Errors, at: &Path<'_>, source: &EmptyDirVolumeSource) {
    let limit = source.size_limit.as_ref();
    if limit.is_some_and(|limit| limit.0.starts_with('-')) {
        let detail = "SizeLimit field must be a valid resource quantity";
        errors.forbidden(at.child("sizeLimit"), detail);
    }
}

fn secret(errors: &mut Errors, at: &Path<'_>, source: &SecretVolumeSource) {
    if source.secret_name.given().is_empty() {
        errors.required(at.child("secretName"), "");
    }
    mode(errors, at.child("defaultMode"), source.default_mode);
    items(errors, &at.child("items"), source.items.given());
}

fn config_map(errors: &mut Errors, at: &Path<'_>, source: &ConfigMapVolumeSource) {
    if source.name.is_empty() {
        errors.required(at.child("name"), "");
    }
    mode(errors, at.child("defaultMode"), source.default_mode);
    items(errors, &at.child("items"), source.items.given());
}

fn downward_api(errors: &mut Errors, at: &Path<'_>, source: &DownwardAPIVolumeSource) {
    mode(errors, at.child("defaultMode"), source.default_mode);
    for file in source.items.given() {
        // Upstream reports all files at the source itself.
        downward_file(errors, at, file);
    }
}

/// Validates a claim that is to be made for the volume `name` of `pod`. `at` is the volume's path.
fn ephemeral(
    errors: &mut Errors,
    at: &Path<'_>,
    source: &EphemeralVolumeSource,
    name: &str,
    pod: &str,
) {
    let at_source = at.child("ephemeral");
    let at_template = at_source.child("volumeClaimTemplate");
    match &source.volume_claim_template {
        Some(template) => claim_template(errors, &at_template, template),
        None => errors.required(at_template, ""),
    }
    if pod.is_empty() || name.is_empty() {
        return;
    }
    let claim = format!("{pod}-{name}");
    for message in names::dns1123_subdomain(&claim) {
        let detail = format!("PVC name {claim:?}: {message}");
        errors.invalid(at.child("name"), name, detail);
    }
}

fn image(errors: &mut Errors, at: &Path<'_>, source: &ImageVolumeSource) {
    const POLICIES: &[&str] = &["Always", "IfNotPresent", "Never"];
    if source.reference.given().is_empty() {
        errors.required(at.child("reference"), "");
    }
    errors.one_of(at.child("pullPolicy"), source.pull_policy.given(), POLICIES);
}

fn csi(errors: &mut Errors, at: &Path<'_>, source: &CSIVolumeSource) {
    names::csi_driver(errors, at.child("driver"), &source.driver);
    if let Some(secret) = &source.node_publish_secret_ref {
        if secret.name.is_empty() {
            errors.required(at.child("nodePublishSecretRef.name"), "");
        } else {
            let messages = names::dns1123_subdomain(&secret.name);
            errors.invalid_each(at.child("name"), &secret.name, messages);
        }
    }
}

/// Validates the template of a claim. The pod determines the name of the claim, so the template's metadata can only contain
/// labels and annotations.
fn claim_template(errors: &mut Errors, at: &Path<'_>, template: &PersistentVolumeClaimTemplate) {
    if let Some(metadata) = &template.metadata {
        let metadata_at = at.child("metadata");
        let annotations = metadata.annotations.as_ref();
        names::annotations(errors, &metadata_at.child("annotations"), annotations);
        names::labels(
            errors,
            &metadata_at.child("labels"),
            metadata.labels.as_ref(),
        );
        let given = to_value(metadata);
        let given = given.as_object().into_iter().flatten();
        for (field, _) in given.filter(|(field, _)| !matches!(&***field, "annotations" | "labels"))
        {
            errors.forbidden(metadata_at.child(field), "cannot be set");
        }
    }
    persistent_volume_claim::validate_spec(errors, &at.child("spec"), &template.spec);
}

/// The type of a path on the node.
pub fn host_path_type(errors: &mut Errors, at: Path<'_>, kind: Option<&str>) {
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
    errors.one_of_if(at, kind, TYPES);
}

pub(super) fn mode(errors: &mut Errors, at: Path<'_>, mode: Option<i32>) {
    if let Some(mode) = mode
        && !(0..=0o777).contains(&mode)
    {
        let detail = "must be a number between 0 and 0777 (octal), both inclusive";
        errors.invalid(at, mode, detail);
    }
}

pub(super) fn items(errors: &mut Errors, at: &Path<'_>, items: &[KeyToPath]) {
    for (i, item) in items.iter().enumerate() {
        let at = at.index(i);
        if item.key.is_empty() {
            errors.required(at.child("key"), "");
        }
        if item.path.is_empty() {
            errors.required(at.child("path"), "");
        }
        names::local_nonreserved_path(errors, at.child("path"), &item.path);
        mode(errors, at.child("mode"), item.mode);
    }
}

pub(super) fn downward_file(errors: &mut Errors, at: &Path<'_>, file: &DownwardAPIVolumeFile) {
    if file.path.is_empty() {
        errors.required(at.child("path"), "");
    }
    names::local_nonreserved_path(errors, at.child("path"), &file.path);
    match (&file.field_ref, &file.resource_field_ref) {
        (Some(reference), other) => {
            field_selector(errors, &at.child("fieldRef"), reference, VOLUME_FIELDS);
            if other.is_some() {
                let detail = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.invalid(*at, "resource", detail);
            }
        }
        (None, Some(reference)) => {
            resource_selector(errors, &at.child("resourceFieldRef"), reference, true);
        }
        (None, None) => {
            errors.required(*at, "one of fieldRef and resourceFieldRef is required");
        }
    }
    mode(errors, at.child("mode"), file.mode);
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::json::typed;
    use kontiki_apimachinery::schema::Schema;
    use serde_json::json;

    use super::*;

    #[test]
    fn every_source_of_the_schema_is_known() {
        let schema = crate::core::pod::KIND.schema();
        let Some(Schema::Object(volume)) = schema.at(&["spec", "volumes", "[]"]) else {
            panic!("a pod has volumes");
        };
        for name in volume.fields.keys().filter(|name| &***name != "name") {
            let mut tree = json!({"name": "v"});
            tree[&**name] = json!({});
            let volume: Volume = typed(Some(&tree));
            let given: Vec<&str> = given_sources(&volume).collect();
            assert_eq!(given, [&**name]);
        }
    }
}
