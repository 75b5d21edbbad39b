//! Copies files from tar archives into PersistentVolumeClaims. A temporary helper pod mounts the
//! claims and unpacks the archives, as it does for `kontiki import`. This module lets other
//! commands, such as `compose up --copy-volumes`, do the same.

use anyhow::{Context as _, Result, anyhow};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use k8s_openapi::api::core::v1::PodSpec;
use kontiki_client::api::ApiClient;

use super::Directory;
use super::exec::{self, PipeError};
pub use super::helper::HELPER_LABEL;
use super::helper::HelperPod;
use crate::api::Api;
use crate::object::{CLAIM, Key};

pub const DEFAULT_HELPER_IMAGE: &str = "busybox:1.37";
/// The maximum size of one message to the helper pod.
const CHUNK_BYTES: usize = 32 << 10;

/// A script that fails unless the image has all programs that the helper's scripts need.
const CHECK_TOOLS: &str = r#"for tool in cat chmod chown mkdir mv rm rmdir stat tar; do
    command -v $tool >/dev/null || { echo "the image has no $tool" >&2; exit 1; }
done"#;
/// A script that prints a line if the volume `$1` has files, apart from the leftovers of an
/// interrupted copy.
const FIND_FILES: &str = r#"set -e
cd "$1"
[ ! -d .kontiki-imported ] || exit 0
for file in * .[!.]* ..?*; do
    case $file in .kontiki-import | lost+found) continue ;; esac
    if [ -e "$file" ] || [ -L "$file" ]; then echo found; exit; fi
done"#;

/// Writes to claims of one namespace through a helper pod. The methods identify a claim by its
/// index in the list that was passed to `new`.
pub struct ClaimWriter {
    api: Api,
    claims: Vec<Key>,
}

impl ClaimWriter {
    /// `claims` must not be empty.
    pub fn new(client: ApiClient, namespace: &str, claims: &[&str]) -> Self {
        let claims = claims.iter().map(|name| Key::new(CLAIM, namespace, name)).collect();
        Self { api: Api::new(client), claims }
    }

    fn pod(&self) -> HelperPod<'_> {
        HelperPod::new(&self.api, &Vec::from_iter(&self.claims))
    }

    /// Starts or replaces the helper pod. `user` is the spec of a pod that will use the claims
    /// later. The helper pod runs on a node where that pod can run too.
    pub async fn start(&self, image: &str, user: Option<&PodSpec>) -> Result<()> {
        self.pod().start_writer(image, user).await?;
        let checked = self.pod().run(CHECK_TOOLS, 0, &[]).await?.wait().await;
        checked.map(drop).with_context(|| format!("the image {image} cannot write the files"))
    }

    pub async fn has_files(&self, claim: usize) -> Result<bool> {
        self.pod().run(FIND_FILES, claim, &[]).await?.wait().await
    }

    /// Prepares a claim for `extract`. Returns false if an earlier run has already unpacked the
    /// files. Fails if the claim contains other files.
    pub async fn prepare(&self, claim: usize) -> Result<bool> {
        self.pod().prepare(claim).await
    }

    /// Unpacks an archive into a temporary directory of the claim, and keeps the files' owners and
    /// modes. [`Self::commit`] moves the files into place.
    pub async fn extract(
        &self,
        claim: usize,
        mut archive: BoxStream<'_, std::io::Result<Bytes>>,
    ) -> Result<()> {
        let extractor = self.pod().extract(claim, &Directory::default()).await?;
        let mut rest = Bytes::new();
        let next = async || {
            while rest.is_empty() {
                let Some(chunk) = archive.next().await else { return Ok(None) };
                rest = chunk?;
            }
            Ok(Some(rest.split_to(rest.len().min(CHUNK_BYTES)).to_vec()))
        };
        exec::feed(next, extractor).await.map(drop).map_err(|error| match error {
            PipeError::Source(error) => error.context("cannot read the files"),
            PipeError::Destination(error) => error.context("cannot write the files"),
            PipeError::Unread => anyhow!("the helper pod stopped reading the archive"),
        })
    }

    pub async fn commit(&self, claim: usize) -> Result<()> {
        self.pod().commit(claim).await
    }

    /// Deletes the pod.
    pub async fn remove(&self) {
        self.pod().remove().await;
    }
}
