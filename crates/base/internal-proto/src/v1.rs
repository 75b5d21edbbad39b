//! Translates between the two versions of the protocols, so that all other code knows only the
//! second. Servers offer both versions; clients fall back to the first if the second is
//! `Unimplemented`.
//!
//! The messages of the first version cannot get new fields, so they carry some data elsewhere: in
//! an annotation, under reserved resource names, or in gRPC metadata.

pub mod cluster;
pub mod node;
