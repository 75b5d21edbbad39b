//! Decodes JSON with machine code that crates share.
//!
//! An optimized build compiles a generic function again in every crate that calls it, and the
//! decoder of a pod alone takes over half a megabyte. The exception is a function that is never
//! inlined: a crate reuses its instance if any of its dependencies has one for the same type.
//! `kontiki_apimachinery::decoders` holds the instances for the large built-in types.

use serde::de::DeserializeOwned;
use serde_json::{Result, Value};

/// Like [`serde_json::from_slice`].
#[inline(never)]
pub fn from_slice<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    serde_json::from_slice(json)
}

/// Like [`serde_json::from_value`], but borrows the tree. An owned tree would need a decoder of its
/// own for every type.
#[inline(never)]
pub fn from_value<T: DeserializeOwned>(value: &Value) -> Result<T> {
    T::deserialize(value)
}
