//! The file that says which replica of which cluster a data directory belongs to.

use serde::{Deserialize, Serialize};

/// The file of the identity in the data directory.
pub const IDENTITY: &str = "identity.toml";

/// Identity of a replica, kept in its data directory from the first start on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Identity {
    pub cluster_id: String,
    pub replica_id: u64,
    /// Whether the replica has joined an existing cluster. If so, it never founds one.
    pub joined: bool,
}
