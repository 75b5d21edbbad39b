//! What all kinds have in common: the `Kind` handle and its hooks, custom kinds, managed fields, tables and deletion.
//!
//! Not here: the built-in kinds (`kontiki-kinds`), I/O, clocks, the store.

pub mod admission;
pub mod custom;
pub mod deletion;
pub mod kind;
pub mod managed_fields;
pub mod scale;
pub mod stored;
pub mod table;
