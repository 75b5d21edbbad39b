//! Collects the results of all plugins for all nodes, to explain why a pod is on its node or cannot be scheduled.
//!
//! Slower than a decision, which stops at the first refusal and takes what it can from the classes; the same plugins.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use crate::class::Class;
use crate::framework::{Cycle, PLUGINS, Scope};
use crate::pod_info::PodInfo;
use crate::preemption::Preemptor;
use crate::profile::Profile;
use crate::scheduler::Scheduler;

/// The report for a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// A plugin that refuses all nodes, and why.
    pub everywhere: Option<(&'static str, String)>,
    /// Each node, by name.
    pub nodes: Vec<NodeReport>,
}

/// The report for a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// Its name.
    pub node: String,
    /// The filters that refuse it.
    pub refusals: Vec<Refusal>,
    /// Weighted scores by plugin, if no filter refuses it.
    pub scores: Vec<(&'static str, i64)>,
}

/// A filter's refusal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The plugin.
    pub plugin: &'static str,
    /// Why, as in FailedScheduling events.
    pub reasons: Vec<String>,
    /// What would have to be different.
    pub remedy: String,
    /// Whether it would help if pods left the node.
    pub is_resolvable: bool,
}

impl NodeReport {
    /// The sum of the scores.
    pub fn total(&self) -> i64 {
        self.scores.iter().map(|(_, score)| score).sum()
    }
}

impl Scheduler {
    /// Asks all plugins about all nodes. A pod that has a node is looked at as if it had none yet.
    pub fn report(&mut self, pod: Arc<Pod>) -> Report {
        let info = Arc::new(PodInfo::new(pod));
        let placed = self.cache.unplace(&info.uid);
        let profile = self.profile(&info).cloned().unwrap_or_default();
        let others = self.others(&info);
        let asked = self.cache.prepare(&info);
        let mut class = Class::default();
        class.refresh(&Cycle::new(&self.cache, &info, &asked, &profile));
        let preemptor = Preemptor {
            pod: &info,
            profile: &profile,
            eligible: &class.eligible,
            nominated: &others,
        };
        let mut report = Report::default();
        let mut reserved = Vec::new();
        for (slot, other) in &others {
            if let Err((plugin, why)) = preemptor.fits(&mut self.cache, *slot) {
                let remedy = format!(
                    "its room is kept for {}/{}",
                    other.namespace(),
                    other.name()
                );
                reserved.push((*slot, refusal(plugin, &why, remedy)));
            }
        }
        let asked = self.cache.prepare(&info); // anew, for `fits` has asked, too
        let mut cycle = Cycle::new(&self.cache, &info, &asked, &profile);
        if let Err(refused) = cycle.begin(&class.eligible) {
            report.everywhere = Some((PLUGINS[refused.plugin].name(), refused.reason));
        }
        let mut feasible = Vec::new();
        for slot in self.cache.table.present() {
            let mut refusals = refusals(&cycle, &profile, slot);
            if refusals.is_empty() {
                let kept = reserved.iter().filter(|(at, _)| *at == slot);
                refusals.extend(kept.map(|(_, refusal)| refusal.clone()));
            }
            if refusals.is_empty() && report.everywhere.is_none() {
                feasible.push(slot as u32);
            }
            report.nodes.push(NodeReport {
                node: self.cache.table.name(slot).to_owned(),
                refusals,
                scores: Vec::new(),
            });
        }
        for (plugin, scores) in scores(&mut cycle, &profile, &feasible) {
            let fitting = report.nodes.iter_mut().filter(|it| it.refusals.is_empty());
            for (node, score) in fitting.zip(scores) {
                node.scores.push((plugin, score));
            }
        }
        report.nodes.sort_by(|one, other| one.node.cmp(&other.node));
        if let Some((info, node)) = placed {
            self.cache.place(info, &node);
        }
        report
    }
}

fn refusal(plugin: usize, why: &crate::framework::Rejection, remedy: String) -> Refusal {
    Refusal {
        plugin: PLUGINS[plugin].name(),
        reasons: why.reasons.iter().map(|it| it.to_string()).collect(),
        remedy,
        is_resolvable: !why.unresolvable,
    }
}

fn refusals(cycle: &Cycle<'_>, profile: &Profile, slot: usize) -> Vec<Refusal> {
    let asked = PLUGINS.iter().enumerate();
    let asked = asked.filter(|(idx, _)| profile.filters(*idx));
    let refused = asked.filter_map(|(idx, plugin)| {
        let why = plugin.filter(cycle, slot).err()?;
        Some(refusal(idx, &why, plugin.remedy(cycle, slot)))
    });
    refused.collect()
}

fn scores(
    cycle: &mut Cycle<'_>,
    profile: &Profile,
    feasible: &[u32],
) -> Vec<(&'static str, Vec<i64>)> {
    let mut all = Vec::new();
    for (idx, plugin) in PLUGINS.iter().enumerate() {
        let weight = profile.weight(idx);
        let scores = match plugin.scope() {
            Scope::Cluster => plugin.scores(cycle),
            Scope::Node | Scope::Usage => true,
        };
        if weight == 0 || feasible.is_empty() || !scores {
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
