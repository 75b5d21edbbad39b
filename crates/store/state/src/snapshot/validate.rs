//! Checks the invariants of a snapshot. This reads every object, so it is meant for tests and the
//! simulation.

use std::sync::Arc;

use imbl::OrdSet;

use super::Snapshot;
use crate::quota::Usage;
use crate::tree::{Indexed, Path, Tree, value};
use crate::{INDEXED_FIELDS, Object};

impl Snapshot {
    /// Checks that trees, indexes, revisions, the usage and the digest agree.
    pub(crate) fn validate(&self) -> Result<(), String> {
        if self.compacted > self.revision {
            return Err(format!("compacted {} beyond {}", self.compacted, self.revision));
        }
        let mut digest = 0u64;
        let mut n_owned = 0;
        let mut usage = Usage::default();
        for (resource, tree) in &self.trees {
            let mut n_indexed = [0; INDEXED_FIELDS.len()];
            for (path, entry) in &tree.objects {
                let object = &entry.object(path);
                let key = &object.key;
                if key.resource != *resource || Path::from_key(key) != *path {
                    return Err(format!("{key} is stored at {resource} {path:?}"));
                }
                if object.created > object.revision || object.revision > self.revision {
                    return Err(format!("{object:?} beyond revision {}", self.revision));
                }
                self.validate_indexes(tree, object, &mut n_indexed)?;
                usage = usage.plus(Usage::of(object));
                n_owned += unique(&object.header.owners);
                digest = digest.wrapping_add(object.digest());
            }
            if tree.fields.each_ref().map(OrdSet::len) != n_indexed {
                return Err(format!("a field index of {resource} has a dangling entry"));
            }
            if !tree.labels.covers(tree.iter()) {
                return Err(format!("the label index of {resource} is out of date"));
            }
        }
        for change in self.changes() {
            digest = digest.wrapping_add(change.record().digest());
        }
        if self.usage != usage {
            return Err(format!("the objects have {usage:?}, counted {:?}", self.usage));
        }
        if self.usage_by_namespace.values().copied().fold(Usage::default(), Usage::plus) != usage {
            return Err("the sizes of the namespaces do not add up".into());
        }
        if self.owners.len() != n_owned {
            return Err("the owner index has a dangling entry".into());
        }
        (digest == self.digest)
            .then_some(())
            .ok_or_else(|| "the digest does not match the objects".into())
    }

    fn validate_indexes(
        &self,
        tree: &Tree,
        object: &Object,
        n_indexed: &mut [usize],
    ) -> Result<(), String> {
        for (idx, field) in INDEXED_FIELDS.iter().enumerate() {
            if let Some(value) = value(&object.header, field) {
                n_indexed[idx] += 1;
                if !tree.fields[idx]
                    .contains(&Indexed { value, target: Path::from_key(&object.key) })
                {
                    return Err(format!("{object:?} is missing from the index by {field}"));
                }
            }
        }
        for uid in &object.header.owners {
            let entry = Indexed { value: Arc::clone(uid), target: object.key.clone() };
            if !self.owners.contains(&entry) {
                return Err(format!("{object:?} is missing from the index by owner"));
            }
        }
        Ok(())
    }
}

fn unique(owners: &[Arc<str>]) -> usize {
    let mut owners: Vec<&str> = owners.iter().map(|uid| &**uid).collect();
    owners.sort_unstable();
    owners.dedup();
    owners.len()
}
