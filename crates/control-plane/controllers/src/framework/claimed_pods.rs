//! The summary of an owner's pods after adoption and release, by the rules of `ownership`.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use k8s_openapi::Resource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_state::{Key, Object};

use crate::framework::ownership::{adopt, is_orphan, release};
use crate::framework::plan::{Plan, to_value};
use crate::framework::pods::controller_ref;
use crate::framework::summary::{Expiry, Group, Summarized, Summary};
use crate::framework::view::{OwnerId, Stored};
use crate::{Error, View};

/// A summary of pods that belong to an owner.
pub trait OwnerSummary: Summary {
    /// Whether the owner accepts a pod of this name. Other pods are released and never adopted.
    fn accepts_name(_owner: &str, _pod: &str) -> bool {
        true
    }
}

#[derive(Clone, PartialEq)]
pub struct Owner {
    key: Key,
    kind: &'static str,
    uid: Arc<str>,
    selector: LabelSelector,
    is_deleting: bool,
}

/// Sorts the pods of a group, and passes the owner's pods on to `S`, to which it dereferences.
pub struct Claimed<S> {
    owner: Owner,
    to_adopt: BTreeMap<Arc<str>, Arc<Object>>,
    to_release: BTreeMap<Arc<str>, Arc<Object>>,
    summary: S,
}

pub type ClaimedPods<S> = Arc<Summarized<Claimed<S>>>;

/// The summary of an owner's pods. Adds adoptions and releases to the plan, and requeues the key
/// for the summary's next expiry.
pub fn claim_pods<O: Resource, S: OwnerSummary>(
    view: &View<'_>,
    owner: &Stored<O>,
    selector: &meta::LabelSelector,
    inputs: S::Inputs,
    plan: &mut Plan,
) -> Result<ClaimedPods<S>, Error> {
    let selector = LabelSelector::from_object(selector).map_err(|error| {
        Error::Invalid(format!("{} {} has an invalid selector: {error}", O::KIND, owner.name()))
    })?;
    let group = Group::claimed_by(&owner.object, selector.clone());
    let identity = Owner {
        key: owner.object.key.clone(),
        kind: O::KIND,
        uid: Arc::clone(&owner.object.header.uid),
        selector,
        is_deleting: owner.object.header.deleting,
    };
    let pods = view.summary::<Claimed<S>>(group, (identity, inputs));
    pods.check()?;
    for pod in pods.to_release.values() {
        release(pod, owner.uid(), plan);
    }
    for pod in pods.to_adopt.values() {
        adopt(pod, &to_value(&controller_ref(owner)), plan);
    }
    pods.requeue_at_expiry(plan);
    Ok(pods)
}

impl<S> Deref for Claimed<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.summary
    }
}

impl<S: OwnerSummary> Summary for Claimed<S> {
    type Inputs = (Owner, S::Inputs);

    const READS_NODES: bool = S::READS_NODES;

    fn new((owner, inputs): Self::Inputs) -> Self {
        Self {
            owner,
            to_adopt: BTreeMap::new(),
            to_release: BTreeMap::new(),
            summary: S::new(inputs),
        }
    }

    fn insert(&mut self, view: &View<'_>, pod: Arc<Object>) -> Result<Expiry, Error> {
        let Owner { key, kind, uid, selector, is_deleting } = &self.owner;
        let name = Arc::clone(&pod.key.name);
        let is_wanted = selector.matches(&pod.header.labels) && S::accepts_name(&key.name, &name);
        if pod.header.owners.contains(uid) {
            let id = OwnerId { namespace: &key.namespace, kind, name: &key.name, uid };
            if !id.controls(&pod)? {
                return Ok(None);
            }
            if is_wanted {
                return self.summary.insert(view, pod);
            }
            if !is_deleting {
                self.to_release.insert(name, pod);
            }
        } else if is_wanted && !is_deleting && !pod.header.deleting && is_orphan(&pod) {
            let expiry = self.summary.insert(view, Arc::clone(&pod))?;
            self.to_adopt.insert(name, pod);
            return Ok(expiry);
        }
        Ok(None)
    }

    fn remove(&mut self, name: &str) {
        self.to_adopt.remove(name);
        self.to_release.remove(name);
        self.summary.remove(name);
    }

    fn set_node(&mut self, view: &View<'_>, name: &Arc<str>) {
        self.summary.set_node(view, name);
    }

    fn finish(&mut self, view: &View<'_>) {
        self.summary.finish(view);
    }
}
