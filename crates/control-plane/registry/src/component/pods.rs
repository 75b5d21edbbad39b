//! The most frequent writes in a cluster: the binding, the status updates and the final removal of
//! a pod. Unless an admission plugin needs the whole pod, they leave its spec and most of its
//! metadata undecoded.

use std::sync::Arc;

use kontiki_apimachinery::json::list;
use kontiki_apimachinery::meta::metadata_mut;
use kontiki_apimachinery::schema;
use kontiki_base::status::Status;
use kontiki_kinds::core::pod;
use kontiki_scheme::kind::Subresource;
use kontiki_scheme::managed_fields::{FieldManager, MAX_UPDATE_MANAGERS};
use kontiki_state::{JsonMembers, Object, Op, Precondition};
use serde_json::{Map, Value, json};

use super::{Component, attributes};
use crate::admission::Operation;
use crate::binding::copy_topology_labels;
use crate::encoding::{Encoded, json_of};
use crate::errors::malformed;
use crate::lazy_object::LazyObject;
use crate::pod_header::outdates_digest;

const STATUS: Option<Subresource> = Some(Subresource::Status);
/// The key that marks an undecoded entry of the managed fields. Its value is the entry's position
/// in the stored list. The key is never stored.
const STORED_INDEX: &str = "~index";

impl Component {
    pub async fn bind(&mut self, stored: &Object, node: &str) -> Result<Vec<Op>, Status> {
        let mut binding = json!({
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": &*stored.key.name, "namespace": &*stored.key.namespace, "uid": &*stored.header.uid},
            "target": {"kind": "Node", "name": node},
        });
        copy_topology_labels(self.snapshot(), &mut binding);
        let mut binding = LazyObject::from(binding);
        let write = attributes(
            &self.actor,
            Operation::Create,
            &pod::KIND,
            Some(Subresource::Binding),
            &stored.key,
        );
        if self.admission.handles(&write) {
            self.admission.mutate(&write, &mut binding).await?;
            self.admission.validate(&write, Some(&mut binding), &mut self.charges).await?;
        }
        Ok(self.registry.bind(stored, &binding)?.update(stored.revision))
    }

    /// Replaces the status of a pod with what `merge` makes of the stored one. `None` leaves it as
    /// it is.
    pub async fn update_pod_status(
        &mut self,
        stored: &Object,
        merge: impl FnOnce(&Value) -> Option<Value>,
    ) -> Result<Vec<Op>, Status> {
        let bytes = stored.bytes();
        let mut members =
            JsonMembers::parse_nested(&bytes, &["metadata", "managedFields"]).map_err(malformed)?;
        let old = with_only_status(members.value("status").map_err(malformed)?);
        let Some(status) = merge(&old["status"]) else {
            return Ok(Vec::new());
        };
        let mut new = with_only_status(status);
        pod::KIND.prepare_status(&mut new, &old);
        if let Some(schema) = pod::KIND.schema().field("status") {
            schema::complete(schema, &mut new["status"]);
        }
        if new["status"] == old["status"] {
            return Ok(Vec::new());
        }
        // Without the spec, validation allows no container to restart. Such updates are judged
        // again with the whole pod.
        let write = attributes(&self.actor, Operation::Update, &pod::KIND, STATUS, &stored.key);
        if self.admission.handles(&write)
            || !pod::KIND.validate_status(&new, &old).is_empty()
            || outdates_digest(&stored.header, &members, &old["status"], &new["status"])
        {
            let mut whole = stored.try_value()?;
            whole["status"] = new["status"].take();
            return self.update(&pod::KIND, stored, whole, STATUS).await;
        }
        let now = self.registry.timestamp();
        let writer = FieldManager::new(&pod::KIND, self.actor.field_manager(), &now)
            .with_subresource(STATUS);
        if let Some(metadata) = members.object_mut("metadata") {
            record_status(writer, metadata, old, &mut new).map_err(malformed)?;
        }
        Ok(encode_status(stored, members, &new)?.update(stored.revision))
    }

    /// Completes the deletion of a terminating pod whose containers have stopped: a delete with a
    /// grace period of zero.
    ///
    /// A removal only requires the same uid, so it can follow the pod's last status update in one
    /// proposal. That is safe because a terminating pod cannot gain finalizers.
    pub async fn finish_pod_deletion(&mut self, stored: &Object) -> Result<Vec<Op>, Status> {
        let write = attributes(&self.actor, Operation::Delete, &pod::KIND, None, &stored.key);
        let bytes = stored.bytes();
        let mut members = JsonMembers::parse_nested(&bytes, &["metadata"]).map_err(malformed)?;
        let has_finalizers = members
            .object_mut("metadata")
            .and_then(|metadata| metadata.text("finalizers"))
            .is_some_and(|finalizers| !matches!(finalizers, b"[]" | b"null"));
        if has_finalizers || self.admission.handles(&write) {
            let end_grace = |pod: &mut LazyObject| {
                metadata_mut(pod).insert("deletionGracePeriodSeconds".into(), 0.into());
                Ok(())
            };
            return self.delete(&pod::KIND, stored, None, None, end_grace).await;
        }
        Ok(vec![Op::Delete {
            key: stored.key.clone(),
            pre: Precondition::uid(Arc::clone(&stored.header.uid)),
        }])
    }
}

/// A pod with empty metadata and no spec. The rules for a status only need the rest of the pod if
/// they reject the status.
fn with_only_status(status: Value) -> Value {
    let mut pod = Map::new();
    pod.insert("metadata".to_owned(), Map::new().into());
    if !status.is_null() {
        pod.insert("status".to_owned(), status);
    }
    pod.into()
}

/// Updates the managed fields in `metadata` for a change of the status from `old` to `new`.
fn record_status(
    writer: FieldManager<'_>,
    metadata: &mut JsonMembers<'_>,
    mut old: Value,
    new: &mut Value,
) -> serde_json::Result<()> {
    let Some(entries) = metadata.list_mut("managedFields") else {
        return Ok(());
    };
    let mut stored = std::mem::take(entries);
    // Beyond the limit, the writer merges old entries, and needs all their fields.
    let needs_all = stored.len() >= MAX_UPDATE_MANAGERS;
    let decode = |(idx, entry): (usize, &JsonMembers<'_>)| {
        if needs_all || concerns_status(entry) {
            return entry.to_value();
        }
        // The writer only sorts or drops an entry without fields.
        let mut outline = entry.value_without("fieldsV1")?;
        outline[STORED_INDEX] = idx.into();
        Ok(outline)
    };
    let decoded: serde_json::Result<Value> = stored.iter().enumerate().map(decode).collect();
    old["metadata"]["managedFields"] = decoded?;
    writer.update_consuming(old, new);
    for entry in list(new, "/metadata/managedFields") {
        let idx = entry[STORED_INDEX].as_u64();
        entries.push(match idx.and_then(|idx| stored.get_mut(idx as usize)) {
            Some(unchanged) => std::mem::take(unchanged),
            None => members_of(entry),
        });
    }
    if entries.is_empty() {
        metadata.remove("managedFields");
    }
    Ok(())
}

/// Whether a status update may change an entry of the managed fields. False positives are possible,
/// false negatives are not.
fn concerns_status(entry: &JsonMembers<'_>) -> bool {
    let fields = entry.text("fieldsV1").and_then(|it| str::from_utf8(it).ok());
    // The writer also takes away the ownership of the managed fields themselves, which a client may
    // have claimed.
    entry.text("subresource").is_some()
        || fields.is_none_or(|it| it.contains("f:status") || it.contains("f:managedFields"))
}

fn members_of(object: &Value) -> JsonMembers<'static> {
    let mut members = JsonMembers::default();
    for (name, value) in object.as_object().into_iter().flatten() {
        members.set_text(name.clone(), json_of(value));
    }
    members
}

/// Encodes a pod with the status of `new`.
fn encode_status(
    stored: &Object,
    mut members: JsonMembers<'_>,
    new: &Value,
) -> Result<Encoded, Status> {
    members.set_text("status", json_of(&new["status"]));
    let mut header = stored.header.clone();
    for (path, value) in pod::KIND.fields(new) {
        if path.starts_with("status.") {
            header.set_field(path, &value);
        }
    }
    Encoded::new(stored.key.clone(), header, members.bytes().map_err(malformed)?)
}
