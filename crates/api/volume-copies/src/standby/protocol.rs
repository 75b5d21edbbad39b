//! The requests of the leader to the nodes that hold a volume's copies. They go through the node's
//! tunnel. Messages are JSON, and can gain optional fields.
//!
//! | request | body | response |
//! |---|---|---|
//! | `POST PATH` | a size in bytes | `null` if the node could create such a copy |
//! | `POST PATH/HANDLE/order` | [`Order`] | [`Report`] |
//! | `POST PATH/HANDLE/send` | the parent [`Snapshot`], or `null` | a btrfs stream, with [`STREAM_HEADER`] |
//! | `POST PATH/HANDLE/receive` | that stream, with its header | `null` |
//! | `POST PATH/HANDLE/discard` | the last snapshot number that may be deleted | `null` |

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub const PATH: &str = "/standbyvolumes";
/// The HTTP header with a [`StreamHeader`].
pub const STREAM_HEADER: &str = "kontiki-snapshot";
/// The limit of a message other than a stream.
pub const MAX_MESSAGE_BYTES: usize = 64 << 10;

/// The calls of the built-in driver that take a [`FileSystemRequest`]. Agents of earlier releases
/// refuse them, whereas `CreateVolume` would create a plain directory there.
pub const CREATE_FILE_SYSTEM: &str = "CreateFileSystem";
pub const GROW_FILE_SYSTEM: &str = "GrowFileSystem";
/// Has to be repeated until its response has `"done": true`.
pub const CONVERT_DIRECTORY: &str = "ConvertDirectory";

/// How long fenced pods keep their network after the owner has asked for a renewal. Both ends of a
/// lease rely on this value, so a release cannot change it.
pub const LEASE_DURATION: Duration = Duration::from_secs(45);

#[derive(Debug, Serialize, Deserialize)]
pub struct FileSystemRequest {
    pub volume_id: String,
    pub size_bytes: u64,
    /// The handle of the directory to convert.
    pub source: Option<String>,
}

/// Identifies a snapshot among all copies of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Snapshot {
    /// Exceeds the numbers of all its ancestors.
    pub number: u64,
    pub unix_ms: u64,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct StreamHeader {
    pub snapshot: Snapshot,
    /// `None` for a full copy.
    pub parent: Option<Snapshot>,
}

/// Where and how an owner renews its lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub address: SocketAddr,
    /// The standby's handle.
    pub handle: String,
    /// Authenticates the datagrams. The standby chooses it, and it is never stored in the cluster.
    pub key: String,
}

/// The desired state of a copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Order {
    /// The revision of the PersistentVolume. A node refuses an order that is older than its last.
    pub revision: u64,
    /// As `namespace/name`.
    pub claim: String,
    pub size_bytes: u64,
    pub max_age_s: u64,
    pub role: Role,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Role {
    Owner {
        /// Take a last snapshot, and allow no further writes.
        seal: bool,
        /// The volume is about to move, so the deletion of its last pod should wait for that.
        is_leaving: bool,
        /// The standby has this snapshot, so older ones can go.
        acknowledged: Option<Snapshot>,
        /// If `None`, a fenced owner keeps the lease that it has.
        lease: Option<Lease>,
        fence: bool,
    },
    Standby {
        /// Where to grant leases; `None` to grant none.
        lease_address: Option<SocketAddr>,
        /// If the lease has expired, grant no further one at this revision.
        revoke: bool,
    },
}

/// The state of a copy after an order.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// The oldest first.
    pub snapshots: Vec<Snapshot>,
    pub last_number: u64,
    /// The file system is still being worked on, so the snapshots may change.
    pub is_busy: bool,
    /// Why the last work on the file system has failed.
    pub error: Option<String>,
    pub is_in_use: bool,
    /// The last snapshot has all writes, and no other can happen at this revision.
    pub is_sealed: bool,
    /// The owner has renewed its lease lately.
    pub has_lease: bool,
    /// All of the owner's pods depend on the lease.
    pub is_fenced: bool,
    pub fence_error: Option<String>,
    /// The lease that a standby offers.
    pub lease: Option<Lease>,
    /// When the standby last heard from the owner, or else when its agent started.
    pub last_grant_unix_ms: u64,
    pub is_revoked: bool,
}

impl Report {
    pub fn newest(&self) -> Option<Snapshot> {
        self.snapshots.last().copied()
    }
}
