//! A client for the `/clusterImages` API of a node's agent, which lists, exports, receives and
//! removes images. Each request has a time limit and a size limit.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use axum::body::Body;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, StatusCode};
use kontiki_backup_store::Content;
use kontiki_cluster_images::node::{EXPORT, Export, HeldImage, HeldImages, Missing, OFFER, PATH};
use kontiki_cluster_images::{ClusterImage, Description, MAX_LAYERS, Offer};
use kontiki_node_client::{Call, Error, NodeClient};
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How long a transfer may make no progress. Docker Engine copies a whole image before it sends the
/// first byte.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a node may take to verify and unpack an image after the last byte has arrived.
const UNPACK_TIMEOUT: Duration = Duration::from_secs(1800);
/// The time limit of a listing and of a removal.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_TRANSFER_BYTES: u64 = 128 << 30;
/// The size limit of a response. It is enough for a listing of about 10,000 images.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
const MAX_PLATFORM_BYTES: usize = 32;

/// The status with which an agent has refused a request, if that caused the error.
pub(crate) fn status_of(error: &anyhow::Error) -> Option<StatusCode> {
    match error.downcast_ref() {
        Some(Error::Refused { status, .. }) => Some(*status),
        _ => None,
    }
}

/// Validates an image description from a user or a node. This matters because its digests are used
/// as file names.
pub(crate) fn validate(description: &Description) -> Result<()> {
    let Description { os, architecture, layers, .. } = description;
    let is_word = |text: &str| {
        (1..=MAX_PLATFORM_BYTES).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_digest = |text: &String| {
        text.strip_prefix("sha256:").is_some_and(|it| it.len() == 64 && it.bytes().all(is_hex))
    };
    ensure!(is_word(os) && is_word(architecture), "the image has no valid OS and architecture");
    ensure!(layers.len() <= MAX_LAYERS, "the image has more than {MAX_LAYERS} layers");
    ensure!(layers.iter().all(is_digest), "a layer's digest is not of the form sha256:HEX");
    Ok(())
}

/// Streams the body of an image transfer. The stream fails if the sender stalls or exceeds the size
/// limit.
pub(crate) fn read_transfer(body: Body) -> Content {
    let chunks =
        stream::try_unfold((body.into_data_stream(), 0), |(mut body, n_bytes)| async move {
            let chunk = timeout(STALL_TIMEOUT, body.try_next()).await;
            let Some(chunk) = chunk.context("the sender of the image has stalled")?? else {
                return Ok(None);
            };
            let n_bytes: u64 = n_bytes + chunk.len() as u64;
            ensure!(
                n_bytes <= MAX_TRANSFER_BYTES,
                "the image exceeds {} GiB",
                MAX_TRANSFER_BYTES >> 30
            );
            Ok(Some((chunk, (body, n_bytes))))
        });
    chunks.boxed()
}

#[derive(Clone, Copy)]
pub(crate) struct Agent<'a> {
    pub(crate) client: &'a NodeClient,
    pub(crate) node: &'a str,
}

impl<'a> Agent<'a> {
    pub(crate) async fn list(self) -> Result<Vec<HeldImage>> {
        let call = self.client.request(self.node, Method::GET, PATH).timeout(REQUEST_TIMEOUT);
        let HeldImages { mut items } = self.name_node(call.receive(MAX_RESPONSE_BYTES).await)?;
        items.retain(|it| validate(&it.description).is_ok());
        Ok(items)
    }

    pub(crate) async fn offer(self, image: &ClusterImage, offer: &Offer) -> Result<Missing> {
        let call = self.post(image, OFFER, offer);
        let missing: Missing = self.name_node(call.receive(MAX_RESPONSE_BYTES).await)?;
        let is_known = |layer| offer.description.layers.contains(layer);
        ensure!(
            missing.layers.len() <= MAX_LAYERS && missing.layers.iter().all(is_known),
            "node {} asks for layers that the image does not have",
            self.node
        );
        Ok(missing)
    }

    pub(crate) async fn export(self, image: &ClusterImage, export: &Export) -> Result<Content> {
        let response = self.name_node(self.post(image, EXPORT, export).send().await)?;
        Ok(read_transfer(response.into_body()))
    }

    /// Sends an image to the node. There is no overall time limit, but the transfer fails if it
    /// stalls.
    pub(crate) async fn put(self, image: &ClusterImage, transfer: Content) -> Result<Description> {
        let (progress, mut sent_bytes) = watch::channel(0);
        let count = move |chunk: &bytes::Bytes| progress.send_modify(|n| *n += chunk.len() as u64);
        let putting = (self.client.request(self.node, Method::PUT, &image.path(PATH)))
            .header(CONTENT_TYPE.as_str(), HeaderValue::from_static("application/octet-stream"))
            .body(Body::from_stream(transfer.inspect_ok(count)))
            .receive::<HeldImage>(MAX_RESPONSE_BYTES);
        let stalling = async {
            while let Ok(changed) = timeout(STALL_TIMEOUT, sent_bytes.changed()).await {
                // The channel closes when the whole body has been sent. The node then unpacks the
                // image.
                if changed.is_err() {
                    return sleep(UNPACK_TIMEOUT).await;
                }
            }
        };
        let held = tokio::select! {
            held = putting => self.name_node(held)?,
            () = stalling => bail!("the transfer to node {} has stalled", self.node),
        };
        let mut description = held.description;
        validate(&description)?;
        description.size_bytes = description.size_bytes.max(*sent_bytes.borrow());
        Ok(description)
    }

    pub(crate) async fn remove(self, image: &ClusterImage) -> Result<()> {
        let call = self.client.request(self.node, Method::DELETE, &image.path(PATH));
        match call.timeout(REQUEST_TIMEOUT).send().await {
            Ok(_) | Err(Error::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(()),
            Err(error) => self.name_node(Err(error)),
        }
    }

    fn post(self, image: &ClusterImage, verb: &str, value: &impl Serialize) -> Call<'a> {
        let path = format!("{}/{verb}", image.path(PATH));
        self.client.request(self.node, Method::POST, &path).json(value).timeout(STALL_TIMEOUT)
    }

    fn name_node<T>(self, outcome: Result<T, Error>) -> Result<T> {
        outcome.with_context(|| format!("node {}", self.node))
    }
}
