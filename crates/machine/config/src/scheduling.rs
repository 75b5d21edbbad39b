//! The profiles of the scheduler, which pods select by `schedulerName`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, anyhow};
use kontiki_scheduler::{Profile, ScoringStrategy};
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

impl ProfileConfig {
    pub fn profile(&self) -> Result<Profile> {
        let strategy = if self.pack {
            ScoringStrategy::MostAllocated
        } else {
            ScoringStrategy::LeastAllocated
        };
        let profile = Profile::new(&self.name, strategy, &self.disable, &self.weights);
        profile.map_err(|reason| anyhow!("[[scheduler-profiles]] {:?}: {reason}", self.name))
    }
}
