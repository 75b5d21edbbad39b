//! The most frequent writes in a cluster: the binding, the status updates and the final removal of a pod. Unless an admission
//! plugin needs the whole pod, they leave its spec undecoded.

use std::sync::Arc;

use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_apimachinery::schema;
use kontiki_base::status::Status;
use kontiki_kinds::core::pod;
use kontiki_scheme::kind::Subresource;
use kontiki_scheme::managed_fields::FieldManager;
use kontiki_state::{JsonMembers, Object, Op, Precondition};
use serde_json::{Map, Value, json};

use super::{Component, attributes};
use crate::admission::Operation;
use crate::binding::copy_topology_labels;
use crate::encoding::Encoded;
use crate::errors::malformed;
use crate::pod_header::outdates_digest;

const STATUS: Option<Subresource> = Some(Subresource::Status);

impl Component {
    pub async fn bind(&mut self, stored: &Object, node: &str) -> Result<Vec<Op>, Status> {
        let mut binding = json!({
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": &*stored.key.name, "namespace": &*stored.key.namespace, "uid": &*stored.header.uid},
            "target": {"kind": "Node", "name": node},
        });
        copy_topology_labels(self.snapshot(), &mut binding);
        let write = attributes(
            &self.actor,
            Operation::Create,
            &pod::KIND,
            Some(Subresource::Binding),
            &stored.key,
        );
        if self.admission.handles(&write) {
            self.admission.mutate(&write, &mut binding).await?;
            self.admission
                .validate(&write, Some(&binding), &mut self.charges)
                .await?;
        }
        Ok(self
            .registry
            .bind(stored, &binding)?
            .update(stored.revision))
    }

    /// Replaces the status of a pod with what `merge` makes of the stored one. `None` leaves it as it is.
    pub async fn update_pod_status(
        &mut self,
        stored: &Object,
        merge: impl FnOnce(&Value) -> Option<Value>,
    ) -> Result<Vec<Op>, Status> {
        let bytes = stored.bytes();
        let members = JsonMembers::parse(&bytes).map_err(malformed)?;
        let old = members.value_without("spec").map_err(malformed)?;
        let Some(status) = merge(&old["status"]) else {
            return Ok(Vec::new());
        };
        // Managed fields are large, and the writer reads them from the old object.
        let metadata: Map<_, _> = old["metadata"]
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(field, _)| *field != "managedFields")
            .map(|(field, value)| (field.clone(), value.clone()))
            .collect();
        let mut new = Value::Object(Map::from_iter([
            ("metadata".to_owned(), metadata.into()),
            ("status".to_owned(), status),
        ]));
        pod::KIND.prepare_status(&mut new, &old);
        if let Some(schema) = pod::KIND.schema().field("status") {
            schema::complete(schema, &mut new["status"]);
        }
        if new["status"] == old["status"] {
            return Ok(Vec::new());
        }
        // Without the spec, validation allows no container to restart. Such updates are judged again with the whole pod.
        let write = attributes(
            &self.actor,
            Operation::Update,
            &pod::KIND,
            STATUS,
            &stored.key,
        );
        if self.admission.handles(&write)
            || !pod::KIND.validate_status(&new, &old).is_empty()
            || outdates_digest(&stored.header, &members, &old["status"], &new["status"])
        {
            let mut whole = stored.value();
            whole["status"] = new["status"].take();
            return self.update(&pod::KIND, stored, whole, STATUS).await;
        }
        let now = self.registry.timestamp();
        FieldManager::new(&pod::KIND, self.actor.field_manager(), &now)
            .with_subresource(STATUS)
            .update_consuming(old, &mut new);
        Ok(encode_status(stored, members, &new)?.update(stored.revision))
    }

    /// Completes the deletion of a terminating pod whose containers have stopped: a delete with a grace period of zero.
    ///
    /// A removal only requires the same uid, so it can follow the pod's last status update in one proposal. That is safe
    /// because a terminating pod cannot gain finalizers.
    pub async fn finish_pod_deletion(&mut self, stored: &Object) -> Result<Vec<Op>, Status> {
        let write = attributes(
            &self.actor,
            Operation::Delete,
            &pod::KIND,
            None,
            &stored.key,
        );
        let bytes = stored.bytes();
        let metadata = JsonMembers::parse(&bytes)
            .and_then(|members| members.value("metadata"))
            .map_err(malformed)?;
        let partial = Value::Object(Map::from_iter([("metadata".to_owned(), metadata)]));
        if self.admission.handles(&write) || !Meta::new(&partial).finalizers().is_empty() {
            let end_grace = |pod: &mut Value| {
                drop(metadata_mut(pod).insert("deletionGracePeriodSeconds".into(), 0.into()))
            };
            return self.delete(&pod::KIND, stored, None, None, end_grace).await;
        }
        Ok(vec![Op::Delete {
            key: stored.key.clone(),
            pre: Precondition::uid(Arc::clone(&stored.header.uid)),
        }])
    }
}

/// Encodes a pod with the metadata and status of `new`. Of the metadata, only the managed fields may have changed.
fn encode_status(
    stored: &Object,
    mut members: JsonMembers<'_>,
    new: &Value,
) -> Result<Encoded, Status> {
    for field in ["metadata", "status"] {
        members.set(field, &new[field]).map_err(malformed)?;
    }
    let mut header = stored.header.clone();
    for (path, value) in pod::KIND.fields(new) {
        if path.starts_with("status.") {
            header.set_field(path, &value);
        }
    }
    Encoded::new(
        stored.key.clone(),
        header,
        members.bytes().map_err(malformed)?,
    )
}
