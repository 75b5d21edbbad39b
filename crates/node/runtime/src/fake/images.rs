//! The images of a simulated engine, and the registry that it pulls them from. Every image exists
//! unless a test says otherwise.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt as _;

use super::Fake;
use super::store::Store;
use crate::docker::DEFAULT_PROGRESS_TIMEOUT;
use crate::types::{Credentials, Image};
use crate::{Archive, Error, Result};

#[derive(Default)]
pub(super) struct Images {
    /// References that neither the engine nor the registry has.
    absent: BTreeSet<String>,
    /// References whose pulls are given up for lack of progress.
    stalling: BTreeSet<String>,
    pulled: BTreeSet<String>,
    removed: BTreeSet<String>,
    /// For each reference, how often its image was replaced in the registry, and which of these
    /// versions was pulled last.
    versions: BTreeMap<String, (u32, u32)>,
    /// The registry user who may pull each private image.
    owners: BTreeMap<String, String>,
    /// Replaces the simulated local images.
    pub(super) store: Option<Store>,
}

impl Images {
    /// Finds a local image by reference or id. With `has_all`, images that were never pulled count
    /// as present too.
    pub(super) fn find(&self, name: &str, has_all: bool) -> Option<Image> {
        if let Some(store) = &self.store {
            return store.find(name);
        }
        let is_there = has_all || self.pulled.contains(name);
        let is_present = is_there && !self.absent.contains(name);
        Some(self.image(name)).filter(|it| is_present && !self.removed.contains(&it.id))
    }

    pub(super) fn list(&self) -> Vec<Image> {
        self.store.iter().flat_map(Store::list).collect()
    }

    pub(super) fn pull(
        &mut self,
        reference: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Image> {
        if self.absent.contains(reference) {
            return Err(not_found(reference));
        }
        if self.stalling.contains(reference) {
            return Err(Error::Stalled(DEFAULT_PROGRESS_TIMEOUT));
        }
        let owner = self.owners.get(reference);
        if owner.is_some_and(|owner| {
            credentials.is_none_or(|credentials| credentials.username != *owner)
        }) {
            return Err(Error::Refused(format!("pull access denied for {reference}")));
        }
        if let Some((newest, pulled)) = self.versions.get_mut(reference) {
            *pulled = *newest;
        }
        let image = self.image(reference);
        self.removed.remove(&image.id);
        Ok(image)
    }

    pub(super) fn pulled(&mut self, reference: &str) {
        self.pulled.insert(reference.to_owned());
    }

    pub(super) fn remove(&mut self, name: &str) -> String {
        if let Some(store) = &mut self.store {
            store.remove(name);
        }
        let id = self.image(name).id;
        self.removed.insert(id.clone());
        id
    }

    fn image(&self, name: &str) -> Image {
        let newest = |reference: &str| match self.versions.get(reference) {
            Some((_, pulled)) if *pulled > 0 => format!("{}+{pulled}", id(reference)),
            _ => id(reference),
        };
        let of_id = name.strip_prefix("sha256:");
        let reference = of_id.map_or(name, |id| id.split('+').next().unwrap_or(id));
        let id = of_id.map_or_else(|| newest(reference), |_| name.to_owned());
        let is_newest = id == newest(reference);
        let tag = is_newest.then(|| reference.to_owned());
        Image {
            id,
            tags: tag.into_iter().collect(),
            digests: Vec::new(),
            user: String::new(),
            size_bytes: 1,
            ..Image::default()
        }
    }
}

/// The id of the first image of a reference.
pub(super) fn id(reference: &str) -> String {
    format!("sha256:{reference}")
}

pub(super) fn not_found(reference: &str) -> Error {
    Error::NotFound(format!("manifest for {reference} not found"))
}

impl Fake {
    /// Loads a simulated archive, which is a list of references as text. Any other archive counts
    /// as empty.
    pub(super) async fn load_names(&self, mut archive: Archive) -> Result<Vec<String>> {
        if self.has_image_store() {
            return self.load_into_store(archive).await;
        }
        let first = archive.next().await.and_then(std::result::Result::ok).unwrap_or_default();
        let text = std::str::from_utf8(&first).ok().filter(|text| !text.contains('\0'));
        let names: Vec<String> =
            text.unwrap_or_default().split_whitespace().map(str::to_owned).collect();
        self.ready(|state| {
            for name in &names {
                if let Some((newest, here)) = state.images.versions.get_mut(name) {
                    *here = *newest;
                }
                state.images.pulled(name);
                state.calls.push(format!("load {name}"));
            }
            Ok(names)
        })
        .await
    }

    /// Makes an image absent (its pull fails) or present again.
    pub fn set_absent(&self, reference: &str, absent: bool) {
        let mut state = self.0.state.lock();
        let all = &mut state.images.absent;
        if absent {
            all.insert(reference.into());
        } else {
            all.remove(reference);
        }
    }

    /// Makes the pulls of an image stall, or work again.
    pub fn set_stalling(&self, reference: &str, stalls: bool) {
        let all = &mut self.0.state.lock().images.stalling;
        if stalls {
            all.insert(reference.into());
        } else {
            all.remove(reference);
        }
    }

    pub fn publish(&self, reference: &str) {
        let mut state = self.0.state.lock();
        state.images.versions.entry(reference.into()).or_default().0 += 1;
    }

    /// Lets only one user of the registry pull an image.
    pub fn set_owner(&self, reference: &str, username: &str) {
        let mut state = self.0.state.lock();
        state.images.owners.insert(reference.into(), username.into());
    }
}
