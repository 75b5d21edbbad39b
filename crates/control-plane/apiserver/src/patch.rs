//! The patch formats. Each one computes the new tree from the current tree and the patch, without
//! access to storage.

pub(crate) mod json;
pub(crate) mod merge;
mod order;
pub(crate) mod strategic;
