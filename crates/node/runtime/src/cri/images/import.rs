//! Loads an archive through containerd's transfer service, which reads the formats of
//! `docker save` and OCI, plain or compressed.
//!
//! The archive and the progress travel on streams of their own, which the transfer refers to by id.

use std::time::Duration;

use futures::channel::oneshot;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_base::random::{Random as _, SystemRandom};
use prost::Message as _;

use super::content::managed_labels;
use super::daemon_config::DEFAULT_SNAPSHOTTER;
use super::{messages as pb, only};
use crate::cri::Cri;
use crate::images::architecture;
use crate::images::name::Name;
use crate::{Archive, Error, Result};

/// containerd needs a name for each image of an archive. Those without one get a name with this
/// prefix until the load ends.
pub(super) const TEMPORARY_PREFIX: &str = "kontiki.invalid/import-";
const IMPORT_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// The size of containerd's window. Its window updates are ignored, because HTTP/2 already holds
/// back a sender that is too fast.
const CHUNK_BYTES: usize = 64 << 10;

impl Cri {
    pub(crate) async fn load_inner(&self, archive: Archive) -> Result<Vec<String>> {
        let names = self.import(archive).await?;
        let registered = self.register_all(&names).await;
        for name in names.iter().filter(|name| name.starts_with(TEMPORARY_PREFIX)) {
            self.delete_name(name).await?;
        }
        registered
    }

    /// Returns the names that containerd has stored. The first is that of the archive's own index.
    async fn import(&self, archive: Archive) -> Result<Vec<String>> {
        let id = format!("{:016x}", SystemRandom.bits());
        let (data_id, progress_id) = (format!("kontiki-data-{id}"), format!("kontiki-log-{id}"));
        let (failed, failure) = oneshot::channel();
        let mut updates = self.open_stream(&data_id, data_messages(archive, failed)).await?;
        let progress = self.open_stream(&progress_id, stream::empty().boxed()).await?;
        let source = pb::StreamId { id: data_id };
        let store = image_store(&id, self.daemon_config().await.snapshotter);
        let transfer = pb::TransferRequest {
            source: Some(pb::Any::new("containerd.types.transfer.ImageImportStream", &source)),
            destination: Some(pb::Any::new("containerd.types.transfer.ImageStore", &store)),
            options: Some(pb::TransferOptions { progress_stream: progress_id }),
        };
        let transfer = async {
            let (): () = self.unary(pb::TRANSFER, transfer, IMPORT_TIMEOUT).await?;
            Ok(())
        };
        let read_error = async {
            match failure.await {
                Ok(error) => error,
                Err(oneshot::Canceled) => std::future::pending().await,
            }
        };
        // containerd stops reading the archive unless its window updates are taken.
        let drain = async {
            while updates.next().await.is_some() {}
            std::future::pending().await
        };
        tokio::select! {
            done = futures::future::try_join(transfer, saved_names(progress)) => match done {
                Ok(((), names)) => Ok(names),
                Err(error @ Error::Unreachable(_)) => Err(error),
                Err(error) => Err(Error::Refused(format!("failed to load the archive: {error}"))),
            },
            never = drain => never,
            error = read_error => Err(Error::Refused(format!("failed to read the archive: {error}"))),
        }
    }

    /// Registers a stream under `id`, and returns the messages that containerd sends on it.
    async fn open_stream(
        &self,
        id: &str,
        messages: BoxStream<'static, pb::Any>,
    ) -> Result<BoxStream<'static, Result<pb::Any>>> {
        let init = pb::StreamId { id: id.to_owned() };
        let init = pb::Any::new("containerd.services.streaming.v1.StreamInit", &init);
        let mut replies = self.call_streams(pb::STREAM, only(init).chain(messages).boxed()).await?;
        // The first reply confirms the registration.
        replies.try_next().await?;
        Ok(replies)
    }

    async fn register_all(&self, names: &[String]) -> Result<Vec<String>> {
        let is_index = |name: &&String| name.starts_with(TEMPORARY_PREFIX);
        let images = &names[usize::from(names.first().filter(is_index).is_some())..];
        let (mut loaded, mut foreign) = (Vec::new(), Vec::new());
        for name in images {
            match self.register(name).await? {
                Some(reference) => loaded.push(reference),
                // Attestations have no name, and are for no platform.
                None if name.starts_with(TEMPORARY_PREFIX) => {}
                None => foreign.push(name.as_str()),
            }
        }
        if !foreign.is_empty() || (loaded.is_empty() && !images.is_empty()) {
            let of = if foreign.is_empty() { "its images".into() } else { foreign.join(", ") };
            let platform = architecture();
            return Err(Error::Refused(format!(
                "the archive has no variant of {of} for this node; build one for linux/{platform}"
            )));
        }
        Ok(loaded)
    }

    /// Makes an imported image known to CRI, and returns its name or else its id. An image for
    /// another architecture, which CRI would never list, is removed.
    async fn register(&self, stored: &str) -> Result<Option<String>> {
        let target = self.target_of(stored).await?;
        let mut ids = Vec::new();
        for manifest in self.manifests(&target).await? {
            let config = self.image_config(&manifest.config.digest).await?;
            if config.is_some_and(|it| it.architecture.as_deref() == Some(architecture())) {
                ids.push(manifest.config.digest);
            }
        }
        if ids.is_empty() {
            self.delete_name(stored).await?;
            return Ok(None);
        }
        // An OCI archive may have a short name, but CRI only looks up full ones.
        let name = Name::parse(stored).full();
        if name != stored {
            self.put_name(&name, target.clone()).await?;
            self.delete_name(stored).await?;
        }
        let id = self
            .wait_for_cri(&name, |found| found.map(|it| it.id).filter(|id| ids.contains(id)))
            .await?;
        // As after a pull, this record keeps the image when its tag moves to another one.
        self.put_name(&id, target).await?;
        let has_name = !name.starts_with(TEMPORARY_PREFIX);
        Ok(Some(if has_name { Name::parse(&name).familiar() } else { id }))
    }
}

fn image_store(id: &str, snapshotter: String) -> pb::ImageStore {
    let platform = pb::Platform { os: "linux".into(), architecture: architecture().into() };
    // The transfer service refuses other snapshotters unless it is configured for them. With those,
    // CRI unpacks an image for its first container.
    let unpack = (snapshotter == DEFAULT_SNAPSHOTTER)
        .then(|| pb::UnpackConfiguration { platform: Some(platform.clone()), snapshotter });
    pb::ImageStore {
        labels: managed_labels(),
        platforms: vec![platform],
        extra_references: vec![pb::ImageReference {
            name: format!("{TEMPORARY_PREFIX}{id}"),
            is_prefix: true,
            allow_overwrite: true,
            add_digest: true,
            skip_named_digest: true,
        }],
        unpacks: unpack.into_iter().collect(),
    }
}

/// The archive as messages. After an error, which goes to `failed`, the stream stays open, because
/// containerd would take its end for the end of the archive.
fn data_messages(
    archive: Archive,
    failed: oneshot::Sender<std::io::Error>,
) -> BoxStream<'static, pb::Any> {
    let start = (archive, bytes::Bytes::new(), failed);
    stream::unfold(start, |(mut archive, mut rest, failed)| async move {
        while rest.is_empty() {
            match archive.next().await? {
                Ok(chunk) => rest = chunk,
                Err(error) => {
                    let _ = failed.send(error);
                    return std::future::pending().await;
                }
            }
        }
        let data = pb::Data { data: rest.split_to(rest.len().min(CHUNK_BYTES)) };
        Some((pb::Any::new("containerd.types.transfer.Data", &data), (archive, rest, failed)))
    })
    .boxed()
}

async fn saved_names(mut progress: BoxStream<'static, Result<pb::Any>>) -> Result<Vec<String>> {
    let mut names = Vec::new();
    while let Some(message) = progress.try_next().await? {
        let progress = pb::Progress::decode(message.value)
            .map_err(|error| Error::Refused(format!("invalid progress message: {error}")))?;
        if progress.event == "saved" && !names.contains(&progress.name) {
            names.push(progress.name);
        }
    }
    Ok(names)
}
