//! Image references of the form `kontiki.internal/NAMESPACE/NAME:ID`. Pods use them to name images
//! that the cluster itself stores.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The registry host in every reference to a cluster image. A node that does not support cluster
/// images tries to pull from this host. It cannot reach a public registry that way, because
/// `.internal` is reserved for private use.
pub const HOST: &str = "kontiki.internal";
const MAX_NAME_BYTES: usize = 63;

/// `kontiki.internal/NAMESPACE/NAME:ID`
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClusterImage {
    namespace: String,
    name: String,
    id: String,
}

impl ClusterImage {
    /// `namespace` and `name` are DNS labels, and `id` is the SHA-256 of the config, in hex.
    pub fn new(namespace: &str, name: &str, id: &str) -> Option<Self> {
        let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let is_valid =
            is_label(namespace) && is_label(name) && id.len() == 64 && id.bytes().all(is_hex);
        is_valid.then(|| Self { namespace: namespace.into(), name: name.into(), id: id.into() })
    }

    /// Parses a reference. Returns `None` if it does not name a cluster image.
    pub fn parse(reference: &str) -> Option<Self> {
        let (path, id) = reference.strip_prefix(HOST)?.strip_prefix('/')?.split_once(':')?;
        let (namespace, name) = path.split_once('/')?;
        Self::new(namespace, name, id)
    }

    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    /// `BASE/NAMESPACE/NAME/ID`
    pub fn path(&self, base: &str) -> String {
        format!("{base}/{}/{}/{}", self.namespace, self.name, self.id)
    }

    /// The reverse of [`Self::path`]. Also returns the rest of the path, without the leading slash.
    pub fn from_path<'a>(base: &str, path: &'a str) -> Option<(Self, &'a str)> {
        let mut parts = path.strip_prefix(base)?.strip_prefix('/')?.splitn(4, '/');
        let image = Self::new(parts.next()?, parts.next()?, parts.next()?)?;
        Some((image, parts.next().unwrap_or_default()))
    }
}

fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'z' | b'-');
    (1..=MAX_NAME_BYTES).contains(&text.len())
        && text.bytes().all(is_allowed)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

impl fmt::Display for ClusterImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{HOST}/{}/{}:{}", self.namespace, self.name, self.id)
    }
}

impl TryFrom<String> for ClusterImage {
    type Error = String;

    fn try_from(reference: String) -> Result<Self, String> {
        Self::parse(&reference)
            .ok_or_else(|| format!("{reference:?} is not of the form {HOST}/NAMESPACE/NAME:ID"))
    }
}

impl From<ClusterImage> for String {
    fn from(image: ClusterImage) -> Self {
        image.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_and_paths_are_read_back() {
        let image = ClusterImage::new("shop", "web", &"a".repeat(64)).unwrap();
        assert_eq!(ClusterImage::parse(&image.to_string()).as_ref(), Some(&image));
        let path = format!("{}/offer", image.path("/images"));
        assert_eq!(ClusterImage::from_path("/images", &path), Some((image, "offer")));
    }

    #[test]
    fn other_references_are_not_cluster_images() {
        let id = "a".repeat(64);
        for reference in [
            format!("kontiki.internal.example/shop/web:{id}"),
            format!("kontiki.internal/shop/../web:{id}"),
            format!("kontiki.internal/web:{id}"),
            "kontiki.internal/shop/web:latest".to_owned(),
        ] {
            assert_eq!(ClusterImage::parse(&reference), None, "{reference}");
        }
    }
}
