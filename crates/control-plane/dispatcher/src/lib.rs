//! The server side of the protocol with the agents: sessions, heartbeats (in memory), the pods assigned to each node, status
//! updates and tunnels. It runs on every replica, and an agent can connect to any of them.
//!
//! How a pod starts: the scheduler binds it → an index of the store finds the session of its node → the session sends the pod
//! to the agent → the agent's status updates are proposed in batches. When a deleted pod has terminated, it is removed.
//!
//! Not here: deciding that a node is lost (`kontiki-controllers`) or where a pod runs (the scheduler), and TLS (the listener
//! verifies certificates and passes them on as `PeerCert`).

mod assignment;
mod dispatcher;
mod events;
mod feed;
mod heartbeats;
mod identity;
mod ingress;
mod machine;
mod node_object;
mod pod_status;
mod pod_tokens;
mod policies;
mod references;
mod service;
mod session;
mod sessions;
mod statuses;
mod tunnel;
mod tunnel_calls;
mod turns;
mod write;

#[cfg(test)]
mod fake;
#[cfg(test)]
mod tests;

pub use dispatcher::{Dispatcher, Options, SessionResponses};
pub use service::NodeServiceHandler;
