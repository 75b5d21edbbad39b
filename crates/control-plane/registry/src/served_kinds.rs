//! The kinds for which objects can be written: the built-in ones, and those of stored
//! CustomResourceDefinitions.

use kontiki_base::resources::ResourceId;
use kontiki_kinds::Kinds;
use kontiki_scheme::custom::CRD_RESOURCE;
use kontiki_state::{Collection, Difference, Snapshot};

/// The kinds that are served at a snapshot. Cheap to clone.
#[derive(Clone, Default)]
pub struct ServedKinds {
    definitions: Collection,
    kinds: Kinds,
}

impl ServedKinds {
    pub fn kinds(&self) -> &Kinds {
        &self.kinds
    }

    /// Updates the kinds to another snapshot. Only CRDs that have changed are read. Returns the
    /// resources of those CRDs.
    pub fn update(&mut self, snapshot: &Snapshot) -> Vec<ResourceId> {
        let definitions = snapshot.collection(CRD_RESOURCE);
        let mut changed = Vec::new();
        for Difference { old, new } in self.definitions.diff(&definitions) {
            let Some(name) = new.or(old).map(|it| &it.key.name) else { continue };
            self.kinds = match new {
                Some(new) => self.kinds.with_definition(name, new.revision, &new.value()),
                None => self.kinds.without_definition(name),
            };
            changed.push(ResourceId::new(name));
        }
        self.definitions = definitions;
        changed
    }
}
