//! The list of all plugins, and the construction of profiles from it.

use std::collections::{BTreeMap, BTreeSet};

use crate::framework::Plugin;
use crate::framework::profile::{DEFAULT_SCHEDULER_NAME, Profile, ScoringStrategy};

/// The highest allowed score weight. It keeps sums of weighted scores within 32 bits.
const MAX_WEIGHT: i64 = 1_000_000;

/// All plugins in upstream's default order, with narrow scopes first. A node is reported with its
/// first rejection.
pub static PLUGINS: &[&dyn Plugin] = &[
    &super::node_unschedulable::NodeUnschedulable,
    &super::taint_toleration::TaintToleration,
    &super::node_affinity::NodeAffinity,
    &super::node_ports::NodePorts,
    &super::node_resources_fit::NodeResourcesFit,
    &super::volume_restrictions::VolumeRestrictions,
    &super::node_volume_limits::NodeVolumeLimits,
    &super::volume_binding::VolumeBinding,
    &super::volume_zone::VolumeZone,
    &super::pod_topology_spread::PodTopologySpread,
    &super::inter_pod_affinity::InterPodAffinity,
    &super::dynamic_resources::DynamicResources,
    &super::node_declared_features::NodeDeclaredFeatures,
    &super::balanced_allocation::BalancedAllocation,
    &super::image_locality::ImageLocality,
];

pub fn plugin_index(name: &str) -> Option<usize> {
    PLUGINS.iter().position(|plugin| plugin.name() == name)
}

/// The reason why the settings of a profile are invalid.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    #[error("unknown scheduler plugin {0:?}")]
    UnknownPlugin(String),
    #[error("scheduler plugin {0:?} does not score, so it cannot have a weight")]
    DoesNotScore(String),
    #[error("the weight of {0:?} must be between 0 and {MAX_WEIGHT}")]
    WeightOutOfRange(String),
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            name: DEFAULT_SCHEDULER_NAME.into(),
            strategy: ScoringStrategy::default(),
            filters: vec![true; PLUGINS.len()],
            weights: PLUGINS.iter().map(|plugin| plugin.weight()).collect(),
        }
    }
}

impl Profile {
    /// Creates a profile that disables some plugins and overrides some score weights.
    pub fn new(
        name: &str,
        strategy: ScoringStrategy,
        disabled: &BTreeSet<String>,
        weights: &BTreeMap<String, i64>,
    ) -> Result<Self, ProfileError> {
        let mut profile = Self { name: name.into(), strategy, ..Self::default() };
        let find =
            |name| plugin_index(name).ok_or_else(|| ProfileError::UnknownPlugin(name.into()));
        for name in disabled {
            let idx = find(name)?;
            (profile.filters[idx], profile.weights[idx]) = (false, 0);
        }
        for (name, weight) in weights {
            let idx = find(name)?;
            if PLUGINS[idx].weight() == 0 {
                return Err(ProfileError::DoesNotScore(name.clone()));
            }
            if !(0..=MAX_WEIGHT).contains(weight) {
                return Err(ProfileError::WeightOutOfRange(name.clone()));
            }
            profile.weights[idx] = *weight;
        }
        Ok(profile)
    }
}
