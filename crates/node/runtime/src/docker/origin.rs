//! Looks up an image in Docker Engine for Kontiki's command line, and finds out whether the image
//! came from a registry.
//!
//! How the origin is detected depends on the engine's image store:
//!
//! - The classic store records a digest for a repository only after a pull or a push.
//! - The containerd store reports a digest for every tag, so a digest proves nothing. Recent
//!   engines record the origin in the image's `identity` field. Without that field, an image counts
//!   as pulled if its index lists platforms that were never downloaded.

use bollard::models::ImageInspect;
use bollard::query_parameters::ListImagesOptions;

use super::{CALL_TIMEOUT, Docker, convert, with_tag};
use crate::images::name::Name;
use crate::{Error, Result};

/// The details of an image that was looked up by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NamedImage {
    pub id: String,
    /// Whether `id` is the digest of the config. In the containerd image store, the id is the
    /// digest of a manifest or an index instead.
    pub is_config_id: bool,
    pub tags: Vec<String>,
    pub os: String,
    pub architecture: String,
    /// The digests of the uncompressed layers, starting with the lowest.
    pub layers: Vec<String>,
    pub size_bytes: u64,
    /// Whether the image is known to have been pulled from, or pushed to, the registry that is part
    /// of the requested name.
    pub is_from_registry: bool,
}

impl Docker {
    /// Looks up an image by name. Returns `None` if there is none. A name such as `db` is never
    /// taken for the prefix of an id.
    pub async fn named_image(&self, reference: &str) -> Result<Option<NamedImage>> {
        let client = self.client(CALL_TIMEOUT).await?;
        let found = match client.inspect_image(&with_tag(reference)).await.map_err(Error::from) {
            Err(Error::NotFound(_)) => return Ok(None),
            found => found?,
        };
        let name = Name::parse(reference);
        let is_config_id = !convert::has_containerd_store(&client.info().await?);
        let is_from_registry = match recorded_origin(&name, &found, is_config_id) {
            Some(is_from_registry) => is_from_registry,
            None => self.lacks_platforms(&name).await?,
        };
        Ok(Some(NamedImage {
            id: found.id.unwrap_or_default(),
            is_config_id,
            tags: found.repo_tags.unwrap_or_default(),
            os: found.os.unwrap_or_default(),
            architecture: found.architecture.unwrap_or_default(),
            layers: found.root_fs.and_then(|it| it.layers).unwrap_or_default(),
            size_bytes: found.size.unwrap_or(0).max(0) as u64,
            is_from_registry,
        }))
    }

    /// Whether an image's index lists platforms that the engine does not have. That indicates a
    /// pull, because a build produces every manifest of its index. Engines before API 1.47 list no
    /// manifests. For those engines, this returns true.
    async fn lacks_platforms(&self, name: &Name<'_>) -> Result<bool> {
        let options = ListImagesOptions {
            filters: Some([("reference".to_owned(), vec![name.familiar()])].into()),
            manifests: true,
            ..ListImagesOptions::default()
        };
        let listed = self.client(CALL_TIMEOUT).await?.list_images(Some(options)).await?;
        let manifests = listed.into_iter().next().and_then(|it| it.manifests);
        Ok(manifests.is_none_or(|all| all.iter().any(|it| !it.available)))
    }
}

/// Whether the image came from the registry of `name`. Returns `None` if the engine has not
/// recorded the image's origin.
fn recorded_origin(name: &Name<'_>, image: &ImageInspect, is_classic_store: bool) -> Option<bool> {
    let is_same_repository = |reference: &String| {
        let other = Name::parse(reference);
        other.registry == name.registry && other.path == name.path
    };
    if name.digest.is_some() {
        return Some(true);
    }
    if is_classic_store {
        return Some(image.repo_digests.iter().flatten().any(is_same_repository));
    }
    let identity = image.identity.as_ref()?;
    if identity.pull.is_none() && identity.build.is_none() {
        return None;
    }
    let mut sources = identity.pull.iter().flatten().filter_map(|it| it.repository.as_ref());
    Some(sources.any(is_same_repository))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn origin(name: &str, image: Value, is_classic_store: bool) -> Option<bool> {
        let image = serde_json::from_value(image).unwrap();
        recorded_origin(&Name::parse(name), &image, is_classic_store)
    }

    #[test]
    fn a_digest_only_counts_for_its_repository_and_in_the_classic_store() {
        let image = || json!({"RepoDigests": ["postgres@sha256:ab"]});
        assert_eq!(origin("docker.io/library/postgres:17", image(), true), Some(true));
        assert_eq!(origin("my-db:17", image(), true), Some(false));
        assert_eq!(origin("postgres:17", json!({}), true), Some(false));
        assert_eq!(origin("postgres:17", image(), false), None);
    }

    #[test]
    fn the_containerd_store_is_asked_for_the_identity() {
        let pulled = json!({"Identity": {"Pull": [{"Repository": "docker.io/library/postgres"}]}});
        assert_eq!(origin("postgres:17", pulled, false), Some(true));
        assert_eq!(origin("app", json!({"Identity": {"Build": [{}]}}), false), Some(false));
        assert_eq!(origin("app@sha256:ab", json!({}), false), Some(true));
    }
}
