//! Stores the files of images at the backup destination. Each blob is a file
//! `images/KEY_ID/SERIES/NAMESPACE/HEX`, which holds an image's config or one of its layers,
//! compressed and encrypted.
//!
//! `SERIES` is a random name that each cluster chooses for its backups. A cluster only writes and
//! deletes files in its own series. A restored cluster has the same key as the original cluster but
//! a new series, so it cannot delete files that the original's snapshots need.

use std::collections::BTreeSet;
use std::sync::Arc;

use age::secrecy::SecretString;
use anyhow::{Context as _, Result, bail};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kontiki_backup_store::{Content, Store, is_not_found};
use ring::hmac;

use super::encryption::{self, Damaged};

/// The maximum number of series that are searched for an image. Each restore of the cluster starts
/// a new series.
const MAX_SERIES: usize = 100;

/// The backup destination, and the key that encrypts images there. It does not implement `Debug`,
/// so that the key cannot be logged.
#[derive(Clone)]
pub struct Destination {
    pub store: Arc<Store>,
    /// The id and the secret of the cluster's key for backups.
    pub key_id: String,
    pub secret: String,
}

impl Destination {
    pub(super) fn folder(&self, series: &str, namespace: &str) -> Folder {
        let path = format!("images/{}/{series}/{namespace}", self.key_id);
        Folder { destination: self.clone(), path }
    }

    /// Streams blobs from the first series that has all of them, starting with `own_series`. A
    /// search is needed, because the image's record may have been restored from a snapshot that was
    /// taken before the upload.
    pub(super) async fn read(
        &self,
        own_series: &str,
        namespace: &str,
        blobs: Vec<String>,
    ) -> Result<Content> {
        let prefix = format!("images/{}/", self.key_id);
        let folders = self.store.list_shallow(&prefix).await?.folders;
        let mut all_series: Vec<_> = folders.iter().map(|it| &it[prefix.len()..]).collect();
        all_series.sort_by_key(|series| *series != own_series);
        all_series.truncate(MAX_SERIES);
        for series in all_series {
            let folder = self.folder(series, namespace);
            let stored = folder.list().await?;
            if blobs.iter().all(|blob| stored.contains(blob)) {
                let open = move |blob: String| {
                    let folder = folder.clone();
                    async move { folder.read(&blob).await }
                };
                return Ok(stream::iter(blobs).then(open).try_flatten().boxed());
            }
        }
        bail!("{} does not have the image", self.store.location(&prefix))
    }
}

/// The directory that holds the blobs of one namespace.
#[derive(Clone)]
pub(super) struct Folder {
    destination: Destination,
    path: String,
}

impl Folder {
    fn store(&self) -> &Store {
        &self.destination.store
    }

    fn file(&self, blob: &str) -> String {
        format!("{}/{blob}", self.path)
    }

    /// Derives the passphrase of a blob. It depends on the file's name, so that one file cannot be
    /// substituted for another.
    fn passphrase(&self, blob: &str) -> SecretString {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.destination.secret.as_bytes());
        hex::encode(hmac::sign(&key, self.file(blob).as_bytes())).into()
    }

    /// The path or URL, with a slash at its end.
    pub(super) fn location(&self) -> String {
        self.store().location(&self.file(""))
    }

    pub(super) async fn list(&self) -> Result<BTreeSet<String>> {
        let prefix = self.file("");
        let files = match self.store().list(&prefix).await {
            Err(error) if is_not_found(&error) => Vec::new(),
            files => files?,
        };
        Ok(files.iter().map(|it| it.name[prefix.len()..].to_owned()).collect())
    }

    async fn read(&self, blob: &str) -> Result<Content> {
        let unreadable = format!("cannot read {}{blob}", self.location());
        let encrypted = self.store().get(&self.file(blob)).await.context(unreadable.clone())?;
        let plain = encryption::decrypt(encrypted, self.passphrase(blob));
        Ok(plain.map_err(move |error| error.context(unreadable.clone())).boxed())
    }

    /// Reads a whole file, and returns false if it is missing or damaged. Returns an error if the
    /// destination itself fails.
    pub(super) async fn is_intact(&self, blob: &str) -> Result<bool> {
        let reading = async {
            let mut content = self.read(blob).await?;
            while content.try_next().await?.is_some() {}
            anyhow::Ok(())
        };
        match reading.await {
            Ok(()) => Ok(true),
            Err(error) if error.is::<Damaged>() || is_not_found(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn write(&self, blob: &str, entry: Content) -> Result<()> {
        self.store().remove_incomplete(&self.path, |name| name.ends_with(blob)).await;
        let encrypted = encryption::encrypt(entry, self.passphrase(blob));
        self.store().put(&self.file(blob), encrypted).await.map(drop)
    }

    pub(super) async fn delete(&self, blob: &str) -> Result<()> {
        self.store().delete(&self.file(blob)).await
    }
}
