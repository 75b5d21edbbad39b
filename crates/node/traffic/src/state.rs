//! What a traffic process serves, and the updates by which the agent changes it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kontiki_settings::ClusterSettings;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::service::{Catalog, LocalPods, Service};
use crate::{DnsConfig, NodeState, PoolAddresses};

/// Namespace and name.
pub type Name = (String, String);
/// The JSON of the objects of one kind.
pub(crate) type Objects = BTreeMap<Name, Bytes>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    /// The single [`DnsConfig`].
    Dns,
    /// The cluster's settings as the agent has received them, unless all have their defaults.
    Settings,
    Service,
    /// The routes of an Ingress or a Gateway's route, as the agent has received them.
    Routes,
    /// A certificate with its key, as the agent has received it.
    Certificate,
    /// The single [`PoolAddresses`], if any address is in use.
    Addresses,
    /// The single [`LocalPods`], if there are any pods.
    Pods,
    /// The single [`NodeState`].
    Node,
    /// A kind of a later version.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub kind: Kind,
    pub name: Name,
    /// Empty for a removal.
    pub json: Bytes,
}

impl Change {
    pub fn removal(kind: Kind, name: Name) -> Self {
        Self { kind, name, json: Bytes::new() }
    }

    pub fn dns(config: &DnsConfig) -> Self {
        Self { kind: Kind::Dns, name: Name::default(), json: encode(config) }
    }

    pub fn addresses(wanted: &PoolAddresses) -> Self {
        let json = if wanted.addresses.is_empty() { Bytes::new() } else { encode(wanted) };
        Self { kind: Kind::Addresses, name: Name::default(), json }
    }

    pub fn pods(pods: &LocalPods) -> Self {
        let json = if pods.is_empty() { Bytes::new() } else { encode(pods) };
        Self { kind: Kind::Pods, name: Name::default(), json }
    }

    pub fn node(node: &NodeState) -> Self {
        Self { kind: Kind::Node, name: Name::default(), json: encode(node) }
    }

    pub fn service(service: &Service) -> Self {
        let name = (service.namespace.clone(), service.name.clone());
        Self { kind: Kind::Service, name, json: encode(service) }
    }
}

/// Changes that take effect together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Update {
    /// All objects that are not listed are removed.
    pub is_complete: bool,
    pub changes: Vec<Change>,
}

/// What an update has really changed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changed {
    pub kinds: BTreeSet<Kind>,
    pub services: BTreeSet<Name>,
}

/// A clone is cheap. It keeps its objects, but shares the Services.
#[derive(Clone, Default)]
pub struct State {
    /// All kinds but Services.
    objects: BTreeMap<Kind, Arc<Objects>>,
    pub(crate) catalog: Arc<RwLock<Catalog>>,
    /// Whether a complete update has been applied.
    pub(crate) is_complete: bool,
}

impl State {
    pub fn apply(&mut self, Update { is_complete, mut changes }: Update) -> Changed {
        if is_complete {
            let unlisted = self.removals_except(&changes);
            changes.extend(unlisted);
            self.is_complete = true;
        }
        let mut changed = Changed::default();
        for Change { kind, name, json } in changes {
            let has_changed = match kind {
                Kind::Service => self.set_service(&name, &json),
                Kind::Unknown => false,
                _ => self.set_object(kind, &name, json),
            };
            if has_changed {
                changed.kinds.insert(kind);
                changed.services.extend((kind == Kind::Service).then_some(name));
            }
        }
        if changed.kinds.contains(&Kind::Pods) {
            let pods = self.objects(Kind::Pods).values().next().and_then(|json| decode(json));
            self.catalog.write().pods = pods.unwrap_or_default();
        }
        changed
    }

    fn removals_except(&self, kept: &[Change]) -> Vec<Change> {
        let kept: BTreeSet<(Kind, &Name)> = kept.iter().map(|it| (it.kind, &it.name)).collect();
        let catalog = self.catalog.read();
        let services =
            catalog.all().map(|it| (Kind::Service, (it.namespace.clone(), it.name.clone())));
        self.object_changes()
            .map(|it| (it.kind, it.name))
            .chain(services)
            .filter(|(kind, name)| !kept.contains(&(*kind, name)))
            .map(|(kind, name)| Change::removal(kind, name))
            .collect()
    }

    fn set_service(&self, (namespace, name): &Name, json: &[u8]) -> bool {
        let service = if json.is_empty() { None } else { decode::<Service>(json) };
        match service {
            Some(service) => self.catalog.write().insert(service),
            None => self.catalog.write().remove(namespace, name),
        }
    }

    fn set_object(&mut self, kind: Kind, name: &Name, json: Bytes) -> bool {
        let objects = self.objects.entry(kind).or_default();
        let json = Some(json).filter(|it| !it.is_empty());
        if objects.get(name) == json.as_ref() {
            return false;
        }
        match json {
            Some(json) => Arc::make_mut(objects).insert(name.clone(), json),
            None => Arc::make_mut(objects).remove(name),
        };
        true
    }

    pub(crate) fn objects(&self, kind: Kind) -> Arc<Objects> {
        self.objects.get(&kind).cloned().unwrap_or_default()
    }

    pub(crate) fn dns(&self) -> Option<DnsConfig> {
        decode(self.objects.get(&Kind::Dns)?.values().next()?)
    }

    pub(crate) fn addresses(&self) -> PoolAddresses {
        let json = self.objects.get(&Kind::Addresses).and_then(|it| it.values().next());
        json.and_then(|it| decode(it)).unwrap_or_default()
    }

    pub(crate) fn node(&self) -> NodeState {
        let json = self.objects.get(&Kind::Node).and_then(|it| it.values().next());
        json.and_then(|it| decode(it)).unwrap_or_default()
    }

    pub(crate) fn settings(&self) -> ClusterSettings {
        parse_settings(self.objects.get(&Kind::Settings).and_then(|it| it.values().next()))
    }

    /// The changes of a complete update that leads to this state.
    pub(crate) fn to_changes(&self) -> impl Iterator<Item = Change> {
        // The lock is not held while the Services are encoded.
        let services: Vec<Arc<Service>> = self.catalog.read().all().cloned().collect();
        self.object_changes().chain(services.into_iter().map(|it| Change::service(&it)))
    }

    fn object_changes(&self) -> impl Iterator<Item = Change> {
        self.objects.iter().flat_map(|(&kind, objects)| {
            let change = move |(name, json): (&Name, &Bytes)| Change {
                kind,
                name: name.clone(),
                json: json.clone(),
            };
            objects.iter().map(change)
        })
    }
}

/// Reads the settings that a replica has sent. Keys that are missing or invalid, and those that
/// nodes do not get, have their defaults.
pub fn parse_settings(json: Option<&Bytes>) -> ClusterSettings {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct NodeSettings {
        data: BTreeMap<String, String>,
    }
    let settings: NodeSettings = json.and_then(|it| decode(it)).unwrap_or_default();
    ClusterSettings::parse(&settings.data).0
}

pub(crate) fn decode<T: DeserializeOwned>(json: &[u8]) -> Option<T> {
    kontiki_base::json::from_slice(json)
        .inspect_err(|error| tracing::error!(%error, "ignoring an object that cannot be decoded"))
        .ok()
}

fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("all keys of maps are strings").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str) -> Change {
        Change::service(&Service::for_test(name, &["10.96.0.7"], &[], 8080))
    }

    fn routes(name: &str) -> Change {
        Change { kind: Kind::Routes, name: ("shop".into(), name.into()), json: "{}".into() }
    }

    #[test]
    fn complete_update_changes_only_what_differs() {
        let mut state = State::default();
        let complete = |changes: &[Change]| Update { is_complete: true, changes: changes.to_vec() };
        let all = [routes("a"), routes("b"), service("db"), service("web")];
        assert_eq!(state.apply(complete(&all)).services.len(), 2);
        assert_eq!(state.apply(complete(&all)), Changed::default());

        let fewer = [routes("b"), service("web")];
        let changed = state.apply(complete(&fewer));
        assert_eq!(changed.kinds, BTreeSet::from([Kind::Service, Kind::Routes]));
        assert_eq!(changed.services, BTreeSet::from([service("db").name]));
        assert_eq!(Vec::from_iter(state.to_changes()), fewer);
    }
}
