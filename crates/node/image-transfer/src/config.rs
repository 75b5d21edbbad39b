//! Reads the platform and the layers from an image's config.

use std::collections::BTreeMap;

use kontiki_cluster_images::{Description, MAX_LAYERS};
use ring::digest::{Digest, SHA256};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::{Error, Result};

/// The longest name of an operating system or an architecture.
const MAX_PLATFORM_BYTES: usize = 32;

#[derive(Deserialize)]
struct Config {
    os: String,
    architecture: String,
    rootfs: RootFs,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Option<Vec<String>>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

/// The description of an image, without its size.
pub(crate) fn describe(config: &[u8]) -> Result<Description> {
    let Config { os, architecture, rootfs, others } = decode("the image's config", config)?;
    // Go ignores the case of JSON field names. If a field appeared in a second spelling, the
    // runtime could use layers that were not verified, such as another namespace's.
    let is_ambiguous = |name: &&String| {
        ["OS", "ARCHITECTURE", "ROOTFS", "DIFF_IDS"].contains(&name.to_uppercase().as_str())
    };
    if let Some(name) = others.keys().chain(rootfs.others.keys()).find(is_ambiguous) {
        return Err(Error::Invalid(format!("the config has the ambiguous field {name:?}")));
    }
    let is_word = |text: &str| {
        text.len() <= MAX_PLATFORM_BYTES
            && text.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_')
    };
    if !is_word(&os) || !is_word(&architecture) {
        return Err(Error::Invalid("the config has a malformed platform".into()));
    }
    let layers = rootfs.diff_ids.unwrap_or_default();
    if layers.len() > MAX_LAYERS {
        return Err(Error::Invalid(format!("the config lists more than {MAX_LAYERS} layers")));
    }
    if !layers.iter().all(|it| is_digest(it)) {
        return Err(Error::Invalid("the config has a diff id that is not a SHA-256 digest".into()));
    }
    Ok(Description { os, architecture, layers, size_bytes: 0 })
}

pub(crate) fn decode<T: DeserializeOwned>(name: &str, json: &[u8]) -> Result<T> {
    serde_json::from_slice(json).map_err(|source| Error::Json { name: name.to_owned(), source })
}

/// Whether `text` has the form `sha256:HEX`.
pub fn is_digest(text: &str) -> bool {
    let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.strip_prefix("sha256:").is_some_and(|hex| hex.len() == 64 && hex.bytes().all(is_hex))
}

pub(crate) fn digest(content: &[u8]) -> String {
    format_digest(ring::digest::digest(&SHA256, content))
}

pub(crate) fn format_digest(digest: Digest) -> String {
    format!("sha256:{}", hex::encode(digest))
}
