//! Reads YAML into JSON trees as Kubernetes does, so that a manifest means the same in a command, a
//! request body, the dashboard and a directory of manifests.
//!
//! Kubernetes reads YAML 1.1, in which `0644` is octal and `yes` is a boolean. [`first_document`]
//! reads like the API server and the kubelet, and [`documents`] like kubectl. No tag includes a
//! file, and no error quotes a value, which may be a secret.

mod error;
mod repair;
mod scalar;
mod stream;
#[cfg(test)]
mod tests;
mod text;
mod tree;

pub use error::{Error, Problem};
use kontiki_base::limits::{OBJECT_BYTES, REQUEST_BYTES};
use serde_json::Value;

/// How large the trees of one text may become. A few lines of aliases can describe gigabytes.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The number of mappings. Each takes about 700 bytes of memory, however short it is.
    mappings: usize,
    /// The number of keys, values and collections that aliases may copy.
    copied_nodes: usize,
    /// The total size of the scalars that aliases may copy.
    copied_bytes: usize,
    /// The total size of the text that may be parsed again after repairs.
    reparsed_bytes: usize,
}

impl Limits {
    /// For text that a server receives. Any object that is small enough to be stored fits.
    pub const REQUEST: Self = Self {
        mappings: OBJECT_BYTES / 6,
        copied_nodes: OBJECT_BYTES / 6,
        copied_bytes: REQUEST_BYTES,
        reparsed_bytes: 2 * REQUEST_BYTES,
    };

    /// For a file, which may hold thousands of objects.
    pub const FILE: Self = Self {
        mappings: 4_000_000,
        copied_nodes: 2_000_000,
        copied_bytes: 64 << 20,
        reparsed_bytes: 256 << 20,
    };
}

/// One document of a text.
#[derive(Debug, Default)]
pub struct Document {
    /// Null if the document is empty.
    pub value: Value,
    /// The line on which its content begins.
    pub line: usize,
    /// The first hundred keys that replaced an earlier value. Nested keys come before the key that
    /// contains them.
    pub duplicates: Vec<Duplicate>,
    /// Whether content follows that Kubernetes ignores. Comments and empty documents do not count.
    pub has_ignored_rest: bool,
}

/// A key that occurs more than once in a mapping. The last value wins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Duplicate {
    /// The key, in quotes if it is a string.
    pub key: String,
    /// The line of the value.
    pub line: usize,
    /// Whether the mapping has a merge key (`<<`), whose values are meant to be replaced.
    pub is_merged: bool,
}

/// Reads the first document of a text in UTF-8 or UTF-16.
pub fn first_document(bytes: &[u8], mut limits: Limits) -> Result<Document, Error> {
    tree::read(&text::decode(bytes)?, 0, &mut limits)
}

/// Reads all documents that are not empty: YAML with `---` between them, or JSON objects one after
/// another.
pub fn documents(bytes: &[u8], mut limits: Limits) -> Result<Vec<Document>, Error> {
    stream::read(&text::decode(bytes)?, &mut limits)
}
