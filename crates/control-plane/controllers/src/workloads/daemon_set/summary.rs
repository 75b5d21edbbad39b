//! What the controller needs to know about a DaemonSet's nodes and pods. The nodes are sorted by
//! the work that they need, so that a reconcile only visits those on which it acts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_apimachinery::pod::{HasPhase, PodPhase};

use super::node_pods::{Fit, fit, target};
use super::template::{GENERATION_LABEL, HASH_LABEL, failures_before};
use crate::framework::claimed_pods::OwnerSummary;
use crate::framework::multiset::Multiset;
use crate::framework::pods::{Readiness, is_bound, is_deleting};
use crate::framework::prelude::*;
use crate::framework::summary::{Expiry, Summary};

/// The parts of the DaemonSet that decide how its nodes and pods are judged.
#[derive(Clone, Default, PartialEq)]
pub struct Rules {
    /// A pod with the spec that determines which nodes are eligible.
    pub scheduling_pod: Arc<Pod>,
    /// The hash of the current template, as in the pods' label.
    pub hash: String,
    /// `deprecated.daemonset.template.generation`.
    pub generation: Option<String>,
    pub min_ready_seconds: i32,
    /// Whether a node may get a new pod before the old one is gone.
    pub surges: bool,
}

impl Rules {
    /// Whether a pod was created from the current template.
    fn is_updated(&self, pod: &Object) -> bool {
        let by_number = pod.header.label(GENERATION_LABEL);
        pod.header.label(HASH_LABEL) == Some(&self.hash)
            || by_number.is_some() && by_number == self.generation.as_deref()
    }
}

pub struct DaemonPod {
    pub object: Arc<Object>,
    pub phase: PodPhase,
    pub is_deleting: bool,
    pub is_bound: bool,
    pub is_ready: bool,
    pub is_available: bool,
    pub is_updated: bool,
    pub created_ms: u64,
    pub failures_before: u32,
}

impl DaemonPod {
    pub fn name(&self) -> &str {
        &self.object.key.name
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Eligibility {
    /// There is no such node.
    #[default]
    Missing,
    /// The node's pods are left alone, because it is unknown whether it should run one.
    Undecodable,
    Known(Fit),
}

/// A node, or the name of one that pods are meant for.
#[derive(Default)]
pub struct DaemonNode {
    pub eligibility: Eligibility,
    /// Bound pods come first, then older ones. Finished pods that are being deleted are left out.
    pub pods: Vec<DaemonPod>,
}

/// How far the rolling update has come on a node. Pods that are being deleted do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Progress {
    NoPod,
    /// Several updated or several outdated pods, which `manage` must resolve first.
    Duplicates,
    Outdated {
        is_available: bool,
        should_run: bool,
    },
    /// An outdated pod and its successor.
    Both {
        is_old_available: bool,
        is_new_available: bool,
    },
    Updated {
        is_available: bool,
    },
}

impl DaemonNode {
    pub fn should_run(&self) -> bool {
        matches!(self.eligibility, Eligibility::Known(Fit { run: true, .. }))
    }

    /// The pods that are not being deleted.
    pub fn live_pods(&self) -> impl Iterator<Item = &DaemonPod> {
        self.pods.iter().filter(|pod| !pod.is_deleting)
    }

    /// Whether the node should get a pod now. With surge, the replacement does not wait for the old
    /// pod to terminate.
    pub fn lacks_pod(&self, surges: bool) -> bool {
        self.should_run() && (self.pods.is_empty() || surges && self.live_pods().next().is_none())
    }

    /// Whether `manage` may have to create or delete a pod on this node.
    fn needs_managing(&self, surges: bool) -> bool {
        let mut live = self.live_pods();
        match self.eligibility {
            Eligibility::Undecodable => false,
            Eligibility::Missing => live.any(|pod| !pod.is_bound),
            Eligibility::Known(fit) => match (live.next(), live.next()) {
                (None, _) => self.lacks_pod(surges),
                (Some(pod), None) => !fit.stay || pod.phase.is_terminal(),
                (Some(_), Some(_)) => true,
            },
        }
    }

    /// `None` if the node neither has nor should have a pod.
    fn progress(&self) -> Option<Progress> {
        if self.eligibility == Eligibility::Undecodable
            || self.pods.is_empty() && !self.should_run()
        {
            return None;
        }
        let (new, old): (Vec<_>, Vec<_>) = self.live_pods().partition(|pod| pod.is_updated);
        Some(match (&old[..], &new[..]) {
            ([], []) => Progress::NoPod,
            ([old], []) => {
                Progress::Outdated { is_available: old.is_available, should_run: self.should_run() }
            }
            ([old], [new]) => Progress::Both {
                is_old_available: old.is_available,
                is_new_available: new.is_available,
            },
            ([], [new]) => Progress::Updated { is_available: new.is_available },
            _ => Progress::Duplicates,
        })
    }
}

/// The counters of a DaemonSet's status. They count nodes, and consider the oldest pod of each.
#[derive(Default)]
pub struct Counts {
    pub desired: i32,
    pub scheduled: i32,
    pub misscheduled: i32,
    pub ready: i32,
    pub available: i32,
    pub updated: i32,
}

impl Counts {
    /// Adds a node if `step` is 1, and subtracts it if `step` is -1.
    fn count(&mut self, node: &DaemonNode, step: i32) {
        let Eligibility::Known(fit) = node.eligibility else {
            return;
        };
        self.desired += step * i32::from(fit.run);
        let Some(pod) = node.pods.first() else {
            return;
        };
        if !fit.run {
            self.misscheduled += step;
            return;
        }
        self.scheduled += step;
        self.ready += step * i32::from(pod.is_ready);
        self.available += step * i32::from(pod.is_available);
        self.updated += step * i32::from(pod.is_updated);
    }
}

/// A pod, and the node under which it is listed.
struct Listed {
    object: Arc<Object>,
    node: Option<Arc<str>>,
}

#[derive(Default)]
pub struct DaemonPods {
    pub rules: Rules,
    pods: BTreeMap<Arc<str>, Listed>,
    /// The values of the pods' `HASH_LABEL`.
    pub hashes: Multiset<String>,
    nodes: BTreeMap<Arc<str>, DaemonNode>,
    to_manage: BTreeSet<Arc<str>>,
    by_progress: BTreeMap<Progress, BTreeSet<Arc<str>>>,
    pub counts: Counts,
}

impl DaemonPods {
    /// The nodes on which a pod may have to be created or deleted, sorted by name.
    pub fn to_manage(&self) -> impl Iterator<Item = (&str, &DaemonNode)> {
        self.to_manage.iter().map(|name| (&**name, &self.nodes[name]))
    }

    /// The nodes in the matching stages of the update, sorted by name within each stage.
    pub fn nodes_at(
        &self,
        matches: impl Fn(Progress) -> bool,
    ) -> impl Iterator<Item = (&str, &DaemonNode)> {
        let stages = self.by_progress.iter().filter(move |(progress, _)| matches(**progress));
        stages.flat_map(|(_, names)| names).map(|name| (&**name, &self.nodes[name]))
    }

    /// The number of nodes in the matching stages of the update.
    pub fn n_nodes_at(&self, matches: impl Fn(Progress) -> bool) -> i32 {
        let stages = self.by_progress.iter().filter(|(progress, _)| matches(**progress));
        stages.map(|(_, names)| names.len() as i32).sum()
    }

    /// The pods that were created from the revision with this hash.
    pub fn with_hash(&self, hash: &str) -> impl Iterator<Item = &Object> {
        let pods = self.pods.values().map(|pod| &*pod.object);
        let matching = pods.filter(move |pod| pod.header.label(HASH_LABEL) == Some(hash));
        matching.take(self.hashes.count(hash))
    }

    /// Changes a node, and everything that is derived from it.
    fn change_node(&mut self, name: &Arc<str>, change: impl FnOnce(&mut DaemonNode)) {
        let mut node = self.nodes.remove(name).unwrap_or_default();
        self.counts.count(&node, -1);
        self.to_manage.remove(name);
        if let Some(progress) = node.progress() {
            self.by_progress.entry(progress).or_default().remove(name);
        }
        change(&mut node);
        self.counts.count(&node, 1);
        if node.needs_managing(self.rules.surges) {
            self.to_manage.insert(Arc::clone(name));
        }
        if let Some(progress) = node.progress() {
            self.by_progress.entry(progress).or_default().insert(Arc::clone(name));
        }
        if node.eligibility != Eligibility::Missing || !node.pods.is_empty() {
            self.nodes.insert(Arc::clone(name), node);
        }
    }
}

impl OwnerSummary for DaemonPods {}

impl Summary for DaemonPods {
    type Inputs = Rules;

    const READS_NODES: bool = true;

    fn new(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    fn insert(&mut self, view: &View<'_>, object: Arc<Object>) -> Result<Expiry, Error> {
        let decoded = typed::<PartialPod>(Arc::clone(&object))?;
        let readiness = Readiness::of(&decoded);
        let (is_available, expiry) =
            readiness.availability(self.rules.min_ready_seconds, view.now_ms);
        let pod = DaemonPod {
            object: Arc::clone(&object),
            phase: decoded.phase(),
            is_deleting: is_deleting(&decoded),
            is_bound: is_bound(&decoded),
            is_ready: readiness.since_ms.is_some(),
            is_available,
            is_updated: self.rules.is_updated(&object),
            created_ms: created_ms(&decoded.metadata),
            failures_before: failures_before(&decoded),
        };
        let is_gone = pod.is_deleting && pod.phase.is_terminal();
        let node = if is_gone { None } else { target(&decoded).map(Arc::from) };
        if let Some(name) = &node {
            self.change_node(name, |node| {
                node.pods.reserve_exact(1);
                node.pods.push(pod);
                node.pods.sort_by(|a, b| {
                    let by_age = (!a.is_bound, a.created_ms).cmp(&(!b.is_bound, b.created_ms));
                    by_age.then_with(|| a.name().cmp(b.name()))
                });
            });
        }
        if let Some(hash) = object.header.label(HASH_LABEL) {
            self.hashes.insert(hash.to_owned());
        }
        self.pods.insert(Arc::clone(&object.key.name), Listed { object, node });
        Ok(expiry)
    }

    fn remove(&mut self, name: &str) {
        let Some(Listed { object, node }) = self.pods.remove(name) else {
            return;
        };
        if let Some(hash) = object.header.label(HASH_LABEL) {
            self.hashes.remove(hash);
        }
        if let Some(node) = node {
            self.change_node(&node, |node| node.pods.retain(|pod| pod.name() != name));
        }
    }

    fn set_node(&mut self, view: &View<'_>, name: &Arc<str>) {
        let eligibility = match view.get::<Node>("", name) {
            Ok(Some(node)) => Eligibility::Known(fit(&self.rules.scheduling_pod, &node)),
            Ok(None) => Eligibility::Missing,
            Err(error) => {
                (view.on_decode_error)(&error);
                Eligibility::Undecodable
            }
        };
        self.change_node(name, |node| node.eligibility = eligibility);
    }
}
