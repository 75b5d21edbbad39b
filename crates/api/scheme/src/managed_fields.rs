//! Field ownership: maintains `metadata.managedFields` at every write, and implements server-side apply, which depends on it.
//! Follows structured-merge-diff v6 and `apimachinery/pkg/util/managedfields`.
//!
//! Here and not in `apiserver`, since controllers, scheduler and dispatcher write past it and have to note what they
//! own too: fields cannot be given an owner later. All that it needs is a kind's schema.
//!
//! `fieldset` is the algebra, `walk` and `merge` go over trees along a schema, `entries` and `managed` read and write
//! the list, `writer` notes what a write changed, `apply` and `prune` are server-side apply, `repeated` finds what nobody could
//! own, `versions` compares for those who know the object in another version.
//!
//! Deliberately absent: clocks (a writer brings the time), requests, the store.

mod apply;
mod conflict;
mod entries;
pub(crate) mod fieldset;
mod managed;
mod merge;
mod prune;
mod repeated;
mod reset;
mod shape;
mod versions;
mod walk;
mod writer;

pub use managed::equal_but_times;
pub use repeated::repeated;
pub use shape::Shape;
pub use versions::Convert;
pub use writer::Writer;
