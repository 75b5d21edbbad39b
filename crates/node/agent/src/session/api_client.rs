//! Reads objects that are not part of assignments from the API, over the session's connection and with the node's own rights.

use kontiki_proto::api::object_service_client::ObjectServiceClient;
use kontiki_proto::api::{ApplyRequest, GetRequest, ObjectRef};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tonic::Code;
use tonic::transport::Channel;

#[derive(Default)]
pub struct ApiClient(Mutex<Option<ObjectServiceClient<Channel>>>);

impl ApiClient {
    /// Called when a session opens.
    pub fn connected(&self, channel: Channel) {
        *self.0.lock() = Some(ObjectServiceClient::new(channel));
    }

    /// Called when the session ends.
    pub fn disconnected(&self) {
        *self.0.lock() = None;
    }

    /// A client of the API, or an error message if there is no session.
    pub fn client(&self) -> Result<ObjectServiceClient<Channel>, String> {
        let client = self.0.lock().clone();
        client.ok_or_else(|| "no server is reachable".to_owned())
    }

    /// Gets a cluster-scoped object of version `v1` of its group, or `None` if it does not exist.
    pub async fn get<T: DeserializeOwned>(
        &self,
        group: &str,
        resource: &str,
        name: &str,
    ) -> Result<Option<T>, String> {
        let request = GetRequest {
            r#ref: Some(reference(group, resource, name)),
            allow_stale: false,
        };
        match self.client()?.get(request).await {
            Ok(answer) => {
                let object = answer.into_inner().object.unwrap_or_default();
                serde_json::from_slice(&object.json)
                    .map(Some)
                    .map_err(|error| error.to_string())
            }
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(status.message().to_owned()),
        }
    }

    /// Creates or updates an object by server-side apply.
    pub async fn apply(
        &self,
        group: &str,
        resource: &str,
        name: &str,
        object: &Value,
    ) -> Result<(), String> {
        let request = ApplyRequest {
            r#ref: Some(reference(group, resource, name)),
            json: object.to_string().into(),
            force: true,
            options: Some(kontiki_proto::api::WriteOptions {
                field_manager: "kubelet".into(),
                ..Default::default()
            }),
        };
        let applied = self.client()?.apply(request).await;
        applied
            .map(drop)
            .map_err(|status| status.message().to_owned())
    }
}

fn reference(group: &str, resource: &str, name: &str) -> ObjectRef {
    ObjectRef {
        group: group.to_owned(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        name: name.to_owned(),
        ..ObjectRef::default()
    }
}
