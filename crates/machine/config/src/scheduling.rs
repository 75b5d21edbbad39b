//! The profiles of the scheduler, which pods select by `schedulerName`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// One `[[scheduler-profiles]]` of a server's config; the same on all replicas.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ProfileConfig {
    /// The `schedulerName` that selects it. `default-scheduler` replaces the default profile.
    pub name: String,
    /// Pack pods onto as few nodes as possible (`MostAllocated`) instead of spreading them.
    #[serde(default)]
    pub pack: bool,
    /// Plugins to disable, for both filtering and scoring.
    #[serde(default)]
    pub disable: BTreeSet<String>,
    /// Weights of scores, by plugin.
    #[serde(default)]
    pub weights: BTreeMap<String, i64>,
}
