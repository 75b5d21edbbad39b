//! Mounts the volumes of a pod: waits until they are attached, and lets their drivers stage and publish them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, ServiceAccountTokenProjection};
use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec, VolumeAttachment};
use kontiki_apimachinery::time::rfc3339;
use kontiki_apimachinery::volumes::attachment_name;
use serde_json::{Map, Value, json};

use super::messages::{Driver, Publish, Stage};
use super::wanted::{Wanted, secrets, wanted};
use super::{Note, owner, read_note, write_note};
use crate::node::Node;
use crate::objects::Objects;
use crate::pod::{PodExt as _, folder};

/// Between two looks whether a volume is attached.
const ATTACH_POLL: Duration = Duration::from_millis(500);
/// The number of checks before a volume is reported as not attached.
const ATTACH_LOOKS: usize = 20;

/// Publishes the volumes of a pod that are not published yet. Returns whether a driver wants to be asked again from time to time,
/// because what it shows changes. An error of one volume keeps no other from being published. The first error is returned, with
/// the name of its volume.
pub async fn publish(node: &Node, pod: &Pod) -> Result<bool, String> {
    let mut all = Ok(false);
    for volume in pod.used_volumes() {
        let Some(wanted) = wanted(node, pod, volume) else {
            continue;
        };
        let place = node.csi.place(pod.uid(), &wanted.name);
        let is_mounted = folder::is_mounted(&place).unwrap_or(false);
        let note = place.parent().and_then(read_note);
        let changes = note.is_some_and(|note| note.changes);
        if is_mounted && !changes {
            continue;
        }
        let published = publish_one(node, pod, wanted, &place, !is_mounted).await;
        let published = published.map_err(|error| format!("volume \"{}\" : {error}", volume.name));
        all = match (all, published) {
            (Ok(again), Ok(changes)) => Ok(again | changes),
            (Err(first), _) | (Ok(_), Err(first)) => Err(first),
        };
    }
    all
}

/// Publishes a volume at `place`, after staging it if it `is_first`.
async fn publish_one(
    node: &Node,
    pod: &Pod,
    wanted: Wanted,
    place: &Path,
    is_first: bool,
) -> Result<bool, String> {
    let driver = node.csi.get(&wanted.driver)?;
    let spec = driver_spec(&node.objects, &wanted.driver).await?;
    let is_attached = spec.attach_required != Some(false) && !wanted.is_inline;
    let publish_context = if is_attached {
        attached(node, &wanted).await?
    } else {
        BTreeMap::new()
    };
    let staged = (driver.stages && !wanted.is_inline)
        .then(|| node.csi.staging(&wanted.driver, &wanted.handle));
    let note = Note {
        owner: owner(node),
        driver: wanted.driver.clone(),
        handle: wanted.handle.clone(),
        staged: staged.clone(),
        is_attached,
        takes_group: wanted.takes_group(&spec),
        changes: spec.requires_republish == Some(true),
    };
    let _turn = node.csi.turn(&note).await;
    // Written before the volume is mounted, so that whatever happens, it can be unmounted.
    let folder = place.parent().unwrap_or(place);
    write_note(folder, &note).map_err(|error| format!("{}: {error}", folder.display()))?;
    node.csi.changed.notify_one();
    if let Some(staging) = staged.as_ref().filter(|_| is_first) {
        stage(node, &driver, &wanted, staging, &publish_context).await?;
    }
    let request = Publish {
        volume_id: wanted.handle.clone(),
        publish_context,
        staging_target_path: staged.map_or(String::new(), |it| it.to_string_lossy().into_owned()),
        target_path: place.to_string_lossy().into_owned(),
        volume_capability: Some(wanted.capability.clone()),
        readonly: wanted.is_read_only,
        secrets: secrets(node, &wanted.publish_secret)?,
        volume_context: volume_context(node, pod, &wanted, &spec).await?,
    };
    driver.publish(request).await?;
    Ok(note.changes)
}

/// Mounts a volume where all pods of the node share it.
async fn stage(
    node: &Node,
    driver: &Driver,
    wanted: &Wanted,
    staging: &Path,
    publish_context: &BTreeMap<String, String>,
) -> Result<(), String> {
    let created = fs::create_dir_all(staging);
    created.map_err(|error| format!("{}: {error}", staging.display()))?;
    let request = Stage {
        volume_id: wanted.handle.clone(),
        publish_context: publish_context.clone(),
        staging_target_path: staging.to_string_lossy().into_owned(),
        volume_capability: Some(wanted.capability.clone()),
        secrets: secrets(node, &wanted.stage_secret)?,
        volume_context: wanted.attributes.clone(),
    };
    driver.stage(request).await
}

/// The attributes of a volume, with what its driver wants to know about the pod.
async fn volume_context(
    node: &Node,
    pod: &Pod,
    wanted: &Wanted,
    spec: &CSIDriverSpec,
) -> Result<BTreeMap<String, String>, String> {
    let mut context = wanted.attributes.clone();
    if spec.pod_info_on_mount == Some(true) {
        let account = pod.spec().service_account_name.clone().unwrap_or_default();
        for (key, value) in [
            ("pod.name", pod.name().to_owned()),
            ("pod.namespace", pod.namespace().to_owned()),
            ("pod.uid", pod.uid().to_owned()),
            ("serviceAccount.name", account),
            ("ephemeral", wanted.is_inline.to_string()),
        ] {
            context.insert(format!("csi.storage.k8s.io/{key}"), value);
        }
    }
    let tokens = tokens(node, pod, spec).await?;
    if !tokens.is_empty() {
        let key = "csi.storage.k8s.io/serviceAccount.tokens".to_owned();
        context.insert(key, Value::Object(tokens).to_string());
    }
    Ok(context)
}

/// Tokens of the pod's account, for drivers that act in its name: by audience.
async fn tokens(
    node: &Node,
    pod: &Pod,
    spec: &CSIDriverSpec,
) -> Result<Map<String, Value>, String> {
    let mut tokens = Map::new();
    for wanted in spec.token_requests.iter().flatten() {
        let projection = ServiceAccountTokenProjection {
            audience: Some(wanted.audience.clone()),
            expiration_seconds: wanted.expiration_seconds,
            path: String::new(),
        };
        let (token, expires_ms) = node.tokens.fresh(node, pod, &projection).await?;
        let token = json!({"token": token, "expirationTimestamp": rfc3339(expires_ms)});
        tokens.insert(wanted.audience.clone(), token);
    }
    Ok(tokens)
}

/// The spec of a driver's CSIDriver; upstream's defaults if there is none.
async fn driver_spec(api: &Objects, driver: &str) -> Result<CSIDriverSpec, String> {
    let found: Option<CSIDriver> = api.get("storage.k8s.io", "csidrivers", driver).await?;
    Ok(found.map(|found| found.spec).unwrap_or_default())
}

/// Waits until a volume is attached to this node. Returns what the driver says about the attached volume.
async fn attached(node: &Node, wanted: &Wanted) -> Result<BTreeMap<String, String>, String> {
    let mut last = look_attached(node, wanted).await;
    for _ in 0..ATTACH_LOOKS {
        if last.is_ok() {
            break;
        }
        tokio::time::sleep(ATTACH_POLL).await;
        last = look_attached(node, wanted).await;
    }
    last
}

async fn look_attached(node: &Node, wanted: &Wanted) -> Result<BTreeMap<String, String>, String> {
    let Wanted { handle, driver, .. } = wanted;
    let name = attachment_name(handle, driver, &node.name);
    let found: Option<VolumeAttachment> = node
        .objects
        .get("storage.k8s.io", "volumeattachments", &name)
        .await?;
    let status = found.and_then(|found| found.status);
    match status {
        Some(status) if status.attached => Ok(status.attachment_metadata.unwrap_or_default()),
        status => {
            let failed = status.and_then(|status| status.attach_error?.message);
            Err(match failed {
                Some(why) => format!("AttachVolume.Attach failed: {why}"),
                None => format!("volume attachment {name} is not there yet"),
            })
        }
    }
}
