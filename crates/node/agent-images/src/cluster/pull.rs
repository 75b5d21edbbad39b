//! Pulls cluster images, which the cluster keeps on its own nodes instead of in a registry. A pod
//! may only use the cluster images of its own namespace. If this node lacks such an image, it asks
//! a control-plane replica to send the image.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::StatusCode;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use kontiki_agent_core::api_client::{self, ApiClient};
use kontiki_agent_core::pod::PodExt as _;
use kontiki_cluster_images::{ClusterImage, HOST, api};
use kontiki_image_transfer::IDLE_TIMEOUT;
use kontiki_runtime::{Error, Image, Result};

use crate::{ImageError, ImageManager, ImageRequest};

/// A pull is cancelled after this many periods of `IDLE_TIMEOUT`, even if data is still arriving.
const MAX_PERIODS: u32 = 36;
/// The pause after a replica has said that it is busy.
const BUSY_DELAY: Duration = Duration::from_secs(1);

/// The replica that the node is connected to, or a fake in tests.
pub trait Replica: Send + Sync + 'static {
    fn post<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Response>;
}

pub(super) type Response = std::result::Result<(StatusCode, Bytes), api_client::Error>;

impl Replica for ApiClient {
    fn post<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Response> {
        self.post_rest(path).boxed()
    }
}

impl ImageRequest<'_> {
    /// Rejects a reference whose registry is `HOST`, unless it names a cluster image of the pod's
    /// own namespace. The nodes' internal tags are rejected too. So are other spellings of `HOST`,
    /// such as one with a port, because the runtime would try to pull them from a real registry.
    pub(crate) fn check_namespace(&self) -> std::result::Result<(), ImageError> {
        let host = self.parts.registry.and_then(|it| it.split(':').next()).unwrap_or_default();
        if !host.eq_ignore_ascii_case(HOST) {
            return Ok(());
        }
        let reference = self.reference;
        let namespace = self.pod.namespace();
        let message = match ClusterImage::parse(reference) {
            Some(image) if image.namespace() == namespace => return Ok(()),
            Some(image) => format!(
                "the image \"{reference}\" belongs to the namespace {}. Build it for the pod's \
                 namespace, {namespace}.",
                image.namespace()
            ),
            None => {
                format!("the image \"{reference}\" is not of the form {HOST}/{namespace}/NAME:ID")
            }
        };
        self.warning("InspectFailed", &message);
        self.warning("Failed", "Error: InvalidImageName");
        Err(ImageError { reason: "InvalidImageName", message, retry_ms: None })
    }
}

impl ImageManager {
    /// Asks a replica to send the image to this node, and waits until it has arrived.
    pub(crate) async fn pull_from_cluster(&self, image: &ClusterImage) -> Result<Image> {
        let mut request = pin!(self.request_pull(image));
        for _ in 0..MAX_PERIODS {
            if let Ok(requested) = tokio::time::timeout(IDLE_TIMEOUT, &mut request).await {
                // The image may have arrived in spite of an error, such as a lost connection.
                if let Some(found) = self.find(&image.to_string()).await? {
                    return Ok(found);
                }
                requested?;
                let message = "the pull succeeded, but this node does not have the image";
                return Err(Error::NotFound(message.into()));
            }
            // A running transfer holds this lock and has its own timeout. If the lock is free, the
            // pull has stalled.
            if self.cluster.changes.acquire(image.clone()).now_or_never().is_some() {
                return Err(Error::Stalled(IDLE_TIMEOUT));
            }
        }
        let hours = (IDLE_TIMEOUT * MAX_PERIODS).as_secs() / 3600;
        Err(Error::Refused(format!("the transfer took more than {hours} hours")))
    }

    async fn request_pull(&self, image: &ClusterImage) -> Result<()> {
        let path = format!("{}/{}", image.path(api::PATH), api::PULL);
        loop {
            let (code, body) = self.cluster.replica.post(&path).await.map_err(|error| {
                Error::Refused(format!("failed to ask the control plane for the image: {error}"))
            })?;
            match code {
                StatusCode::TOO_MANY_REQUESTS => tokio::time::sleep(BUSY_DELAY).await,
                code if code.is_success() => return Ok(()),
                code => return Err(Error::Refused(explain(code, &body))),
            }
        }
    }
}

fn explain(code: StatusCode, body: &[u8]) -> String {
    // If the body is not a `Status`, the status code serves as the message.
    let status: Status = kontiki_base::json::from_slice(body).unwrap_or_default();
    let message = status.message.unwrap_or_else(|| code.to_string());
    if is_unknown_path(code, &message) {
        return "the control plane is too old to serve the cluster's own images. Finish upgrading \
            the control plane."
            .into();
    }
    message
}

/// Whether a response comes from a replica of an earlier release, which has no images API. A
/// current replica uses the same status codes for other errors, so the message has to be checked
/// too.
fn is_unknown_path(code: StatusCode, message: &str) -> bool {
    match code {
        StatusCode::FORBIDDEN => message.contains("cannot post path"),
        StatusCode::NOT_FOUND => {
            message == code.to_string() || message.contains("could not find the requested resource")
        }
        _ => false,
    }
}
