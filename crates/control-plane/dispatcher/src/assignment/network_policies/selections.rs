//! The addresses of the pods that the peers of NetworkPolicies select, kept up to date pod by pod.
//!
//! Policies that have the same peer share one selection. A pod's labels and address come from its
//! header, so a pod is only decoded if an egress rule names one of its ports.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::pod::PodPhase;
use kontiki_apimachinery::pod::sidecars::long_running_ports;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::resources::{NAMESPACES, PODS};
use kontiki_queries::{SelectorIndex, select};
use kontiki_state::{Collection, Difference, Key, Object, Snapshot};

/// Identifies the selection of a query.
pub(super) type SelectionId = Arc<str>;
/// A pod's address, and the number of the query's named port. The number is 0 if the query has no
/// port.
pub(super) type Endpoint = (Ipv4Addr, u16);

/// The pods of one peer.
#[derive(Debug)]
pub(super) struct Query {
    pub(super) scope: Scope,
    pub(super) pods: LabelSelector,
    /// The protocol and name of a port. Pods without it are left out.
    pub(super) port: Option<(String, String)>,
}

/// The namespaces in which a query looks for pods.
#[derive(Debug)]
pub(super) enum Scope {
    Namespace(Arc<str>),
    Matching(LabelSelector),
    All,
}

struct Selection {
    query: Query,
    /// How many pods have each endpoint. A new pod may get an address before the termination of the
    /// address' previous pod is reported.
    endpoints: BTreeMap<Endpoint, usize>,
    /// The policies that use the selection.
    users: BTreeSet<Key>,
}

/// All selections, at the revision of the last `catch_up`.
#[derive(Default)]
pub(super) struct Selections {
    pods: Collection,
    namespaces: Collection,
    selections: BTreeMap<SelectionId, Selection>,
    /// The pod selectors. Those that are not limited to one namespace are filed under the empty
    /// name.
    index: SelectorIndex,
}

impl Scope {
    fn index_name(&self) -> Arc<str> {
        match self {
            Self::Namespace(name) => Arc::clone(name),
            Self::Matching(_) | Self::All => Arc::default(),
        }
    }

    /// Whether the scope has a namespace selector that does not match `namespace`.
    fn excludes(&self, namespace: Option<&Arc<Object>>) -> bool {
        match self {
            Self::Matching(selector) => {
                namespace.is_none_or(|it| !selector.matches(&it.header.labels))
            }
            Self::Namespace(_) | Self::All => false,
        }
    }
}

impl Selection {
    fn new(query: Query, snapshot: &Snapshot) -> Self {
        let pods: Vec<Arc<Object>> = match &query.scope {
            Scope::Namespace(name) => select(snapshot, PODS, name, &query.pods),
            Scope::Matching(_) => snapshot
                .list(NAMESPACES, None, None)
                .filter(|namespace| !query.scope.excludes(Some(namespace)))
                .flat_map(|namespace| select(snapshot, PODS, &namespace.key.name, &query.pods))
                .collect(),
            Scope::All => snapshot
                .list(PODS, None, None)
                .filter(|pod| query.pods.matches(&pod.header.labels))
                .collect(),
        };
        let mut selection = Self { query, endpoints: BTreeMap::new(), users: BTreeSet::new() };
        for pod in pods {
            selection.count(&pod, true);
        }
        selection
    }

    /// Adds or removes a selected pod. Returns whether it has an endpoint.
    fn count(&mut self, pod: &Object, is_added: bool) -> bool {
        let Some(endpoint) = self.endpoint(pod) else {
            return false;
        };
        let count = self.endpoints.entry(endpoint).or_default();
        if is_added {
            *count += 1;
        } else if *count > 1 {
            *count -= 1;
        } else {
            self.endpoints.remove(&endpoint);
        }
        true
    }

    fn endpoint(&self, pod: &Object) -> Option<Endpoint> {
        let address = address(pod)?;
        match &self.query.port {
            Some((protocol, name)) => Some((address, named_port(pod, protocol, name)?)),
            None => Some((address, 0)),
        }
    }
}

impl Selections {
    /// Follows the changes of pods and namespaces up to `snapshot`. Returns the policies that they
    /// may affect.
    pub(super) fn catch_up(&mut self, snapshot: &Snapshot) -> BTreeSet<Key> {
        let old_pods = std::mem::replace(&mut self.pods, snapshot.collection(PODS));
        let pods = self.pods.clone();
        let namespaces = snapshot.collection(NAMESPACES);
        let mut changed = BTreeSet::new();
        if !self.selections.is_empty() {
            // Pod changes are applied first, against the old namespaces. Then namespace changes are
            // applied, against the new pods.
            for difference in old_pods.diff(&pods) {
                self.change_pod(difference, &mut changed);
            }
            for difference in self.namespaces.clone().diff(&namespaces) {
                self.change_namespace(difference, snapshot, &mut changed);
            }
        }
        self.namespaces = namespaces;
        let changed = changed.iter().filter_map(|id| self.selections.get(id));
        changed.flat_map(|it| &it.users).cloned().collect()
    }

    fn change_pod(&mut self, pod: Difference<'_>, changed: &mut BTreeSet<SelectionId>) {
        // The ports of a pod cannot change.
        if let (Some(old), Some(new)) = (pod.old, pod.new)
            && old.created == new.created
            && old.header.labels == new.header.labels
            && address(old) == address(new)
        {
            return;
        }
        for (pod, is_added) in [(pod.old, false), (pod.new, true)] {
            let Some(pod) = pod.filter(|pod| address(pod).is_some()) else {
                continue;
            };
            let namespace = self.namespaces.find("", &pod.key.namespace);
            let mut ids = self.index.matching(&pod.key.namespace, &pod.header.labels);
            ids.extend(self.index.matching(&Arc::default(), &pod.header.labels));
            for id in ids {
                if let Some(selection) = self.selections.get_mut(&id)
                    && !selection.query.scope.excludes(namespace)
                    && selection.count(pod, is_added)
                {
                    changed.insert(id);
                }
            }
        }
    }

    fn change_namespace(
        &mut self,
        Difference { old, new }: Difference<'_>,
        snapshot: &Snapshot,
        changed: &mut BTreeSet<SelectionId>,
    ) {
        let Some(namespace) = old.or(new) else { return };
        for (id, selection) in &mut self.selections {
            let is_added = selection.query.scope.excludes(old);
            if is_added == selection.query.scope.excludes(new) {
                continue;
            }
            for pod in select(snapshot, PODS, &namespace.key.name, &selection.query.pods) {
                if selection.count(&pod, is_added) {
                    changed.insert(Arc::clone(id));
                }
            }
        }
    }

    /// Makes sure that a query's selection exists until `policy` releases it. `snapshot` must be
    /// that of the last `catch_up`.
    pub(super) fn acquire(
        &mut self,
        query: Query,
        policy: &Key,
        snapshot: &Snapshot,
    ) -> SelectionId {
        // Selectors do not implement `Ord`, and their usual text form is ambiguous if a value is
        // invalid.
        let id: SelectionId = format!("{query:?}").into();
        let selection = self.selections.entry(Arc::clone(&id)).or_insert_with(|| {
            self.index.insert(&query.scope.index_name(), &id, query.pods.clone());
            Selection::new(query, snapshot)
        });
        selection.users.insert(policy.clone());
        id
    }

    pub(super) fn release(&mut self, id: &SelectionId, policy: &Key) {
        let Some(selection) = self.selections.get_mut(id) else {
            return;
        };
        selection.users.remove(policy);
        if selection.users.is_empty() {
            self.index.remove(&selection.query.scope.index_name(), id);
            self.selections.remove(id);
        }
    }

    /// Appends the endpoints of a selection to `out`, in order.
    pub(super) fn read(&self, id: &SelectionId, out: &mut Vec<Endpoint>) {
        if let Some(selection) = self.selections.get(id) {
            out.extend(selection.endpoints.keys());
        }
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.selections.len()
    }
}

/// `None` if the pod has no address yet, uses the host's network or has terminated.
fn address(pod: &Object) -> Option<Ipv4Addr> {
    let header = &pod.header;
    let is_terminal = PodPhase::parse(header.field("status.phase")).is_terminal();
    if is_terminal || header.field("spec.hostNetwork") == Some("true") {
        return None;
    }
    header.field("status.podIP")?.parse().ok()
}

/// The protocol, name and number of a pod's named ports.
struct NamedPorts(Vec<(String, String, u16)>);

fn named_port(pod: &Object, protocol: &str, name: &str) -> Option<u16> {
    let Ok(ports) = pod.project(|object| {
        let pod: Pod = kontiki_base::json::from_slice(&object.json_without_managed_fields())
            .unwrap_or_else(|error| {
                tracing::warn!(pod = %object.key, %error, "skipping the ports of a malformed pod while resolving network policies");
                Pod::default()
            });
        let named = pod.spec.iter().flat_map(long_running_ports).filter_map(|port| {
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
            let number = u16::try_from(port.container_port).ok()?;
            Some((protocol, port.name.clone()?, number))
        });
        Ok::<_, Infallible>(NamedPorts(named.collect()))
    });
    let port = ports.0.iter().find(|it| it.0 == protocol && it.1 == name);
    port.map(|port| port.2)
}
