//! Repairs containerd's store after a power cut has interrupted pulls or loads. There are two kinds
//! of leftovers:
//!
//! - The leases of the interrupted operations would keep half-written blobs and layers for a day.
//! - containerd records a blob without syncing the rename of its file, so the record can survive
//!   without the file. Every later pull would then skip the download, and fail.

use std::time::{Duration, UNIX_EPOCH};

use futures::TryStreamExt as _;

use super::daemon_config::SocketId;
use super::{CALL_TIMEOUT, REMOVE_TIMEOUT, messages as pb, only, optional, within};
use crate::Result;
use crate::cri::Cri;

/// The leases of pulls and loads have this label. The leases of sandboxes do not.
const EXPIRY_LABEL: &str = "containerd.io/gc.expire";

impl Cri {
    /// Repairs the store once for each containerd process. Call this before every pull and load.
    /// After a failure, the next call tries again.
    pub(super) async fn recover_store(&self) {
        // If the socket is missing, the pull or load that follows fails and reports the error.
        let Ok(socket) = SocketId::of(&self.config.socket) else { return };
        let mut recovered = self.images.recovered.lock().await;
        if recovered.as_ref() == Some(&socket) {
            return;
        }
        let started = socket.modified.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        match self.delete_leases_before(started).await.and(self.forget_missing_blobs().await) {
            Ok(()) => *recovered = Some(socket),
            Err(error) => tracing::warn!(%error, "failed to clean up after interrupted pulls"),
        }
    }

    async fn delete_leases_before(&self, since_epoch: Duration) -> Result<()> {
        let limit = (since_epoch.as_secs().cast_signed(), since_epoch.subsec_nanos().cast_signed());
        let pb::ListLeasesResponse { leases } =
            self.unary(pb::LIST_LEASES, (), CALL_TIMEOUT).await?;
        for pb::Lease { id, created_at, labels } in leases {
            if labels.contains_key(EXPIRY_LABEL)
                && created_at.is_some_and(|at| (at.seconds, at.nanos) < limit)
            {
                let delete = pb::DeleteLeaseRequest { id, sync: true };
                optional::<()>(self.unary(pb::DELETE_LEASE, delete, REMOVE_TIMEOUT).await)?;
            }
        }
        Ok(())
    }

    async fn forget_missing_blobs(&self) -> Result<()> {
        let pages = self.call_streams(pb::LIST_CONTENT, only(())).await?;
        let pages: Vec<pb::ListContentResponse> =
            within(CALL_TIMEOUT, pb::LIST_CONTENT, pages.try_collect()).await?;
        for page in pages {
            for pb::ContentInfo { digest, .. } in page.info {
                if optional(self.read_first_byte(&digest).await)?.is_none() {
                    tracing::warn!(
                        digest,
                        "removing the record of an image blob whose file is missing"
                    );
                    let delete = pb::ContentInfo { digest, ..pb::ContentInfo::default() };
                    optional::<()>(self.unary(pb::DELETE_CONTENT, delete, CALL_TIMEOUT).await)?;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn read_first_byte(&self, digest: &str) -> Result<()> {
        let read = pb::ReadContentRequest { digest: digest.into(), size: 1 };
        let chunks = self.call_streams::<_, ()>(pb::READ_CONTENT, only(read)).await?;
        within(CALL_TIMEOUT, pb::READ_CONTENT, chunks.try_collect()).await
    }
}
