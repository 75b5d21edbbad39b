//! The record of a release, and the requests by which commands create and read such records.
//!
//! A release is what one `kontiki compose up`, `apply` or `undo` writes. Releases are numbered
//! within a project, and a project has one lock, which a command holds while it works.
//!
//! | request | response |
//! |---|---|
//! | `GET /releases`, `GET /releases/NAMESPACE` | a [`List`] |
//! | `GET /releases/NAMESPACE/PROJECT/NUMBER` | the [`StoredContents`] of a release |
//! | `POST /releases/NAMESPACE/PROJECT`, with a [`Request`] | a [`Reply`] |
//!
//! Commands and replicas of different versions exchange these types, and replicas store some of
//! them. A new field therefore needs a default.

mod collection;
mod protocol;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::collection::Collection;
pub use self::protocol::{
    Beginning, Ending, Holder, LEASE, MAX_CONTENTS_BYTES, MAX_IMAGES, MAX_OBJECTS, Progress, Reply,
    Request, Stage, Step, StoredContents, Supervision,
};

pub const PATH: &str = "/releases";
const MAX_PROJECT_BYTES: usize = 128;
/// How many digits of a commit's ID are shown.
const SHORT_COMMIT_DIGITS: usize = 7;

/// Releases, sorted by namespace and project. The newest release of each project comes first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct List {
    pub items: Vec<Release>,
}

/// The part of a release that has no secrets. The role `view` may read it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Release {
    pub namespace: String,
    pub project: String,
    pub number: u64,
    /// The user who started the release, as the cluster authenticated them.
    pub author: String,
    /// The command that made the release, such as `compose up`.
    pub command: String,
    /// In RFC 3339, by the cluster's clock.
    pub started_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<Commit>,
    pub images: Vec<Image>,
    pub outcome: Outcome,
    /// Why the release has failed, or how the cluster has ended it.
    pub message: String,
    /// The earlier release to which this one went back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    /// Whether the cluster has the objects of the release, so that it can be compared and restored.
    pub has_contents: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    #[default]
    Running,
    Succeeded,
    /// The release has failed, and some or all of its changes are still in effect.
    Failed,
    /// The release has failed, and none of its changes are in effect.
    RolledBack,
}

impl Outcome {
    /// Whether the release has ended, and has left its changes in the cluster.
    pub fn took_effect(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::RolledBack => "rolled back",
        })
    }
}

/// The Git commit of the directory from which a release was made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Commit {
    pub id: String,
    pub subject: String,
    /// Whether the directory had changes that were not committed.
    pub is_dirty: bool,
}

/// Shows the commit as `git describe --always --dirty` does.
impl fmt::Display for Commit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.id.get(..SHORT_COMMIT_DIGITS).unwrap_or(&self.id);
        write!(f, "{id}{}", if self.is_dirty { "-dirty" } else { "" })
    }
}

/// The image of one container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Image {
    /// Such as `deployments/web`.
    pub workload: String,
    pub container: String,
    pub image: String,
    /// For an image that was built for the cluster, the commit of the first release that used it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<Commit>,
}

/// Converts any text to a valid name of a project. A name that Compose accepts stays as it is.
pub fn project_name(text: &str) -> String {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    let valid = text.chars().map(|c| if is_allowed(c) { c.to_ascii_lowercase() } else { '-' });
    let name: String = valid.take(MAX_PROJECT_BYTES).collect();
    if name.is_empty() { "default".to_owned() } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_gives_a_name_that_is_one_segment_of_a_path() {
        assert_eq!(project_name("my_shop-2"), "my_shop-2");
        assert_eq!(project_name("../Café?"), "---caf--");
        assert_eq!(project_name(""), "default");
        assert_eq!(project_name(&"a".repeat(1000)).len(), MAX_PROJECT_BYTES);
    }
}
