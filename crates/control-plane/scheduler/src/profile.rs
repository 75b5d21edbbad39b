//! Scheduler profiles, selected by a pod's `schedulerName`: which plugins filter, the weights of the scores, and whether to
//! prefer full or empty nodes.

use std::collections::{BTreeMap, BTreeSet};

use crate::framework::PLUGINS;

/// The name that pods have unless they say otherwise.
pub const DEFAULT: &str = "default-scheduler";
/// Largest weight of a score: sums of weighted scores are numbers of 32 bits.
const MAX_WEIGHT: i64 = 1_000_000;

/// How NodeResourcesFit scores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Strategy {
    /// The emptier node is better.
    #[default]
    LeastAllocated,
    /// The fuller node is better: pods are packed, and whole nodes stay free.
    MostAllocated,
}

/// One profile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Profile {
    /// The `schedulerName` of its pods.
    pub name: String,
    /// How NodeResourcesFit scores.
    pub strategy: Strategy,
    filters: Vec<bool>,
    weights: Vec<i64>,
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            name: DEFAULT.into(),
            strategy: Strategy::default(),
            filters: vec![true; PLUGINS.len()],
            weights: PLUGINS.iter().map(|plugin| plugin.weight()).collect(),
        }
    }
}

impl Profile {
    /// Creates a profile with some plugins disabled and other weights for some scores. Fails if there is no plugin of a given
    /// name.
    pub fn new(
        name: &str,
        strategy: Strategy,
        disabled: &BTreeSet<String>,
        weights: &BTreeMap<String, i64>,
    ) -> Result<Self, String> {
        let mut profile = Self {
            name: name.into(),
            strategy,
            ..Self::default()
        };
        let find = |name: &String| {
            let found = PLUGINS.iter().position(|plugin| plugin.name() == name);
            found.ok_or_else(|| format!("there is no scheduler plugin {name:?}"))
        };
        for name in disabled {
            let idx = find(name)?;
            (profile.filters[idx], profile.weights[idx]) = (false, 0);
        }
        for (name, weight) in weights {
            let idx = find(name)?;
            if PLUGINS[idx].weight() == 0 {
                return Err(format!("scheduler plugin {name:?} does not score"));
            }
            if !(0..=MAX_WEIGHT).contains(weight) {
                return Err(format!(
                    "the weight of {name:?} must be between 0 and {MAX_WEIGHT}"
                ));
            }
            profile.weights[idx] = *weight;
        }
        Ok(profile)
    }

    /// Whether the plugin at `idx` filters.
    pub fn filters(&self, idx: usize) -> bool {
        self.filters[idx]
    }

    /// Weight of the score of the plugin at `idx`.
    pub fn weight(&self, idx: usize) -> i64 {
        self.weights[idx]
    }
}
