//! The code that all parts of a node's agent share: facts about the node and its machine, the
//! objects that are assigned to the node, the API client, and the queue of outgoing statuses and
//! events.
//!
//! The names of all crates of the agent start with `kontiki-agent`, so that the log filter
//! `kontiki_agent` selects all of them.

pub mod api_client;
pub mod cache;
pub mod events;
pub mod expansion;
pub mod files;
pub mod kubelet_plugin;
pub mod machine;
pub mod node;
pub mod node_pressure;
pub mod outbox;
pub mod pod;
pub mod resources;
pub mod task;
pub mod testing;
pub mod timer;
