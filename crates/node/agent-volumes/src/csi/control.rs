//! Executes a driver's controller calls for the control plane, which decides when to create, attach
//! and expand volumes. Upstream runs sidecar containers for this; here the agent calls the driver's
//! socket.
//!
//! The endpoint is `POST /csi/DRIVER/METHOD` on the node proxy, with the request message as JSON.

use std::path::PathBuf;

use kontiki_agent_core::kubelet_plugin::{Empty, call, connect};
use kontiki_apimachinery::volumes::LOCAL_PATH;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tonic::Status;

use super::messages::{
    AccessMode, ControllerExpandVolumeRequest, ControllerPublishVolumeRequest,
    ControllerPublishVolumeResponse, ControllerUnpublishVolumeRequest, CreateVolumeRequest,
    CreateVolumeResponse, DeleteVolumeRequest, Driver, ExpandVolumeResponse,
    NodeExpandVolumeRequest,
};
use crate::csi::{CsiDrivers, VolumeRecord};

/// Calls a driver and returns its response or its error as JSON. Requests for the built-in
/// provisioner go to `call_local_path`.
pub async fn serve<F: Future<Output = Result<Value, Status>>>(
    csi: &CsiDrivers,
    driver: &str,
    method: &str,
    request: &[u8],
    call_local_path: impl FnOnce(Value) -> F,
) -> Value {
    let result = async {
        if driver == LOCAL_PATH {
            return call_local_path(parse_request(request)?).await;
        }
        let driver = csi.get(driver).map_err(|error| Status::unavailable(error.to_string()))?;
        dispatch(csi, &driver, method, request).await
    };
    result.await.unwrap_or_else(
        |status| json!({"error": {"code": status.code() as i32, "message": status.message()}}),
    )
}

async fn dispatch(
    csi: &CsiDrivers,
    driver: &Driver,
    method: &str,
    request: &[u8],
) -> Result<Value, Status> {
    macro_rules! forward {
        ($method:literal, $request:ty, $response:ty) => {{
            let path = concat!("/csi.v1.Controller/", $method);
            forward::<$request, $response>(driver, path, parse_request(request)?).await
        }};
    }
    match method {
        "CreateVolume" => forward! { "CreateVolume", CreateVolumeRequest, CreateVolumeResponse },
        "DeleteVolume" => forward! { "DeleteVolume", DeleteVolumeRequest, Empty },
        "ControllerPublishVolume" => {
            forward! { "ControllerPublishVolume", ControllerPublishVolumeRequest, ControllerPublishVolumeResponse }
        }
        "ControllerUnpublishVolume" => {
            forward! { "ControllerUnpublishVolume", ControllerUnpublishVolumeRequest, Empty }
        }
        "ControllerExpandVolume" => {
            forward! { "ControllerExpandVolume", ControllerExpandVolumeRequest, ExpandVolumeResponse }
        }
        "NodeExpandVolume" => {
            let mut request: NodeExpandVolumeRequest = parse_request(request)?;
            let (target, record) = published(csi, driver, &request.volume_id)?;
            request.volume_path = target.to_string_lossy().into_owned();
            if let Some((capability, mode)) =
                request.volume_capability.as_mut().zip(record.access_mode)
            {
                capability.access_mode = Some(AccessMode { mode });
            }
            let staged = record.staged.map(|it| it.to_string_lossy().into_owned());
            request.staging_target_path = staged.unwrap_or_default();
            let path = "/csi.v1.Node/NodeExpandVolume";
            forward::<_, ExpandVolumeResponse>(driver, path, request).await
        }
        other => Err(Status::invalid_argument(format!("unsupported CSI method {other}"))),
    }
}

fn parse_request<Q: DeserializeOwned>(request: &[u8]) -> Result<Q, Status> {
    serde_json::from_slice(request).map_err(|error| Status::invalid_argument(error.to_string()))
}

async fn forward<Q, A>(driver: &Driver, path: &'static str, request: Q) -> Result<Value, Status>
where
    Q: prost::Message + Default + 'static,
    A: prost::Message + Default + Serialize + 'static,
{
    let channel =
        connect(&driver.socket).await.map_err(|error| Status::unavailable(error.to_string()))?;
    let response: A = call(channel, path, request).await?;
    serde_json::to_value(response).map_err(|error| Status::internal(error.to_string()))
}

/// Finds a path at which a volume is published for some pod, and the record of that mount.
fn published(
    csi: &CsiDrivers,
    driver: &Driver,
    handle: &str,
) -> Result<(PathBuf, VolumeRecord), Status> {
    let mut all = csi
        .all_records()
        .into_iter()
        .filter(|(_, record)| record.driver == driver.name && record.handle == handle)
        .filter(|(_, record)| !record.is_pending);
    let (dir, record) = all.next().ok_or_else(|| {
        Status::failed_precondition(format!("volume {handle} is not mounted on this node"))
    })?;
    Ok((dir.join("mount"), record))
}
