//! Indexes that outlive a view, because rebuilding them for each change would take as long as a
//! scan.
//!
//! Before an index answers, it catches up with the view's snapshot. So the answer depends only on
//! that snapshot, and controllers remain pure functions.

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ReplicationController, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_queries::{GatewayIndex, HostIndex, IngressIndex, SelectorIndex};
use kontiki_state::{Collection, Difference, Object, Revision, Snapshot};
use serde::de::DeserializeOwned;

use crate::WorkKey;
use crate::framework::summary::Tracker;
use crate::framework::view::{View, resource_of};
use crate::network::ingress::ProxyAddresses;
use crate::node::lifecycle::Zones;
use crate::storage::csi::AttachmentIndex;

/// The indexes that views share. The code that creates views owns one instance.
#[derive(Default)]
pub struct Indexes {
    /// The label selectors of each kind.
    selectors: RefCell<BTreeMap<&'static str, Selectors>>,
    pub(crate) proxy_addresses: RefCell<ProxyAddresses>,
    gateway_api: RefCell<GatewayIndex>,
    ingresses: RefCell<IngressIndex>,
    pub(crate) hosts: RefCell<HostIndex>,
    pub(crate) zones: RefCell<Zones>,
    pub(crate) attachments: RefCell<AttachmentIndex>,
    pub(crate) summaries: RefCell<Tracker>,
}

impl Indexes {
    /// Releases the old versions of pods that the summaries would hold until their next use.
    pub fn catch_up(&self, snapshot: &Snapshot) {
        self.summaries.borrow_mut().catch_up(snapshot);
    }
}

/// The selectors of one kind, as of a revision.
#[derive(Default)]
struct Selectors {
    revision: Option<Revision>,
    seen: Collection,
    index: SelectorIndex,
}

impl Selectors {
    fn catch_up<T: Selects>(&mut self, view: &View<'_>) {
        let revision = Some(view.snapshot.revision());
        if std::mem::replace(&mut self.revision, revision) == revision {
            return;
        }
        let current = view.snapshot.collection(&resource_of::<T>());
        for Difference { old, new } in self.seen.diff(&current) {
            if let Some(old) = old {
                self.index.remove(&old.key.namespace, &old.key.name);
            }
            if let Some(new) = new
                && let Some(decoded) = view.try_decode::<T>(Arc::clone(new))
                && let Some(selector) = decoded.selector()
            {
                self.index.insert(&new.key.namespace, &new.key.name, selector);
            }
        }
        self.seen = current;
    }
}

/// A kind whose objects select others in their namespace by labels.
pub trait Selects: Resource + DeserializeOwned + Send + Sync + 'static {
    /// `None` if the object selects nothing.
    fn selector(&self) -> Option<LabelSelector>;
}

impl View<'_> {
    /// The evaluation of all Gateway API objects. Drop the result before you call this again.
    pub(crate) fn gateway_api(&self) -> Ref<'_, GatewayIndex> {
        self.indexes.gateway_api.borrow_mut().update(self.snapshot);
        self.indexes.gateway_api.borrow()
    }

    /// The keys of the Ingresses that name a Secret or a Service.
    pub(crate) fn ingresses_naming(&self, object: &Object) -> Vec<WorkKey> {
        let mut index = self.indexes.ingresses.borrow_mut();
        index.update(self.snapshot);
        let users = index.users(&object.key);
        users.map(|key| WorkKey::new(Arc::clone(&key.namespace), Arc::clone(&key.name))).collect()
    }

    /// The keys of the objects of kind `T` that select `object`. Undecodable ones select nothing.
    pub(crate) fn selecting<T: Selects>(&self, object: &Object) -> Vec<WorkKey> {
        let mut by_kind = self.indexes.selectors.borrow_mut();
        let selectors = by_kind.entry(T::KIND).or_default();
        selectors.catch_up::<T>(self);
        let index = &selectors.index;
        let namespace = &object.key.namespace;
        let names = index.matching(namespace, &object.header.labels).into_iter();
        names.map(|name| WorkKey::new(Arc::clone(namespace), name)).collect()
    }
}

impl Selects for Service {
    fn selector(&self) -> Option<LabelSelector> {
        let labels = self.spec.as_ref()?.selector.as_ref()?;
        (!labels.is_empty()).then(|| LabelSelector::from_map(labels))
    }
}

impl Selects for ReplicationController {
    fn selector(&self) -> Option<LabelSelector> {
        self.spec.as_ref()?.selector.as_ref().map(LabelSelector::from_map)
    }
}

impl Selects for PodDisruptionBudget {
    fn selector(&self) -> Option<LabelSelector> {
        LabelSelector::from_object(self.spec.as_ref()?.selector.as_ref()?).ok()
    }
}

impl Selects for Job {
    fn selector(&self) -> Option<LabelSelector> {
        LabelSelector::from_object(self.spec.as_ref()?.selector.as_ref()?).ok()
    }
}

/// Implements the trait for kinds whose `spec.selector` is required.
macro_rules! selects_by_spec {
    ($($kind:ty),*) => {$(
        impl Selects for $kind {
            fn selector(&self) -> Option<LabelSelector> {
                LabelSelector::from_object(&self.spec.selector).ok()
            }
        }
    )*};
}
selects_by_spec!(DaemonSet, Deployment, ReplicaSet, StatefulSet);

#[cfg(test)]
mod tests {
    use kontiki_base::resources::{NAMESPACES, ResourceId, SERVICES};
    use kontiki_state::{Header, Key};
    use serde_json::json;

    use super::*;
    use crate::Plan;
    use crate::framework::testing::{TestStore, with_view};

    #[test]
    fn answer_only_depends_on_the_snapshot() {
        let store = TestStore::default();
        let apply = |write: &dyn Fn(&mut Plan)| {
            let mut plan = Plan::default();
            write(&mut plan);
            store.apply(plan);
            store.snapshot()
        };
        let namespace = json!({"metadata": {"name": "default"}});
        let empty = apply(&|plan| plan.create_value(NAMESPACES, namespace.clone()));
        let service = json!({"metadata": {"name": "web", "namespace": "default"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
        let created = apply(&|plan| plan.create_value(SERVICES, service.clone()));
        let stored = created.find(SERVICES, "default", "web").unwrap();
        let changed = apply(&|plan| {
            plan.edit(&stored, |it| it["spec"]["selector"]["app"] = json!("db"));
        });

        let header = Header { labels: [("app".into(), "web".into())].into(), ..Header::default() };
        let key = Key::new(ResourceId::new("pods"), "default", "web-1");
        let pod = Object::new(key, 1, 1, header, "{}".into());
        let indexes = Indexes::default();
        let num_selecting = |snapshot: &Snapshot| {
            with_view(snapshot, |view| {
                let indexes = &indexes;
                View { indexes, ..*view }.selecting::<Service>(&pod).len()
            })
        };
        let snapshots = [&empty, &created, &changed, &created, &created, &empty];
        assert_eq!(snapshots.map(num_selecting), [0, 1, 0, 1, 1, 0]);
    }
}
