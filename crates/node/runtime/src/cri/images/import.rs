//! Loads an image archive through containerd's transfer service. The service reads the formats of
//! `docker save` and OCI, plain or compressed.
//!
//! The archive and the progress messages travel on two separate streams, which the transfer request
//! names by id.

use std::time::Duration;

use futures::channel::oneshot;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_base::random::{Random as _, SystemRandom};
use prost::Message as _;

use super::content::managed_labels;
use super::{CALL_TIMEOUT, messages as pb, only, optional};
use crate::cri::Cri;
use crate::images::architecture;
use crate::images::name::Name;
use crate::{Archive, Error, Image, Result};

/// The prefix of the temporary names that unnamed images get during a load. containerd needs a name
/// for each image of an archive.
pub(super) const TEMPORARY_PREFIX: &str = "kontiki.invalid/import-";
const IMPORT_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// The size of a data message, which equals containerd's flow control window. containerd's window
/// updates are ignored, because HTTP/2 already slows down a sender that is too fast.
const CHUNK_BYTES: usize = 64 << 10;

impl Cri {
    pub(crate) async fn load_inner(&self, archive: Archive) -> Result<Vec<String>> {
        self.recover_store().await;
        let before = self.images_inner().await?;
        let names = self.import(archive).await?;
        let registered = self.register_all(&names, &before).await;
        for name in names.iter().filter(|name| name.starts_with(TEMPORARY_PREFIX)) {
            self.delete_name(name).await?;
        }
        registered
    }

    /// Returns the names that containerd has stored.
    async fn import(&self, archive: Archive) -> Result<Vec<String>> {
        self.ensure_namespace().await?;
        let id = format!("{:016x}", SystemRandom.bits());
        let data_id = format!("kontiki-data-{id}");
        let progress_id = format!("kontiki-log-{id}");
        let (failed, failure) = oneshot::channel();
        let mut updates = self.open_stream(&data_id, data_messages(archive, failed)).await?;
        let progress = self.open_stream(&progress_id, stream::empty().boxed()).await?;
        let source = pb::StreamId { id: data_id };
        let store = image_store(&id);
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
            // Check for a read error first. It also fails the transfer, but without naming the
            // cause.
            biased;
            error = read_error => Err(Error::Refused(format!("failed to read the archive: {error}"))),
            done = futures::future::try_join(transfer, saved_names(progress)) => match done {
                Ok(((), names)) => Ok(names),
                Err(error @ Error::Unreachable(_)) => Err(error),
                // containerd has only this text for an archive without a matching platform.
                Err(Error::NotFound(text) | Error::Refused(text)) if text.contains("filtered out") => {
                    Err(wrong_platform("any image"))
                }
                Err(error) => Err(Error::Refused(format!("failed to load the archive: {error}"))),
            },
            never = drain => never,
        }
    }

    /// Creates containerd's namespace, which does not exist yet on a node without images.
    /// containerd's garbage collector would close the streams of a missing namespace.
    async fn ensure_namespace(&self) -> Result<()> {
        let namespace = Some(pb::Namespace { name: "k8s.io".into() });
        let create = pb::CreateNamespaceRequest { namespace };
        match self.unary(pb::CREATE_NAMESPACE, create, CALL_TIMEOUT).await {
            Err(Error::Conflict(_)) => Ok(()),
            created => created,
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

    /// Registers and unpacks the imported images. Returns the name of each image, or its id if it
    /// has no name.
    async fn register_all(&self, names: &[String], before: &[Image]) -> Result<Vec<String>> {
        let (temporary, named): (Vec<_>, Vec<_>) =
            names.iter().partition(|name| name.starts_with(TEMPORARY_PREFIX));
        let mut loaded = Vec::new();
        let mut foreign = Vec::new();
        let mut ids = Vec::new();
        let mut failure = None;
        // Some versions of containerd also store the archive's own index, ahead of the images that
        // it lists. Reverse the unnamed entries, so that the index comes last and adds no
        // duplicate.
        for name in named.into_iter().chain(temporary.into_iter().rev()) {
            let has_name = !name.starts_with(TEMPORARY_PREFIX);
            match self.register(name).await? {
                Some((id, target)) => {
                    if let Err(error) = self.unpack(&id, &target).await {
                        self.restore_name(name, before).await?;
                        failure.get_or_insert(error);
                        continue;
                    }
                    let is_new = !ids.contains(&id);
                    if is_new {
                        // Add a record under the id, as a pull does. It keeps the image when the
                        // tag moves to another image.
                        self.put_name(&id, target).await?;
                        ids.push(id.clone());
                    }
                    let unnamed = is_new.then_some(id);
                    loaded.extend(has_name.then(|| Name::parse(name).familiar()).or(unnamed));
                }
                None if has_name => foreign.push(name.as_str()),
                // Attestations have no name, and are for no platform.
                None => {}
            }
        }
        if let Some(error) = failure {
            return Err(Error::Refused(format!(
                "failed to unpack an image of the archive: {error}"
            )));
        }
        match &foreign[..] {
            [] if loaded.is_empty() && !names.is_empty() => Err(wrong_platform("any image")),
            [] => Ok(loaded),
            foreign => Err(wrong_platform(&foreign.join(", "))),
        }
    }

    /// Gives a name back to the image that had it before the load, or else removes it.
    async fn restore_name(&self, stored: &str, before: &[Image]) -> Result<()> {
        let name = Name::parse(stored).full();
        let tag = Name::parse(stored).familiar();
        if let Some(old) = before.iter().find(|image| image.tags.contains(&tag))
            && let Some(target) = optional(self.target_of(&old.id).await)?
        {
            self.put_name(&name, target).await?;
            return self.wait_for_cri(&name, |found| (found?.id == old.id).then_some(())).await;
        }
        self.delete_name(&name).await?;
        self.wait_for_cri(&name, |found| found.is_none().then_some(())).await
    }

    /// Waits until CRI knows an imported image, and returns its id and its manifest. An image for
    /// another architecture, which CRI would never list, is removed.
    async fn register(&self, stored: &str) -> Result<Option<(String, pb::Descriptor)>> {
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
        // An OCI archive may have a short name, but CRI only looks up full ones. The name is
        // written even if it is the same, because containerd 1.7 does not tell CRI about imports.
        let name = Name::parse(stored).full();
        self.put_name(&name, target.clone()).await?;
        if name != stored {
            self.delete_name(stored).await?;
        }
        let id = self
            .wait_for_cri(&name, |found| found.map(|it| it.id).filter(|id| ids.contains(id)))
            .await?;
        Ok(Some((id, target)))
    }
}

fn wrong_platform(images: &str) -> Error {
    let platform = architecture();
    Error::Refused(format!(
        "the archive has no variant of {images} for this node. Build one for linux/{platform}."
    ))
}

fn image_store(id: &str) -> pb::ImageStore {
    let platform = pb::Platform { os: "linux".into(), architecture: architecture().into() };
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
    }
}

/// Converts an archive into messages for containerd.
///
/// A read error is sent to `failed`. The stream then ends with a message that containerd cannot
/// decode, which aborts the import. The alternatives do not work: containerd would mistake a plain
/// end for the end of the archive, and an open stream would keep the current layer locked against
/// other imports.
fn data_messages(
    archive: Archive,
    failed: oneshot::Sender<std::io::Error>,
) -> BoxStream<'static, pb::Any> {
    let start = Some((archive, bytes::Bytes::new(), failed));
    stream::unfold(start, |state| async move {
        let (mut archive, mut rest, failed) = state?;
        while rest.is_empty() {
            match archive.next().await? {
                Ok(chunk) => rest = chunk,
                Err(error) => {
                    let _ = failed.send(error);
                    return Some((pb::Any::new("kontiki.invalid.Abort", &()), None));
                }
            }
        }
        let data = pb::Data { data: rest.split_to(rest.len().min(CHUNK_BYTES)) };
        Some((pb::Any::new("containerd.types.transfer.Data", &data), Some((archive, rest, failed))))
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
