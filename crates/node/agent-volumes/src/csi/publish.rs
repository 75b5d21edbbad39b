//! Mounts the volumes of a pod: waits until they are attached, and lets their drivers stage and
//! publish them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, ServiceAccountTokenProjection};
use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec, VolumeAttachment};
use kontiki_agent_core::files::with_path;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::time::rfc3339;
use kontiki_apimachinery::volumes::attachment_name;
use kontiki_base::retry::{Policy, retry};
use serde_json::{Map, Value, json};

use super::messages::{Capability, Driver, NodePublishVolumeRequest, NodeStageVolumeRequest};
use super::request::{VolumeRequest, secrets, volume_request};
use super::{Error, VolumeRecord, is_published, owner, read_record, remove_record, write_record};
use crate::{VolumeError, VolumeManager, kubelet_dir};

/// Polls a VolumeAttachment for ten seconds before its volume is reported as not attached.
const WAIT_FOR_ATTACHMENT: Policy = Policy::attempts(21).with_delay(Duration::from_millis(500));

/// Publishes the CSI volumes of a pod that are not published yet. Returns whether a driver has
/// `requiresRepublish`, in which case the call has to be repeated periodically.
///
/// If one volume fails, the others are still published. The first error is returned, with the name
/// of its volume.
pub async fn publish(volumes: &VolumeManager, pod: &Pod) -> Result<bool, VolumeError> {
    let mut all = Ok(false);
    for volume in pod.used_volumes() {
        let Some(request) = volume_request(&volumes.cache, pod, volume) else {
            continue;
        };
        let target = volumes.csi.target_path(pod.uid(), &request.name);
        let record = target.parent().and_then(read_record);
        let is_mounted = record.as_ref().is_some_and(|record| record.is_ready(&target));
        let changes = record.is_some_and(|record| record.changes);
        if is_mounted && !changes {
            continue;
        }
        // A driver must not be asked to publish a `ReadWriteOncePod` volume for a second pod.
        let published = match volumes.acquire_if_exclusive(pod, volume) {
            Ok(()) => publish_one(volumes, pod, request, &target, !is_mounted)
                .await
                .map_err(|error| VolumeError::new(&volume.name, error)),
            Err(error) => Err(VolumeError::new(&volume.name, error)),
        };
        all = all.and_then(|republish| Ok(republish | published?));
    }
    all
}

async fn publish_one(
    volumes: &VolumeManager,
    pod: &Pod,
    volume: VolumeRequest,
    target: &Path,
    is_first: bool,
) -> Result<bool, Error> {
    let driver = volumes.csi.get(&volume.driver)?;
    let api = &volumes.api_client;
    let object = api.get::<CSIDriver>("storage.k8s.io", "csidrivers", &volume.driver);
    // Without a CSIDriver object, upstream's defaults apply.
    let spec = object.await?.unwrap_or_default().spec;
    volume.check_lifecycle_mode(&spec)?;
    let is_attached = spec.attach_required != Some(false) && !volume.is_inline;
    let publish_context = if is_attached {
        wait_for_attachment(volumes, &volume, &spec).await?
    } else {
        BTreeMap::new()
    };
    let staged = (driver.has(Capability::StageUnstageVolume) && !volume.is_inline)
        .then(|| volumes.csi.staging(&volume.driver, &volume.handle));
    let capability = driver.capability_of(&volume);
    let mut record = VolumeRecord {
        owner: owner(&volumes.node),
        driver: volume.driver.clone(),
        handle: volume.handle.clone(),
        staged: staged.clone(),
        is_attached,
        takes_group: volume.uses_fs_group(&spec) && !driver.has(Capability::VolumeMountGroup),
        is_pending: is_first,
        access_mode: capability.access_mode.as_ref().map(|it| it.mode),
        changes: spec.requires_republish == Some(true),
    };
    let root = volumes.csi.root();
    // Make the directory a shared mount now. Doing so later would hide the mounts of a driver that
    // runs outside of a pod.
    if is_first
        && !kubelet_dir::has_kubelet(root)
        && let Err(error) = kubelet_dir::share(root)
    {
        tracing::warn!(%error, "failed to make the kubelet's directory a shared mount");
    }
    let _guard = volumes.csi.lock_volume(&record).await;
    // Write the record before the volume is mounted, so that the volume can be unmounted whatever
    // happens next.
    let dir = target.parent().unwrap_or(target);
    // A record that cannot be read still shows that the volume may be mounted.
    let had_record = is_published(dir);
    if read_record(dir).as_ref() != Some(&record) {
        write_record(dir, &record).map_err(with_path(dir))?;
        volumes.csi.changed.notify_one();
    }
    if is_first
        && let Some(staging) = &staged
        && let Err(error) = stage(volumes, &driver, &volume, staging, &publish_context).await
    {
        // Nothing was mounted. Without the record, the pod can end even if the driver is gone.
        if error.is_final() && !had_record {
            remove_record(dir)?;
            volumes.csi.changed.notify_one();
        }
        return Err(error);
    }
    let mut request = NodePublishVolumeRequest {
        volume_id: volume.handle.clone(),
        publish_context,
        staging_target_path: staged.map_or(String::new(), |it| it.to_string_lossy().into_owned()),
        target_path: target.to_string_lossy().into_owned(),
        volume_capability: Some(capability),
        readonly: volume.is_read_only,
        secrets: secrets(&volumes.cache, &volume.publish_secret)?,
        volume_context: volume_context(pod, &volume, &spec),
    };
    let tokens = tokens(volumes, pod, &spec).await?;
    if !tokens.is_empty() {
        // Drivers may log the volume context, but keep secrets out of their logs.
        let place = match spec.service_account_token_in_secrets {
            Some(true) => &mut request.secrets,
            _ => &mut request.volume_context,
        };
        let key = "csi.storage.k8s.io/serviceAccount.tokens".to_owned();
        place.insert(key, Value::Object(tokens).to_string());
    }
    driver.publish(request).await?;
    if is_first {
        record.is_pending = false;
        write_record(dir, &record).map_err(with_path(dir))?;
    }
    Ok(record.changes)
}

/// Stages a volume: mounts it at the one path that all pods of the node share.
async fn stage(
    volumes: &VolumeManager,
    driver: &Driver,
    volume: &VolumeRequest,
    staging: &Path,
    publish_context: &BTreeMap<String, String>,
) -> Result<(), Error> {
    fs::create_dir_all(staging).map_err(with_path(staging))?;
    let request = NodeStageVolumeRequest {
        volume_id: volume.handle.clone(),
        publish_context: publish_context.clone(),
        staging_target_path: staging.to_string_lossy().into_owned(),
        volume_capability: Some(driver.capability_of(volume)),
        secrets: secrets(&volumes.cache, &volume.stage_secret)?,
        volume_context: volume.attributes.clone(),
    };
    driver.stage(request).await
}

/// The volume's attributes, plus the pod information that the CSIDriver asks for.
fn volume_context(
    pod: &Pod,
    volume: &VolumeRequest,
    spec: &CSIDriverSpec,
) -> BTreeMap<String, String> {
    let mut context = volume.attributes.clone();
    if spec.pod_info_on_mount == Some(true) {
        let account = pod.spec().service_account_name.clone().unwrap_or_default();
        for (key, value) in [
            ("pod.name", pod.name().to_owned()),
            ("pod.namespace", pod.namespace().to_owned()),
            ("pod.uid", pod.uid().to_owned()),
            ("serviceAccount.name", account),
            ("ephemeral", volume.is_inline.to_string()),
        ] {
            context.insert(format!("csi.storage.k8s.io/{key}"), value);
        }
    }
    context
}

/// The ServiceAccount tokens in the CSIDriver's `tokenRequests`, by audience.
async fn tokens(
    volumes: &VolumeManager,
    pod: &Pod,
    spec: &CSIDriverSpec,
) -> Result<Map<String, Value>, Error> {
    let mut tokens = Map::new();
    for request in spec.token_requests.iter().flatten() {
        let projection = ServiceAccountTokenProjection {
            audience: Some(request.audience.clone()),
            expiration_seconds: request.expiration_seconds,
            ..ServiceAccountTokenProjection::default()
        };
        let fetched = volumes.tokens.fresh(&volumes.node, pod, &projection).await;
        let (token, expires_ms) = fetched.map_err(Error::FetchToken)?;
        let token = json!({"token": token, "expirationTimestamp": rfc3339(expires_ms)});
        tokens.insert(request.audience.clone(), token);
    }
    Ok(tokens)
}

/// Waits until a volume is attached to this node, and returns its attachment metadata.
async fn wait_for_attachment(
    volumes: &VolumeManager,
    volume: &VolumeRequest,
    spec: &CSIDriverSpec,
) -> Result<BTreeMap<String, String>, Error> {
    let name = attachment_name(&volume.handle, &volume.driver, &volumes.node.name);
    let get = || async {
        let found = volumes.api_client.get("storage.k8s.io", "volumeattachments", &name).await?;
        attachment_metadata(&name, found, spec)
    };
    let result = retry(WAIT_FOR_ATTACHMENT, |_| true, get).await;
    if matches!(result, Err(Error::AttachLimitExceeded(_))) {
        volumes.csi.exhausted.lock().insert(volume.driver.clone());
    }
    result
}

fn attachment_metadata(
    name: &str,
    attachment: Option<VolumeAttachment>,
    spec: &CSIDriverSpec,
) -> Result<BTreeMap<String, String>, Error> {
    let status = attachment.and_then(|found| found.status).unwrap_or_default();
    if status.attached {
        return Ok(status.attachment_metadata.unwrap_or_default());
    }
    let Some(error) = status.attach_error else {
        return Err(Error::NotAttached(name.to_owned()));
    };
    let message = error.message.unwrap_or_default();
    // The scheduler only learns to avoid this node if the driver updates its limit periodically.
    // Without that, this is an ordinary failure.
    let is_exhausted = error.error_code == Some(tonic::Code::ResourceExhausted.into());
    if is_exhausted && spec.node_allocatable_update_period_seconds.is_some() {
        return Err(Error::AttachLimitExceeded(message));
    }
    Err(Error::AttachFailed(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attach_limit_is_only_final_for_a_driver_that_updates_it() {
        let is_exceeded = |code: i32, period_s: Option<i64>| {
            let status = json!({"attached": false, "attachError": {"errorCode": code}});
            let attachment = kontiki_base::json::from_value(&json!({"status": status})).unwrap();
            let spec = CSIDriverSpec {
                node_allocatable_update_period_seconds: period_s,
                ..CSIDriverSpec::default()
            };
            let error = attachment_metadata("a", Some(attachment), &spec).unwrap_err();
            VolumeError::new("data", error).is_attach_limit_exceeded()
        };
        assert!(is_exceeded(8, Some(10)));
        assert!(!is_exceeded(8, None));
        assert!(!is_exceeded(13, Some(10)));
    }
}
