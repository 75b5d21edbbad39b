//! The kinds for which objects can be written: the built-in ones, and those of stored
//! CustomResourceDefinitions.

use kontiki_kinds::Kinds;
use kontiki_scheme::custom::CRD_RESOURCE;
use kontiki_state::Snapshot;

/// The kinds that are served at a snapshot. Unchanged definitions are reused from `before`.
pub fn served_kinds(before: &Kinds, snapshot: &Snapshot) -> Kinds {
    let objects: Vec<_> = snapshot.list(CRD_RESOURCE, None, None).collect();
    before.with_definitions(objects.iter().map(|object| {
        let read = || Some(object.value());
        (&*object.key.name, object.revision, read)
    }))
}
