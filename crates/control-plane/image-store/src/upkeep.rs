//! The leader's periodic work on images. It records which images are in use, lets unused images
//! expire, and replaces lost copies.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kontiki_base::ticks;
use kontiki_cluster_images::ClusterImage;
use kontiki_replication::{Fenced, ReplicatedStore};
use kontiki_state::Snapshot;

use crate::nodes::NodeView;
use crate::record::{self, Record};
use crate::survey::Survey;
use crate::usage::{self, Scope, Usage};
use crate::{ImageStore, PERIOD, placement, retention};

/// How often the leader checks the nodes for leftover images while the cluster has no image
/// records.
const IDLE_PERIOD: Duration = Duration::from_secs(600);
const MAX_CONCURRENT_COPIES: usize = 4;
const COPY_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long the leader waits before it copies a new image. The request that uploaded the image
/// makes the second copy itself.
const UPLOAD_HEAD_START_MS: u64 = 60_000;

/// What the leader remembers between calls of `review`.
#[derive(Default)]
pub(crate) struct Upkeep {
    usage: Usage,
    survey: Survey,
    /// While there are no records, `review` does nothing until this monotonic time.
    idle_until: Duration,
}

impl ImageStore {
    /// Does the leader's work for one term, writing through `store`.
    pub async fn lead(&self, store: Fenced<impl ReplicatedStore>) -> Infallible {
        Self { store: Arc::new(store), ..self.clone() }.keep_up().await
    }

    async fn keep_up(&self) -> Infallible {
        let reviewing = async {
            let mut upkeep = Upkeep::default();
            loop {
                ticks::next(PERIOD).await;
                if let Err(error) = self.review(&mut upkeep).await {
                    tracing::warn!("failed to review the cluster's images: {error:#}");
                }
            }
        };
        tokio::select! {
            never = reviewing => never,
            never = self.keep_copies() => never,
        }
    }

    /// Updates the records: notes which images are in use, lets unused images expire, and asks some
    /// of the nodes which images they have.
    pub(crate) async fn review(&self, upkeep: &mut Upkeep) -> Result<()> {
        if self.is_idle(upkeep) {
            return Ok(());
        }
        // Wait for the latest state. A new leader may not have applied all writes yet, and could
        // mistake an image for unused.
        self.store.read_barrier().await?;
        let snapshot = self.snapshot();
        let mut usage = std::mem::take(&mut upkeep.usage);
        // Use a blocking thread, because the first update reads every pod.
        let updating = tokio::task::spawn_blocking(move || {
            usage.update(&snapshot);
            usage
        });
        upkeep.usage = updating.await?;
        let usage = &upkeep.usage;
        let now_unix_ms = self.clock.unix_ms();
        for record in record::all(&self.snapshot()) {
            let used_in = usage.scope(&record.image);
            let refresh = |snapshot: &Snapshot, it: &mut Record| {
                self.refresh(snapshot, it, used_in, now_unix_ms)
            };
            self.modify(&record.image, refresh).await?;
        }
        self.expire(now_unix_ms).await?;
        self.survey(&mut upkeep.survey, usage).await
    }

    fn is_idle(&self, upkeep: &mut Upkeep) -> bool {
        let snapshot = self.snapshot();
        let now = self.clock.monotonic();
        if !record::all(&snapshot).is_empty() {
            return false;
        }
        if now >= upkeep.idle_until && !usage::any_node_lists_images(&snapshot) {
            upkeep.idle_until = now + IDLE_PERIOD;
        }
        let is_idle = now < upkeep.idle_until;
        if is_idle {
            // Drop the reference counts, because they would keep old revisions of all pods in
            // memory.
            upkeep.usage = Usage::default();
        }
        is_idle
    }

    fn refresh(
        &self,
        snapshot: &Snapshot,
        record: &mut Record,
        used_in: Option<Scope>,
        now_unix_ms: u64,
    ) {
        // A new namespace with the same name inherits the image only if one of its own objects has
        // the image's full reference, as happens after `kontiki undo`.
        let keeps_image = |uid: &Arc<str>| match used_in {
            Some(Scope::Namespace) => true,
            Some(Scope::Cluster) => **uid == *record.namespace_uid,
            None => false,
        };
        match record::namespace_uid(snapshot, record.image.namespace()).filter(keeps_image) {
            Some(uid) => {
                record.claim(&uid);
                record.unused_since_unix_ms = None;
            }
            None => record.unused_since_unix_ms = record.unused_since_unix_ms.or(Some(now_unix_ms)),
        }
        record.holders.retain(|name| self.nodes(snapshot).get(name).is_some());
    }

    async fn expire(&self, now_unix_ms: u64) -> Result<()> {
        let snapshot = self.snapshot();
        // An expired image must record the last snapshot of the cluster that may need it. If that
        // snapshot cannot be determined, no image expires. The health checks report the error.
        let Ok(last) = self.backups.last_snapshot() else {
            return Ok(());
        };
        let records = record::all(&snapshot);
        let is_full = |node: &str| self.nodes(&snapshot).get(node).is_some_and(|it| !it.has_room);
        for records in record::by_namespace(&records) {
            for read in retention::expiring(records, is_full, now_unix_ms) {
                tracing::info!(image = %read.image, "an unused image has expired");
                self.modify(&read.image, |_, record| {
                    // Skip a record that has changed. A client may just have pushed the image
                    // again, which restarts its grace period.
                    if record.revision == read.revision {
                        record.expired_at = Some(last.clone());
                    }
                })
                .await?;
            }
            for record in retention::obsolete(records, &last) {
                self.forget(&record).await?;
            }
        }
        Ok(())
    }

    /// The unexpired images that need another copy. Images that are in use come first.
    pub(crate) fn needing_copies(&self) -> Vec<Arc<Record>> {
        let snapshot = self.snapshot();
        let now_unix_ms = self.clock.unix_ms();
        let mut records = record::all(&snapshot);
        let nodes = self.nodes(&snapshot);
        let is_lasting = |node: Arc<NodeView>| placement::is_lasting(&node);
        records.retain(|record| {
            let is_uploading = now_unix_ms.abs_diff(record.uploaded_unix_ms) < UPLOAD_HEAD_START_MS
                && matches!(&record.holders[..], [only] if nodes.get(only).is_some_and(is_lasting));
            record.is_wanted()
                && !is_uploading
                && !placement::useful_targets(nodes, record).is_empty()
        });
        records.sort_by_key(|it| (it.unused_since_unix_ms.is_some(), it.holders.len()));
        records
    }

    async fn keep_copies(&self) -> Infallible {
        let mut copies = FuturesUnordered::new();
        // The monotonic time until which each image is skipped. It is `Duration::MAX` while the
        // image is being copied.
        let mut busy_until = BTreeMap::<ClusterImage, Duration>::new();
        loop {
            let now = self.clock.monotonic();
            busy_until.retain(|_, until| *until > now);
            for record in self.needing_copies() {
                if copies.len() < MAX_CONCURRENT_COPIES && !busy_until.contains_key(&record.image) {
                    busy_until.insert(record.image.clone(), Duration::MAX);
                    copies.push(async move { (self.replicate(&record).await, record) });
                }
            }
            let (outcome, record) = tokio::select! {
                Some(ended) = copies.next() => ended,
                () = ticks::next(PERIOD) => continue,
            };
            // Pause even after a success. Otherwise the loop would spin if the record has not
            // changed.
            let mut delay = Duration::from_secs(1);
            if let Err(error) = outcome {
                tracing::warn!(image = %record.image, "failed to copy an image: {error:#}");
                delay = COPY_RETRY_DELAY;
            }
            busy_until.insert(record.image.clone(), self.clock.monotonic() + delay);
        }
    }
}
