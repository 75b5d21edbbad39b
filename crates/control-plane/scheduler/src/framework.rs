//! The scheduling framework, with upstream's extension points: PreFilter, Filter, PreScore, Score
//! and NormalizeScore.
//!
//! A plugin is one file in `plugins/` and one line in `plugins/registry.rs`. Plugins are stateless:
//! the results of PreFilter and PreScore are kept in the `CycleState`. `runtime` runs the plugins.

pub(crate) mod equivalence;
pub(crate) mod evaluate;
pub(crate) mod fit_error;
pub(crate) mod profile;
pub(crate) mod runtime;
pub(crate) mod score_groups;

use std::borrow::Cow;

use crate::cache::devices::PodResourceClaims;
use crate::cache::volumes::VolumeClaim;
use crate::cache::{Cache, CounterLookups};
use crate::framework::profile::Profile;
use crate::framework::score_groups::ScoreGroups;
use crate::plugins::{inter_pod_affinity, pod_topology_spread};
use crate::pod_info::DecodedPod;

/// The highest normalized score that a plugin can give a node.
pub const MAX_SCORE: i64 = 100;

/// Eligibility bit: the node matches the pod's node selector and required node affinity.
pub const MATCHES_NODE_AFFINITY: u8 = 1;
/// Eligibility bit: the pod tolerates the node's taints.
pub const TOLERATES_TAINTS: u8 = 2;

/// The reason why a filter rejects a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// The text that appears in FailedScheduling events.
    pub reason: Cow<'static, str>,
    /// Further texts, if the node lacks several resources.
    pub more_reasons: Vec<Cow<'static, str>>,
    /// Whether preemption cannot help (upstream's `UnschedulableAndUnresolvable`).
    pub unresolvable: bool,
    /// Whether the pod itself, or an object that it refers to, is faulty. The pod must then not be
    /// placed on any other node either (upstream's `Error`).
    pub is_error: bool,
}

impl Rejection {
    pub fn resolvable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self {
            reason: reason.into(),
            more_reasons: Vec::new(),
            unresolvable: false,
            is_error: false,
        }
    }

    pub fn unresolvable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self { unresolvable: true, ..Self::resolvable(reason) }
    }

    pub fn error(reason: impl Into<Cow<'static, str>>) -> Self {
        Self { is_error: true, ..Self::unresolvable(reason) }
    }

    pub fn reasons(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&*self.reason).chain(self.more_reasons.iter().map(|it| &**it))
    }
}

/// The state that a plugin's results depend on, besides the pod. It determines how long they can be
/// cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Only the Node object.
    Node,
    /// The Node object and the pods on the node.
    Usage,
    /// Anything in the cluster. These results are not cached.
    Cluster,
}

/// A change in the cluster that may make unschedulable pods schedulable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterEvent {
    /// A node was added, or its labels, taints, allocatable resources or declared features
    /// changed.
    Node,
    /// A pod was bound, or the labels of a bound pod changed.
    PodAssigned,
    /// A pod released resources on its node.
    PodReleased,
    /// A PersistentVolumeClaim, PersistentVolume, StorageClass or CSI object changed.
    Volume,
    /// A namespace's labels changed.
    Namespace,
    /// A ResourceSlice, DeviceClass or ResourceClaim changed.
    Device,
}

/// The inputs and the plugin state of one pod's scheduling cycle.
pub struct CycleState<'a> {
    pub cache: &'a Cache,
    /// The pending pod.
    pub pod: &'a DecodedPod,
    pub lookups: &'a CounterLookups,
    pub profile: &'a Profile,
    /// Per slot: the bits `MATCHES_NODE_AFFINITY` and `TOLERATES_TAINTS`. Empty before PreFilter.
    pub eligible: &'a [u8],
    /// Indexes of the `Scope::Cluster` plugins whose filters apply to this pod.
    filters: Vec<usize>,
    pub affinity: inter_pod_affinity::State<'a>,
    pub spread: pod_topology_spread::State<'a>,
    /// The state of VolumeBinding.
    pub claims: Vec<VolumeClaim>,
    /// The state of DynamicResources.
    pub devices: PodResourceClaims,
    /// The state of NodeDeclaredFeatures: the features that the pod needs.
    pub features: Vec<&'static str>,
    /// The state of ImageLocality: a score per slot.
    pub images: Vec<i64>,
}

/// A PreFilter plugin's rejection of a pod, which applies to all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreFilterRejection {
    /// Index into `PLUGINS`.
    pub plugin: usize,
    pub reason: String,
}

impl<'a> CycleState<'a> {
    /// Starts a cycle. `run_pre_filters` must be called before any `Scope::Cluster` plugin runs.
    pub fn new(
        cache: &'a Cache,
        pod: &'a DecodedPod,
        lookups: &'a CounterLookups,
        profile: &'a Profile,
    ) -> Self {
        Self {
            cache,
            pod,
            lookups,
            profile,
            eligible: &[],
            filters: Vec::new(),
            affinity: Default::default(),
            spread: Default::default(),
            claims: Default::default(),
            devices: Default::default(),
            features: Vec::new(),
            images: Vec::new(),
        }
    }
}

/// A scheduler plugin.
pub trait Plugin: Sync {
    /// The plugin's name in kube-scheduler.
    fn name(&self) -> &'static str;

    fn scope(&self) -> Scope;

    /// Prepares the filter, and returns whether it applies to this pod. An error rejects the pod
    /// for all nodes; its text is the reason in the FailedScheduling event.
    fn pre_filter(&self, _cycle: &mut CycleState<'_>) -> Result<bool, String> {
        Ok(false)
    }

    /// Checks whether the pod can run on a node.
    fn filter(&self, _cycle: &CycleState<'_>, _slot: usize) -> Result<(), Rejection> {
        Ok(())
    }

    /// For `Scope::Cluster` plugins: whether `filter` can return a `Rejection::error`.
    fn can_fail(&self) -> bool {
        false
    }

    /// Keeps the slots that pass `filter`. As a trait method, the loop is compiled per plugin and
    /// needs no dynamic call per node.
    fn filter_many(&self, cycle: &CycleState<'_>, slots: &mut Vec<u32>) {
        slots.retain(|slot| self.filter(cycle, *slot as usize).is_ok());
    }

    /// Whether pods that this plugin rejected should be retried after `event` (upstream's
    /// `EventsToRegister`).
    fn requeues_on(&self, event: ClusterEvent) -> bool {
        event == ClusterEvent::Node
    }

    /// Tells the user what the pod would need in order to run on a node that this plugin rejected.
    fn remedy(&self, _cycle: &CycleState<'_>, _slot: usize) -> String {
        String::new()
    }

    /// The score's weight in the default profile, or 0 if the plugin does not score.
    fn weight(&self) -> i64 {
        0
    }

    /// For `Scope::Cluster` plugins: whether the score can differ between nodes for this pod. May
    /// also prepare state that does not depend on which nodes are feasible.
    fn scores_vary(&self, _cycle: &mut CycleState<'_>) -> bool {
        false
    }

    /// Prepares scoring of the feasible nodes.
    fn pre_score(&self, _cycle: &mut CycleState<'_>, _feasible: &[u32]) {}

    /// Splits the groups by everything that the score depends on, so that only one node per group
    /// has to be scored. Returns false if nearly every node would get its own group.
    fn split_groups(&self, _cycle: &CycleState<'_>, _groups: &mut ScoreGroups) -> bool {
        false
    }

    /// The node's raw score.
    fn score(&self, _cycle: &CycleState<'_>, _slot: usize) -> i64 {
        0
    }

    /// Scales the raw scores of the feasible nodes to `0..=100`. Not called for `Scope::Usage`,
    /// which scores in that range.
    fn normalize_score(&self, _cycle: &CycleState<'_>, _scores: &mut [i64]) {}
}

/// Scales scores to `0..=100` relative to the highest, and optionally reverses them, like
/// upstream's `DefaultNormalizeScore`.
pub fn default_normalize(scores: &mut [i64], reverse: bool) {
    let max = scores.iter().copied().max().unwrap_or(0);
    for score in scores {
        let scaled = (*score * MAX_SCORE).checked_div(max).unwrap_or(0);
        *score = if reverse { MAX_SCORE - scaled } else { scaled };
    }
}

/// Replaces each score with `scaled(score, min, max)`. That involves divisions, so a narrow range
/// of scores goes through a lookup table.
pub fn normalize_with(scores: &mut [i64], scaled: impl Fn(i64, i64, i64) -> i64) {
    let Some(&first) = scores.first() else { return };
    let widen = |(min, max): (i64, i64), score: &i64| (min.min(*score), max.max(*score));
    let (min, max) = scores.iter().fold((first, first), widen);
    if max - min >= scores.len() as i64 {
        for score in scores {
            *score = scaled(*score, min, max);
        }
        return;
    }
    let table: Vec<i64> = (min..=max).map(|score| scaled(score, min, max)).collect();
    for score in scores {
        *score = table[(*score - min) as usize];
    }
}
