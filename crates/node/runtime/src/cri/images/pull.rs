//! Pulls an image through CRI, and works around two problems with mirrors.
//!
//! containerd tries the mirrors in `hosts.toml` and then the registry. A pull carries only one set
//! of credentials, which containerd would offer to all of these hosts. The credentials therefore
//! always name their host, and each mirror with credentials gets a separate pull.
//!
//! containerd waits forever for a host that accepts a connection but does not answer. After a
//! stall, the first mirror is therefore removed from `hosts.toml` for a while, and the pull starts
//! again.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CALL_TIMEOUT, messages as pb, optional, progress};
use crate::cri::Cri;
use crate::images::name::{DOCKER_HUB, Name};
use crate::{Credentials, Error, Image, Result};

/// The time limit of a pull that keeps making progress.
const PULL_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The progress timeout is multiplied by this factor while a layer is being unpacked, because
/// syncing the layer to disk shows no progress.
const UNPACK_FACTOR: u32 = 30;

/// The sizes of blobs that are being downloaded, and of layers that are being unpacked.
#[derive(PartialEq)]
struct Activity {
    downloads: BTreeMap<String, i64>,
    layers: BTreeMap<String, pb::UsageResponse>,
}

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
        self.recover_store().await;
        let mirrors = self.images.hosts.lock().active_mirrors(registry);
        let mut pulled = self.pull_from_any_host(reference, credentials).await;
        for mirror in &mirrors {
            if !matches!(pulled, Err(Error::Stalled(_))) {
                break;
            }
            tracing::warn!(
                reference,
                mirror = mirror.host,
                "a pull has stalled. Trying again without this mirror."
            );
            self.images.hosts.lock().suspend(registry, mirror);
            pulled = self.pull_from_any_host(reference, credentials).await;
        }
        if pulled.is_err() {
            // Restore the mirrors. The stall may have been the registry's fault, and the image may
            // exist only on a mirror.
            self.images.hosts.lock().resume_mirrors_of(registry);
        }
        pulled
    }

    async fn pull_from_any_host(
        &self,
        reference: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Image> {
        let registry = Name::parse(reference).registry;
        let mirrors = self.images.hosts.lock().active_mirrors(registry);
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
        let result = tokio::select! {
            result = self.connection.call::<_, ()>(pb::PULL_IMAGE, pull, PULL_TIMEOUT) => result,
            () = self.stalled(timeout) => return Err(Error::Stalled(timeout)),
        };
        // containerd has its own, longer progress timeout. Only this text shows that it has
        // expired.
        if result.as_ref().is_err_and(|status| status.message().ends_with("context canceled")) {
            return Err(Error::Stalled(timeout));
        }
        result?;
        let pulled = self.image_inner(reference).await?;
        pulled.ok_or_else(|| {
            Error::NotFound(format!(
                "containerd reported a successful pull, but does not have {reference}"
            ))
        })
    }

    async fn stalled(&self, timeout: Duration) {
        for _ in 0..UNPACK_FACTOR {
            progress::stalled(timeout, || self.pull_activity()).await;
            // A layer that waits for its download has only its root directory.
            let is_unpacking = |it: Activity| it.layers.values().any(|usage| usage.inodes > 1);
            if !self.pull_activity().await.is_ok_and(is_unpacking) {
                return;
            }
        }
    }

    /// Measures the downloads and unpacking of all pulls. containerd does not say which pull they
    /// belong to, so a stall is only noticed while no other pull makes progress.
    async fn pull_activity(&self) -> Result<Activity> {
        let ingests: pb::ListStatusesResponse =
            self.unary(pb::LIST_INGESTS, (), CALL_TIMEOUT).await?;
        let downloads = ingests.statuses.into_iter().map(|it| (it.reference, it.offset)).collect();
        let mut layers = BTreeMap::new();
        for key in self.snapshots_named("extract-").await? {
            let usage = self.snapshot_request(&key).await;
            let usage: Option<pb::UsageResponse> =
                optional(self.unary(pb::SNAPSHOT_USAGE, usage, CALL_TIMEOUT).await)?;
            layers.extend(usage.map(|usage| (key, usage)));
        }
        Ok(Activity { downloads, layers })
    }
}

fn auth(host: &str, credentials: &Credentials) -> pb::AuthConfig {
    // containerd compares only the host, whatever the scheme.
    let server_address = format!("https://{host}");
    let Credentials { username, password, identity_token, .. } = credentials.clone();
    if identity_token.is_empty() {
        pb::AuthConfig { username, password, server_address, identity_token }
    } else {
        // Send only the token. If the user name were present too, containerd would use that
        // instead.
        pb::AuthConfig { server_address, identity_token, ..pb::AuthConfig::default() }
    }
}
