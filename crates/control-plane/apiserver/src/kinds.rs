//! The kinds that this replica serves, built in and custom. They are computed again at the first
//! request after a CustomResourceDefinition has changed. A write is only acknowledged after that
//! change is visible here, so a client that has created a definition can use its kind immediately.

use kontiki_kinds::Kinds;
use kontiki_registry::served_kinds;
use kontiki_scheme::custom::CRD_RESOURCE;
use kontiki_state::Store;

use crate::cache::StoreCache;

pub(crate) struct ServedKinds(StoreCache<Kinds>);

impl ServedKinds {
    pub(crate) fn new(store: &Store) -> Self {
        Self(StoreCache::new(store, &[CRD_RESOURCE]))
    }

    pub(crate) fn current(&self) -> Kinds {
        self.0.get(served_kinds)
    }
}
