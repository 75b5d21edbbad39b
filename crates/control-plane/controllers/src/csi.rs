//! Volumes of CSI drivers: which have to be attached to which nodes, and the controller calls of drivers that have no sidecar
//! containers.
//!
//! Most drivers have sidecar containers, which create, attach and expand volumes according to the API's objects. A driver
//! without them declares that on its CSIDriver object ([`SERVED`]). Its calls are made by an agent that has access to its
//! socket, at the request of a controller in this module. By the CSI specification, all these calls can be repeated, so no
//! state has to be kept between a request and its answer.

mod attach;
mod attacher;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use attach::AttachDetach;
pub use attacher::Attacher;
use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeSpec, Secret, SecretReference,
};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSINodeDriver, VolumeAttachment};
use kontiki_apimachinery::volumes::{LOCAL_PATH, NodeRef, driver_access_mode, is_reachable};
use kontiki_state::Object;
use serde_json::{Map, Value, json};

use crate::plan::Plan;
use crate::view::{Found, View, typed};
use crate::{Error, Question, WorkKey};

pub(crate) const ATTACHMENTS: &str = "volumeattachments.storage.k8s.io";
/// Annotation of a CSIDriver that comes without sidecars, with the value `true`.
const SERVED: &str = "storage.kontiki.io/controller";
/// How long an answer is valid, and the delay before a failed call is retried.
const RETRY_MS: u64 = 15_000;
/// A driver's answer that it does not know a call (`google.rpc.Code`).
pub(crate) const UNIMPLEMENTED: u64 = 12;

/// A driver without sidecar containers.
pub(crate) struct Driver<'a> {
    view: &'a View<'a>,
    name: &'a str,
}

/// What became of a call.
pub(crate) enum Call {
    /// It is under way: the key is looked at again.
    Asked,
    /// The driver's answer.
    Done(Arc<Value>),
    /// The driver has no such call: there is nothing to do for it.
    Unknown,
    /// It failed; it will be tried again.
    Failed {
        /// The driver's error code (`google.rpc.Code`). `None` if the driver could not be reached.
        code: Option<u64>,
        /// The reason for people.
        why: String,
    },
}

impl<'a> Driver<'a> {
    /// Creates the handle of a driver, whether or not it has sidecar containers.
    pub(crate) fn new(view: &'a View<'a>, name: &'a str) -> Self {
        Self { view, name }
    }

    /// A driver that has no sidecars; `None` for others.
    pub(crate) fn served(view: &'a View<'a>, name: &'a str) -> Result<Option<Self>, Error> {
        let found = view.get::<CSIDriver>("", name)?;
        let annotations = found.and_then(|found| found.metadata.annotations.clone());
        let says = annotations.and_then(|it| it.get(SERVED).cloned());
        Ok((says.as_deref() == Some("true")).then(|| Self::new(view, name)))
    }

    /// What a node knows of the driver, if it is there.
    pub(crate) fn on(&self, node: &str) -> Result<Option<CSINodeDriver>, Error> {
        let found = self.view.get::<CSINode>("", node)?;
        let drivers = found.map(|found| found.spec.drivers.clone());
        let mut drivers = drivers.unwrap_or_default().into_iter();
        Ok(drivers.find(|driver| driver.name == self.name))
    }

    /// The nodes with the driver that answer, with what they know of it: those from which a volume can be reached.
    pub(crate) fn nodes(
        &self,
        volume: Option<&PersistentVolume>,
    ) -> Vec<(Found<Node>, CSINodeDriver)> {
        let mut nodes = Vec::new();
        for found in self.view.readable::<CSINode>(None) {
            let mut drivers = found.spec.drivers.iter();
            let Some(driver) = drivers.find(|driver| driver.name == self.name) else {
                continue;
            };
            let node = self.view.snapshot.find("nodes", "", found.name());
            let Some(node) = node.and_then(|node| self.view.read::<Node>(node)) else {
                continue;
            };
            let labels = node.metadata.labels.clone().unwrap_or_default();
            let from = NodeRef {
                name: node.name(),
                labels: &labels,
            };
            if is_ready(&node) && volume.is_none_or(|volume| is_reachable(volume, from)) {
                nodes.push((node, driver.clone()));
            }
        }
        nodes
    }

    /// One call, on a node, for the object with this uid: what was answered for another one counts for nothing.
    pub(crate) fn call(
        &self,
        plan: &mut Plan,
        node: &str,
        method: &str,
        uid: &str,
        request: &Value,
    ) -> Call {
        let question = Question {
            path: format!("/api/v1/nodes/{node}/proxy/csi/{}/{method}", self.name),
            query: vec![("for", uid.to_owned())],
            body: Some(request.to_string()),
        };
        let now_ms = self.view.now_ms;
        let known = self.view.answers.get(&question);
        let Some(answer) = known.filter(|it| it.at_ms + RETRY_MS > now_ms) else {
            plan.asks.push(question);
            return Call::Asked;
        };
        let (code, why) = match &answer.body {
            Ok(body) if body["error"].is_null() => return Call::Done(Arc::clone(body)),
            Ok(body) if body["error"]["code"] == UNIMPLEMENTED => return Call::Unknown,
            Ok(body) => {
                let error = &body["error"];
                let message = error["message"].as_str().unwrap_or("unknown error");
                (error["code"].as_u64(), message.to_owned())
            }
            Err(why) => (None, why.clone()),
        };
        plan.requeue_after_ms(answer.at_ms + RETRY_MS - now_ms);
        Call::Failed { code, why }
    }
}

/// Driver and handle of a volume of a driver other than our own.
fn driver_of(volume: &PersistentVolume) -> Option<(&str, &str)> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    let is_others = source.driver != LOCAL_PATH;
    is_others.then_some((source.driver.as_str(), source.volume_handle.as_str()))
}

/// Driver → its volumes: what it says of itself changes what is done with them.
pub(crate) fn volumes_of_driver(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let all = view.snapshot.list("persistentvolumes", None, None);
    let own = all.filter(|it| {
        let volume = it.typed::<PersistentVolume>();
        volume.is_ok_and(|it| driver_of(&it).is_some_and(|(name, _)| *name == *object.key.name))
    });
    own.map(|it| WorkKey::of(&it)).collect()
}

/// Attachment → its volume.
pub(crate) fn volume_of_attachment(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let attachment = object.typed::<VolumeAttachment>().ok();
    let name = attachment.and_then(|it| it.spec.source.persistent_volume_name.clone());
    name.map(|name| WorkKey::new("", name))
        .into_iter()
        .collect()
}

/// The attachments of a volume. That one of them cannot be read is no matter of other volumes.
fn attachments_of(view: &View<'_>, volume: &str) -> Result<Vec<Found<VolumeAttachment>>, Error> {
    let all = view.snapshot.list(ATTACHMENTS, None, None);
    let own = all.filter(|it| match it.typed::<VolumeAttachment>() {
        Ok(it) => it.spec.source.persistent_volume_name.as_deref() == Some(volume),
        Err(_) => it.value()["spec"]["source"]["persistentVolumeName"] == volume,
    });
    own.map(typed).collect()
}

/// Whether a volume is on a node, or on its way there or back.
pub(crate) fn is_attached(view: &View<'_>, volume: &str) -> Result<bool, Error> {
    Ok(!attachments_of(view, volume)?.is_empty())
}

fn is_ready(node: &Node) -> bool {
    let status = node.status.as_ref();
    let conditions = status.and_then(|status| status.conditions.as_ref());
    let mut conditions = conditions.into_iter().flatten();
    conditions.any(|it| it.type_ == "Ready" && it.status == "True")
}

/// How a volume is to be used, in the interface's words.
pub(crate) fn capability(spec: &PersistentVolumeSpec, fs_type: Option<&str>) -> Value {
    let modes = spec.access_modes.as_deref().unwrap_or_default();
    let mut capability = json!({"access_mode": {"mode": driver_access_mode(modes)}});
    if spec.volume_mode.as_deref() == Some("Block") {
        capability["block"] = json!({});
    } else {
        let flags = spec.mount_options.clone().unwrap_or_default();
        capability["mount"] = json!({"fs_type": fs_type.unwrap_or(""), "mount_flags": flags});
    }
    capability
}

/// What a secret holds, for a driver; an error in words when it is not there.
pub(crate) fn secrets(
    view: &View<'_>,
    named: Option<&SecretReference>,
) -> Result<Result<Value, String>, Error> {
    let Some(named) = named else {
        return Ok(Ok(json!({})));
    };
    let [namespace, name] = [&named.namespace, &named.name].map(|it| it.as_deref().unwrap_or(""));
    let Some(secret) = view.get::<Secret>(namespace, name)? else {
        return Ok(Err(format!("secret \"{namespace}/{name}\" not found")));
    };
    let data: BTreeMap<_, _> = secret.data.clone().unwrap_or_default();
    let text = |bytes: &[u8]| Value::from(String::from_utf8_lossy(bytes));
    let data = data.into_iter().map(|(key, value)| (key, text(&value.0)));
    Ok(Ok(Value::Object(data.collect::<Map<_, _>>())))
}
