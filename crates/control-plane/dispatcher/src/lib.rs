//! The server side of the protocol with the agents: sessions, heartbeats (in memory), the pods
//! assigned to each node, status updates and tunnels. It runs on every replica, and an agent can
//! connect to any of them.
//!
//! How a pod starts: the scheduler binds it → an index of the store finds the session of its node →
//! the session sends the pod to the agent → the agent's status updates are proposed in batches.
//! When a deleted pod has terminated, it is removed.
//!
//! Not here: deciding that a node is lost (`kontiki-controllers`) or where a pod runs (the
//! scheduler), and TLS (the listener verifies certificates and passes them on as `PeerCert`).

mod announcement;
mod assignment;
mod dispatcher;
mod heartbeats;
mod identity;
mod pod_tokens;
mod replica;
mod service;
mod session;
mod status;
mod tunnel;

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use dispatcher::{Dispatcher, SessionResponses};
pub use replica::Options;
