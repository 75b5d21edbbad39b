//! Finds a serving replica for everything that calls one: agents, gateways, certificate renewal and commands.
//!
//! A [`ReplicaPicker`] knows the cluster's members, keeps them on disk, and tries them in the order in which they are likely to
//! serve. A [`Connection`] is a channel to a replica that has said that it serves. While its owner follows it, the picker learns of
//! changes, and the owner learns when to leave.
//!
//! Not here: TLS and the settings of connections, which each caller supplies as a function that dials one endpoint.

mod connection;
mod members;
mod picker;
#[cfg(test)]
mod tests;

pub use connection::{Connection, Failure, NoReplica, describe};
pub use picker::ReplicaPicker;
