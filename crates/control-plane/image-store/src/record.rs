//! The replicated record of each image. It is an internal record, which the API does not expose
//! and which older replicas store without reading it.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use kontiki_base::resources::{CONFIGURATIONS, NAMESPACES};
use kontiki_cluster_images::{ClusterImage, Description};
use kontiki_replication::IfUndecodable;
use kontiki_state::{Object, Revision, Snapshot};
use serde::{Deserialize, Serialize};

use crate::{ImageStore, SnapshotId};

const PREFIX: &str = "image.";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    /// The revision at which the record was read; 0 for a new one.
    #[serde(skip)]
    pub(crate) revision: Revision,
    pub(crate) image: ClusterImage,
    /// The UID of the image's namespace. A later namespace with the same name has another UID, and
    /// does not see the image.
    pub(crate) namespace_uid: String,
    pub(crate) description: Description,
    pub(crate) uploaded_unix_ms: u64,
    /// The time since which no object refers to the image, or `None` while it is in use.
    #[serde(default)]
    pub(crate) unused_since_unix_ms: Option<u64>,
    /// The nodes that are known to have the image.
    #[serde(default)]
    pub(crate) holders: Vec<String>,
    #[serde(default)]
    pub(crate) backup: BackupState,
    /// Set when the image expires. It names the last snapshot that may need the image. The record
    /// stays until the image has been removed from the nodes and the backups.
    #[serde(default)]
    pub(crate) expired_at: Option<SnapshotId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct BackupState {
    /// The path or URL of the directory that has all blobs.
    pub(crate) folder: Option<String>,
    /// The blobs whose backup files are damaged or lost, and have to be uploaded again.
    pub(crate) damaged: BTreeSet<String>,
    /// Why the last attempt failed.
    pub(crate) error: Option<String>,
}

impl Record {
    pub(crate) fn new(
        image: &ClusterImage,
        namespace_uid: &str,
        description: &Description,
        now_unix_ms: u64,
    ) -> Self {
        Self {
            revision: 0,
            image: image.clone(),
            namespace_uid: namespace_uid.to_owned(),
            description: description.clone(),
            uploaded_unix_ms: now_unix_ms,
            unused_since_unix_ms: Some(now_unix_ms),
            holders: Vec::new(),
            backup: BackupState::default(),
            expired_at: None,
        }
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.expired_at.is_none()
    }

    pub(crate) fn is_held_by(&self, node: &str) -> bool {
        self.holders.iter().any(|holder| holder == node)
    }

    /// Assigns the image to the namespace with this UID, and revives it if it has expired.
    pub(crate) fn claim(&mut self, namespace_uid: &str) {
        namespace_uid.clone_into(&mut self.namespace_uid);
        // Back the image up again, because some of its files may have been deleted after it
        // expired.
        if self.expired_at.take().is_some() {
            self.backup.folder = None;
        }
    }

    /// The digests of the config and the layers, in hex.
    pub(crate) fn blobs(&self) -> BTreeSet<String> {
        let layers = self.description.layers.iter().map(|layer| hex_of(layer).to_owned());
        layers.chain([self.image.id().to_owned()]).collect()
    }
}

pub(crate) fn hex_of(digest: &str) -> &str {
    digest.strip_prefix("sha256:").unwrap_or(digest)
}

pub(crate) fn namespace_uid(snapshot: &Snapshot, namespace: &str) -> Option<Arc<str>> {
    snapshot.find(NAMESPACES, "", namespace).map(|it| it.header.uid.clone())
}

fn name_of(image: &ClusterImage) -> String {
    format!("{PREFIX}{}.{}.{}", image.namespace(), image.name(), image.id())
}

/// The stored record of an image. A record that cannot be decoded is never overwritten, because it
/// may be the only list of the blobs that must be kept.
fn stored(image: &ClusterImage) -> kontiki_replication::Record<Record> {
    kontiki_replication::Record::named(name_of(image), IfUndecodable::Refuse)
}

fn decode(object: &Object) -> Option<Arc<Record>> {
    let decoded = object.project(|it| {
        let record = kontiki_replication::Record::<Record>::decode(it);
        record.map(|record| Record { revision: it.revision, ..record })
    });
    decoded
        .inspect_err(|error| {
            tracing::warn!(?error, "skipping the record of an image, because it cannot be decoded")
        })
        .ok()
}

/// Whether the image has a record, even one that cannot be decoded.
pub(crate) fn exists(snapshot: &Snapshot, image: &ClusterImage) -> bool {
    stored(image).revision(snapshot).is_some()
}

pub(crate) fn find(snapshot: &Snapshot, image: &ClusterImage) -> Option<Arc<Record>> {
    decode(&*snapshot.find(CONFIGURATIONS, "", &name_of(image))?)
}

/// The records whose names begin with `prefix`, with `None` for each that cannot be decoded.
fn with_prefix(snapshot: &Snapshot, prefix: &str) -> Vec<Option<Arc<Record>>> {
    let objects = snapshot.list(CONFIGURATIONS, None, Some(("", prefix)));
    objects.take_while(|it| it.key.name.starts_with(prefix)).map(|it| decode(&it)).collect()
}

/// All records, sorted so that the records of each namespace are adjacent.
pub(crate) fn all(snapshot: &Snapshot) -> Vec<Arc<Record>> {
    with_prefix(snapshot, PREFIX).into_iter().flatten().collect()
}

/// The records of a namespace, including those of deleted namespaces with the same name.
pub(crate) fn in_namespace(snapshot: &Snapshot, namespace: &str) -> Vec<Arc<Record>> {
    with_prefix(snapshot, &format!("{PREFIX}{namespace}.")).into_iter().flatten().collect()
}

/// Like [`in_namespace`], but `None` if any of the records cannot be decoded.
pub(crate) fn complete_namespace(snapshot: &Snapshot, namespace: &str) -> Option<Vec<Arc<Record>>> {
    with_prefix(snapshot, &format!("{PREFIX}{namespace}.")).into_iter().collect()
}

/// The records that the users of a namespace may see. Expired images are left out, and so are the
/// images of a deleted namespace with the same name.
pub(crate) fn owned_by(snapshot: &Snapshot, namespace: &str) -> Vec<Arc<Record>> {
    let mut records = in_namespace(snapshot, namespace);
    let uid = namespace_uid(snapshot, namespace);
    records.retain(|it| it.is_wanted() && uid.as_deref() == Some(&*it.namespace_uid));
    records
}

/// Groups the result of [`all`] by namespace.
pub(crate) fn by_namespace(records: &[Arc<Record>]) -> Vec<&[Arc<Record>]> {
    records.chunk_by(|a, b| a.image.namespace() == b.image.namespace()).collect()
}

impl ImageStore {
    /// Creates, changes or deletes a record, and tries again after a conflict or an election.
    pub(crate) async fn update(
        &self,
        image: &ClusterImage,
        change: impl Fn(&Snapshot, Option<Record>) -> Option<Record> + Send + Sync,
    ) -> Result<()> {
        let stored = stored(image);
        let updating = stored.update(&*self.store, |snapshot, record| {
            let revision = stored.revision(snapshot).unwrap_or_default();
            change(snapshot, record.map(|record| Record { revision, ..record }))
        });
        updating.await.with_context(|| format!("cannot write the record of {image}"))
    }

    /// Changes a record, if it exists.
    pub(crate) async fn modify(
        &self,
        image: &ClusterImage,
        change: impl Fn(&Snapshot, &mut Record) + Send + Sync,
    ) -> Result<()> {
        self.update(image, |snapshot, record| {
            let mut record = record?;
            change(snapshot, &mut record);
            Some(record)
        })
        .await
    }

    /// Deletes a record, unless it has changed since it was read.
    pub(crate) async fn forget(&self, read: &Record) -> Result<()> {
        self.update(&read.image, |_, record| record.filter(|it| it.revision != read.revision)).await
    }
}
