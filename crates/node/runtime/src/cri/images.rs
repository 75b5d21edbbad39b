//! Images on containerd. CRI finds, pulls and removes them; containerd's own API does the rest.
//!
//! Names are reported as Docker spells them (`busybox:1`, not `docker.io/library/busybox:1`), so
//! that pods' statuses and the record of pulls are the same on both runtimes.

mod checkpoint;
mod content;
mod copy;
mod daemon_config;
mod export;
mod hosts;
mod import;
mod messages;
mod progress;
mod pull;
mod recovery;
mod snapshots;
mod store;
mod unpack;

use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use http::uri::PathAndQuery;
use parking_lot::Mutex;
use tonic_prost::ProstCodec;

use self::daemon_config::{DaemonConfig, SocketId};
use self::messages as pb;
use super::Cri;
use super::connection::request;
use super::lists::list_containers;
use super::messages::ContainerFilter;
use super::records::Cache;
use crate::images::name::Name;
use crate::images::{PAUSE_IMAGE, archive_stream, build_pause};
use crate::{Error, Image, Result};

const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Removing an image waits until its layers are deleted.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long to wait for CRI to notice a change that was made through containerd's own API. CRI
/// learns of it from an event, usually within milliseconds.
const CRI_SYNC_TIMEOUT: Duration = Duration::from_secs(60);
const CRI_SYNC_INTERVAL: Duration = Duration::from_millis(20);

/// What the client remembers about images between calls.
#[derive(Default)]
pub(crate) struct ImageState {
    hosts: Mutex<hosts::Hosts>,
    /// The socket of the containerd process for which `recover_store` has run.
    recovered: tokio::sync::Mutex<Option<SocketId>>,
    /// The cached configuration of containerd, with the socket of the process that it came from.
    daemon_config: tokio::sync::Mutex<Option<(SocketId, DaemonConfig)>>,
    /// The images that are known not to be checkpoints, keyed by their lists of names.
    not_checkpoints: Cache<()>,
    /// Held while the sandbox image is loaded, so that pods that start together load it once.
    pause_lock: tokio::sync::Mutex<()>,
}

impl Cri {
    pub(crate) async fn image_inner(&self, reference: &str) -> Result<Option<Image>> {
        let Some(found) = self.image_status(reference).await? else {
            return Ok(None);
        };
        // CRI reports neither the user's group nor the volumes and the health check.
        let config = self.image_config(&found.id).await?;
        Ok(config.map(|config| config.complete(listed(found))))
    }

    pub(crate) async fn images_inner(&self) -> Result<Vec<Image>> {
        let all: pb::ListImagesResponse = self.unary(pb::LIST_IMAGES, (), CALL_TIMEOUT).await?;
        Ok(all.images.into_iter().map(listed).collect())
    }

    /// Like Docker, removes only the name if the image has other tags. CRI's own call would remove
    /// all names, even those of an image that a container uses.
    pub(crate) async fn remove_image_inner(&self, reference: &str) -> Result<()> {
        let Some(image) = self.image_status(reference).await? else {
            return self.release_views().await;
        };
        let name = Name::parse(reference).full();
        let is_named = image.repo_tags.contains(&name) || image.repo_digests.contains(&name);
        if is_named && image.repo_tags.iter().any(|tag| *tag != name) {
            self.delete_name(&name).await?;
            return self.wait_for_cri(&name, |found| found.is_none().then_some(())).await;
        }
        if image.repo_tags.len() > 1 || self.is_in_use(&image).await? {
            return Ok(());
        }
        // Remove the view first, so that removing the image also deletes the layers.
        self.remove_view(&image.id).await?;
        let remove = pb::ImageRequest::new(&image.id);
        let (): () = self.unary(pb::REMOVE_IMAGE, remove, REMOVE_TIMEOUT).await?;
        self.release_views().await
    }

    /// Makes sure that the image for sandboxes is present. A containerd that the administrator has
    /// installed may name another image than ours. If that image cannot be pulled, our pause image
    /// is tagged with its name, so that a node needs no registry.
    pub(crate) async fn ensure_pause(&self) -> Result<()> {
        let wanted = self.daemon_config().await.sandbox_image;
        let _guard = self.images.pause_lock.lock().await;
        if self.image_status(&wanted).await?.is_some() {
            return Ok(());
        }
        let wanted = Name::parse(&wanted);
        let own = Name::parse(PAUSE_IMAGE).full();
        if wanted.full() != own {
            let Err(error) = self.pull_inner(&wanted.full(), None).await else {
                return Ok(());
            };
            // A reference with a digest names exact content, so our image cannot replace it.
            if wanted.digest.is_some() || matches!(error, Error::Unreachable(_)) {
                return Err(error);
            }
            let image = wanted.full();
            tracing::warn!(
                %error,
                image,
                "failed to pull the sandbox image. Using {PAUSE_IMAGE} instead."
            );
        }
        self.load_inner(archive_stream(build_pause())).await?;
        if wanted.full() != own {
            self.put_name(&wanted.full(), self.target_of(&own).await?).await?;
            self.wait_for_cri(&wanted.full(), |found| found.map(drop)).await?;
        }
        Ok(())
    }

    async fn image_status(&self, reference: &str) -> Result<Option<pb::CriImage>> {
        let status: pb::ImageStatusResponse =
            self.unary(pb::IMAGE_STATUS, pb::ImageRequest::new(reference), CALL_TIMEOUT).await?;
        Ok(status.image)
    }

    async fn is_in_use(&self, image: &pb::CriImage) -> Result<bool> {
        let all = list_containers(&self.connection, ContainerFilter::default()).await?;
        let has_container = all.iter().any(|container| {
            container.image_id == image.id
                || container.image_ref == image.id
                || image.repo_digests.contains(&container.image_ref)
        });
        let sandbox_image = Name::parse(&self.daemon_config().await.sandbox_image).full();
        Ok(has_container
            || image.repo_tags.contains(&sandbox_image)
            || self.is_view_mounted(&image.id).await?)
    }

    /// Waits until `check` accepts what CRI reports for a name.
    async fn wait_for_cri<T>(
        &self,
        name: &str,
        check: impl Fn(Option<pb::CriImage>) -> Option<T>,
    ) -> Result<T> {
        let wait = async {
            loop {
                if let Some(accepted) = check(self.image_status(name).await?) {
                    return Ok(accepted);
                }
                tokio::time::sleep(CRI_SYNC_INTERVAL).await;
            }
        };
        tokio::time::timeout(CRI_SYNC_TIMEOUT, wait).await.unwrap_or_else(|_| {
            Err(Error::Refused(format!(
                "containerd's CRI plugin has not noticed a change of the image {name}. See \
                 containerd's log."
            )))
        })
    }

    /// Makes a call whose request and response are streams.
    async fn call_streams<Q, R>(
        &self,
        path: &'static str,
        messages: BoxStream<'static, Q>,
    ) -> Result<BoxStream<'static, Result<R>>>
    where
        Q: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        call_streams(self.grpc().await?, path, messages).await
    }
}

type Grpc = tonic::client::Grpc<tonic::transport::Channel>;

async fn call_streams<Q, R>(
    mut grpc: Grpc,
    path: &'static str,
    messages: BoxStream<'static, Q>,
) -> Result<BoxStream<'static, Result<R>>>
where
    Q: prost::Message + 'static,
    R: prost::Message + Default + 'static,
{
    let call = async move {
        grpc.ready().await.map_err(|error| Error::Unreachable(error.to_string()))?;
        let path = PathAndQuery::from_static(path);
        let codec = ProstCodec::<Q, R>::default();
        let response = grpc.streaming(request(Messages(messages)), path, codec).await?;
        Ok(response.into_inner().err_into().boxed())
    };
    within(CALL_TIMEOUT, path, call).await
}

/// A named type for a request's stream. With the boxed stream itself, the compiler fails to prove
/// that the call's future is `Send`.
struct Messages<Q>(BoxStream<'static, Q>);

impl<Q> futures::Stream for Messages<Q> {
    type Item = Q;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Q>> {
        self.0.poll_next_unpin(context)
    }
}

fn only<Q: Send + 'static>(message: Q) -> BoxStream<'static, Q> {
    futures::stream::iter([message]).boxed()
}

async fn within<T>(
    timeout: Duration,
    path: &str,
    call: impl Future<Output = Result<T>>,
) -> Result<T> {
    let late = || Error::Unreachable(format!("{path} took more than {}s", timeout.as_secs()));
    tokio::time::timeout(timeout, call).await.map_err(|_| late())?
}

/// Turns `NotFound` into `None`.
fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::NotFound(_)) => Ok(None),
        other => other.map(Some),
    }
}

fn listed(image: pb::CriImage) -> Image {
    let familiar = |names: Vec<String>| {
        let kept = names.iter().filter(|name| !name.starts_with(import::TEMPORARY_PREFIX));
        kept.map(|name| Name::parse(name).familiar()).collect()
    };
    Image {
        id: image.id,
        tags: familiar(image.repo_tags),
        digests: familiar(image.repo_digests),
        size_bytes: image.size,
        ..Image::default()
    }
}
