//! The actions that the commands and the dashboard share: [`plan`] and [`apply`] manifests,
//! [`explain`] a pod, read an object's [`history`], [`undo`] a change, and roll back a
//! [`release`] that fails.
//!
//! Every action uses the public API with the rights of the user. The results hide the values of
//! Secrets, except in fields that hold a whole object. This crate has no flags, printing, files or
//! HTTP server: those belong to its callers.

pub mod apply;
pub mod explain;
pub mod findings;
pub mod history;
mod placement;
pub mod plan;
pub mod release;
pub mod undo;
mod workload;
