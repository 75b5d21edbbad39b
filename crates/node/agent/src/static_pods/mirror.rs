//! Mirror pods, which represent static pods in the API.

use k8s_openapi::api::core::v1::{Node as NodeObject, Pod};
use kontiki_proto::api::object_service_client::ObjectServiceClient;
use kontiki_proto::api::{CreateRequest, DeleteRequest, ObjectRef};
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{MIRROR, mirrored};
use crate::mirror::resource as ids;
use crate::node::Node;
use crate::pod::PodExt as _;

/// Creates missing mirror pods, and removes those whose static pod has been removed or changed.
pub(super) async fn show(
    node: &Node,
    api: &mut ObjectServiceClient<Channel>,
) -> Result<(), Status> {
    // The existing mirror pods are unknown before the first assignment.
    let Some(own) = node.mirror.get::<NodeObject>(ids::NODES, "", &node.name) else {
        return Ok(());
    };
    let statics = node.statics.pods();
    for shown in node.mirror.pods().values() {
        let Some(uid) = mirrored(shown) else {
            continue;
        };
        if !statics.contains_key(uid) || shown.metadata.deletion_timestamp.is_some() {
            remove(api, shown).await?;
        }
    }
    let mut outcome = Ok(());
    for pod in statics.values() {
        let shown: Option<Pod> = node.mirror.get(ids::PODS, pod.namespace(), pod.name());
        // One that the API refuses hides no other.
        if shown.is_none()
            && let Err(error) = create(api, &own, pod).await
        {
            outcome = Err(error);
        }
    }
    outcome
}

fn reference(pod: &Pod) -> ObjectRef {
    ObjectRef {
        version: "v1".into(),
        resource: "pods".into(),
        namespace: pod.namespace().to_owned(),
        name: pod.name().to_owned(),
        ..ObjectRef::default()
    }
}

async fn create(
    api: &mut ObjectServiceClient<Channel>,
    own: &NodeObject,
    pod: &Pod,
) -> Result<(), Status> {
    let mut value = serde_json::to_value(pod).unwrap_or_default();
    value["metadata"]["annotations"][MIRROR] = pod.uid().into();
    value["metadata"]["uid"] = Value::Null;
    value["metadata"]["ownerReferences"] = json!([{
        "apiVersion": "v1", "kind": "Node", "controller": true,
        "name": own.metadata.name, "uid": own.metadata.uid,
    }]);
    let request = CreateRequest {
        r#ref: Some(reference(pod)),
        json: value.to_string().into(),
        options: None,
    };
    match api.create(request).await {
        Err(error) if error.code() != Code::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

async fn remove(api: &mut ObjectServiceClient<Channel>, shown: &Pod) -> Result<(), Status> {
    let request = DeleteRequest {
        r#ref: Some(reference(shown)),
        grace_period_seconds: Some(0),
        precondition_uid: shown.uid().to_owned(),
        ..DeleteRequest::default()
    };
    match api.delete(request).await {
        Err(error) if error.code() != Code::NotFound => Err(error),
        _ => Ok(()),
    }
}
