//! Decodes strings directly into `Arc<str>`, and shares frequent ones. serde's own implementation
//! allocates and copies twice.

use std::sync::Arc;

use kontiki_base::resources::ResourceId;
use serde::de::{Deserialize, Deserializer};

use crate::{Labels, intern};

/// Decodes a string that is probably unique, without interning it.
pub(crate) fn unique<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<str>, D::Error> {
    <&str>::deserialize(from).map(Arc::from)
}

/// Decodes and interns a string that many objects contain.
pub(crate) fn interned<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<str>, D::Error> {
    <&str>::deserialize(from).map(|text| intern::pool().intern(text))
}

/// Decodes a resource id, and interns that of a custom resource.
pub(crate) fn resource<'de, D: Deserializer<'de>>(from: D) -> Result<ResourceId, D::Error> {
    let intern = |text: &str| intern::pool().intern(text);
    <&str>::deserialize(from).map(|text| ResourceId::with_allocator(text, intern))
}

pub(crate) fn interned_list<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Arc<str>>, D::Error> {
    let texts = Vec::<&str>::deserialize(from)?;
    let mut pool = intern::pool();
    Ok(texts.into_iter().map(|text| pool.intern(text)).collect())
}

pub(crate) fn labels<'de, D: Deserializer<'de>>(from: D) -> Result<Labels, D::Error> {
    Vec::<(&str, &str)>::deserialize(from).map(|pairs| intern::pool().intern_labels(&pairs))
}
