//! Collects the results of all plugins for all nodes, to explain why a pod is on its node or cannot
//! be scheduled.
//!
//! This runs the same plugins as a scheduling cycle, but is slower: it uses no cached results, and
//! continues after a rejection.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use crate::framework::equivalence::EquivalenceClass;
use crate::framework::{CycleState, Rejection, Scope};
use crate::plugins::registry::PLUGINS;
use crate::pod_info::DecodedPod;
use crate::preemption::Preemptor;
use crate::scheduler::Scheduler;

/// The results of all plugins for one pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The name and message of a plugin that rejects the pod for all nodes, in its PreFilter or by
    /// an error.
    pub pre_filter_failure: Option<(&'static str, String)>,
    /// Sorted by node name.
    pub nodes: Vec<NodeReport>,
}

/// The results of all plugins for one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeReport {
    pub node: String,
    pub filter_failures: Vec<FilterFailure>,
    /// The weighted score of each plugin. Empty unless the node passes all filters.
    pub scores: Vec<(&'static str, i64)>,
}

/// A filter plugin's rejection of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilterFailure {
    pub plugin: &'static str,
    /// The texts that appear in FailedScheduling events.
    pub reasons: Vec<String>,
    /// A description of what the pod would need in order to run on the node.
    pub remedy: String,
    /// Whether preemption may help.
    pub is_resolvable: bool,
}

impl NodeReport {
    /// The sum of the scores.
    pub fn total(&self) -> i64 {
        self.scores.iter().map(|(_, score)| score).sum()
    }
}

impl Scheduler {
    /// Runs all plugins on all nodes. A pod that is already bound is evaluated as if it were
    /// pending.
    pub fn report(&mut self, pod: Arc<Pod>) -> Report {
        let info = DecodedPod { info: self.interner.intern_decoded(&pod), pod };
        let placed = self.cache.remove_pod(&info.uid);
        let profile = self.profile(&info).cloned().unwrap_or_default();
        let nominees = self.competing_nominees(&info);
        let lookups = self.cache.prepare(&info);
        let mut class = EquivalenceClass::default();
        class.refresh(&CycleState::new(&self.cache, &info, &lookups, &profile));
        let preemptor = Preemptor {
            pod: &info,
            profile: &profile,
            eligible: &class.eligible,
            nominated: &nominees,
        };
        let mut report = Report::default();
        let mut reserved = Vec::new();
        for (slot, other) in &nominees {
            if let Err((plugin, rejection)) = preemptor.fits(&mut self.cache, *slot) {
                let namespace = other.namespace();
                let name = other.name();
                let remedy = format!("the resources that are reserved for {namespace}/{name}");
                reserved.push((*slot, filter_failure(plugin, &rejection, remedy)));
            }
        }
        let lookups = self.cache.prepare(&info); // `fits` may have invalidated the earlier lookups
        let mut cycle = CycleState::new(&self.cache, &info, &lookups, &profile);
        if let Err(rejection) = cycle.run_pre_filters(&class.eligible) {
            report.pre_filter_failure = Some((PLUGINS[rejection.plugin].name(), rejection.reason));
        } else if let Some((plugin, error)) = cycle.find_error(&class, self.next_start) {
            report.pre_filter_failure = Some((PLUGINS[plugin].name(), error.reason.into_owned()));
        }
        let mut feasible = Vec::new();
        for slot in self.cache.table.present() {
            let mut failures = run_all_filters(&cycle, slot);
            if failures.is_empty() {
                let nominated = reserved.iter().filter(|(other, _)| *other == slot);
                failures.extend(nominated.map(|(_, failure)| failure.clone()));
            }
            if failures.is_empty() && report.pre_filter_failure.is_none() {
                feasible.push(slot as u32);
            }
            report.nodes.push(NodeReport {
                node: self.cache.table.name(slot).to_owned(),
                filter_failures: failures,
                scores: Vec::new(),
            });
        }
        for (plugin, scores) in scores(&mut cycle, &feasible) {
            let fitting = report.nodes.iter_mut().filter(|it| it.filter_failures.is_empty());
            for (node, score) in fitting.zip(scores) {
                node.scores.push((plugin, score));
            }
        }
        report.nodes.sort_by(|one, other| one.node.cmp(&other.node));
        if let Some((info, node)) = placed {
            self.cache.add_pod(info, &node);
        }
        report
    }
}

fn filter_failure(plugin: usize, rejection: &Rejection, remedy: String) -> FilterFailure {
    FilterFailure {
        plugin: PLUGINS[plugin].name(),
        reasons: rejection.reasons().map(str::to_owned).collect(),
        remedy,
        is_resolvable: !rejection.unresolvable,
    }
}

fn run_all_filters(cycle: &CycleState<'_>, slot: usize) -> Vec<FilterFailure> {
    PLUGINS
        .iter()
        .enumerate()
        .filter(|(idx, _)| cycle.profile.filters(*idx))
        .filter_map(|(idx, plugin)| {
            let rejection = plugin.filter(cycle, slot).err()?;
            Some(filter_failure(idx, &rejection, plugin.remedy(cycle, slot)))
        })
        .collect()
}

fn scores(cycle: &mut CycleState<'_>, feasible: &[u32]) -> Vec<(&'static str, Vec<i64>)> {
    let mut all = Vec::new();
    for (idx, plugin) in PLUGINS.iter().enumerate() {
        let weight = cycle.profile.weight(idx);
        let applies = plugin.scope() != Scope::Cluster || plugin.scores_vary(cycle);
        if weight == 0 || feasible.is_empty() || !applies {
            continue;
        }
        plugin.pre_score(cycle, feasible);
        let raw = |slot: &u32| plugin.score(cycle, *slot as usize);
        let mut scores: Vec<i64> = feasible.iter().map(raw).collect();
        if plugin.scope() != Scope::Usage {
            plugin.normalize_score(cycle, &mut scores);
        }
        scores.iter_mut().for_each(|score| *score *= weight);
        all.push((plugin.name(), scores));
    }
    all
}
