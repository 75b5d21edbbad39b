//! Expands a CSI volume whose claim requests more storage. The volume is expanded first, and then
//! its file system, if the driver requires that.

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, PersistentVolume, PersistentVolumeClaim,
};
use kontiki_apimachinery::pod::{HasPhase, PodPhase};
use kontiki_apimachinery::volumes::{LOCAL_PATH, capacity, requested_storage};
use serde_json::{Value, json};

use super::RETRY_MS;
use super::provision::bytes;
use crate::framework::prelude::*;
use crate::storage::claim_users::claim_users;
use crate::storage::csi::{Call, Driver, NO_READY_NODE, capability, secrets};

/// The condition of a claim whose file system has to be expanded on its node.
const PENDING: &str = "FileSystemResizePending";
const NODE_ERROR: &str = "NodeResizeError";
/// The conditions that are removed from a claim when its expansion is complete.
const CONDITIONS: [&str; 4] = ["Resizing", "ControllerResizeError", PENDING, NODE_ERROR];
/// The gRPC codes by which a driver refuses a size: `INVALID_ARGUMENT`, `NOT_FOUND` and
/// `OUT_OF_RANGE`.
const INFEASIBLE: [u64; 3] = [3, 5, 11];
/// The gRPC codes after which a driver may still be working on a call: `CANCELLED`,
/// `DEADLINE_EXCEEDED`, `RESOURCE_EXHAUSTED`, `ABORTED` and `UNAVAILABLE`.
const TRANSIENT: [u64; 5] = [1, 4, 8, 10, 14];

struct Reconciler<'a> {
    view: &'a View<'a>,
    claim: &'a Stored<PersistentVolumeClaim>,
    volume: &'a Stored<PersistentVolume>,
    source: &'a CSIPersistentVolumeSource,
    plan: &'a mut Plan,
}

/// Plans the next step of the expansion of a bound claim.
pub fn expand(
    view: &View<'_>,
    volume: &Stored<PersistentVolume>,
    claim: &Stored<PersistentVolumeClaim>,
    plan: &mut Plan,
) -> Result<(), Error> {
    let source = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    let Some(source) = source.filter(|source| source.driver != LOCAL_PATH) else {
        return Ok(());
    };
    let mut work = Reconciler { view, claim, volume, source, plan };
    // The resizer sidecar starts no further expansion until the node has finished the last one.
    if requested_storage(claim) > capacity(volume)
        && let Some(driver) = Driver::served(view, &source.driver)?
    {
        work.volume(&driver)
    } else if is_pending(claim) {
        work.file_system()
    } else {
        Ok(())
    }
}

fn is_pending(claim: &PersistentVolumeClaim) -> bool {
    let status = claim.status.as_ref();
    let mut conditions = status.and_then(|status| status.conditions.as_ref()).into_iter().flatten();
    conditions.any(|it| it.type_ == PENDING && it.status == "True")
}

/// Whether a claim requests a different size from the one that the resizer sidecar is working on.
fn wants_other_size(claim: &PersistentVolumeClaim) -> bool {
    let allocated = claim.status.as_ref().and_then(|status| status.allocated_resources.as_ref());
    let Some(allocated) = allocated.and_then(|all| all.get("storage")) else {
        return false;
    };
    let requests = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    requests.and_then(|all| all.get("storage")) != Some(allocated)
}

impl Reconciler<'_> {
    /// The request for `ControllerExpandVolume` or `NodeExpandVolume`. `None` if a Secret is
    /// missing.
    fn request(&mut self, on_node: bool) -> Result<Option<Value>, Error> {
        let (secret, size) = if on_node {
            (&self.source.node_expand_secret_ref, capacity(self.volume))
        } else {
            (&self.source.controller_expand_secret_ref, requested_storage(self.claim))
        };
        let secrets = match secrets(self.view, secret.as_ref())? {
            Ok(secrets) => secrets,
            Err(message) => {
                self.fail(&message);
                self.plan.requeue_after_ms(RETRY_MS);
                return Ok(None);
            }
        };
        let spec = self.volume.spec.clone().unwrap_or_default();
        Ok(Some(json!({
            "volume_id": self.source.volume_handle,
            "capacity_range": {"required_bytes": bytes(size)},
            "volume_capability": capability(&spec, self.source.fs_type.as_deref()),
            "secrets": secrets,
        })))
    }

    fn fail(&mut self, message: &str) {
        let message = format!("resize volume {:?} failed: {message}", self.volume.name());
        self.plan.warn(self.claim, "VolumeResizeFailed", message);
    }

    fn volume(&mut self, driver: &Driver<'_>) -> Result<(), Error> {
        let Some(request) = self.request(false)? else {
            return Ok(());
        };
        let nodes = driver.nodes(Some(self.volume));
        let Some((node, _)) = nodes.first() else {
            self.fail(NO_READY_NODE);
            self.plan.requeue_after_ms(RETRY_MS);
            return Ok(());
        };
        let method = "ControllerExpandVolume";
        let uid = self.claim.uid();
        let needs_node_expansion = match driver.call(self.plan, node.name(), method, uid, &request)
        {
            Call::Pending => return Ok(()),
            Call::Done(response) => response["node_expansion_required"] == true,
            // The driver only supports expansion on the node.
            Call::Unknown => true,
            Call::Failed { message, .. } => {
                self.fail(&message);
                return Ok(());
            }
        };
        let size = requested_storage(self.claim).to_string();
        self.plan.edit(&self.volume.object, |value| {
            value["spec"]["capacity"]["storage"] = json!(size);
        });
        if needs_node_expansion {
            let now = self.view.now();
            self.plan.edit_status(&self.claim.object, |value| {
                let message = "Waiting for user to (re-)start a pod to finish file system resize of volume on node.";
                value["status"]["conditions"] = json!([{
                    "type": PENDING, "status": "True", "lastTransitionTime": now, "message": message,
                }]);
            });
        } else {
            self.finish(&size);
        }
        self.plan.atomic = true;
        Ok(())
    }

    /// Expands the file system on a node where a running pod uses the volume, or waits until there
    /// is one.
    fn file_system(&mut self) -> Result<(), Error> {
        let namespace = self.claim.namespace();
        let node = claim_users(self.view, namespace)
            .of(self.view, namespace, self.claim.name())
            .filter(|pod| pod.phase() == PodPhase::Running)
            .find_map(|pod| pod.spec.as_ref()?.node_name.clone());
        let Some(node) = node else {
            self.plan.requeue_after_ms(RETRY_MS);
            return Ok(());
        };
        let Some(request) = self.request(true)? else {
            return Ok(());
        };
        let driver = Driver::new(self.view, &self.source.driver);
        let method = "NodeExpandVolume";
        let uid = self.claim.uid();
        match driver.call(self.plan, &node, method, uid, &request) {
            Call::Pending => {}
            Call::Done(_) | Call::Unknown => {
                self.finish(&capacity(self.volume).to_string());
                let message = "MountVolume.NodeExpandVolume succeeded for volume";
                let message = format!("{message} {:?}", self.volume.name());
                self.plan.event(self.claim, "FileSystemResizeSuccessful", message);
            }
            Call::Failed { code, message } => {
                self.fail(&message);
                if let Some(code) = code.filter(|code| !TRANSIENT.contains(code)) {
                    self.mark_failed(code, &message);
                }
            }
        }
        Ok(())
    }

    /// Records in the claim's status that the node has failed to expand the file system.
    ///
    /// The resizer sidecar only accepts a new size after an expansion is marked as infeasible. So
    /// the expansion gets that mark if the driver refuses the size, and also if the user has asked
    /// for a different size.
    fn mark_failed(&mut self, code: u64, message: &str) {
        let resize_status = if INFEASIBLE.contains(&code) || wants_other_size(self.claim) {
            "NodeResizeInfeasible"
        } else {
            "NodeResizeInProgress"
        };
        let now = self.view.now();
        self.plan.edit_status(&self.claim.object, |value| {
            value["status"]["allocatedResourceStatuses"]["storage"] = json!(resize_status);
            if let Some(conditions) = value["status"]["conditions"].as_array_mut()
                && !conditions.iter().any(|it| it["type"] == NODE_ERROR)
            {
                conditions.push(json!({
                    "type": NODE_ERROR, "status": "True", "lastTransitionTime": now, "message": message,
                }));
            }
        });
    }

    fn finish(&mut self, size: &str) {
        let mut status = self.claim.status.clone().unwrap_or_default();
        status.allocated_resource_statuses.take_if(|statuses| {
            statuses.remove("storage");
            statuses.is_empty()
        });
        status.conditions.take_if(|conditions| {
            conditions.retain(|it| !CONDITIONS.contains(&&*it.type_));
            conditions.is_empty()
        });
        self.plan.edit_status(&self.claim.object, |value| {
            value["status"] = to_value(&status);
            value["status"]["capacity"]["storage"] = json!(size);
        });
    }
}
