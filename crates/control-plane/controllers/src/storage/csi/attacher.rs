//! Attaches and detaches the volumes of drivers without sidecar containers, according to the
//! VolumeAttachments (upstream leaves this to the `external-attacher`).
//!
//! A finalizer keeps the VolumeAttachment until the volume is detached.

use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kontiki_apimachinery::meta::{add_finalizer, remove_finalizer};
use kontiki_base::resources::{CSI_DRIVERS, VOLUME_ATTACHMENTS};
use serde_json::{Value, json};

use super::{Call, Driver, NO_READY_NODE, capability, secrets};
use crate::framework::prelude::*;

const FINALIZER: &str = "storage.kontiki.io/attached";
/// The annotation with the driver's ID of the node. It is saved because the CSINode may be gone at
/// the time of the detach.
const NODE_ID: &str = "csi.alpha.kubernetes.io/node-id";

pub struct Attacher;

fn attachments_of_driver(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let all = view.snapshot.list(VOLUME_ATTACHMENTS, None, None);
    let own = all.filter(|it| {
        it.typed::<VolumeAttachment>().is_ok_and(|it| *it.spec.attacher == *object.key.name)
    });
    own.map(|it| WorkKey::for_object(&it)).collect()
}

struct Reconciler<'a> {
    view: &'a View<'a>,
    driver: Driver<'a>,
    attachment: &'a Stored<VolumeAttachment>,
    volume: Option<Stored<PersistentVolume>>,
    plan: Plan,
}

impl Controller for Attacher {
    fn name(&self) -> &'static str {
        "csi-attacher"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![VOLUME_ATTACHMENTS => own_key, CSI_DRIVERS => attachments_of_driver]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let Some(attachment) = view.get::<VolumeAttachment>("", &key.name)? else {
            return Ok(Plan::default());
        };
        let Some(driver) = Driver::served(view, &attachment.spec.attacher)? else {
            return Ok(Plan::default());
        };
        let name = attachment.spec.source.persistent_volume_name.as_deref();
        let mut work = Reconciler {
            view,
            driver,
            attachment: &attachment,
            volume: view.get("", name.unwrap_or_default())?,
            plan: Plan::default(),
        };
        let finalizers = attachment.metadata.finalizers.iter().flatten();
        let has_finalizer = finalizers.into_iter().any(|it| it == FINALIZER);
        let is_attached = attachment.status.as_ref().is_some_and(|it| it.attached);
        match (attachment.metadata.deletion_timestamp.is_some(), has_finalizer) {
            (true, true) => work.detach()?,
            (false, false) => work.add_finalizer_and_node_id()?,
            (false, true) if !is_attached => work.attach()?,
            _ => {}
        }
        Ok(work.plan)
    }
}

impl Reconciler<'_> {
    fn edit(&mut self, edit: impl FnOnce(&mut Value)) {
        self.plan.edit(&self.attachment.object, edit);
    }

    fn node(&self) -> &str {
        &self.attachment.spec.node_name
    }

    /// Adds the finalizer before the first call to the driver, so that no volume stays attached
    /// without a VolumeAttachment.
    fn add_finalizer_and_node_id(&mut self) -> Result<(), Error> {
        let Some(found) = self.driver.on_node(self.node())? else {
            self.fail("attachError", "the node does not have the driver".to_owned());
            self.plan.requeue_after_ms(super::RETRY_MS);
            return Ok(());
        };
        self.edit(|value| {
            add_finalizer(value, FINALIZER);
            value["metadata"]["annotations"][NODE_ID] = found.node_id.into();
        });
        Ok(())
    }

    fn node_id(&self) -> Value {
        json!(annotation(&self.attachment.metadata, NODE_ID))
    }

    fn attach(&mut self) -> Result<(), Error> {
        let spec = self.volume.as_ref().and_then(|it| it.spec.clone());
        let Some((spec, source)) = spec.and_then(|spec| spec.csi.clone().map(|csi| (spec, csi)))
        else {
            return Ok(()); // the volume is gone, so the attachment is deleted too
        };
        let secrets = match secrets(self.view, source.controller_publish_secret_ref.as_ref())? {
            Ok(secrets) => secrets,
            Err(message) => {
                self.fail("attachError", message);
                self.plan.requeue_after_ms(super::RETRY_MS);
                return Ok(());
            }
        };
        let request = json!({
            "volume_id": source.volume_handle,
            "node_id": self.node_id(),
            "volume_capability": capability(&spec, source.fs_type.as_deref()),
            "readonly": source.read_only == Some(true),
            "secrets": secrets,
            "volume_context": source.volume_attributes.clone().unwrap_or_default(),
        });
        let node = self.node().to_owned();
        let uid = self.attachment.uid();
        let method = "ControllerPublishVolume";
        let call = self.driver.call(&mut self.plan, &node, method, uid, &request);
        let context = match call {
            Call::Pending => return Ok(()),
            Call::Done(answer) => answer["publish_context"].clone(),
            Call::Unknown => json!({}),
            Call::Failed { message, code } => {
                self.fail_with_code("attachError", message, code);
                return Ok(());
            }
        };
        self.edit(|value| {
            value["status"] = json!({"attached": true, "attachmentMetadata": context});
        });
        Ok(())
    }

    fn detach(&mut self) -> Result<(), Error> {
        let source = self.volume.as_ref().and_then(|it| it.spec.as_ref()?.csi.clone());
        if let Some(source) = source {
            let secrets = secrets(self.view, source.controller_publish_secret_ref.as_ref())?;
            let request = json!({
                "volume_id": source.volume_handle,
                "node_id": self.node_id(),
                // A driver that needs missing secrets returns an error.
                "secrets": secrets.unwrap_or_else(|_| json!({})),
            });
            // The node itself may be gone permanently, so any node with the driver will do.
            let nodes = self.driver.nodes(None);
            let mut names = nodes.iter().map(|(node, _)| node.name());
            let own = names.clone().find(|name| *name == self.node());
            let Some(node) = own.or_else(|| names.next()).map(str::to_owned) else {
                self.fail("detachError", NO_READY_NODE.to_owned());
                self.plan.requeue_after_ms(super::RETRY_MS);
                return Ok(());
            };
            let uid = self.attachment.uid();
            let method = "ControllerUnpublishVolume";
            match self.driver.call(&mut self.plan, &node, method, uid, &request) {
                Call::Pending => return Ok(()),
                Call::Done(_) | Call::Unknown => {}
                Call::Failed { message, .. } => {
                    self.fail("detachError", message);
                    return Ok(());
                }
            }
        }
        self.edit(|value| remove_finalizer(value, FINALIZER));
        Ok(())
    }

    /// Reports an error in the status, for the agent and for users. Repeating the same message does
    /// not cause a write.
    fn fail(&mut self, field: &str, message: String) {
        self.fail_with_code(field, message, None);
    }

    /// Like `fail`, with the gRPC code of the driver's error.
    fn fail_with_code(&mut self, field: &str, message: String, code: Option<u64>) {
        let now = self.view.now();
        self.edit(|value| {
            let status = &mut value["status"];
            if status["attached"].is_null() {
                status["attached"] = json!(false);
            }
            if status[field]["message"] != *message {
                status[field] = json!({"message": message, "time": now});
                if let Some(code) = code {
                    status[field]["errorCode"] = code.into();
                }
            }
        });
    }
}
