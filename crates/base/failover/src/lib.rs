//! Finds a serving replica for agents, gateways, certificate renewal and CLI commands.
//!
//! A [`ReplicaPicker`] knows the cluster's members, caches them on disk, and tries the most
//! promising ones first. A [`Connection`] is a channel to a replica that has confirmed that it is
//! serving. `ReplicaPicker::follow` keeps the members up to date, and returns when the client
//! should switch to another replica.
//!
//! Not here: TLS and the settings of connections, which each caller supplies as a function that
//! dials one endpoint.

mod activity;
mod connection;
mod members;
mod picker;
#[cfg(test)]
mod tests;

pub use activity::SessionActivity;
pub use connection::{Connection, Failure, NoReplica, root_cause};
pub use picker::{ReplicaPicker, replica_picker};

/// The header with which a replica tells an agent that the agent's node is retired. A node is
/// retired when its certificate is revoked and its Node object is deleted.
pub const NODE_RETIRED_HEADER: &str = "kontiki-node-retired";
