//! The machinery that all kinds share, named after upstream's `runtime.Scheme`.
//!
//! Start at [`kind::Kind`], the handle through which objects are pruned, defaulted, validated,
//! converted and printed. A kind is either built in, with hooks for its own behavior, or compiled
//! from a CustomResourceDefinition ([`custom`]). [`managed_fields`] tracks field ownership and
//! implements server-side apply.
//!
//! Not here: the built-in kinds (`kontiki-kinds`), I/O, clocks, the store.

pub mod admission;
pub mod custom;
pub mod deletion;
pub mod kind;
pub mod managed_fields;
pub mod scale;
pub mod table;
