//! The kinds that this replica serves, built in and custom. They are computed again at the first
//! request after a CustomResourceDefinition has changed. A write is only acknowledged after that
//! change is visible here, so a client that has created a definition can use its kind immediately.

use kontiki_kinds::Kinds;
use kontiki_registry::ServedKinds;
use kontiki_scheme::custom::CRD_RESOURCE;
use kontiki_state::{Snapshot, Store};

use crate::cache::StoreCache;

pub(crate) struct KindCache(StoreCache<ServedKinds>);

impl KindCache {
    pub(crate) fn new(store: &Store) -> Self {
        Self(StoreCache::new(store, &[CRD_RESOURCE]))
    }

    pub(crate) fn current(&self) -> Kinds {
        self.0.get(updated).kinds().clone()
    }

    /// The kinds at a snapshot, even if the cache has not been notified of that snapshot yet.
    pub(crate) fn at(&self, snapshot: &Snapshot) -> Kinds {
        updated(&self.0.get(updated), snapshot).kinds().clone()
    }
}

fn updated(before: &ServedKinds, snapshot: &Snapshot) -> ServedKinds {
    let mut served = before.clone();
    served.update(snapshot);
    served
}
