//! Finds the users' data that taking back a change would delete. The history can bring back an
//! object, but not the files of a volume.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use kontiki_apimachinery::meta::Meta;
use kontiki_client::json::text;
use kontiki_client::objects::{ObjectClient, Resource};
use serde_json::Value;

use super::recreate::is_kind;

const DATA_KINDS: [&str; 4] =
    ["PersistentVolumeClaim", "PersistentVolume", "VolumeSnapshot", "VolumeSnapshotContent"];
/// The cluster derives objects of these kinds from others.
const DERIVED_KINDS: [&str; 3] = ["Event", "Endpoints", "PodMetrics"];
/// The objects that every namespace has.
const BUILT_IN: [(&str, &str); 2] =
    [("ServiceAccount", "default"), ("ConfigMap", "kube-root-ca.crt")];
const RETENTION_POLICY: &str = "persistentVolumeClaimRetentionPolicy";

/// Whether deleting an object of this resource deletes the objects in it.
pub(super) fn is_container(resource: &str) -> bool {
    matches!(resource, "namespaces" | "customresourcedefinitions.apiextensions.k8s.io")
}

/// Why deleting an object would delete data. `deleted` has the uids of the objects that go anyway.
/// What cannot be read counts as data.
pub(super) async fn lost_by_deletion(
    objects: &ObjectClient,
    object: &Value,
    deleted: &BTreeSet<String>,
) -> Option<String> {
    if DATA_KINDS.contains(&text(&object["kind"])) {
        return Some("it may hold data".to_owned());
    }
    if deletes_claims(object, "whenDeleted") {
        return Some("deleting it deletes its claims".to_owned());
    }
    match dependent(objects, object, deleted).await {
        Ok(found) => found.map(|it| format!("deleting it deletes {it}")),
        Err(error) => Some(format!("what is deleted with it is unknown: {error:#}")),
    }
}

/// Why replacing an object would delete data.
pub(super) fn lost_by_update(current: &Value, new: &Value) -> Option<String> {
    let reclaims = |it: &Value| it["spec"]["persistentVolumeReclaimPolicy"] == "Delete";
    let replicas = |it: &Value| it["spec"]["replicas"].as_u64();
    if is_kind(current, "v1", "PersistentVolume") && reclaims(new) && !reclaims(current) {
        Some("its data would no longer be retained".to_owned())
    } else if deletes_claims(new, "whenScaled") && replicas(new) < replicas(current) {
        Some("scaling it down would delete claims".to_owned())
    } else {
        None
    }
}

fn deletes_claims(object: &Value, when: &str) -> bool {
    object["spec"][RETENTION_POLICY][when] == "Delete"
}

/// One of the objects that a deletion would take along, as `RESOURCE/NAME`.
async fn dependent(
    objects: &ObjectClient,
    object: &Value,
    deleted: &BTreeSet<String>,
) -> Result<Option<String>> {
    let (meta, api_version) = (Meta::new(object), text(&object["apiVersion"]));
    if is_kind(object, "v1", "Namespace") {
        return namespace_content(objects, meta.name(), deleted).await;
    }
    if is_kind(object, "apiextensions.k8s.io/v1", "CustomResourceDefinition") {
        let group = format!("{}/", text(&object["spec"]["group"]));
        let plural = text(&object["spec"]["names"]["plural"]);
        let mut resources = objects.resources().iter();
        let resource = resources
            .find(|it| it.plural == plural && it.api_version.starts_with(&group))
            .context("its kind is not served")?;
        return find(objects, resource, "", |it| !deleted.contains(Meta::new(it).uid())).await;
    }
    if kontiki_kinds::by_gvk(api_version, text(&object["kind"])).is_some() {
        return Ok(None);
    }
    // An operator's resource may own claims, directly or through a StatefulSet.
    let is_owned = |it: &Value| Meta::new(it).owner_uids().any(|uid| uid == meta.uid());
    let claims = objects.resource_named("persistentvolumeclaims")?;
    if let Some(claim) = find(objects, &claims, meta.namespace(), is_owned).await? {
        return Ok(Some(claim));
    }
    let sets = objects.resource_named("statefulsets.apps")?;
    let has_claims = |it: &Value| is_owned(it) && it["spec"]["volumeClaimTemplates"].is_array();
    find(objects, &sets, meta.namespace(), has_claims).await
}

async fn namespace_content(
    objects: &ObjectClient,
    namespace: &str,
    deleted: &BTreeSet<String>,
) -> Result<Option<String>> {
    let mut seen = BTreeSet::new();
    for resource in objects.resources() {
        let kind = resource.kind.as_str();
        // All versions of a kind list the same objects.
        let group = resource.api_version.split('/').next();
        if !resource.is_namespaced || DERIVED_KINDS.contains(&kind) || !seen.insert((group, kind)) {
            continue;
        }
        let is_content = |object: &Value| {
            let meta = Meta::new(object);
            let is_derived = !meta.owners().is_empty() && !DATA_KINDS.contains(&kind);
            !(is_derived || deleted.contains(meta.uid()) || BUILT_IN.contains(&(kind, meta.name())))
        };
        // Some resources, such as `bindings`, can only be created.
        let first = format!("{}?limit=1", resource.path(namespace, ""));
        if matches!(objects.send("GET", &first, None).await?.code, 404 | 405) {
            continue;
        }
        if let Some(found) = find(objects, resource, namespace, is_content).await? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// The first object that is wanted and is not being deleted.
async fn find(
    objects: &ObjectClient,
    resource: &Resource,
    namespace: &str,
    is_wanted: impl Fn(&Value) -> bool + Send + Sync,
) -> Result<Option<String>> {
    let (path, mut found) = (resource.path(namespace, ""), None);
    let visit = |object: &Value| {
        if found.is_none() && !Meta::new(object).is_deleting() && is_wanted(object) {
            found = Some(format!("{}/{}", resource.plural, Meta::new(object).name()));
        }
    };
    objects.list(&path, visit).await?;
    Ok(found)
}
