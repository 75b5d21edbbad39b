//! The images that this node has pulled, and who may use them (upstream `pkg/kubelet/images/pullmanager`).
//!
//! An image that was pulled with a pull secret is only for pods with the same secret, and for pods whose own credentials the
//! registry has accepted for it. Images that the machine's users have built or loaded are for all pods (upstream's
//! `NeverVerifyPreloadedImages`).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use kontiki_apimachinery::pod::image::Reference;
use kontiki_runtime::Image;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::credentials::{Identity, PullSecret};
use crate::node::Node;

/// Images that are remembered.
const REMEMBERED: usize = 4096;
/// Secrets that are remembered for an image of a repository.
const SECRETS: usize = 100;
const FILE: &str = "pulled-images.json";

/// By the engine's id. Earlier versions of the agent did not know the ids, so their records have the reference as key.
type Images = BTreeMap<String, Record>;

/// What is known of a pulled image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The last use, in Unix milliseconds.
    used_ms: u64,
    /// What it was pulled as. Later pulls may have given these names to other images.
    references: BTreeSet<String>,
    /// Who may use it, by repository.
    access: BTreeMap<String, Access>,
}

impl Record {
    /// Adds the record of an earlier version of the agent. That may be about another image of the same name, which is gone, so
    /// it opens nothing that is known to be private.
    fn add_old(&mut self, old: Self) {
        self.references.extend(old.references);
        for (repository, access) in old.access {
            self.access.entry(repository).or_insert(access);
        }
    }
}

/// Who may use an image; nobody by default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Access {
    /// It was pulled without credentials, or with those of the machine.
    everyone: bool,
    /// Those that it was pulled with.
    secrets: Vec<PullSecret>,
}

impl Access {
    fn add(&mut self, by: Option<&PullSecret>) {
        let Some(secret) = by else {
            *self = Self {
                everyone: true,
                secrets: Vec::new(),
            };
            return;
        };
        if !self.everyone {
            self.secrets.retain(|known| !known.is_same(secret));
            self.secrets.truncate(SECRETS - 1);
            self.secrets.insert(0, secret.clone());
        }
    }

    /// The one among a pod's secrets that was good for the image, whatever it contains now, or that has the same content as one
    /// that was.
    fn key<'a>(&self, identities: &'a [Identity]) -> Option<&'a PullSecret> {
        let mut own = identities.iter().filter_map(|it| it.secret.as_ref());
        own.find(|own| {
            let mut known = self.secrets.iter();
            known.any(|known| known.hash == own.hash || known.is_same(own))
        })
    }
}

/// The images that this node has pulled.
#[derive(Default)]
pub struct Pulled(Mutex<Option<Images>>);

impl Pulled {
    /// An image was pulled, with the credentials of a secret or without: it is this node's to remove.
    pub fn pulled(&self, node: &Node, reference: &str, image: &Image, by: Option<&PullSecret>) {
        self.change(node, |all| {
            let record = all.entry(image.id.clone()).or_default();
            record.used_ms = node.now_ms();
            record.references.insert(reference.to_owned());
            let access = record.access.entry(repository(reference));
            access.or_default().add(by);
            let oldest = all.iter().min_by_key(|(_, record)| record.used_ms);
            let oldest = oldest.map(|(id, _)| id.clone());
            if let Some(id) = oldest.filter(|_| all.len() > REMEMBERED) {
                all.remove(&id);
            }
            true
        });
    }

    /// An image is used.
    pub fn used(&self, node: &Node, reference: &str, image: &Image) {
        self.change(node, |all| {
            if let Some(old) = all.remove(reference) {
                // An earlier version of the agent has pulled it.
                all.entry(image.id.clone()).or_default().add_old(old);
            }
            if let Some(record) = all.get_mut(&image.id) {
                record.used_ms = node.now_ms();
            }
            // Written with the next pull: a wrong time costs a pull and no more.
            false
        });
    }

    /// Whether the machine's users have built or loaded an image themselves.
    pub fn is_preloaded(&self, node: &Node, reference: &str, image: &Image) -> bool {
        let mut is_preloaded = true;
        self.change(node, |all| {
            is_preloaded = access(all, reference, image).is_none();
            false
        });
        is_preloaded
    }

    /// Whether a pod with these credentials may use a local image without asking its registry.
    pub fn admits(
        &self,
        node: &Node,
        reference: &str,
        image: &Image,
        identities: &[Identity],
    ) -> bool {
        let mut does = true;
        self.change(node, |all| {
            let Some(access) = access(all, reference, image) else {
                return false;
            };
            let key = access.key(identities);
            does = access.everyone || key.is_some();
            // A secret with a known content stays good when its content changes, and the other way round.
            let news = key.filter(|key| !access.everyone && !access.secrets.contains(key));
            let record = all.get_mut(&image.id).filter(|_| news.is_some());
            let Some(known) = record.and_then(|it| it.access.get_mut(&repository(reference)))
            else {
                return false;
            };
            known.add(news);
            true
        });
        does
    }

    /// Images that have not been used since a time, the longest unused first, with the references that they were pulled by.
    pub(super) fn unused(&self, node: &Node, since_ms: u64) -> Vec<(String, BTreeSet<String>)> {
        let mut unused: Vec<(String, Record)> = Vec::new();
        self.change(node, |all| {
            let found = all.iter().filter(|(_, it)| it.used_ms <= since_ms);
            unused = found.map(|(id, it)| (id.clone(), it.clone())).collect();
            false
        });
        unused.sort_by_key(|(_, record)| record.used_ms);
        let unused = unused.into_iter();
        unused.map(|(id, record)| (id, record.references)).collect()
    }

    /// An image is gone.
    pub(super) fn removed(&self, node: &Node, id: &str) {
        self.change(node, |all| all.remove(id).is_some());
    }

    fn change(&self, node: &Node, change: impl FnOnce(&mut Images) -> bool) {
        if !node.writes_files {
            return;
        }
        let path = node.data_dir.join(FILE);
        let mut known = self.0.lock();
        let all = known.get_or_insert_with(|| read(&fs::read(&path).unwrap_or_default()));
        if change(all)
            && let Err(error) = write(&path, all)
        {
            tracing::warn!(%error, path = %path.display(), "the list of pulled images cannot be written");
        }
    }
}

/// Who may use an image by this name; `None` if that is for everyone, because this node has not pulled it.
fn access(all: &Images, reference: &str, image: &Image) -> Option<Access> {
    let record = all.get(&image.id)?;
    let wanted = repository(reference);
    let access = record.access.get(&wanted).cloned();
    // The engine also finds images by their ids, which anyone may know. Other names come from the machine's users.
    let is_named = image.tags.iter().any(|tag| repository(tag) == wanted);
    access.or_else(|| (!is_named).then(Access::default))
}

/// The same for all spellings of a reference: with or without a tag, a digest, or Docker Hub's name.
fn repository(reference: &str) -> String {
    let parsed = Reference::parse(reference);
    parsed.map_or_else(|| reference.to_owned(), |it| it.repository())
}

fn read(text: &[u8]) -> Images {
    let Ok(old) = serde_json::from_slice::<BTreeMap<String, u64>>(text) else {
        return serde_json::from_slice(text).unwrap_or_default();
    };
    // Earlier versions only wrote the time of the last use, and let all pods use an image.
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

/// Replaces the file as a whole. The digests of credentials in it are only for the agent.
fn write(path: &Path, all: &Images) -> io::Result<()> {
    let fresh = path.with_extension("new");
    let mut options = fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(&fresh)?.write_all(&serde_json::to_vec(all)?)?;
    fs::rename(&fresh, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_of_an_earlier_version_are_for_everyone() {
        let old = read(br#"{"reg.example/a:1":5}"#);
        let record = &old["reg.example/a:1"];
        assert_eq!(record.used_ms, 5);
        assert!(record.access["reg.example/a"].everyone);
        assert_eq!(read(&serde_json::to_vec(&old).unwrap()), old);
        assert!(read(b"").is_empty() && read(b"{}").is_empty());
    }

    #[test]
    fn an_old_record_does_not_open_an_image_that_was_pulled_with_a_secret_since() {
        let old = || {
            read(br#"{"reg.example/a:1":5}"#)
                .remove("reg.example/a:1")
                .unwrap()
        };
        let mut record = Record::default();
        let private = Access::default();
        record.access.insert("reg.example/a".into(), private);
        record.add_old(old());
        assert!(!record.access["reg.example/a"].everyone);
        let mut unknown = Record::default();
        unknown.add_old(old());
        assert!(unknown.access["reg.example/a"].everyone);
    }
}
