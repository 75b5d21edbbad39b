//! `metadata`: a read-only view, and the steps that prepare it for a write of any kind.
//!
//! Not here: assigning the uid and timestamps, which the API server does.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Map, Value, json};

mod validate;

pub(crate) use validate::validate_labels_map;
pub use validate::{
    finalizer_warnings, validate, validate_annotations, validate_finalizer_domains,
    validate_labels, validate_managed_fields, validate_update,
};

use crate::json::lenient::fields;
pub use crate::json::object_mut;

/// The namespace of the objects that belong to the cluster itself.
pub const SYSTEM_NAMESPACE: &str = "kube-system";
/// Annotation with the SHA-256 of the CA certificates after a rotation. On the Service
/// `default/kubernetes` it identifies the CAs to trust, and on a Node the CAs that the node
/// currently uses.
pub const AUTHORITIES_ANNOTATION: &str = "kontiki.io/authorities";

/// Annotation of a Node that tells other nodes how to reach its pods: its backend, its VXLAN ID and
/// its WireGuard key.
pub const POD_NETWORK_ANNOTATION: &str = "kontiki.io/pod-network";

/// The label of a Service that names the proxy which implements the Service. All other proxies
/// ignore such a Service.
pub const PROXY_NAME_LABEL: &str = "service.kubernetes.io/service-proxy-name";

/// The value of [`PROXY_NAME_LABEL`] that selects Kontiki's built-in implementation of Services.
pub const PROXY_NAME: &str = "kontiki";

pub const NAME_DESCRIPTION: &str = "Name must be unique within a namespace. Is required when creating \
resources, although some resources may allow a client to request the generation of an appropriate name \
automatically. Name is primarily intended for creation idempotence and configuration definition. Cannot be updated. \
More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names#names";
pub const AGE_DESCRIPTION: &str = "CreationTimestamp is a timestamp representing the server time when this \
object was created. It is not guaranteed to be set in happens-before order across separate operations. Clients may \
not set this value. It is represented in RFC3339 form and is in UTC.\n\nPopulated by the system. Read-only. Null for \
lists. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata";

/// The group of an API version, such as `apps` for `apps/v1`. It is empty for the core group.
pub fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}

/// A read-only view of an object's `metadata`; absent strings read as empty.
#[derive(Debug, Clone, Copy)]
pub struct Meta<'a>(Option<&'a Map<String, Value>>);

impl<'a> Meta<'a> {
    pub fn new(object: &'a Value) -> Self {
        Self(object.get("metadata").and_then(Value::as_object))
    }

    pub fn get(self, field: &str) -> Option<&'a Value> {
        self.0?.get(field)
    }

    /// A string field, empty when absent.
    pub fn text(self, field: &str) -> &'a str {
        self.get(field).and_then(Value::as_str).unwrap_or_default()
    }

    pub fn name(self) -> &'a str {
        self.text("name")
    }

    pub fn generate_name(self) -> &'a str {
        self.text("generateName")
    }

    pub fn namespace(self) -> &'a str {
        self.text("namespace")
    }

    pub fn uid(self) -> &'a str {
        self.text("uid")
    }

    pub fn resource_version(self) -> &'a str {
        self.text("resourceVersion")
    }

    pub fn creation_timestamp(self) -> &'a str {
        self.text("creationTimestamp")
    }

    /// Generation, 0 when absent.
    pub fn generation(self) -> i64 {
        self.get("generation").and_then(Value::as_i64).unwrap_or_default()
    }

    pub fn is_deleting(self) -> bool {
        self.get("deletionTimestamp").is_some_and(|time| !time.is_null())
    }

    pub fn has_managed_fields(self) -> bool {
        self.get("managedFields").is_some()
    }

    pub fn labels(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.strings("labels")
    }

    pub fn annotations(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.strings("annotations")
    }

    pub fn annotation(self, key: &str) -> Option<&'a str> {
        self.get("annotations")?.get(key)?.as_str()
    }

    pub fn finalizers(self) -> Vec<&'a str> {
        self.get("finalizers")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect()
    }

    pub fn owners(self) -> &'a [Value] {
        self.get("ownerReferences").and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    pub fn owner_uids(self) -> impl Iterator<Item = &'a str> {
        self.owners().iter().filter_map(|owner| owner.get("uid")?.as_str())
    }

    fn strings(self, field: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let map = self.get(field).and_then(Value::as_object);
        map.into_iter().flatten().filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)))
    }
}

/// Like [`Meta::annotation`], for a typed object.
pub fn annotation<'a>(metadata: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

/// The metadata of `object`, which is created if it is absent or not an object.
pub fn metadata_mut(object: &mut Value) -> &mut Map<String, Value> {
    object_mut(object_mut(object).entry("metadata").or_insert_with(|| Map::new().into()))
}

/// Adds a finalizer, unless the object has it already.
pub fn add_finalizer(object: &mut Value, finalizer: &str) {
    let finalizers = metadata_mut(object).entry("finalizers").or_insert(Value::Null);
    if finalizers.is_null() {
        *finalizers = json!([]);
    }
    if let Some(list) = finalizers.as_array_mut()
        && !list.iter().any(|name| name == finalizer)
    {
        list.push(finalizer.into());
    }
}

pub fn remove_finalizer(object: &mut Value, finalizer: &str) {
    let metadata = metadata_mut(object);
    let Some(list) = metadata.get_mut("finalizers").and_then(Value::as_array_mut) else {
        return;
    };
    list.retain(|name| name != finalizer);
    if list.is_empty() {
        metadata.remove("finalizers");
    }
}

/// Drops the fields that a client may not set on create, and initializes the generation for kinds
/// that have one.
pub fn prepare_create(object: &mut Value, counts_generation: bool) {
    let metadata = metadata_mut(object);
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        metadata.remove(field);
    }
    if counts_generation {
        metadata.insert("generation".to_owned(), 1.into());
    }
}

/// Removes empty maps and lists from the metadata, as upstream's decoding does. `kubectl diff`
/// sends empty annotations, which must not get a field manager.
pub fn drop_empty(object: &mut Value) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else {
        return;
    };
    for field in ["annotations", "labels", "finalizers", "ownerReferences"] {
        let is_empty = match metadata.get(field) {
            Some(Value::Object(fields)) => fields.is_empty(),
            Some(Value::Array(items)) => items.is_empty(),
            _ => false,
        };
        if is_empty {
            metadata.remove(field);
        }
    }
}

/// Fills in the fields that a client may omit from an update, and restores those that it may not
/// change.
pub fn prepare_update(new: &mut Value, old: &Value) {
    let old = Meta::new(old);
    let metadata = metadata_mut(new);
    metadata.remove("selfLink");
    restore_field(metadata, old, "generation");
    let uid = metadata.get("uid").and_then(Value::as_str);
    if uid.unwrap_or_default().is_empty() {
        restore_field(metadata, old, "uid");
    }
    // The client's value is ignored: exported manifests carry the timestamp of an object that no
    // longer exists.
    restore_field(metadata, old, "creationTimestamp");
    for field in ["name", "namespace"] {
        if !metadata.contains_key(field) {
            restore_field(metadata, old, field);
        }
    }
    // An update cannot cancel a deletion. An update that would start one is rejected by validation.
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds"] {
        if old.is_deleting() || metadata.get(field).is_none_or(Value::is_null) {
            restore_field(metadata, old, field);
        }
    }
}

fn restore_field(metadata: &mut Map<String, Value>, old: Meta<'_>, field: &str) {
    match old.get(field) {
        Some(value) => metadata.insert(field.to_owned(), value.clone()),
        None => metadata.remove(field),
    };
}

/// Which metadata an update of the status subresource may change, according to upstream's strategy
/// for the kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatusMetadata {
    /// The same metadata as any other update, except for these fields.
    AllExcept(&'static [&'static str]),
    /// Nothing (upstream's `ResetObjectMetaForStatus`).
    Unchanged,
}

/// Resets `new` to `old`, except for the status and the metadata that `metadata` allows to change.
pub fn prepare_status(new: &mut Value, old: &Value, metadata: StatusMetadata) {
    let is_sent = |field: &str| matches!(field, "metadata" | "status");
    let members = object_mut(new);
    members.retain(
        |field, value| {
            if is_sent(field) { !value.is_null() } else { old.get(field).is_some() }
        },
    );
    for (field, value) in old.as_object().into_iter().flatten() {
        // Clients usually send the other fields unchanged, so they need not be copied.
        if !is_sent(field) && members.get(field) != Some(value) {
            members.insert(field.clone(), value.clone());
        }
    }
    match metadata {
        StatusMetadata::Unchanged => {
            // The old managed fields are large, and are not copied if the sent ones replace them.
            let has_entries = Meta::new(new).get("managedFields").is_some_and(Value::is_array);
            let kept = fields(&old["metadata"])
                .filter(|(name, _)| !has_entries || *name != "managedFields")
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect();
            let sent = std::mem::replace(metadata_mut(new), kept);
            take_preconditions(metadata_mut(new), sent);
        }
        StatusMetadata::AllExcept(kept) => {
            prepare_update(new, old);
            let sent = metadata_mut(new);
            for field in kept {
                restore_field(sent, Meta::new(old), field);
            }
        }
    }
}

/// Resets `new` to `old`, except for managed fields, preconditions, and the fields that
/// `take(kept, sent)` copies from `new`.
pub fn prepare_subresource(
    new: &mut Value,
    old: &Value,
    take: impl FnOnce(&mut Value, &mut Value),
) {
    let mut merged = old.clone();
    take(&mut merged, new);
    take_preconditions(metadata_mut(&mut merged), std::mem::take(metadata_mut(new)));
    *new = merged;
}

/// Moves the preconditions (`resourceVersion`, `uid`) and the managed fields, which the server has
/// updated, out of `sent`.
fn take_preconditions(metadata: &mut Map<String, Value>, mut sent: Map<String, Value>) {
    for field in ["managedFields", "resourceVersion", "uid"] {
        let sent = sent.remove(field);
        if let Some(sent) = sent.filter(|sent| !sent.is_null() && sent.as_str() != Some("")) {
            metadata.insert(field.to_owned(), sent);
        }
    }
}

/// Resets `new` to `old`, except for `spec.finalizers` and the resource version.
pub fn prepare_finalize(new: &mut Value, old: &Value) {
    let sent = new.clone();
    *new = old.clone();
    let spec = object_mut(object_mut(new).entry("spec").or_insert_with(|| Map::new().into()));
    match sent.pointer("/spec/finalizers") {
        Some(finalizers) => spec.insert("finalizers".to_owned(), finalizers.clone()),
        None => spec.remove("finalizers"),
    };
    let version = Meta::new(&sent).resource_version();
    if !version.is_empty() {
        metadata_mut(new).insert("resourceVersion".to_owned(), version.into());
    }
}

/// Increments the generation if anything other than metadata and status differs from `old`.
pub fn update_generation(new: &mut Value, old: &Value) {
    let counted = |field: &str| !matches!(field, "metadata" | "status" | "kind" | "apiVersion");
    let counts = |(field, value): &(&String, &Value)| counted(field) && !value.is_null();
    let same = fields(new).filter(counts).eq(fields(old).filter(counts));
    if !same {
        let generation = Meta::new(old).generation() + 1;
        metadata_mut(new).insert("generation".to_owned(), generation.into());
    }
}

/// The finalizer that makes the garbage collector release the dependents of an object.
pub const ORPHAN_FINALIZER: &str = "orphan";
/// The finalizer that makes the garbage collector delete the dependents first.
pub const FOREGROUND_FINALIZER: &str = "foregroundDeletion";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn updates_keep_identity_and_count_generations() {
        let old = json!({"metadata": {"name": "a", "uid": "u", "generation": 3,
            "creationTimestamp": "2026-01-01T00:00:00Z"}, "spec": {"x": 1}});
        let mut new = json!({"metadata": {"name": "a", "generation": 9,
            "creationTimestamp": "2001-01-01T00:00:00Z"}, "spec": {"x": 1}});
        prepare_update(&mut new, &old);
        update_generation(&mut new, &old);
        assert_eq!(new, old);
        new["spec"]["x"] = json!(2);
        update_generation(&mut new, &old);
        assert_eq!(Meta::new(&new).generation(), 4);
    }

    #[test]
    fn empty_metadata_fields_are_dropped() {
        let mut object = json!({"metadata": {"name": "a", "annotations": {}, "labels": {},
            "finalizers": [], "ownerReferences": []}});
        drop_empty(&mut object);
        assert_eq!(object, json!({"metadata": {"name": "a"}}));
        let kept = json!({"metadata": {"labels": {"x": "1"}, "finalizers": ["f"]}});
        let mut object = kept.clone();
        drop_empty(&mut object);
        assert_eq!(object, kept);
    }

    #[test]
    fn updates_cannot_start_or_cancel_a_deletion() {
        let deleting = json!({"metadata": {"name": "a", "deletionTimestamp": "t"}});
        let kept = json!({"metadata": {"name": "a"}});
        let mut new = kept.clone();
        prepare_update(&mut new, &deleting);
        assert!(Meta::new(&new).is_deleting());
        prepare_update(&mut new, &kept);
        assert_eq!(
            validate_update(&new, &kept)[0].to_string(),
            "metadata.deletionTimestamp: Invalid value: \"t\": field is immutable"
        );
    }

    #[test]
    fn status_updates_keep_the_spec_and_protected_metadata() {
        let old = json!({"metadata": {"name": "a", "generation": 3, "labels": {"x": "1"}}, "spec": {"x": 1}});
        let sent = json!({"metadata": {"name": "a", "resourceVersion": "7", "generation": 9,
            "labels": {"x": "2"}, "annotations": {"y": "1"}}, "spec": {"x": 2}, "status": {"ok": true}});
        let after = |metadata| {
            let mut new = sent.clone();
            prepare_status(&mut new, &old, metadata);
            assert_eq!(new["spec"]["x"], 1);
            assert_eq!(new["status"]["ok"], true);
            new["metadata"].take()
        };
        let kept =
            json!({"name": "a", "generation": 3, "labels": {"x": "1"}, "resourceVersion": "7"});
        assert_eq!(after(StatusMetadata::Unchanged), kept);
        let labels_kept = json!({"name": "a", "generation": 3, "labels": {"x": "1"}, "annotations": {"y": "1"},
            "resourceVersion": "7"});
        assert_eq!(after(StatusMetadata::AllExcept(&["labels"])), labels_kept);
        assert_eq!(after(StatusMetadata::AllExcept(&[]))["labels"], json!({"x": "2"}));
    }
}
