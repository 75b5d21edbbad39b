//! Implements `ImageStore` for containerd, whose content store lets us read each blob separately.

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};

use super::content::{Manifest, read_blob};
use super::optional;
use crate::cri::Cri;
use crate::images::name::Name;
use crate::images::store::{Blobs, ImageContent, ImageStore};
use crate::{Archive, Result};

impl ImageStore for Cri {
    fn content<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<Option<ImageContent>>> {
        async move {
            let Some((Manifest { config, layers }, _)) =
                optional(self.manifest_of(reference).await)?
            else {
                return Ok(None);
            };
            let Some(details) = self.image_config(&config.digest).await? else {
                return Ok(None);
            };
            let mut readable = Vec::new();
            for layer in layers {
                readable.push(optional(self.read_first_byte(&layer.digest).await)?.map(|()| layer));
            }
            Ok(Some(ImageContent {
                id: config.digest.clone(),
                os: details.os.clone().unwrap_or_default(),
                architecture: details.architecture.clone().unwrap_or_default(),
                diff_ids: details.diff_ids(),
                blobs: Blobs::Readable { config, layers: readable },
            }))
        }
        .boxed()
    }

    fn read_blob<'a>(&'a self, digest: &'a str) -> BoxFuture<'a, Result<Archive>> {
        async move {
            let chunks = read_blob(self.grpc().await?, digest.to_owned()).await?;
            Ok(chunks.map_err(std::io::Error::other).boxed())
        }
        .boxed()
    }

    fn tag<'a>(&'a self, id: &'a str, tag: &'a str) -> BoxFuture<'a, Result<()>> {
        async move {
            let name = Name::parse(tag).full();
            self.put_name(&name, self.target_of(id).await?).await?;
            self.wait_for_cri(&name, |found| (found?.id == id).then_some(())).await
        }
        .boxed()
    }
}
