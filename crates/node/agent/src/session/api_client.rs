//! Reads objects that are not part of assignments from the API, over the session's connection and with the node's own rights.

use kontiki_proto::api::object_service_client::ObjectServiceClient;
use kontiki_proto::api::{ApplyRequest, GetRequest, ObjectRef};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tonic::Code;
use tonic::transport::Channel;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("no server is reachable")]
    Disconnected,
    #[error("the server did not respond in time")]
    Timeout,
    #[error("{}", .0.message())]
    Status(#[from] tonic::Status),
    #[error(transparent)]
    Decode(#[from] serde_json::Error),
}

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

    pub fn client(&self) -> Result<ObjectServiceClient<Channel>, Error> {
        self.0.lock().clone().ok_or(Error::Disconnected)
    }

    /// Gets a cluster-scoped object of version `v1` of its group, or `None` if it does not exist.
    pub async fn get<T: DeserializeOwned>(
        &self,
        group: &str,
        resource: &str,
        name: &str,
    ) -> Result<Option<T>, Error> {
        let request = GetRequest {
            r#ref: Some(reference(group, resource, name)),
            allow_stale: false,
        };
        match self.client()?.get(request).await {
            Ok(answer) => {
                let object = answer.into_inner().object.unwrap_or_default();
                Ok(Some(serde_json::from_slice(&object.json)?))
            }
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(status.into()),
        }
    }

    /// Creates or updates an object by server-side apply.
    pub async fn apply(
        &self,
        group: &str,
        resource: &str,
        name: &str,
        object: &Value,
    ) -> Result<(), Error> {
        let request = ApplyRequest {
            r#ref: Some(reference(group, resource, name)),
            json: object.to_string().into(),
            force: true,
            options: Some(kontiki_proto::api::WriteOptions {
                field_manager: "kubelet".into(),
                ..Default::default()
            }),
        };
        self.client()?.apply(request).await?;
        Ok(())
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
