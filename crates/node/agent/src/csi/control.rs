//! Executes a driver's controller calls for the control plane, which decides when to create, attach and expand volumes.
//! Upstream runs sidecar containers for this; here the agent calls the driver's socket.
//!
//! `POST /csi/DRIVER/CALL` by the node's proxy, with the call's message in JSON.

use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::messages::{
    Attach, Attached, Create, Created, Delete, Detach, Driver, Expand, Expanded, Nothing, ask,
    connect,
};
use crate::node::Node;

/// Makes a call; the answer or the driver's error, in JSON.
pub async fn serve(node: &Node, driver: &str, method: &str, request: &[u8]) -> Value {
    let answered = match node.csi.get(driver) {
        Ok(driver) => pass(node, &driver, method, request).await,
        Err(why) => Err(Status::unavailable(why)),
    };
    answered.unwrap_or_else(
        |status| json!({"error": {"code": status.code() as i32, "message": status.message()}}),
    )
}

async fn pass(node: &Node, to: &Driver, method: &str, request: &[u8]) -> Result<Value, Status> {
    match method {
        "CreateVolume" => {
            let path = "/csi.v1.Controller/CreateVolume";
            one::<Create, Created>(to, path, read(request)?).await
        }
        "DeleteVolume" => {
            let path = "/csi.v1.Controller/DeleteVolume";
            one::<Delete, Nothing>(to, path, read(request)?).await
        }
        "ControllerPublishVolume" => {
            let path = "/csi.v1.Controller/ControllerPublishVolume";
            one::<Attach, Attached>(to, path, read(request)?).await
        }
        "ControllerUnpublishVolume" => {
            let path = "/csi.v1.Controller/ControllerUnpublishVolume";
            one::<Detach, Nothing>(to, path, read(request)?).await
        }
        "ControllerExpandVolume" => {
            let path = "/csi.v1.Controller/ControllerExpandVolume";
            one::<Expand, Expanded>(to, path, read(request)?).await
        }
        "NodeExpandVolume" => {
            let mut request: super::messages::ExpandHere = read(request)?;
            let (place, staged) = published(node, to, &request.volume_id)?;
            request.volume_path = place.to_string_lossy().into_owned();
            let staged = staged.map(|it| it.to_string_lossy().into_owned());
            request.staging_target_path = staged.unwrap_or_default();
            let path = "/csi.v1.Node/NodeExpandVolume";
            one::<super::messages::ExpandHere, Expanded>(to, path, request).await
        }
        other => Err(Status::new(
            Code::InvalidArgument,
            format!("{other} is no call that is passed on"),
        )),
    }
}

fn read<Q: DeserializeOwned>(request: &[u8]) -> Result<Q, Status> {
    serde_json::from_slice(request).map_err(|error| Status::invalid_argument(error.to_string()))
}

async fn one<Q, A>(to: &Driver, path: &'static str, request: Q) -> Result<Value, Status>
where
    Q: prost::Message + Default + 'static,
    A: prost::Message + Default + Serialize + 'static,
{
    let channel = connect(&to.socket).await.map_err(Status::unavailable)?;
    let answer: A = ask(channel, path, request).await?;
    serde_json::to_value(answer).map_err(|error| Status::internal(error.to_string()))
}

/// Where a volume is mounted for some pod, and where it is staged.
fn published(
    node: &Node,
    driver: &Driver,
    handle: &str,
) -> Result<(PathBuf, Option<PathBuf>), Status> {
    let all = node.csi.all_notes().into_iter();
    let mut all = all.filter(|(_, note)| note.driver == driver.name && note.handle == handle);
    let (folder, note) = all.next().ok_or_else(|| {
        Status::failed_precondition(format!("volume {handle} is not mounted on this node"))
    })?;
    Ok((folder.join("mount"), note.staged))
}
