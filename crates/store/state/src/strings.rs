//! Decodes strings directly into `Arc<str>`, and shares frequent ones. serde's own implementation allocates and copies twice.

use std::sync::Arc;

use serde::de::{Deserialize, Deserializer};

use crate::intern;

/// Keys with their values.
type Pairs = Vec<(Arc<str>, Arc<str>)>;

/// A string that is probably unique.
pub(crate) fn own<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<str>, D::Error> {
    <&str>::deserialize(from).map(Arc::from)
}

/// A string that many objects contain.
pub(crate) fn shared<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<str>, D::Error> {
    <&str>::deserialize(from).map(|text| intern::pool().share(text))
}

/// A list of such strings.
pub(crate) fn many<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Arc<str>>, D::Error> {
    let texts = Vec::<&str>::deserialize(from)?;
    let mut pool = intern::pool();
    Ok(texts.into_iter().map(|text| pool.share(text)).collect())
}

/// A list of such keys and values.
pub(crate) fn pairs<'de, D: Deserializer<'de>>(from: D) -> Result<Pairs, D::Error> {
    let pairs = Vec::<(&str, &str)>::deserialize(from)?;
    let mut pool = intern::pool();
    let share = |(key, value)| (pool.share(key), pool.share(value));
    Ok(pairs.into_iter().map(share).collect())
}
