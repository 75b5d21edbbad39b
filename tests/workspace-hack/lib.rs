//! Makes the tests of every crate share one build of the dependencies.
//!
//! Cargo gives a dependency the features that the selected crates ask for, so `-p CRATE` would
//! compile many of them again with fewer features. This crate depends on all of the workspace's
//! dependencies except RocksDB, and is a dev-dependency of every crate. Release builds therefore
//! get none of the features that only tests need.
