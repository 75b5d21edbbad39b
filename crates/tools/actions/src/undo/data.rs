//! Checks whether a step of a rollback would delete user data. The history can bring back an
//! object, but not the files of a volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::{PersistentVolumeSpec, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::{Meta, group_of};
use kontiki_base::json::from_value;
use kontiki_client::definition::Definition;
use kontiki_client::json::text;
use kontiki_client::objects::{ObjectClient, Resource};
use kontiki_client::typed::{Decode as _, name_of};
use kontiki_routes::issuance::{ISSUER_ANNOTATION, stand_in_name};
use serde_json::Value;

use super::marks::NODE_PATH;
use super::recreate::is_kind;
use crate::apply::target::escape;
use crate::workload::Spec;

const DATA_KINDS: [&str; 4] =
    ["PersistentVolumeClaim", "PersistentVolume", "VolumeSnapshot", "VolumeSnapshotContent"];
/// Deleting an object of these kinds deletes the objects in it.
const CONTAINER_KINDS: [&str; 2] = ["Namespace", "CustomResourceDefinition"];
/// The cluster derives objects of these kinds from others.
const DERIVED_KINDS: [&str; 3] = ["Event", "Endpoints", "PodMetrics"];
/// The objects that every namespace has.
const BUILT_IN: [(&str, &str); 2] =
    [("ServiceAccount", "default"), ("ConfigMap", "kube-root-ca.crt")];
/// The maximum number of owners of data that are read, for a namespace or for the whole cluster.
const MAX_OWNERS: usize = 10_000;

/// Maps the UID of each direct or indirect owner of data to one object with data that it owns, as
/// `RESOURCE/NAME`.
type Owners = BTreeMap<String, String>;

/// Whether deleting an object of this resource deletes the objects in it.
pub(super) fn is_container(resource: &str) -> bool {
    matches!(resource, "namespaces" | "customresourcedefinitions.apiextensions.k8s.io")
}

pub(crate) fn holds_data(object: &Value) -> bool {
    DATA_KINDS.contains(&text(&object["kind"]))
}

/// Checks the steps of one rollback for data loss.
pub(super) struct DataGuard<'a> {
    objects: &'a ObjectClient,
    /// The uids of the objects that have been deleted, or would be.
    deleted: BTreeSet<String>,
    /// The owners of data in each namespace. The empty key stands for the whole cluster. A failed
    /// read is not repeated, so all objects of the namespace share its error.
    owners: BTreeMap<String, Result<Owners, Arc<anyhow::Error>>>,
}

impl<'a> DataGuard<'a> {
    pub fn new(objects: &'a ObjectClient) -> Self {
        Self { objects, deleted: BTreeSet::new(), owners: BTreeMap::new() }
    }

    pub fn record_deletion(&mut self, uid: &str) {
        self.deleted.insert(uid.to_owned());
    }

    /// Returns why deleting an object would delete data, if it would. An object whose dependents
    /// cannot be read is assumed to have data.
    pub async fn lost_by_deletion(&mut self, object: &Value) -> Option<String> {
        let kind = text(&object["kind"]);
        if holds_data(object) {
            return Some("it may hold data".to_owned());
        }
        if Meta::new(object).annotation(NODE_PATH).is_some() {
            return Some("it records where a service's data is".to_owned());
        }
        if ClaimDeletion::of(&Spec::of(object)).when_deleted {
            return Some("deleting it would also delete its PersistentVolumeClaims".to_owned());
        }
        let is_custom = kontiki_kinds::by_gvk(text(&object["apiVersion"]), kind).is_none();
        if is_custom && let Some(finalizer) = Meta::new(object).finalizers().first() {
            return Some(format!("its finalizer {finalizer} may delete data"));
        }
        match self.dependent(object).await {
            Ok(found) => found.map(|it| format!("deleting it would also delete {it}")),
            Err(error) => {
                Some(format!("failed to find out what would be deleted with it: {error:#}"))
            }
        }
    }

    /// Why replacing an object would delete data, at once or later.
    pub async fn lost_by_update(&mut self, current: &Value, new: &Value) -> Option<String> {
        if let Some(reason) = lost_by_spec(current, new) {
            return Some(reason.to_owned());
        }
        // If the owner is gone by now, the garbage collector deletes the object.
        let is_current = |uid: &str| Meta::new(current).owner_uids().any(|it| it == uid);
        if Meta::new(new).owner_uids().all(is_current) {
            return None;
        }
        let lost = self.lost_by_deletion(current).await?;
        Some(format!(
            "the object would get its former owner back and could be deleted with that \
            owner, and {lost}"
        ))
    }

    /// Returns one object with data that would be deleted together with `object`, as
    /// `RESOURCE/NAME`.
    async fn dependent(&mut self, object: &Value) -> Result<Option<String>, Arc<anyhow::Error>> {
        let meta = Meta::new(object);
        if let Some(content) = self.content(object).await? {
            return Ok(Some(content));
        }
        // An object in a namespace can only own objects in the same namespace.
        let namespace = meta.namespace();
        if !self.owners.contains_key(namespace) {
            let owners = owners_of_data(self.objects, namespace).await;
            self.owners.insert(namespace.to_owned(), owners.map_err(Arc::new));
        }
        match &self.owners[namespace] {
            Ok(owners) => Ok(owners.get(meta.uid()).cloned()),
            Err(error) => Err(error.clone()),
        }
    }

    /// For a namespace or a CustomResourceDefinition, returns one object in it that the rollback
    /// does not delete anyway.
    async fn content(&self, object: &Value) -> Result<Option<String>> {
        if is_kind(object, "v1", "Namespace") {
            return self.namespace_content(Meta::new(object).name()).await;
        }
        if !is_kind(object, "apiextensions.k8s.io/v1", "CustomResourceDefinition") {
            return Ok(None);
        }
        let Definition { group, names, .. } = Definition::of(object)?;
        let mut resources = self.objects.resources().iter();
        let resource = resources
            .find(|it| it.plural == names.plural && group_of(&it.api_version) == group)
            .context("the cluster does not serve the kind that it defines")?;
        self.find(resource, "", |_| true).await
    }

    async fn namespace_content(&self, namespace: &str) -> Result<Option<String>> {
        for resource in distinct_resources(self.objects) {
            let kind = resource.kind.as_str();
            if !resource.is_namespaced || DERIVED_KINDS.contains(&kind) {
                continue;
            }
            // Some resources, such as `bindings`, can only be created.
            let first = format!("{}?limit=1", resource.path(namespace, ""));
            if matches!(self.objects.send("GET", &first, None).await?.code, 404 | 405) {
                continue;
            }
            let is_content = |object: &Value| {
                let meta = Meta::new(object);
                let is_derived = !meta.owners().is_empty() && !DATA_KINDS.contains(&kind);
                !(is_derived
                    || is_local_certificate(meta)
                    || BUILT_IN.contains(&(kind, meta.name())))
            };
            if let Some(found) = self.find(resource, namespace, is_content).await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Returns the first object that `is_wanted` accepts, and that is not deleted anyway.
    async fn find(
        &self,
        resource: &Resource,
        namespace: &str,
        is_wanted: impl Fn(&Value) -> bool + Send + Sync,
    ) -> Result<Option<String>> {
        let path = resource.path(namespace, "");
        let mut found = None;
        let visit = |object: &Value| {
            let meta = Meta::new(object);
            let is_deleted = meta.is_deleting() || self.deleted.contains(meta.uid());
            if found.is_none() && !is_deleted && is_wanted(object) {
                found = Some(format!("{}/{}", resource.plural, meta.name()));
            }
        };
        self.objects.list(&path, visit).await?;
        Ok(found)
    }
}

/// Why a new spec of a PersistentVolume or a StatefulSet would delete data.
fn lost_by_spec(current: &Value, new: &Value) -> Option<&'static str> {
    if is_kind(current, "v1", "PersistentVolume") {
        // A volume that cannot be decoded is not known to keep its data.
        let is_lost = loses_volume(current, new).unwrap_or(true);
        return is_lost.then_some("its data would not be retained");
    }
    let current = Spec::of(current);
    let new = Spec::of(new);
    let before = ClaimDeletion::of(&current);
    let after = ClaimDeletion::of(&new);
    if after.when_deleted && !before.when_deleted || after.when_scaled && !before.when_scaled {
        return Some("its claims would no longer be retained");
    }
    let removes_pods = new.replicas < current.replicas || new.ordinals != current.ordinals;
    (removes_pods && after.when_scaled).then_some("the claims of its surplus pods would be deleted")
}

fn loses_volume(current: &Value, new: &Value) -> Result<bool> {
    let current = PersistentVolumeSpec::decode(&current["spec"])?;
    let new = PersistentVolumeSpec::decode(&new["spec"])?;
    let policy = &new.persistent_volume_reclaim_policy;
    let differs =
        *policy != current.persistent_volume_reclaim_policy || new.claim_ref != current.claim_ref;
    Ok(differs && policy.or_empty() != "Retain")
}

/// Whether the object is a Secret that a local cluster issued for an Ingress. The cluster issues it
/// again if it is missing, so it is not user data.
fn is_local_certificate(meta: Meta<'_>) -> bool {
    meta.name().ends_with(&stand_in_name("")) && meta.annotation(ISSUER_ANNOTATION).is_some()
}

/// When a StatefulSet deletes the claims of its pods.
struct ClaimDeletion {
    when_deleted: bool,
    when_scaled: bool,
}

impl ClaimDeletion {
    fn of(spec: &Spec) -> Self {
        let policy = &spec.persistent_volume_claim_retention_policy;
        Self {
            when_deleted: policy.when_deleted.or_empty() == "Delete",
            when_scaled: policy.when_scaled.or_empty() == "Delete",
        }
    }
}

/// An owner reference on the way from an object with data to its owners.
struct Link {
    reference: Value,
    /// The namespace of the object that has the reference.
    namespace: String,
    /// The object with data, as `RESOURCE/NAME`.
    data: String,
}

fn links(object: &Value, data: &str) -> Vec<Link> {
    let meta = Meta::new(object);
    let link = |reference: &Value| Link {
        reference: reference.clone(),
        namespace: meta.namespace().to_owned(),
        data: data.to_owned(),
    };
    meta.owners().iter().map(link).collect()
}

/// Follows the owner references of all data in a namespace, or in the cluster if it is empty.
async fn owners_of_data(objects: &ObjectClient, namespace: &str) -> Result<Owners> {
    let mut queue: Vec<Link> = Vec::new();
    for resource in distinct_resources(objects) {
        let kind = resource.kind.as_str();
        let has_data = DATA_KINDS.contains(&kind) || CONTAINER_KINDS.contains(&kind);
        if has_data && (resource.is_namespaced || namespace.is_empty()) {
            let path = resource.path(namespace, "");
            let visit = |object: &Value| {
                let data = format!("{}/{}", resource.plural, Meta::new(object).name());
                queue.extend(links(object, &data));
            };
            objects.list(&path, visit).await?;
        }
    }
    let mut owners = Owners::new();
    let mut n_reads = 0;
    while let Some(link) = queue.pop() {
        let reference: OwnerReference = from_value(&link.reference)
            .with_context(|| format!("invalid owner of {}", link.data))?;
        if owners.contains_key(&reference.uid) {
            continue;
        }
        n_reads += 1;
        ensure!(n_reads <= MAX_OWNERS, "more than {MAX_OWNERS} objects own volumes");
        let owner = read_owner(objects, &reference, &link.namespace).await?.unwrap_or(Value::Null);
        if !is_ephemeral_volume(&link.data, &owner) {
            queue.extend(links(&owner, &link.data));
            owners.insert(reference.uid, link.data);
        }
    }
    Ok(owners)
}

/// `None` if the owner or its kind no longer exists.
async fn read_owner(
    objects: &ObjectClient,
    reference: &OwnerReference,
    namespace: &str,
) -> Result<Option<Value>> {
    let resource = objects.resources().iter().find(|it| {
        it.kind == reference.kind && group_of(&it.api_version) == group_of(&reference.api_version)
    });
    let Some(resource) = resource else {
        return Ok(None);
    };
    let path = resource.path(namespace, &escape(&reference.name));
    Ok(objects.get(&path).await?.filter(|it| Meta::new(it).uid() == reference.uid))
}

/// Whether `data` is the claim of an ephemeral volume of the pod `owner`. Like an `emptyDir`, such
/// a claim is meant to be deleted with its pod.
fn is_ephemeral_volume(data: &str, owner: &Value) -> bool {
    is_kind(owner, "v1", "Pod")
        && Pod::decode(owner).is_ok_and(|pod| {
            pod.spec.iter().flat_map(|it| it.volumes.or_empty()).any(|volume| {
                volume.ephemeral.is_some()
                    && data == format!("persistentvolumeclaims/{}-{}", name_of(&pod), volume.name)
            })
        })
}

/// One version of each kind, because all its versions list the same objects.
fn distinct_resources(objects: &ObjectClient) -> Vec<&Resource> {
    let mut seen = BTreeSet::new();
    let resources = objects.resources().iter();
    resources.filter(|&it| seen.insert((group_of(&it.api_version), &it.kind))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn specs_that_delete_data_are_recognized() {
        let set = |replicas: u64, start: u64, when_scaled: &str| {
            json!({"spec": {"replicas": replicas, "ordinals": {"start": start},
                "persistentVolumeClaimRetentionPolicy": {"whenScaled": when_scaled}}})
        };
        let volume = |policy: &str, claim: &str| {
            json!({"apiVersion": "v1", "kind": "PersistentVolume",
                "spec": {"persistentVolumeReclaimPolicy": policy, "claimRef": {"uid": claim}}})
        };
        for (current, new, is_lost) in [
            (set(3, 0, "Delete"), set(1, 0, "Delete"), true),
            (set(3, 0, "Delete"), set(3, 1, "Delete"), true),
            (set(1, 0, "Retain"), set(1, 0, "Delete"), true),
            (set(1, 0, "Delete"), set(3, 0, "Delete"), false),
            (set(3, 0, "Delete"), set(1, 0, "Retain"), false),
            (volume("Retain", "a"), volume("Delete", "a"), true),
            (volume("Delete", "a"), volume("Delete", "b"), true),
            (volume("Delete", "a"), volume("Delete", "a"), false),
            (volume("Delete", "a"), volume("Retain", "b"), false),
        ] {
            assert_eq!(lost_by_spec(&current, &new).is_some(), is_lost, "{current} to {new}");
        }
    }
}
