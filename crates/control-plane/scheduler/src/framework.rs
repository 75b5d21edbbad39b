//! The extension points, named as upstream's: PreFilter, Filter, PreScore, Score, NormalizeScore.
//!
//! A plugin is one file in `plugins/` and one line in `PLUGINS`. Plugins keep no state: what PreFilter or PreScore
//! works out lives in the `Cycle`.

use std::borrow::Cow;

use crate::cache::{Asked, Cache};
use crate::kinds::Kinds;
use crate::plugins::{dynamic_resources, inter_pod_affinity, pod_topology_spread, volume_binding};
use crate::pod_info::PodInfo;
use crate::profile::Profile;

/// The best score of a plugin for a node.
pub const MAX_SCORE: i64 = 100;

/// Why a node does not take a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// In words, as people read them in FailedScheduling events.
    pub reasons: Cow<'static, [Cow<'static, str>]>,
    /// Removing pods from the node would not help.
    pub unresolvable: bool,
}

impl Rejection {
    /// Removing pods may help.
    pub const fn resolvable(reasons: &'static [Cow<'static, str>]) -> Self {
        Self {
            reasons: Cow::Borrowed(reasons),
            unresolvable: false,
        }
    }

    /// Removing pods does not help.
    pub const fn unresolvable(reasons: &'static [Cow<'static, str>]) -> Self {
        Self {
            reasons: Cow::Borrowed(reasons),
            unresolvable: true,
        }
    }
}

/// What a plugin's answers depend on besides the pod; it says how long they may be kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// On the node's object.
    Node,
    /// Also on the pods that are on the node.
    Usage,
    /// Also on other nodes.
    Cluster,
}

/// Something that may let pending pods fit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// A node appeared or became another.
    Node,
    /// A pod was bound, or its labels are others.
    PodPlaced,
    /// A pod left its node.
    PodGone,
    /// Claims, volumes, classes or drivers changed.
    Volume,
    /// A namespace got other labels.
    Namespace,
    /// Devices, their classes or claims on them changed.
    Device,
}

/// An additional bit for a rejected pod, next to those of the plugins: placing another pod may help it, because its affinity or
/// spread constraints refer to other pods.
pub const PEERS: u32 = 1 << 31;

impl Event {
    /// The bits of the pods that this event may help.
    pub fn wakes(self) -> u32 {
        match self {
            Self::PodPlaced => PEERS,
            _ => self.plugins(),
        }
    }

    /// The bits of the plugins whose result this event may change.
    pub fn plugins(self) -> u32 {
        let woken = PLUGINS.iter().enumerate();
        woken
            .filter(|(_, plugin)| plugin.woken_by(self))
            .fold(0, |mask, (idx, _)| mask | 1 << idx)
    }
}

/// One pod's way through the plugins.
pub struct Cycle<'a> {
    /// Nodes and pods.
    pub cache: &'a Cache,
    /// The pending pod.
    pub pod: &'a PodInfo,
    /// What was looked up for it.
    pub asked: &'a Asked,
    /// Weights and switches.
    pub profile: &'a Profile,
    /// Which nodes the pod's own rules admit, as far as that is known.
    pub eligible: &'a [u8],
    /// Plugins of scope `Cluster` that have something to filter.
    filters: Vec<usize>,
    /// InterPodAffinity's state.
    pub affinity: inter_pod_affinity::State<'a>,
    /// PodTopologySpread's state.
    pub spread: pod_topology_spread::State<'a>,
    /// What the pod's claims ask of a node: VolumeBinding's state.
    pub claims: volume_binding::State,
    /// What the pod's ResourceClaims ask of a node: DynamicResources' state.
    pub devices: dynamic_resources::State,
    /// ImageLocality's state: scores by slot.
    pub images: Vec<i64>,
}

/// A plugin that refuses every node, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// Its place in `PLUGINS`.
    pub plugin: usize,
    /// In words.
    pub reason: String,
}

impl<'a> Cycle<'a> {
    /// Starts a cycle; `begin` has to follow before other than node-local plugins are asked.
    pub fn new(cache: &'a Cache, pod: &'a PodInfo, asked: &'a Asked, profile: &'a Profile) -> Self {
        Self {
            cache,
            pod,
            asked,
            profile,
            eligible: &[],
            filters: Vec::new(),
            affinity: Default::default(),
            spread: Default::default(),
            claims: Default::default(),
            devices: Default::default(),
            images: Vec::new(),
        }
    }

    /// Runs PreFilter.
    pub fn begin(&mut self, eligible: &'a [u8]) -> Result<(), Refused> {
        self.eligible = eligible;
        for (idx, plugin) in PLUGINS.iter().enumerate() {
            if !self.profile.filters(idx) {
                continue;
            }
            let filters = plugin.pre_filter(self);
            let filters = filters.map_err(|reason| Refused {
                plugin: idx,
                reason,
            })?;
            if filters && plugin.scope() == Scope::Cluster {
                self.filters.push(idx);
            }
        }
        Ok(())
    }

    /// Whether a plugin of scope `Cluster` has something to filter.
    pub fn filters_cluster(&self) -> bool {
        !self.filters.is_empty()
    }

    /// Runs the filters of a node-local scope in order; the first that refuses explains.
    pub fn filter_local(&self, scope: Scope, slot: usize) -> Result<(), (usize, Rejection)> {
        for (idx, plugin) in PLUGINS.iter().enumerate() {
            if plugin.scope() == scope && self.profile.filters(idx) {
                plugin.filter(self, slot).map_err(|why| (idx, why))?;
            }
        }
        Ok(())
    }

    /// Keeps the slots that all filters which look at the whole cluster let pass.
    pub fn retain_cluster(&self, slots: &mut Vec<u32>) {
        for idx in &self.filters {
            PLUGINS[*idx].retain(self, slots);
        }
    }

    /// Runs the filters that look at the whole cluster.
    pub fn filter_cluster(&self, slot: usize) -> Result<(), (usize, Rejection)> {
        for idx in &self.filters {
            PLUGINS[*idx]
                .filter(self, slot)
                .map_err(|why| (*idx, why))?;
        }
        Ok(())
    }

    /// Runs all filters on one node.
    pub fn filter(&self, slot: usize) -> Result<(), (usize, Rejection)> {
        self.filter_local(Scope::Node, slot)?;
        self.filter_local(Scope::Usage, slot)?;
        self.filter_cluster(slot)
    }
}

/// A scheduling rule.
pub trait Plugin: Sync {
    /// Upstream's name.
    fn name(&self) -> &'static str;

    /// What its answers depend on.
    fn scope(&self) -> Scope;

    /// Prepares the filter. Tells whether there is anything to filter for this pod, or why no node will do.
    fn pre_filter(&self, _cycle: &mut Cycle<'_>) -> Result<bool, String> {
        Ok(false)
    }

    /// Whether the node takes the pod.
    fn filter(&self, _cycle: &Cycle<'_>, _slot: usize) -> Result<(), Rejection> {
        Ok(())
    }

    /// Keeps those of many nodes that take the pod; here, so that each plugin has a loop of its own around its filter.
    fn retain(&self, cycle: &Cycle<'_>, slots: &mut Vec<u32>) {
        slots.retain(|slot| self.filter(cycle, *slot as usize).is_ok());
    }

    /// Whether an event may change a refusal.
    fn woken_by(&self, event: Event) -> bool {
        event == Event::Node
    }

    /// For people: what about this node, which was refused, would have to be different.
    fn remedy(&self, _cycle: &Cycle<'_>, _slot: usize) -> String {
        String::new()
    }

    /// Weight of the score in the default profile; 0 for a plugin that does not score.
    fn weight(&self) -> i64 {
        0
    }

    /// Whether the scores of a plugin of scope `Cluster` may differ between nodes for this pod. It may prepare what
    /// does not depend on which nodes pass.
    fn scores(&self, _cycle: &mut Cycle<'_>) -> bool {
        false
    }

    /// Prepares scoring of the nodes that passed.
    fn pre_score(&self, _cycle: &mut Cycle<'_>, _feasible: &[u32]) {}

    /// Parts nodes by all that their scores depend on, so that one of each kind is scored. False where nearly each has
    /// a score of its own.
    fn part(&self, _cycle: &Cycle<'_>, _kinds: &mut Kinds) -> bool {
        false
    }

    /// The node's score, raw.
    fn score(&self, _cycle: &Cycle<'_>, _slot: usize) -> i64 {
        0
    }

    /// The raw scores of many nodes.
    fn score_all(&self, cycle: &Cycle<'_>, feasible: &[u32]) -> Vec<i64> {
        let score = |slot: &u32| self.score(cycle, *slot as usize);
        feasible.iter().map(score).collect()
    }

    /// Brings raw scores of the feasible nodes to 0..=100. Not asked of plugins of scope `Usage`: theirs are there.
    fn normalize_score(&self, _cycle: &Cycle<'_>, _scores: &mut [i64]) {}
}

/// All plugins in upstream's default order, by which the first refusal explains: narrow scopes first.
pub static PLUGINS: &[&dyn Plugin] = &[
    &crate::plugins::node_unschedulable::NodeUnschedulable,
    &crate::plugins::taint_toleration::TaintToleration,
    &crate::plugins::node_affinity::NodeAffinity,
    &crate::plugins::node_ports::NodePorts,
    &crate::plugins::node_resources_fit::NodeResourcesFit,
    &crate::plugins::volume_restrictions::VolumeRestrictions,
    &crate::plugins::node_volume_limits::NodeVolumeLimits,
    &crate::plugins::volume_binding::VolumeBinding,
    &crate::plugins::volume_zone::VolumeZone,
    &crate::plugins::pod_topology_spread::PodTopologySpread,
    &crate::plugins::inter_pod_affinity::InterPodAffinity,
    &crate::plugins::dynamic_resources::DynamicResources,
    &crate::plugins::balanced_allocation::BalancedAllocation,
    &crate::plugins::image_locality::ImageLocality,
];

/// Scales to 0..=100 by the largest, optionally upside down, as upstream's `DefaultNormalizeScore`.
pub fn default_normalize(scores: &mut [i64], reverse: bool) {
    let max = scores.iter().copied().max().unwrap_or(0);
    for score in scores {
        let scaled = if max == 0 {
            0
        } else {
            *score * MAX_SCORE / max
        };
        *score = if reverse { MAX_SCORE - scaled } else { scaled };
    }
}

/// Scales scores by a function of the score, the least and the largest. That takes divisions: where the scores lie close
/// together, each is worked out once.
pub fn by_range(scores: &mut [i64], scaled: impl Fn(i64, i64, i64) -> i64) {
    let mut ends: Option<(i64, i64)> = None;
    for score in scores.iter() {
        let (min, max) = ends.unwrap_or((*score, *score));
        ends = Some((min.min(*score), max.max(*score)));
    }
    let Some((min, max)) = ends else { return };
    if max - min >= scores.len() as i64 {
        return (scores.iter_mut()).for_each(|score| *score = scaled(*score, min, max));
    }
    let table: Vec<i64> = (min..=max).map(|score| scaled(score, min, max)).collect();
    for score in scores {
        *score = table[(*score - min) as usize];
    }
}
