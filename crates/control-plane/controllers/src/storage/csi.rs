//! Volumes of CSI drivers: which have to be attached to which nodes, and the controller calls of
//! drivers that have no sidecar containers.
//!
//! Most drivers have sidecar containers, which watch the API and create, attach and expand volumes.
//! A driver without sidecars declares that with the annotation `storage.kontiki.io/controller` on
//! its CSIDriver. The controllers in this module then ask an agent that has access to the driver's
//! socket to make the calls. CSI calls are idempotent, so no state has to be kept between a request
//! and its response.

mod attach;
mod attacher;
mod attachment_index;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use attach::AttachDetach;
pub use attacher::Attacher;
pub(crate) use attachment_index::AttachmentIndex;
use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeSpec, Secret, SecretReference,
};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSINodeDriver, VolumeAttachment};
use kontiki_apimachinery::volumes::{LOCAL_PATH, NodeRef, csi_access_mode, is_accessible_from};
use kontiki_base::resources::{NODES, PERSISTENT_VOLUMES};
use serde_json::{Map, Value, json};

use crate::ApiRequest;
use crate::framework::nodes::is_ready;
use crate::framework::prelude::*;

/// The annotation of a CSIDriver that has no sidecars. Its value must be `true`.
const NO_SIDECARS_ANNOTATION: &str = "storage.kontiki.io/controller";
/// How long a response is valid, and the delay before a failed call is retried.
const RETRY_MS: u64 = 15_000;
pub(crate) const NO_READY_NODE: &str = "no ready node runs the CSI driver";
/// The `google.rpc.Code` of a call that the driver does not implement.
pub(crate) const UNIMPLEMENTED: u64 = 12;

/// A driver without sidecar containers.
pub(crate) struct Driver<'a> {
    view: &'a View<'a>,
    name: &'a str,
}

/// The state of a CSI call.
pub(crate) enum Call {
    /// The call is in flight. The key is requeued when the response arrives.
    Pending,
    Done(Arc<Value>),
    /// The driver does not implement the call, so there is nothing to do.
    Unknown,
    /// The call failed and will be retried.
    Failed {
        /// The driver's error code (`google.rpc.Code`). `None` if the driver could not be reached.
        code: Option<u64>,
        message: String,
    },
}

impl<'a> Driver<'a> {
    /// Creates the handle of a driver, whether or not it has sidecar containers.
    pub(crate) fn new(view: &'a View<'a>, name: &'a str) -> Self {
        Self { view, name }
    }

    /// Returns the driver if it has no sidecars, and `None` otherwise.
    pub(crate) fn served(view: &'a View<'a>, name: &'a str) -> Result<Option<Self>, Error> {
        let found = view.get::<CSIDriver>("", name)?;
        let is_served = found.is_some_and(|found| {
            annotation(&found.metadata, NO_SIDECARS_ANNOTATION) == Some("true")
        });
        Ok(is_served.then(|| Self::new(view, name)))
    }

    /// The driver's entry in a node's CSINode, if it is registered there.
    pub(crate) fn on_node(&self, node: &str) -> Result<Option<CSINodeDriver>, Error> {
        let found = self.view.get::<CSINode>("", node)?;
        let mut drivers =
            found.map(|found| found.spec.drivers.clone()).unwrap_or_default().into_iter();
        Ok(drivers.find(|driver| driver.name == self.name))
    }

    /// The ready nodes that have the driver and can reach `volume`, each with its CSINode entry.
    pub(crate) fn nodes(
        &self,
        volume: Option<&PersistentVolume>,
    ) -> Vec<(Stored<Node>, CSINodeDriver)> {
        let mut nodes = Vec::new();
        for found in self.view.list_decodable::<CSINode>(None) {
            let mut drivers = found.spec.drivers.iter();
            let Some(driver) = drivers.find(|driver| driver.name == self.name) else {
                continue;
            };
            let node = self.view.snapshot.find(NODES, "", found.name());
            let Some(node) = node.and_then(|node| self.view.try_decode::<Node>(node)) else {
                continue;
            };
            let labels = node.metadata.labels.clone().unwrap_or_default();
            let from = NodeRef { name: node.name(), labels: &labels };
            if is_ready(&node) && volume.is_none_or(|volume| is_accessible_from(volume, from)) {
                nodes.push((node, driver.clone()));
            }
        }
        nodes
    }

    /// Calls the driver on a node. `uid` is part of the request, so that a cached response for
    /// another object is not used.
    pub(crate) fn call(
        &self,
        plan: &mut Plan,
        node: &str,
        method: &str,
        uid: &str,
        request: &Value,
    ) -> Call {
        let api_request = ApiRequest {
            path: format!("/api/v1/nodes/{node}/proxy/csi/{}/{method}", self.name),
            query: vec![("for", uid.to_owned())],
            body: Some(request.to_string()),
        };
        let now_ms = self.view.now_ms;
        let cached = self.view.responses.get(&api_request);
        let Some(response) = cached.filter(|it| it.at_ms + RETRY_MS > now_ms) else {
            plan.requests.push(api_request);
            return Call::Pending;
        };
        let (code, message) = match &response.body {
            Ok(body) if body["error"].is_null() => return Call::Done(Arc::clone(body)),
            Ok(body) if body["error"]["code"] == UNIMPLEMENTED => return Call::Unknown,
            Ok(body) => {
                let error = &body["error"];
                let message = error["message"].as_str().unwrap_or("unknown error");
                (error["code"].as_u64(), message.to_owned())
            }
            Err(message) => (None, message.clone()),
        };
        plan.requeue_after_ms(response.at_ms + RETRY_MS - now_ms);
        Call::Failed { code, message }
    }
}

/// The driver name and handle of a CSI volume. `None` for other volumes and for the built-in
/// `local-path` driver.
fn driver_of(volume: &PersistentVolume) -> Option<(&str, &str)> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    let is_external = source.driver != LOCAL_PATH;
    is_external.then_some((source.driver.as_str(), source.volume_handle.as_str()))
}

/// Maps a CSIDriver to its volumes, because its spec and annotations determine how they are
/// handled.
pub(crate) fn volumes_of_driver(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let all = view.snapshot.list(PERSISTENT_VOLUMES, None, None);
    let own = all.filter(|it| {
        let volume = it.typed::<PersistentVolume>();
        volume.is_ok_and(|it| driver_of(&it).is_some_and(|(name, _)| *name == *object.key.name))
    });
    own.map(|it| WorkKey::for_object(&it)).collect()
}

pub(crate) fn volume_of_attachment(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let attachment = object.typed::<VolumeAttachment>().ok();
    let name = attachment.and_then(|it| it.spec.source.persistent_volume_name.clone());
    name.map(|name| WorkKey::new("", name)).into_iter().collect()
}

/// The attachments of a volume. An undecodable attachment is an error only for its own volume.
fn attachments_of(view: &View<'_>, volume: &str) -> Result<Vec<Stored<VolumeAttachment>>, Error> {
    let own = view.indexes.attachments.borrow_mut().of_volume(view, volume);
    own.into_iter().map(typed).collect()
}

/// Whether a volume is attached to a node, or is being attached or detached.
pub(crate) fn is_attached(view: &View<'_>, volume: &str) -> Result<bool, Error> {
    Ok(!attachments_of(view, volume)?.is_empty())
}

/// The CSI `VolumeCapability` of a volume.
pub(crate) fn capability(spec: &PersistentVolumeSpec, fs_type: Option<&str>) -> Value {
    let modes = spec.access_modes.as_deref().unwrap_or_default();
    let mut capability = json!({"access_mode": {"mode": csi_access_mode(modes)}});
    if spec.volume_mode.as_deref() == Some("Block") {
        capability["block"] = json!({});
    } else {
        let flags = spec.mount_options.clone().unwrap_or_default();
        capability["mount"] = json!({"fs_type": fs_type.unwrap_or(""), "mount_flags": flags});
    }
    capability
}

/// The data of a Secret in the form that CSI calls take. The inner error is the message for a
/// missing Secret.
pub(crate) fn secrets(
    view: &View<'_>,
    reference: Option<&SecretReference>,
) -> Result<Result<Value, String>, Error> {
    let Some(reference) = reference else {
        return Ok(Ok(json!({})));
    };
    let [namespace, name] =
        [&reference.namespace, &reference.name].map(|it| it.as_deref().unwrap_or(""));
    let Some(secret) = view.get::<Secret>(namespace, name)? else {
        return Ok(Err(format!("secret \"{namespace}/{name}\" not found")));
    };
    let data: BTreeMap<_, _> = secret.data.clone().unwrap_or_default();
    let text = |bytes: &[u8]| Value::from(String::from_utf8_lossy(bytes));
    let data = data.into_iter().map(|(key, value)| (key, text(&value.0)));
    Ok(Ok(Value::Object(data.collect::<Map<_, _>>())))
}
