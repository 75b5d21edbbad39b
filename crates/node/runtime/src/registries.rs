//! The settings by which a runtime reaches registries: mirrors, CAs, and registries without
//! verified TLS. A host is written as in an image's name, with its port if it has one.

pub(crate) mod files;

use std::collections::BTreeMap;

use crate::Credentials;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Registries {
    /// Distinguishes this node's files from those of other nodes that share a Docker Engine. It
    /// must be valid in a file name.
    pub owner: String,
    /// The mirrors of each registry, which are tried in order, and before the registry itself.
    pub mirrors: BTreeMap<String, Vec<Mirror>>,
    /// Additional CA certificates for registries and mirrors, in PEM format.
    pub authorities: BTreeMap<String, String>,
    pub insecure: BTreeMap<String, Insecure>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mirror {
    pub host: String,
    /// What the mirror puts before the paths of repositories, such as `/hub`; usually empty.
    pub path: String,
    pub is_plain_http: bool,
    /// The mirror's own credentials. It never gets those of the registry.
    pub credentials: Option<Credentials>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Insecure {
    PlainHttp,
    /// TLS with any certificate.
    Unverified,
}

impl Registries {
    pub(crate) fn mirrors_of(&self, registry: &str) -> &[Mirror] {
        self.mirrors.get(registry).map_or(&[], Vec::as_slice)
    }
}
