//! The images that this node has pulled, and who may use them (upstream
//! `pkg/kubelet/images/pullmanager`).
//!
//! An image that was pulled with a pull secret is only for pods with the same secret, and for pods
//! whose own credentials the registry has accepted for it. Images that the machine's users have
//! built or loaded are for all pods (upstream's `NeverVerifyPreloadedImages`).
//!
//! If the records are corrupt, a private image looks like a preloaded one. From then on, the
//! registry must confirm access to every image without a record, until an administrator removes the
//! file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use kontiki_agent_core::files::read_json;
use kontiki_agent_core::node::NodeInfo;
use kontiki_apimachinery::pod::image::Reference;
use kontiki_io::atomic_file::{self, Durability, Mode};
use kontiki_runtime::Image;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::credentials::{PullSecret, RegistryAuth};

pub(super) const MAX_IMAGES: usize = 4096;
/// The maximum number of recorded secrets per image and repository.
const SECRETS: usize = 100;
const FILE: &str = "pulled-images.json";

/// The key of a marker record, which says that earlier records were lost. The key is neither an
/// image id nor a valid reference.
const LOST: &str = "<lost>";

/// Keyed by image id. Records in the legacy format are keyed by reference.
type Images = BTreeMap<String, Record>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The last use, in Unix milliseconds.
    used_ms: u64,
    /// The references by which the image was pulled. They may point to other images by now.
    references: BTreeSet<String>,
    /// Who may use the image, by repository.
    access: BTreeMap<String, Access>,
}

impl Record {
    /// Merges a legacy record into this one. The legacy record may describe an older image with the
    /// same reference, so it never grants access to a repository that is recorded as private.
    fn merge_legacy(&mut self, old: Self) {
        self.references.extend(old.references);
        for (repository, access) in old.access {
            self.access.entry(repository).or_insert(access);
        }
    }
}

/// Who may use an image; nobody by default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Access {
    /// Whether the image was pulled anonymously, or with the machine's credentials.
    everyone: bool,
    secrets: Vec<PullSecret>,
}

impl Access {
    fn add(&mut self, by: Option<&PullSecret>) {
        let Some(secret) = by else {
            *self = Self { everyone: true, secrets: Vec::new() };
            return;
        };
        if !self.everyone {
            self.secrets.retain(|existing| !existing.is_same(secret));
            self.secrets.truncate(SECRETS - 1);
            self.secrets.insert(0, secret.clone());
        }
    }

    /// The first of a pod's secrets that matches a recorded one, either by identity or by content.
    fn key<'a>(&self, auths: &'a [RegistryAuth]) -> Option<&'a PullSecret> {
        let mut own = auths.iter().map(|it| &it.secret);
        own.find(|own| {
            let mut existing = self.secrets.iter();
            existing.any(|existing| existing.hash == own.hash || existing.is_same(own))
        })
    }
}

pub struct PullRecords {
    /// The file of the records. If `None`, nothing is recorded.
    path: Option<PathBuf>,
    /// `None` until the file has been read.
    images: Mutex<Option<Images>>,
}

impl PullRecords {
    pub fn new(dir: Option<&Path>) -> Self {
        Self { path: dir.map(|dir| dir.join(FILE)), images: Mutex::default() }
    }

    /// Records a pull and the secret that it used, if any. This makes the image eligible for
    /// garbage collection.
    pub fn pulled(&self, node: &NodeInfo, reference: &str, image: &Image, by: Option<&PullSecret>) {
        self.change(|all| {
            let record = all.entry(image.id.clone()).or_default();
            record.used_ms = node.now_ms();
            record.references.insert(reference.to_owned());
            let access = record.access.entry(repository(reference));
            access.or_default().add(by);
            let oldest =
                all.iter().min_by_key(|(_, record)| record.used_ms).map(|(id, _)| id.clone());
            if all.len() > MAX_IMAGES
                && let Some(id) = oldest
            {
                all.remove(&id);
            }
            true
        });
    }

    /// Records the use of an image.
    pub fn used(&self, node: &NodeInfo, reference: &str, image: &Image) {
        self.change(|all| {
            if let Some(old) = all.remove(reference) {
                // Migrate the legacy record.
                all.entry(image.id.clone()).or_default().merge_legacy(old);
            }
            if let Some(record) = all.get_mut(&image.id) {
                record.used_ms = node.now_ms();
            }
            // Saved with the next pull, because a stale time costs at most one extra pull.
            false
        });
    }

    /// Whether the machine's users have built or loaded an image themselves.
    pub fn is_preloaded(&self, reference: &str, image: &Image) -> bool {
        let mut is_preloaded = true;
        self.change(|all| {
            is_preloaded = access(all, reference, image).is_none();
            false
        });
        is_preloaded
    }

    /// Whether a pod with these credentials may use a local image without asking its registry.
    pub fn may_use(&self, reference: &str, image: &Image, auths: &[RegistryAuth]) -> bool {
        let mut is_allowed = true;
        self.change(|all| {
            let Some(access) = access(all, reference, image) else {
                return false;
            };
            let key = access.key(auths);
            is_allowed = access.everyone || key.is_some();
            // Record a secret that matched only by content or only by identity. It then still
            // matches if the part that matched changes later.
            let new_secret = key.filter(|key| !access.everyone && !access.secrets.contains(key));
            if new_secret.is_none() {
                return false;
            }
            let record = all.get_mut(&image.id);
            let Some(existing) = record.and_then(|it| it.access.get_mut(&repository(reference)))
            else {
                return false;
            };
            existing.add(new_secret);
            true
        });
        is_allowed
    }

    /// Images that have not been used since a time, the longest unused first, with the references
    /// that they were pulled by.
    pub(super) fn unused(&self, since_ms: u64) -> Vec<(String, BTreeSet<String>)> {
        let mut unused: Vec<(String, Record)> = Vec::new();
        self.change(|all| {
            let found = all.iter().filter(|(_, it)| it.used_ms <= since_ms);
            unused = found.map(|(id, it)| (id.clone(), it.clone())).collect();
            false
        });
        unused.sort_by_key(|(_, record)| record.used_ms);
        let unused = unused.into_iter();
        unused.map(|(id, record)| (id, record.references)).collect()
    }

    pub(super) fn removed(&self, id: &str) {
        self.change(|all| all.remove(id).is_some());
    }

    fn change(&self, change: impl FnOnce(&mut Images) -> bool) {
        let Some(path) = &self.path else {
            return;
        };
        let mut existing = self.images.lock();
        let all = existing.get_or_insert_with(|| read(path));
        if change(all)
            && let Err(error) = write(path, all)
        {
            tracing::warn!(%error, path = %path.display(), "failed to write the record of pulled images");
        }
    }
}

/// Who may use an image under this reference. `None` means everyone, because this node has not
/// pulled it.
fn access(all: &Images, reference: &str, image: &Image) -> Option<Access> {
    let is_lost = all.contains_key(LOST);
    let Some(record) = all.get(&image.id) else {
        return is_lost.then(Access::default);
    };
    let requested = repository(reference);
    let access = record.access.get(&requested).cloned();
    // The engine also resolves image ids, which anyone may know. Any other tag was added by a local
    // user.
    let is_named = image.tags.iter().any(|tag| repository(tag) == requested);
    access.or_else(|| (is_lost || !is_named).then(Access::default))
}

/// The repository of a reference. It is the same with or without a tag, a digest, or Docker Hub's
/// name.
fn repository(reference: &str) -> String {
    Reference::parse(reference).map_or_else(|| reference.to_owned(), |it| it.repository())
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Stored {
    Current(Images),
    Legacy(BTreeMap<String, u64>),
}

fn read(path: &Path) -> Images {
    let old = match read_json(path) {
        Ok(Stored::Current(images)) => return images,
        Ok(Stored::Legacy(old)) => old,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Images::new(),
        Err(_) => {
            tracing::error!(
                path = %path.display(),
                "failed to read the record of pulled images, so pods must pull all local images \
                 again. To let every pod use the local images instead, remove this file and \
                 restart the agent."
            );
            // The marker's time of last use is the maximum, so that it is never evicted or
            // collected.
            let marker = Record { used_ms: u64::MAX, ..Record::default() };
            return [(LOST.to_owned(), marker)].into();
        }
    };
    // The legacy format has only the time of the last use, and lets all pods use an image.
    let records = old.into_iter().map(|(reference, used_ms)| {
        let mut access = Access::default();
        access.add(None);
        let record = Record {
            used_ms,
            references: [reference.clone()].into(),
            access: [(repository(&reference), access)].into(),
        };
        (reference, record)
    });
    records.collect()
}

/// Replaces a file atomically. Only the agent may read it, because it may contain digests of
/// credentials.
pub(super) fn write(path: &Path, all: &impl Serialize) -> io::Result<()> {
    let fresh = path.with_extension("new");
    atomic_file::replace(path, &fresh, Mode::PRIVATE, Durability::SyncFile, |file| {
        file.write_all(&serde_json::to_vec(all)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &[u8]) -> Images {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, json).unwrap();
        super::read(file.path())
    }

    #[test]
    fn corrupt_records_deny_access_even_after_they_are_rewritten() {
        let image = Image::default();
        assert_eq!(access(&read(b"{}"), "a", &image), None);
        for corrupt in ["", "{\"sha256:1\":{\"used_", "[1]"] {
            let rewritten = read(&serde_json::to_vec(&read(corrupt.as_bytes())).unwrap());
            assert_eq!(access(&rewritten, "a", &image), Some(Access::default()));
        }
    }

    #[test]
    fn legacy_records_allow_all_pods() {
        let old = read(br#"{"reg.example/a:1":5}"#);
        let record = &old["reg.example/a:1"];
        assert_eq!(record.used_ms, 5);
        assert!(record.access["reg.example/a"].everyone);
        assert_eq!(read(&serde_json::to_vec(&old).unwrap()), old);
        assert!(read(b"{}").is_empty());
    }

    #[test]
    fn legacy_record_does_not_override_private_access() {
        let old = || read(br#"{"reg.example/a:1":5}"#)["reg.example/a:1"].clone();
        let mut record = Record::default();
        let private = Access::default();
        record.access.insert("reg.example/a".into(), private);
        record.merge_legacy(old());
        assert!(!record.access["reg.example/a"].everyone);
        let mut unknown = Record::default();
        unknown.merge_legacy(old());
        assert!(unknown.access["reg.example/a"].everyone);
    }
}
