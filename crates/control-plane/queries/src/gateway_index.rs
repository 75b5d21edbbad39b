//! Evaluates all Gateway API objects, and keeps the result up to date from one snapshot of the
//! store to the next.
//!
//! The result depends only on the latest snapshot, but it is computed incrementally. A route is
//! only evaluated again if an object that it has read has changed. All Gateways are evaluated again
//! together, and so are all policies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kontiki_base::multimap::MultiMap;
use kontiki_base::resources::{NAMESPACES, ResourceId, SERVICES};
use kontiki_routes::gateway::{
    self, Context, EvaluatedRoute, GRANTS, GRPC_ROUTES, Gateways, HTTP_ROUTES, LISTENER_SETS,
    ListenerSet, ObjectName, ParentKey, ParentKind, Policies, Route, RouteKind, TCP_ROUTES,
    TLS_ROUTES, UDP_ROUTES,
};
use kontiki_state::{Collection, Difference, Key, Object, Revision, Snapshot};

use crate::cluster_settings_key;
use crate::gateway_resolver::{GatewayResolver, grants_key};
use crate::inputs::Inputs;

/// Routes, and the resources that they read besides their parents, policies and the settings.
const ROUTE_INPUTS: [&ResourceId; 8] =
    [HTTP_ROUTES, GRPC_ROUTES, TLS_ROUTES, TCP_ROUTES, UDP_ROUTES, SERVICES, NAMESPACES, GRANTS];

#[derive(Default)]
pub struct GatewayIndex {
    revision: Option<Revision>,
    gateways: Evaluation<Gateways>,
    policies: Evaluation<Policies>,
    routes: BTreeMap<Key, IndexedRoute>,
    /// The routes that have read each object.
    readers: MultiMap<Key, Key>,
    /// The objects of `ROUTE_INPUTS` that the routes were evaluated with.
    seen: [Collection; ROUTE_INPUTS.len()],
    settings_revision: Option<Revision>,
}

/// A result with its inputs, which are `None` until it is first computed.
#[derive(Default)]
struct Evaluation<T> {
    result: T,
    inputs: Option<Inputs>,
}

/// A stored route that could be decoded.
pub struct IndexedRoute {
    pub object: Arc<Object>,
    pub kind: RouteKind,
    pub evaluated: EvaluatedRoute,
    inputs: BTreeSet<Key>,
}

/// Evaluates the Gateways and ListenerSets once, for a caller that needs no routes.
pub fn evaluate_gateways(snapshot: &Snapshot) -> Gateways {
    GatewayResolver::new(snapshot).gateways(None)
}

/// The key under which a Gateway or a ListenerSet is stored.
pub fn parent_object_key(parent: &ParentKey) -> Key {
    object_key(parent.kind.resource(), &parent.name)
}

fn object_key(resource: &ResourceId, name: &ObjectName) -> Key {
    Key::new(resource, name.namespace.as_str(), name.name.as_str())
}

impl<T> Evaluation<T> {
    /// Computes the result again if its inputs have changed, and then returns the previous one.
    fn update(
        &mut self,
        snapshot: &Snapshot,
        evaluate: impl FnOnce(&GatewayResolver<'_>) -> T,
    ) -> Option<T> {
        if self.inputs.as_mut().is_some_and(|inputs| !inputs.have_changed(snapshot)) {
            return None;
        }
        let resolver = GatewayResolver::new(snapshot);
        let previous = std::mem::replace(&mut self.result, evaluate(&resolver));
        self.inputs = Some(resolver.into_inputs());
        Some(previous)
    }

    fn reads(&self, key: &Key) -> bool {
        self.inputs.as_ref().is_some_and(|inputs| inputs.contains(key))
    }
}

impl GatewayIndex {
    /// Catches up with a snapshot of the same store. Returns whether anything that nodes receive
    /// about Gateways, ListenerSets or routes may have changed.
    pub fn update(&mut self, snapshot: &Snapshot) -> bool {
        if self.revision.replace(snapshot.revision()) == Some(snapshot.revision()) {
            return false;
        }
        let mut changed = self.update_gateways(snapshot);
        let mut has_changed = !changed.is_empty();
        if let Some(previous) = self.policies.update(snapshot, |resolver| resolver.policies()) {
            let services = previous.changed_services(&self.policies.result);
            changed.extend(services.map(|name| object_key(SERVICES, name)));
        }
        changed.extend(self.changed_route_inputs(snapshot));
        let mut outdated = BTreeSet::new();
        for key in changed {
            outdated.extend(self.reader_keys(&key).cloned());
            if RouteKind::from_resource(&key.resource).is_some() {
                outdated.insert(key);
            }
        }
        for key in outdated {
            has_changed |= self.update_route(snapshot, key);
        }
        has_changed
    }

    /// Returns the keys of the Gateways and ListenerSets whose evaluation has changed. Most changes
    /// of their statuses do not change it.
    fn update_gateways(&mut self, snapshot: &Snapshot) -> Vec<Key> {
        let Some(previous) = self.gateways.update(snapshot, |resolver| resolver.gateways(None))
        else {
            return Vec::new();
        };
        let current = &self.gateways.result;
        previous
            .parents()
            .chain(current.parents())
            .filter(|parent| previous.get(&parent.key) != current.get(&parent.key))
            .map(|parent| parent_object_key(&parent.key))
            .collect()
    }

    fn changed_route_inputs(&mut self, snapshot: &Snapshot) -> Vec<Key> {
        let mut changed = Vec::new();
        for (resource, seen) in ROUTE_INPUTS.into_iter().zip(&mut self.seen) {
            let current = snapshot.collection(resource);
            let objects = seen.diff(&current).filter_map(|Difference { old, new }| new.or(old));
            changed.extend(objects.map(|object| object.key.clone()));
            *seen = current;
        }
        let settings = cluster_settings_key();
        let revision = snapshot.get(&settings).map(|object| object.revision);
        if std::mem::replace(&mut self.settings_revision, revision) != revision {
            changed.push(settings);
        }
        changed
    }

    /// Evaluates a route again, or forgets it. Returns whether its rules have changed.
    fn update_route(&mut self, snapshot: &Snapshot, key: Key) -> bool {
        let old = self.routes.remove(&key);
        for input in old.iter().flat_map(|old| &old.inputs) {
            self.readers.remove(input, &key);
        }
        let new = snapshot.get(&key).and_then(|object| self.evaluate_route(snapshot, object));
        let [old_routes, new_routes] =
            [&old, &new].map(|route| route.as_ref().map(|it| &it.evaluated.routes));
        let has_changed = old_routes != new_routes;
        if let Some(new) = new {
            for input in &new.inputs {
                self.readers.insert(input.clone(), key.clone());
            }
            self.routes.insert(key, new);
        }
        has_changed
    }

    fn evaluate_route(&self, snapshot: &Snapshot, object: Arc<Object>) -> Option<IndexedRoute> {
        let kind = RouteKind::from_resource(&object.key.resource)?;
        let route = object.typed::<Route>().ok()?;
        let resolver = GatewayResolver::new(snapshot);
        let context =
            Context { gateways: self.gateways(), policies: self.policies(), resolver: &resolver };
        let evaluated = gateway::evaluate(kind, &route, context);
        let mut inputs: BTreeSet<Key> = resolver.into_inputs().into_keys().collect();
        for parent in route.spec.parent_refs.iter().filter_map(|it| it.key(&object.key.namespace)) {
            inputs.insert(parent_object_key(&parent));
            inputs.extend(gateway_of_set(snapshot, &parent));
        }
        Some(IndexedRoute { object, kind, evaluated, inputs })
    }

    pub fn gateways(&self) -> &Gateways {
        &self.gateways.result
    }

    pub fn policies(&self) -> &Policies {
        &self.policies.result
    }

    pub fn route(&self, key: &Key) -> Option<&IndexedRoute> {
        self.routes.get(key)
    }

    pub fn routes(&self) -> impl Iterator<Item = &IndexedRoute> {
        self.routes.values()
    }

    /// The routes that depend on an object: a parent, a backend, a Namespace or a ReferenceGrant.
    pub fn readers(&self, key: &Key) -> impl Iterator<Item = &IndexedRoute> {
        self.reader_keys(key).filter_map(|route| self.routes.get(route))
    }

    fn reader_keys(&self, key: &Key) -> impl Iterator<Item = &Key> {
        if key.resource == GRANTS {
            self.readers.get(&grants_key(&key.namespace))
        } else {
            self.readers.get(key)
        }
    }

    /// Whether the evaluation of any object depends on this one.
    pub fn is_input(&self, key: &Key) -> bool {
        self.gateways.reads(key)
            || self.policies.reads(key)
            || self.reader_keys(key).next().is_some()
    }
}

/// The key of the Gateway that a ListenerSet names.
fn gateway_of_set(snapshot: &Snapshot, parent: &ParentKey) -> Option<Key> {
    if parent.kind != ParentKind::ListenerSet {
        return None;
    }
    let set = snapshot.find(LISTENER_SETS, &parent.name.namespace, &parent.name.name)?;
    let name = set.typed::<ListenerSet>().ok()?.gateway()?;
    Some(parent_object_key(&ParentKey { kind: ParentKind::Gateway, name }))
}
