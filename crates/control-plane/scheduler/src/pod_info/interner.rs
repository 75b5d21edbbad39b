//! Builds `PodInfo`s that share their labels and constraints. Of the pods with one digest, only the
//! first is decoded.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::Hash;
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::{Pod, Volume};
use kontiki_apimachinery::volumes::pod_claim_names;

use crate::pod_info::PodInfo;
use crate::pod_info::constraints::{PodConstraints, have_same_constraints, uses_pod_labels};
use crate::pod_info::label_group::LabelGroup;
use crate::pod_info::source::{PodHeader, PodSource};

/// Maximum number of remembered digests. At this limit all are forgotten, and one pod of each is
/// decoded again.
const MAX_DIGESTS: usize = 1 << 16;
/// A pool drops its unused values once it has grown to twice its used size plus this many.
const GC_THRESHOLD: usize = 1024;
/// The number of recent groups that a pod is compared with before its labels are hashed. The pods
/// of one owner arrive together, and form one group for each zone.
pub const RECENT_GROUPS: usize = 4;

/// One shared copy of each distinct value.
#[derive(Debug)]
struct Pool<T> {
    values: HashSet<Arc<T>>,
    /// The number of values after the last collection.
    n_used: usize,
}

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Self { values: HashSet::new(), n_used: 0 }
    }
}

impl<T: Eq + Hash> Pool<T> {
    fn intern(&mut self, value: T) -> Arc<T> {
        if let Some(found) = self.values.get(&value) {
            return Arc::clone(found);
        }
        if self.values.len() >= 2 * self.n_used + GC_THRESHOLD {
            self.values.retain(|it| Arc::strong_count(it) > 1);
            self.n_used = self.values.len();
        }
        let value = Arc::new(value);
        self.values.insert(Arc::clone(&value));
        value
    }
}

#[derive(Debug, Default)]
pub struct PodInterner {
    groups: Pool<LabelGroup>,
    /// The latest groups of stored pods, newest first.
    recent_groups: VecDeque<Arc<LabelGroup>>,
    constraints: Pool<PodConstraints>,
    by_digest: HashMap<Box<str>, Arc<PodConstraints>>,
    /// Like `by_digest`, for constraints that use the values of the pod's own labels.
    by_digest_and_group: HashMap<(Box<str>, Arc<LabelGroup>), Arc<PodConstraints>>,
    /// The last decoded pod. Pods with the same template often arrive one after another, and need
    /// to be parsed only once.
    last: Option<(Arc<Pod>, Arc<PodConstraints>)>,
}

impl PodInterner {
    /// The info of a pod that only exists in decoded form.
    pub fn intern_decoded(&mut self, pod: &Arc<Pod>) -> Arc<PodInfo> {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        Arc::new(PodInfo {
            uid: pod.metadata.uid.as_deref().unwrap_or_default().into(),
            group: self.groups.intern(LabelGroup::of(pod)),
            constraints: self.parse(pod),
            claims: pod_claim_names(pod).into(),
            disks: disks(pod),
            is_bound: node.is_some_and(|node| !node.is_empty()),
            is_terminating: pod.metadata.deletion_timestamp.is_some(),
            has_digest: false,
            start_ms: OnceLock::new(),
            source: Box::new(Arc::clone(pod)),
        })
    }

    /// The info of a stored pod. `None` if the pod has to be decoded, and that fails.
    pub fn intern(
        &mut self,
        header: &PodHeader<'_>,
        source: Box<dyn PodSource>,
    ) -> Option<Arc<PodInfo>> {
        let group = self.group(header);
        let known = header.digest.and_then(|digest| self.find(digest, &group));
        let (constraints, claims, disks) = match known {
            Some(constraints) => (constraints, Box::default(), Box::default()),
            None => {
                let pod = source.decode()?;
                let constraints = self.parse(&pod);
                if let Some(digest) = header.digest {
                    let group = uses_pod_labels(&pod).then(|| Arc::clone(&group));
                    self.remember(digest, group, Arc::clone(&constraints));
                }
                (constraints, pod_claim_names(&pod).into(), disks(&pod))
            }
        };
        Some(Arc::new(PodInfo {
            uid: Arc::clone(header.uid),
            group,
            constraints,
            claims,
            disks,
            is_bound: !header.node.is_empty(),
            is_terminating: header.is_terminating,
            has_digest: header.digest.is_some(),
            start_ms: OnceLock::new(),
            source,
        }))
    }

    fn group(&mut self, header: &PodHeader<'_>) -> Arc<LabelGroup> {
        let is_same = |group: &&Arc<LabelGroup>| {
            group.namespace == *header.namespace && *group.labels == *header.labels
        };
        if let Some(group) = self.recent_groups.iter().find(is_same) {
            return Arc::clone(group);
        }
        let group = self.groups.intern(LabelGroup {
            namespace: Arc::clone(header.namespace),
            labels: header.labels.into(),
        });
        self.recent_groups.truncate(RECENT_GROUPS - 1);
        self.recent_groups.push_front(Arc::clone(&group));
        group
    }

    fn find(&self, digest: &str, group: &Arc<LabelGroup>) -> Option<Arc<PodConstraints>> {
        let by_group = || self.by_digest_and_group.get(&(digest.into(), Arc::clone(group)));
        self.by_digest.get(digest).or_else(by_group).cloned()
    }

    fn remember(
        &mut self,
        digest: &str,
        group: Option<Arc<LabelGroup>>,
        constraints: Arc<PodConstraints>,
    ) {
        if self.by_digest.len() + self.by_digest_and_group.len() >= MAX_DIGESTS {
            self.by_digest.clear();
            self.by_digest_and_group.clear();
        }
        match group {
            Some(group) => self.by_digest_and_group.insert((digest.into(), group), constraints),
            None => self.by_digest.insert(digest.into(), constraints),
        };
    }

    fn parse(&mut self, pod: &Arc<Pod>) -> Arc<PodConstraints> {
        let constraints = match self.last.take() {
            Some((last, constraints)) if have_same_constraints(&last, pod) => constraints,
            _ => self.constraints.intern(PodConstraints::new(pod)),
        };
        self.last = Some((Arc::clone(pod), Arc::clone(&constraints)));
        constraints
    }
}

fn disks(pod: &Pod) -> Box<[Volume]> {
    let is_disk = |volume: &&Volume| {
        volume.gce_persistent_disk.is_some()
            || volume.aws_elastic_block_store.is_some()
            || volume.iscsi.is_some()
            || volume.rbd.is_some()
    };
    pod.spec.iter().flat_map(|spec| &spec.volumes).flatten().filter(is_disk).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_drops_unused_values_and_keeps_used_ones() {
        let mut pool = Pool::default();
        let kept = pool.intern(0);
        for value in 1..10 * GC_THRESHOLD {
            pool.intern(value);
        }
        assert!(pool.values.len() <= GC_THRESHOLD + 2);
        assert!(Arc::ptr_eq(&kept, &pool.intern(0)));
    }

    #[test]
    fn digests_are_limited() {
        let mut interner = PodInterner::default();
        let constraints = interner.parse(&Arc::default());
        for digest in 0..=MAX_DIGESTS {
            interner.remember(&digest.to_string(), None, Arc::clone(&constraints));
        }
        assert_eq!(interner.by_digest.len(), 1);
    }
}
