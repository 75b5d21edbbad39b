//! The Leases that kubelets would renew. They are computed from the heartbeats in memory, so a
//! renewal costs no write.
//!
//! A stored Lease of the same name, such as that of a real kubelet, takes precedence. A computed
//! Lease has no revision of its own. It carries the revision of the read or the watch's position,
//! from which a client can resume.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kontiki_apimachinery::time;
use kontiki_base::resources::{LEASES, NODES};
use kontiki_base::status::Status;
use kontiki_registry::render;
use kontiki_state::{Header, Key, Object, Revision, Snapshot};
use serde::Deserialize;
use serde_json::json;

use crate::authz::node::node_of;
use crate::request::selection::Selection;
use crate::request::{Context, ListOptions, Page, Target, WatchEvent};
use crate::server::ApiServer;
use crate::verbs::list::view::View;
use crate::verbs::watch::WatchStream;

const NAMESPACE: &str = "kube-node-lease";
/// The kubelet's default lease duration.
const LEASE_SECONDS: u32 = 40;
/// How often a watch looks for renewals: twice per heartbeat period.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Replicas exchange heartbeats as ages, so the time of the same heartbeat varies a little from one
/// read to the next.
const JITTER_MS: u64 = 500;

/// Whether a target can include the Leases of nodes.
pub fn includes_node_leases(target: &Target) -> bool {
    target.kind.resource() == LEASES && matches!(target.namespace.as_str(), "" | NAMESPACE)
}

#[derive(Default, Deserialize)]
struct PartialNode {
    metadata: PartialMetadata,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PartialMetadata {
    creation_timestamp: Option<String>,
}

/// The inputs of a computed Lease.
struct Lease {
    node: Arc<Object>,
    renewed_ms: Option<u64>,
}

/// Computed Leases by node name.
type Leases = BTreeMap<Arc<str>, Lease>;

impl Lease {
    fn render(&self, revision: Revision) -> Arc<Object> {
        let name = &*self.node.key.name;
        let uid = &self.node.header.uid;
        let mut spec = json!({"holderIdentity": name, "leaseDurationSeconds": LEASE_SECONDS});
        if let Some(renewed_ms) = self.renewed_ms {
            spec["renewTime"] = time::rfc3339_micro(renewed_ms).into();
        }
        let node: PartialNode = serde_json::from_slice(&self.node.bytes()).unwrap_or_default();
        let value = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {
                "name": name,
                "namespace": NAMESPACE,
                "uid": &**uid,
                "creationTimestamp": node.metadata.creation_timestamp,
                "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": name, "uid": &**uid}],
            },
            "spec": spec,
        });
        let header = Header { uid: Arc::clone(uid), ..Header::default() };
        let key = Key::new(LEASES, NAMESPACE, name);
        render(key, header, value, revision, self.node.created)
    }

    fn is_renewal_of(&self, before: &Self) -> bool {
        self.renewed_ms > before.renewed_ms.map(|before_ms| before_ms + JITTER_MS)
    }
}

fn is_stored(snapshot: &Snapshot, name: &str) -> bool {
    snapshot.find(LEASES, NAMESPACE, name).is_some()
}

impl ApiServer {
    fn lease_of(&self, node: Arc<Object>, of_leader: &HashMap<Arc<str>, u64>) -> Lease {
        let name = &*node.key.name;
        let renewed_ms = self.heartbeat_ms(name).max(of_leader.get(name).copied());
        Lease { node, renewed_ms }
    }

    /// The computed Leases: all, or the one with this name.
    async fn node_leases(&self, name: Option<&str>) -> Leases {
        let of_leader = self.options().liveness.heartbeats_of_leader().await;
        let snapshot = self.store().snapshot();
        let nodes: Vec<_> = match name {
            Some(name) => snapshot.find(NODES, "", name).into_iter().collect(),
            None => snapshot.list(NODES, None, None).collect(),
        };
        (nodes.into_iter())
            .filter(|node| !is_stored(&snapshot, &node.key.name))
            .map(|node| (Arc::clone(&node.key.name), self.lease_of(node, &of_leader)))
            .collect()
    }

    /// The computed Lease that a get names, if any. A node gets none: a kubelet only creates its
    /// Lease if it finds none.
    pub(crate) async fn node_lease(
        &self,
        context: &Context,
        target: &Target,
    ) -> Option<Arc<Object>> {
        if !includes_node_leases(target) || node_of(&context.user).is_some() {
            return None;
        }
        let (_, lease) = self.node_leases(Some(&target.name)).await.pop_first()?;
        Some(lease.render(self.store().revision()))
    }

    /// Adds the computed Leases to the last page of a list.
    pub(crate) async fn with_node_leases(
        &self,
        target: &Target,
        options: &ListOptions,
        mut page: Page,
    ) -> Result<Page, Status> {
        if !includes_node_leases(target) || !page.continue_.is_empty() {
            return Ok(page);
        }
        let selection = Selection::for_list(target, options)?;
        let name = selection.single(target).map(|(_, name)| name);
        let leases = self
            .node_leases(name.as_deref())
            .await
            .into_values()
            .map(|lease| lease.render(page.revision));
        let mut items: Vec<_> = page.items.iter_lazy().collect();
        items.extend(leases.filter(|lease| selection.matches(lease)));
        items.sort_by(|a, b| a.key.cmp(&b.key));
        page.items = items.into();
        Ok(page)
    }
}

/// The computed Leases of one watch.
pub(crate) struct LeaseWatch {
    server: ApiServer,
    selection: Selection,
    /// Set if the watch selects a single name.
    name: Option<String>,
    /// The Leases as the client has last seen them.
    seen: Leases,
    /// The client has received all stored events up to this revision.
    revision: Revision,
}

impl LeaseWatch {
    /// A watch that starts at `revision`. Unless it sends initial events, its client knows the
    /// Leases of that moment.
    pub(crate) fn new(
        server: &ApiServer,
        target: &Target,
        selection: Selection,
        revision: Revision,
        sends_initial: bool,
    ) -> Self {
        let name = selection.single(target).map(|(_, name)| name);
        let mut seen = Leases::new();
        if !sends_initial {
            let then = View::rewound(server.store(), NODES, revision);
            let then = then.unwrap_or_else(|| View::now(server.store(), NODES));
            for node in then.list(None, None) {
                if name.as_deref().is_none_or(|name| *name == *node.key.name) {
                    let key = Arc::clone(&node.key.name);
                    let renewed_ms = None;
                    seen.insert(key, Lease { node, renewed_ms });
                }
            }
        }
        Self { server: server.clone(), selection, name, seen, revision }
    }

    /// Adds the events of the computed Leases to those of the stored ones. `stored` must have
    /// bookmarks, which advance the revision; they are only passed on if the client
    /// `wants_bookmarks`.
    pub(crate) fn merge(mut self, mut stored: WatchStream, wants_bookmarks: bool) -> WatchStream {
        Box::pin(async_stream::stream! {
            loop {
                for event in self.changes().await {
                    yield Ok(event);
                }
                let pause = tokio::time::sleep(POLL_INTERVAL);
                let mut events = (&mut stored).take_until(Box::pin(pause));
                while let Some(event) = events.next().await {
                    let revision = match &event {
                        Ok(WatchEvent::Added(object) | WatchEvent::Modified(object) | WatchEvent::Deleted(object)) => object.revision,
                        Ok(WatchEvent::Bookmark { revision, .. }) => *revision,
                        Err(_) => 0,
                    };
                    self.revision = self.revision.max(revision);
                    if wants_bookmarks || !matches!(event, Ok(WatchEvent::Bookmark { .. })) {
                        yield event;
                    }
                }
                // There is no result if the stream of stored events ended before the pause did.
                if events.take_result().is_none() {
                    return;
                }
            }
        })
    }

    /// The events that bring the client up to date.
    async fn changes(&mut self) -> Vec<WatchEvent> {
        let current = self.server.node_leases(self.name.as_deref()).await;
        let snapshot = self.server.store().snapshot();
        let mut events = Vec::new();
        let mut emit = |event: fn(Arc<Object>) -> WatchEvent, lease: &Lease| {
            let object = lease.render(self.revision);
            if self.selection.matches(&object) {
                events.push(event(object));
            }
        };
        self.seen.retain(|name, before| {
            let is_same = |now: &Lease| now.node.header.uid == before.node.header.uid;
            let is_kept = current.get(name).is_some_and(is_same);
            // If a stored Lease has replaced the computed one, the client gets the stored Lease's
            // event instead of a deletion.
            if !is_kept && !is_stored(&snapshot, name) {
                emit(WatchEvent::Deleted, before);
            }
            is_kept
        });
        for (name, lease) in current {
            match self.seen.get(&name) {
                None => emit(WatchEvent::Added, &lease),
                Some(before) if lease.is_renewal_of(before) => emit(WatchEvent::Modified, &lease),
                Some(_) => continue,
            }
            self.seen.insert(name, lease);
        }
        events
    }
}
