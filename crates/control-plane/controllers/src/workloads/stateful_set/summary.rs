//! What the controller needs to know about a StatefulSet's pods. The ordinals are sorted by the
//! work that they need, so that a reconcile only visits those on which it acts.
//!
//! The summary does not depend on `spec.replicas`, so scaling reads no pod again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;
use std::sync::Arc;

use kontiki_apimachinery::pod::{HasPhase, PodPhase};

use super::claims::{ClaimRules, Membership};
use super::identity::{is_labelled, parse, revision_of};
use crate::framework::claimed_pods::OwnerSummary;
use crate::framework::multiset::Multiset;
use crate::framework::pods::{Readiness, is_deleting};
use crate::framework::prelude::*;
use crate::framework::ranges::Ranges;
use crate::framework::summary::{Expiry, Summary};

/// The parts of the StatefulSet that decide how its pods are judged.
#[derive(Clone, Default, PartialEq)]
pub struct Rules {
    pub claims: ClaimRules,
    /// The name of the revision of the current template.
    pub update_revision: String,
    pub min_ready_seconds: i32,
}

pub struct Member {
    pub object: Arc<Object>,
    pub ordinal: i32,
    pub phase: PodPhase,
    pub is_deleting: bool,
    /// Whether the pod is running and ready.
    is_ready: bool,
    /// Whether it has been so for `minReadySeconds`.
    pub is_available: bool,
    /// Whether the pod has the volumes of its claims.
    pub has_claims: bool,
    /// Whether the pod, its labels or its claims need a change if the pod should run.
    needs_repair: bool,
    /// Whether the owners of its claims need a change before the pod is scaled down.
    needs_handover: bool,
}

impl Member {
    pub fn name(&self) -> &str {
        &self.object.key.name
    }

    /// Whether the pod is not available or is being deleted.
    pub fn is_unavailable(&self) -> bool {
        self.is_deleting || !self.is_available
    }
}

#[derive(Default)]
pub struct Members {
    pub rules: Rules,
    /// The pods of each ordinal, sorted by name. There are only several if their names differ in
    /// leading zeros. The last one then fills the ordinal.
    by_ordinal: BTreeMap<i32, Vec<Member>>,
    pub present: Ranges,
    pub unavailable: Ranges,
    pub to_repair: BTreeSet<i32>,
    pub to_hand_over: BTreeSet<i32>,
    /// The ordinals whose pod has an old revision, is not being deleted, and is not available.
    pub outdated_broken: BTreeSet<i32>,
    /// Like `outdated_broken`, for available pods.
    pub outdated_serving: BTreeSet<i32>,
    pub n_pods: usize,
    pub n_ready: usize,
    pub n_available: usize,
    /// The revisions of all pods.
    pub revisions: Multiset<String>,
    /// The revisions of the pods that are not being deleted.
    pub live_revisions: Multiset<String>,
}

impl Members {
    /// The pod that fills an ordinal.
    pub fn at(&self, ordinal: i32) -> Option<&Member> {
        self.by_ordinal.get(&ordinal)?.last()
    }

    /// All pods within a range of ordinals, in ascending order.
    pub fn within(&self, range: impl RangeBounds<i32>) -> impl DoubleEndedIterator<Item = &Member> {
        self.by_ordinal.range(range).flat_map(|(_, pods)| pods)
    }

    /// Updates the sets of ordinals after a change of an ordinal's pods.
    fn classify(&mut self, ordinal: i32) {
        let pods = self.by_ordinal.get(&ordinal).map_or(&[][..], Vec::as_slice);
        let pod = pods.last();
        let is_unavailable = pod.is_some_and(Member::is_unavailable);
        let is_outdated = pod.is_some_and(|pod| {
            !pod.is_deleting && revision_of(&pod.object) != self.rules.update_revision
        });
        for (set, belongs) in
            [(&mut self.present, pod.is_some()), (&mut self.unavailable, is_unavailable)]
        {
            if belongs {
                set.insert(ordinal);
            } else {
                set.remove(ordinal);
            }
        }
        for (set, belongs) in [
            (&mut self.to_repair, pod.is_some_and(|pod| pod.needs_repair)),
            (&mut self.to_hand_over, pods.iter().any(|pod| pod.needs_handover)),
            (&mut self.outdated_broken, is_outdated && is_unavailable),
            (&mut self.outdated_serving, is_outdated && !is_unavailable),
        ] {
            if belongs {
                set.insert(ordinal);
            } else {
                set.remove(&ordinal);
            }
        }
        if pods.is_empty() {
            self.by_ordinal.remove(&ordinal);
        }
    }
}

impl OwnerSummary for Members {
    fn accepts_name(owner: &str, pod: &str) -> bool {
        parse(pod).is_some_and(|(parent, _)| parent == owner)
    }
}

impl Summary for Members {
    type Inputs = Rules;

    fn new(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    fn insert(&mut self, view: &View<'_>, object: Arc<Object>) -> Result<Expiry, Error> {
        let Some((_, ordinal)) = parse(&object.key.name) else {
            return Ok(None);
        };
        let pod = typed::<PartialPod>(Arc::clone(&object))?;
        let phase = pod.phase();
        let readiness = match phase {
            PodPhase::Running => Readiness::of(&pod),
            _ => Readiness { since_ms: None },
        };
        let (is_available, expiry) =
            readiness.availability(self.rules.min_ready_seconds, view.now_ms);
        let claims = &self.rules.claims;
        // An undecodable claim counts as wrong. The reconcile then visits the pod, and fails.
        let has_wrong_owners = |membership: Membership| {
            !claims.owner_changes(view, &object, ordinal, membership).is_ok_and(|it| it.is_empty())
        };
        let has_claims = claims.are_mounted(&pod, ordinal);
        let needs_repair = if phase.is_terminal() {
            !is_deleting(&pod)
        } else {
            !has_claims
                || !is_labelled(&object, ordinal)
                || has_wrong_owners(Membership::Wanted)
                || phase == PodPhase::Pending && !claims.all_exist(view, ordinal)
        };
        let member = Member {
            object: Arc::clone(&object),
            ordinal,
            phase,
            is_deleting: is_deleting(&pod),
            is_ready: readiness.since_ms.is_some(),
            is_available,
            has_claims,
            needs_repair,
            needs_handover: has_wrong_owners(Membership::Condemned),
        };

        self.n_pods += 1;
        self.n_ready += usize::from(member.is_ready);
        self.n_available += usize::from(member.is_available);
        self.revisions.insert(revision_of(&object).to_owned());
        if !member.is_deleting {
            self.live_revisions.insert(revision_of(&object).to_owned());
        }
        let pods = self.by_ordinal.entry(ordinal).or_default();
        pods.reserve_exact(1);
        pods.push(member);
        pods.sort_by(|a, b| a.name().cmp(b.name()));
        self.classify(ordinal);
        Ok(expiry)
    }

    fn remove(&mut self, name: &str) {
        let pods = parse(name).and_then(|(_, ordinal)| self.by_ordinal.get_mut(&ordinal));
        let Some(member) = pods.and_then(|pods| pods.extract_if(.., |it| it.name() == name).next())
        else {
            return;
        };
        self.n_pods -= 1;
        self.n_ready -= usize::from(member.is_ready);
        self.n_available -= usize::from(member.is_available);
        self.revisions.remove(revision_of(&member.object));
        if !member.is_deleting {
            self.live_revisions.remove(revision_of(&member.object));
        }
        self.classify(member.ordinal);
    }
}
