//! The verbs and subresources, one file each, and the code that they share. All are methods of
//! [`crate::ApiServer`].

pub(crate) mod batch;
mod component_status;
pub(crate) mod connect;
pub(crate) mod contention;
mod create;
pub(crate) mod delete;
mod get;
pub(crate) mod list;
mod logs;
pub(crate) mod modify;
pub(crate) mod patch;
pub(crate) mod proxy;
pub(crate) mod reviews;
pub(crate) mod scale;
pub(crate) mod size_limits;
pub(crate) mod subresources;
pub(crate) mod update;
pub(crate) mod watch;
pub(crate) mod write;
