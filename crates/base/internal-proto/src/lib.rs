//! The second version of the protocols between Kontiki's own processes, generated from this crate's
//! `proto/`. No other program uses these types, so a message may get new fields.
//!
//! Messages of the first version are imported wherever they suffice. To add a field to one, copy it
//! here with the same field numbers.
//!
//! [`v1`] translates from and to the first version, for the processes of earlier releases.

pub mod session;
pub mod v1;

/// `kontiki.cluster.v2`: the status of the cluster, and the list of replicas.
#[allow(missing_docs, clippy::all, clippy::unwrap_used)]
pub mod cluster {
    tonic::include_proto!("kontiki.cluster.v2");
}
/// `kontiki.node.v2`: the agent's session.
#[allow(missing_docs, clippy::all, clippy::unwrap_used)]
pub mod node {
    tonic::include_proto!("kontiki.node.v2");
}

use kontiki_proto::node::AssignmentChange;

use crate::node::Change;
use crate::node::change::Content;

/// The label of a Node with a role of its [`node::Registration`].
pub fn role_label(role: &str) -> String {
    format!("node-role.kubernetes.io/{role}")
}

impl Change {
    /// The whole object or the removal in this change; `None` for other content.
    pub fn object(&self) -> Option<&AssignmentChange> {
        match &self.content {
            Some(Content::Object(object)) => Some(object),
            _ => None,
        }
    }
}

impl From<Content> for Change {
    fn from(content: Content) -> Self {
        Self { content: Some(content) }
    }
}

impl From<AssignmentChange> for Change {
    fn from(object: AssignmentChange) -> Self {
        Content::Object(object).into()
    }
}
