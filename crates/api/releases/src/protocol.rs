//! The steps by which a command takes a project's lock and records a release.
//!
//! ```text
//! Lock ─▶ Begin ─▶ Renew, before each write ─▶ Finish
//!   └─▶ Unlock or Forget, if the command makes no release
//! ```
//! Every step can be repeated, because its response may get lost. A step fails with 410 Gone once
//! the command has lost the lock.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Collection, Commit, Image, Outcome};

/// The cluster takes a lock away if the holder has not renewed it for this long.
pub const LEASE: Duration = Duration::from_secs(20);
/// The size limit of a release's contents in Base64. It corresponds to the 1 MiB of a Secret.
pub const MAX_CONTENTS_BYTES: usize = (1 << 20) / 3 * 4;
/// The most objects that the cluster can take back for one release.
pub const MAX_OBJECTS: u32 = 10_000;
/// The most images that the record of a release lists.
pub const MAX_IMAGES: usize = 100;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Request {
    /// A random text that the command has chosen. It identifies the holder of the lock.
    pub token: String,
    pub step: Step,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Step {
    /// Takes the lock. If another command has it, [`Reply::holder`] says which.
    Lock { command: String },
    /// Adds a running release, whose number is in [`Reply::number`].
    Begin(Beginning),
    /// Extends the lease, and adds to the progress of the release.
    Renew(Progress),
    /// Records the outcome of the release, and frees the lock.
    Finish(Ending),
    /// Frees the lock. If a release is still running, the cluster takes it over at once.
    Unlock,
    /// Deletes all records of the project, and frees the lock.
    Forget,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Beginning {
    pub commit: Option<Commit>,
    pub restores: Option<u64>,
    /// `None` if the cluster is to leave the objects as they are when the command disappears.
    pub supervision: Option<Supervision>,
    /// The objects before the release, in Base64. Only commands decode them.
    pub contents: Option<String>,
    /// The collections of all objects in the contents. Whoever reads the contents needs the right
    /// to read each of these.
    pub collections: BTreeSet<Collection>,
}

/// How the cluster ends a release whose command has disappeared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Supervision {
    /// How long to wait for each workload.
    pub timeout_seconds: u64,
    /// Whether a release that has written all its objects is rolled back if it stays unhealthy. A
    /// release that has only written some of its objects is always rolled back.
    pub rolls_back: bool,
}

/// How far a release has come.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    pub stage: Stage,
    /// The positions in the contents of the objects that the release has written, or is about to.
    pub written: BTreeSet<u32>,
}

/// A release only ever moves to a later stage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    #[default]
    Writing,
    /// All objects are written, and the release waits for their rollouts.
    Waiting,
    RollingBack,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Ending {
    pub outcome: Outcome,
    pub message: String,
    pub images: Vec<Image>,
    /// The objects before and after the release, in Base64.
    pub contents: Option<String>,
    /// Whether every object is as it was before. The cluster usually keeps no record of such a
    /// release, so that repeating a command does not push real releases out of the list.
    pub is_unchanged: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reply {
    /// Set if another command has the lock.
    pub holder: Option<Holder>,
    /// The number of the command's release. `None` if there is none, or if it was not kept.
    pub number: Option<u64>,
    /// Says why the contents were not stored.
    pub warning: Option<String>,
}

/// Who has a project's lock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Holder {
    pub author: String,
    pub command: String,
    /// In RFC 3339.
    pub since: String,
    pub number: Option<u64>,
    /// Whether the command has disappeared, and the cluster is ending its release.
    pub is_cluster: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoredContents {
    /// In Base64.
    pub contents: String,
    /// Whether the user who asks is the author of the release.
    pub is_own: bool,
}
