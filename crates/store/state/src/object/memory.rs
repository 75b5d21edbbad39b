//! Estimates of an object's memory, by which the rings of events keep their budget.

use std::sync::Arc;

use bytes::Bytes;

use super::Object;
use crate::intern;

/// The reference counts of an object, of its name and of its uid.
const COUNTS_BYTES: usize = 6 * size_of::<usize>();
/// The size of a decoded object, relative to its JSON.
const DECODED_FACTOR: usize = 2;

impl Object {
    /// The memory of this object, without what many objects share: interned strings, and the base
    /// of a delta.
    pub fn memory_bytes(&self) -> usize {
        match self.content.delta_bytes() {
            Some(_) => self.unshared_bytes(),
            None => self.unshared_bytes() + self.size_bytes(),
        }
    }

    /// The additional memory that a copy made by `with_revision` takes.
    pub(crate) fn unshared_bytes(&self) -> usize {
        let header = &self.header;
        let lists = size_of_val(&*header.labels)
            + header.fields.memory_bytes()
            + size_of_val(&*header.owners);
        let strings = self.key.name.len() + header.uid.len();
        size_of::<Self>() + COUNTS_BYTES + lists + strings + self.content.delta_bytes().unwrap_or(0)
    }

    /// An allowance for typed values. Those of namespaced objects are dropped instead
    /// (`drop_decoded`).
    pub(crate) fn decoded_bytes(&self) -> usize {
        if self.key.namespace.is_empty() { DECODED_FACTOR * self.size_bytes() } else { 0 }
    }

    /// Drops the typed values for which there is no allowance. They are decoded again if needed.
    pub(crate) fn drop_decoded(&self) {
        if let Some(typed) = self.typed.get()
            && !self.key.namespace.is_empty()
        {
            typed.clear();
        }
    }

    /// A copy of a received object that shares its memory as stored objects do.
    pub(crate) fn to_stored(&self) -> Arc<Self> {
        let mut key = self.key.clone();
        let mut header = self.header.clone();
        let mut pool = intern::pool();
        key.namespace = pool.intern(&key.namespace);
        let labels: Vec<_> = header.labels.iter().map(|it| (&*it.0, &*it.1)).collect();
        header.labels = pool.intern_labels(&labels);
        drop(pool);
        // The received bytes are a slice of a whole message, which they would keep in memory.
        let bytes = Bytes::copy_from_slice(&self.bytes());
        Arc::new(Self::stored(key, self.revision, self.created, header, bytes))
    }
}
