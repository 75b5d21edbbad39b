//! Pulls an image through CRI.
//!
//! containerd tries the mirrors of `hosts.toml` and then the registry, but a pull carries only one
//! set of credentials, which it would offer to all of them. So credentials always name their host,
//! and each mirror that has some gets a pull of its own.

use std::time::Duration;

use super::{CALL_TIMEOUT, messages as pb, optional, progress};
use crate::cri::Cri;
use crate::images::name::{DOCKER_HUB, Name};
use crate::{Credentials, Error, Image, Result};

/// A pull may take this long as long as it makes progress.
const PULL_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The host that serves a registry's API.
pub(super) fn api_host(registry: &str) -> &str {
    if registry == DOCKER_HUB { "registry-1.docker.io" } else { registry }
}

impl Cri {
    pub(crate) async fn pull_inner(
        &self,
        reference: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Image> {
        let registry = Name::parse(reference).registry;
        let mirrors = self.images.registries.lock().mirrors_of(registry).to_vec();
        for mirror in &mirrors {
            let Some(credentials) = &mirror.credentials else { continue };
            match self.pull_with(reference, Some(auth(&mirror.host, credentials))).await {
                Err(error @ (Error::Refused(_) | Error::NotFound(_))) => {
                    tracing::warn!(%error, reference, mirror = mirror.host, "a mirror failed");
                }
                ended => return ended,
            }
        }
        self.pull_with(reference, credentials.map(|it| auth(api_host(registry), it))).await
    }

    async fn pull_with(&self, reference: &str, auth: Option<pb::AuthConfig>) -> Result<Image> {
        let pull = pb::ImageRequest { auth, ..pb::ImageRequest::new(reference) };
        let timeout = self.config.pull_progress_timeout;
        // Dropping the call cancels the pull.
        let (): () = tokio::select! {
            pulled = self.unary(pb::PULL_IMAGE, pull, PULL_TIMEOUT) => pulled?,
            () = progress::stalled(timeout, || self.pull_activity()) => {
                return Err(Error::Stalled(timeout));
            }
        };
        let pulled = self.image_inner(reference).await?;
        pulled.ok_or_else(|| Error::NotFound(format!("{reference} is absent after its pull")))
    }

    /// The sizes of all blobs that are being downloaded and all layers that are being unpacked.
    /// containerd does not say which pull they belong to, so a stall is only noticed while no other
    /// pull makes progress.
    async fn pull_activity(&self) -> Result<Vec<(String, i64)>> {
        let ingests: pb::ListStatusesResponse =
            self.unary(pb::LIST_INGESTS, (), CALL_TIMEOUT).await?;
        let mut sizes: Vec<_> =
            ingests.statuses.into_iter().map(|it| (it.reference, it.offset)).collect();
        for key in self.snapshots_named("extract-").await? {
            let usage = self.snapshot_request(&key).await;
            let usage: Option<pb::UsageResponse> =
                optional(self.unary(pb::SNAPSHOT_USAGE, usage, CALL_TIMEOUT).await)?;
            sizes.extend(usage.map(|usage| (key, usage.size + usage.inodes)));
        }
        sizes.sort();
        Ok(sizes)
    }
}

fn auth(host: &str, credentials: &Credentials) -> pb::AuthConfig {
    // containerd compares only the host, whatever the scheme.
    let server_address = format!("https://{host}");
    let Credentials { username, password, identity_token, .. } = credentials.clone();
    if identity_token.is_empty() {
        pb::AuthConfig { username, password, server_address, identity_token }
    } else {
        // containerd would prefer the user's name, which only accompanies a token.
        pb::AuthConfig { server_address, identity_token, ..pb::AuthConfig::default() }
    }
}
