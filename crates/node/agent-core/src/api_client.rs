//! The agent's client of the API, for objects that the control plane does not send with the node's
//! assignments. It uses the connection of the agent's session, and has the node's permissions.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use k8s_openapi::Resource;
use kontiki_base::metrics::FAMILIES;
use kontiki_internal_proto::node::node_service_client::NodeServiceClient;
use kontiki_internal_proto::node::{ReviewCertificateRequest, ReviewCertificateResponse};
use kontiki_proto::api::object_service_client::ObjectServiceClient;
use kontiki_proto::api::{ApplyRequest, CreateRequest, GetRequest, ListRequest, ObjectRef};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::Instant;
use tonic::Code;
use tonic::transport::Channel;
use tower::ServiceExt as _;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The number of objects in a page of a list. It is small, because each object can be a megabyte
/// large.
const PAGE_SIZE: i32 = 3;
const MAX_REST_RESPONSE_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("no server is reachable")]
    Disconnected,
    #[error("the server did not respond in time")]
    Timeout,
    #[error("{}", .0.message())]
    Status(#[from] tonic::Status),
    #[error("the server responded with {status}: {body}")]
    Refused { status: http::StatusCode, body: String },
    #[error(transparent)]
    Decode(#[from] serde_json::Error),
}

#[derive(Default)]
pub struct ApiClient(Mutex<Option<Channel>>);

impl ApiClient {
    /// Called when a session opens.
    pub fn connected(&self, channel: Channel) {
        *self.0.lock() = Some(channel);
    }

    /// Called when the session ends.
    pub fn disconnected(&self) {
        *self.0.lock() = None;
    }

    pub fn client(&self) -> Result<ObjectServiceClient<Channel>, Error> {
        self.channel().map(ObjectServiceClient::new)
    }

    fn channel(&self) -> Result<Channel, Error> {
        self.0.lock().clone().ok_or(Error::Disconnected)
    }

    /// Sends a review of version `v1`, such as a TokenReview, and returns its status.
    pub async fn review(
        &self,
        group: &str,
        kind: &str,
        resource: &str,
        spec: Value,
    ) -> Result<Value, Error> {
        let review = json!({"apiVersion": format!("{group}/v1"), "kind": kind, "spec": spec});
        let request = CreateRequest {
            r#ref: Some(reference(group, resource, "")),
            json: review.to_string().into(),
            options: None,
        };
        let answer = in_time("POST", self.client()?.create(request)).await?;
        let mut review: Value =
            kontiki_base::json::from_slice(&answer.object.unwrap_or_default().json)?;
        Ok(review.get_mut("status").map(Value::take).unwrap_or_default())
    }

    /// Asks a replica which user a client certificate belongs to. Replicas of earlier releases
    /// refuse this call.
    pub async fn review_certificate(
        &self,
        certificate_der: Bytes,
    ) -> Result<ReviewCertificateResponse, Error> {
        let mut client = NodeServiceClient::new(self.channel()?);
        let request = ReviewCertificateRequest { certificate_der };
        in_time("POST", client.review_certificate(request)).await
    }

    /// Sends a POST request without a body to the REST API, which replicas serve on the same
    /// connection. The caller must apply a timeout.
    pub async fn post_rest(&self, path: &str) -> Result<(http::StatusCode, Bytes), Error> {
        self.call_rest(http::Method::POST, path).await
    }

    /// Deletes the objects that match a field selector. Only the REST API has this verb.
    pub async fn delete_collection(&self, path: &str, field_selector: &str) -> Result<(), Error> {
        let selector = utf8_percent_encode(field_selector, NON_ALPHANUMERIC);
        let path = format!("{path}?fieldSelector={selector}");
        let call = tokio::time::timeout(TIMEOUT, self.call_rest(http::Method::DELETE, &path));
        let (status, body) = call.await.map_err(|_| Error::Timeout)??;
        if status.is_success() {
            return Ok(());
        }
        Err(Error::Refused { status, body: String::from_utf8_lossy(&body).into_owned() })
    }

    async fn call_rest(
        &self,
        method: http::Method,
        path: &str,
    ) -> Result<(http::StatusCode, Bytes), Error> {
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .version(http::Version::HTTP_2)
            .header(http::header::ACCEPT, "application/json")
            .body(tonic::body::Body::empty())
            .map_err(|error| tonic::Status::from_error(error.into()))?;
        let response = self.channel()?.oneshot(request).await;
        let (head, body) =
            response.map_err(|error| tonic::Status::from_error(error.into()))?.into_parts();
        let body = Limited::new(body, MAX_REST_RESPONSE_BYTES).collect().await;
        Ok((head.status, body.map_err(tonic::Status::from_error)?.to_bytes()))
    }

    /// Gets a cluster-scoped object of version `v1` of its group, or `None` if it does not exist.
    pub async fn get<T: DeserializeOwned>(
        &self,
        group: &str,
        resource: &str,
        name: &str,
    ) -> Result<Option<T>, Error> {
        let request =
            GetRequest { r#ref: Some(reference(group, resource, name)), allow_stale: false };
        match recorded("GET", self.client()?.get(request)).await {
            Ok(answer) => {
                let object = answer.into_inner().object.unwrap_or_default();
                Ok(Some(kontiki_base::json::from_slice(&object.json)?))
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
        recorded("PATCH", self.client()?.apply(request)).await?;
        Ok(())
    }
}

/// Typed access to API objects. `ApiClient` implements it, and tests use a fake. For a
/// cluster-scoped object, pass an empty namespace.
pub trait Objects: Sync {
    fn find<T: Resource + DeserializeOwned>(
        &self,
        namespace: &str,
        name: &str,
    ) -> impl Future<Output = Result<Option<T>, Error>> + Send;

    /// The objects of all namespaces that match a field selector.
    fn list<T: Resource + DeserializeOwned + Send>(
        &self,
        selector: &str,
    ) -> impl Future<Output = Result<Vec<T>, Error>> + Send;

    fn create<T: Resource + Serialize + DeserializeOwned + Sync>(
        &self,
        namespace: &str,
        object: &T,
    ) -> impl Future<Output = Result<T, Error>> + Send;
}

impl Objects for ApiClient {
    async fn find<T: Resource + DeserializeOwned>(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<T>, Error> {
        let request =
            GetRequest { r#ref: Some(typed_reference::<T>(namespace, name)), allow_stale: false };
        match in_time("GET", self.client()?.get(request)).await {
            Ok(answer) => {
                Ok(Some(kontiki_base::json::from_slice(&answer.object.unwrap_or_default().json)?))
            }
            // The API answers `PermissionDenied` for an object that the node may not read, whether
            // or not the object exists.
            Err(Error::Status(status))
                if matches!(status.code(), Code::NotFound | Code::PermissionDenied) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    async fn list<T: Resource + DeserializeOwned + Send>(
        &self,
        selector: &str,
    ) -> Result<Vec<T>, Error> {
        let mut found = Vec::new();
        let mut page_token = String::new();
        loop {
            let request = ListRequest {
                r#ref: Some(typed_reference::<T>("", "")),
                field_selector: selector.to_owned(),
                page_size: PAGE_SIZE,
                page_token,
                ..ListRequest::default()
            };
            let page = in_time("GET", self.client()?.list(request)).await?;
            for object in page.objects {
                found.push(kontiki_base::json::from_slice(&object.json)?);
            }
            page_token = page.next_page_token;
            if page_token.is_empty() {
                return Ok(found);
            }
        }
    }

    async fn create<T: Resource + Serialize + DeserializeOwned + Sync>(
        &self,
        namespace: &str,
        object: &T,
    ) -> Result<T, Error> {
        let request = CreateRequest {
            r#ref: Some(typed_reference::<T>(namespace, "")),
            json: serde_json::to_vec(object)?.into(),
            options: Some(kontiki_proto::api::WriteOptions {
                field_manager: "kubelet".into(),
                ..Default::default()
            }),
        };
        let answer = in_time("POST", self.client()?.create(request)).await?;
        Ok(kontiki_base::json::from_slice(&answer.object.unwrap_or_default().json)?)
    }
}

/// Records a call in the client metrics, under the HTTP method and status code that the call would
/// have in the REST API.
async fn recorded<T>(
    method: &'static str,
    call: impl Future<Output = Result<T, tonic::Status>>,
) -> Result<T, tonic::Status> {
    let started = Instant::now();
    let result = call.await;
    let code = match result.as_ref().map_or_else(tonic::Status::code, |_| Code::Ok) {
        Code::Ok => "200",
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => "400",
        Code::Unauthenticated => "401",
        Code::PermissionDenied => "403",
        Code::NotFound | Code::Unimplemented => "404",
        Code::AlreadyExists | Code::Aborted => "409",
        Code::ResourceExhausted => "429",
        Code::Unavailable => "503",
        _ => "500",
    };
    FAMILIES.client_requests.with_labels(&[code, method]).inc();
    FAMILIES.client_request_duration.with_labels(&[method]).observe(started.elapsed());
    result
}

async fn in_time<T>(
    method: &'static str,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, Error> {
    let answer = tokio::time::timeout(TIMEOUT, recorded(method, call)).await;
    Ok(answer.map_err(|_| Error::Timeout)??.into_inner())
}

fn typed_reference<T: Resource>(namespace: &str, name: &str) -> ObjectRef {
    ObjectRef { namespace: namespace.to_owned(), ..reference(T::GROUP, T::URL_PATH_SEGMENT, name) }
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
