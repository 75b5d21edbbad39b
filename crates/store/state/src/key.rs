//! An object's identity (`Key`), and the metadata that is available without decoding it (`Header`).

use std::fmt;
use std::sync::Arc;

use kontiki_base::resources::ResourceId;
use serde::{Deserialize, Serialize};

use crate::{Fields, strings};

/// Resource, namespace and name. Keys are sorted in this order, and so are lists.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key {
    #[serde(deserialize_with = "strings::resource")]
    pub resource: ResourceId,
    /// Empty for cluster-scoped objects.
    #[serde(deserialize_with = "strings::interned")]
    pub namespace: Arc<str>,
    #[serde(deserialize_with = "strings::unique")]
    pub name: Arc<str>,
}

impl Key {
    pub fn new(
        resource: impl Into<ResourceId>,
        namespace: impl Into<Arc<str>>,
        name: impl Into<Arc<str>>,
    ) -> Self {
        Self { resource: resource.into(), namespace: namespace.into(), name: name.into() }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            write!(f, "{}/{}", self.resource, self.name)
        } else {
            write!(f, "{}/{}/{}", self.resource, self.namespace, self.name)
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Keys and values of labels. The pods of one owner and the revisions of one object share them.
pub type Labels = Arc<[(Arc<str>, Arc<str>)]>;

/// The parts of an object that selectors, indexes and the garbage collector need. Persisted: fields
/// may only be appended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// `metadata.uid`.
    #[serde(deserialize_with = "strings::unique")]
    pub uid: Arc<str>,
    /// `metadata.labels`, sorted by key.
    #[serde(deserialize_with = "strings::labels")]
    pub labels: Labels,
    /// Selectable fields beyond name and namespace, such as `spec.nodeName`.
    pub fields: Fields,
    /// Uids of `metadata.ownerReferences`.
    #[serde(deserialize_with = "strings::interned_list")]
    pub owners: Vec<Arc<str>>,
    /// Whether `metadata.deletionTimestamp` is set.
    pub deleting: bool,
}

impl Header {
    pub fn label(&self, name: &str) -> Option<&str> {
        find(&self.labels, name)
    }

    /// The value of a selectable field.
    pub fn field(&self, path: &str) -> Option<&str> {
        self.fields.get(path)
    }

    /// Sets or adds a selectable field.
    pub fn set_field(&mut self, path: &str, value: &str) {
        self.fields.set(path, value);
    }

    /// The labels, followed by the fields.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let labels = self.labels.iter().map(|(key, value)| (&**key, &**value));
        labels.chain(self.fields.iter())
    }

    /// Upper bound of the encoded size.
    pub(crate) fn size_bytes(&self) -> usize {
        let pairs: usize = self.pairs().map(|(key, value)| key.len() + value.len() + 4).sum();
        let owners: usize = self.owners.iter().map(|uid| uid.len() + 4).sum();
        self.uid.len() + pairs + owners
    }
}

fn find<'a>(pairs: &'a [(Arc<str>, Arc<str>)], name: &str) -> Option<&'a str> {
    pairs.iter().find(|(key, _)| &**key == name).map(|(_, value)| &**value)
}
