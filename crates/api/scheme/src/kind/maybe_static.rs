//! [`MaybeStatic`]: a reference to data that is compiled from a kind, such as its schema.

use std::ops::Deref;
use std::sync::Arc;

/// A `&'static` reference for a built-in kind, or an `Arc` for a custom kind. A custom kind may
/// drop its compiled data to save memory, so hold the reference only while you use it.
#[derive(Debug)]
pub enum MaybeStatic<T: 'static> {
    Static(&'static T),
    Shared(Arc<T>),
}

impl<T> Deref for MaybeStatic<T> {
    type Target = T;

    fn deref(&self) -> &T {
        match self {
            Self::Static(value) => value,
            Self::Shared(value) => value,
        }
    }
}
