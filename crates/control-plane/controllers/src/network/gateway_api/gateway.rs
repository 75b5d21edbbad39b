//! The status of Gateways and ListenerSets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_base::resources::{
    CONFIG_MAPS, CONFIGURATIONS, ENDPOINTS, INGRESS_CLASSES, INGRESSES, NAMESPACES, NODES, SECRETS,
    SERVICES,
};
use kontiki_queries::{GatewayIndex, cluster_settings, is_pool_addresses, parent_object_key};
use kontiki_routes::gateway::{
    BACKEND_TLS_POLICIES, CLASSES, GATEWAYS, GRANTS, GROUP, GRPC_ROUTES, GatewayAddresses,
    HTTP_ROUTES, LISTENER_SETS, ListenerSet, ListenerState, ObjectName, Parent, ParentKey,
    ParentKind, TCP_ROUTES, TLS_ROUTES, UDP_ROUTES,
};
use kontiki_routes::{ListenerProtocol, PortProtocol};
use serde_json::{Value, json};

use super::conditions::{Condition, ConditionWriter, resolved_refs, unless};
use super::{is_disabled, singleton_if_in_use, singleton_if_input};
use crate::framework::nodes::changes_reachability;
use crate::framework::prelude::*;
use crate::network::ingress::{MAX_ADDRESSES, shared_addresses};
use crate::network::status_owner::{other_status_manager, status_managers};

/// Reports the addresses of Gateways, and the state of their and their ListenerSets' listeners. It
/// has a single work key, because Gateways that share addresses compete for ports.
pub struct GatewayStatus;

impl Controller for GatewayStatus {
    fn name(&self) -> &'static str {
        "gateway-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            GATEWAYS => singleton_key,
            LISTENER_SETS => singleton_key,
            CLASSES => singleton_if_in_use,
            HTTP_ROUTES => singleton_if_in_use,
            GRPC_ROUTES => singleton_if_in_use,
            TLS_ROUTES => singleton_if_in_use,
            TCP_ROUTES => singleton_if_in_use,
            UDP_ROUTES => singleton_if_in_use,
            BACKEND_TLS_POLICIES => singleton_if_in_use,
            NODES if changes_reachability => singleton_if_in_use,
            GRANTS => singleton_if_input,
            NAMESPACES => singleton_if_input,
            SECRETS => singleton_if_input,
            CONFIG_MAPS => singleton_if_input_or_pool,
            SERVICES => singleton_if_input,
            INGRESSES => singleton_if_input,
            INGRESS_CLASSES => singleton_if_input,
            ENDPOINTS => singleton_if_api,
            CONFIGURATIONS => singleton_if_in_use,
        ]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let index = view.gateway_api();
        if is_disabled(view) {
            clear_addresses(&mut plan, view, &index, self.field_manager());
            return Ok(plan);
        }
        let statuses = Statuses::new(view, &index);
        for parent in index.gateways().parents() {
            if let Some(object) = view.snapshot.get(&parent_object_key(&parent.key)) {
                plan.edit_status(&object, |value| statuses.write(parent, value));
            }
        }
        detach_orphans(&mut plan, view, self.field_manager());
        Ok(plan)
    }
}

fn singleton_if_input_or_pool(view: &View<'_>, config_map: &Object) -> Vec<WorkKey> {
    if is_pool_addresses(&config_map.key) {
        singleton_if_in_use(view, config_map)
    } else {
        singleton_if_input(view, config_map)
    }
}

/// The endpoints of `default/kubernetes` have the API's ports.
fn singleton_if_api(view: &View<'_>, endpoints: &Object) -> Vec<WorkKey> {
    let is_api = (&*endpoints.key.namespace, &*endpoints.key.name) == ("default", "kubernetes");
    if is_api { singleton_if_in_use(view, endpoints) } else { Vec::new() }
}

/// Removes the addresses that Kontiki has written into the statuses of Gateways.
fn clear_addresses(plan: &mut Plan, view: &View<'_>, index: &GatewayIndex, manager: &str) {
    for parent in index.gateways().parents().filter(|it| it.key.kind == ParentKind::Gateway) {
        if let Some(object) = view.snapshot.get(&parent_object_key(&parent.key))
            && other_status_manager(&object, manager, &["addresses"]).is_none()
        {
            plan.edit_status(&object, |value| {
                if let Some(status) = value.get_mut("status").and_then(Value::as_object_mut) {
                    status.remove("addresses");
                }
            });
        }
    }
}

/// Withdraws the statuses that Kontiki has given to ListenerSets whose Gateway is gone.
fn detach_orphans(plan: &mut Plan, view: &View<'_>, manager: &str) {
    for object in view.snapshot.list(LISTENER_SETS, None, None) {
        let gateway = object.typed::<ListenerSet>().ok().and_then(|set| set.gateway());
        let exists = |it: ObjectName| view.snapshot.find(GATEWAYS, &it.namespace, &it.name);
        if gateway.and_then(exists).is_some() || status_managers(&object, &[]) != [manager] {
            continue;
        }
        plan.edit_status(&object, |value| {
            let detached = ["Accepted", "Programmed"]
                .map(|kind| (kind, false, "ParentNotAccepted", "The Gateway does not exist"));
            let conditions =
                ConditionWriter::new(view, value).merge(&value["status"]["conditions"], &detached);
            value["status"] = json!({"conditions": conditions});
        });
    }
}

/// What the statuses of all Gateways and ListenerSets are built from.
struct Statuses<'a> {
    view: &'a View<'a>,
    shared_addresses: Vec<String>,
    /// The number of routes by parent and listener.
    attached_routes: BTreeMap<(&'a ParentKey, &'a str), usize>,
    /// The number of accepted ListenerSets by Gateway.
    attached_sets: BTreeMap<&'a ObjectName, usize>,
}

impl<'a> Statuses<'a> {
    fn new(view: &'a View<'a>, index: &'a GatewayIndex) -> Self {
        let mut attached_routes = BTreeMap::new();
        let mut attached_sets = BTreeMap::new();
        for route in index.routes() {
            // Two references of a route may select the same listener.
            let mut listeners = BTreeSet::new();
            for status in &route.evaluated.parents {
                let names = status.accepted.iter().flatten();
                listeners.extend(names.map(|name| (&status.parent, name.as_str())));
            }
            for listener in listeners {
                *attached_routes.entry(listener).or_insert(0) += 1;
            }
        }
        for parent in index.gateways().parents() {
            if parent.key.kind == ParentKind::ListenerSet && parent.is_accepted() {
                *attached_sets.entry(&parent.gateway).or_insert(0) += 1;
            }
        }
        let shared_addresses = shared_addresses(view, index.gateways());
        Self { view, shared_addresses, attached_routes, attached_sets }
    }

    /// Updates the status in a Gateway's or a ListenerSet's `value`.
    fn write(&self, parent: &'a Parent, value: &mut Value) {
        let writer = ConditionWriter::new(self.view, value);
        let old = &value["status"];
        let listeners: Vec<Value> = parent
            .listeners
            .iter()
            .map(|listener| self.listener_status(parent, listener, writer, &old["listeners"]))
            .collect();
        let mut status = json!({"listeners": listeners});
        let conditions = match parent.key.kind {
            ParentKind::ListenerSet => self.readiness(parent, parent.is_accepted()).to_vec(),
            ParentKind::Gateway => {
                let n_sets = self.attached_sets.get(&parent.gateway).copied().unwrap_or(0);
                status["attachedListenerSets"] = n_sets.into();
                status["addresses"] = self.addresses(parent, &old["addresses"]);
                let mut all = self.readiness(parent, parent.is_accepted() || n_sets > 0).to_vec();
                all.push(gateway_refs(parent));
                all.extend(parent.has_insecure_fallback.then_some(INSECURE_FALLBACK));
                all
            }
        };
        status["conditions"] = writer.merge(&old["conditions"], &conditions);
        value["status"] = status;
    }

    /// The addresses for a Gateway's status. While the Gateway waits for more addresses, it keeps
    /// the addresses that it has from the pool, because the status is the allocator's record of
    /// them.
    fn addresses(&self, gateway: &Parent, old: &Value) -> Value {
        let pool = &cluster_settings(self.view.snapshot).address_pool;
        let addresses: Vec<String> = match &gateway.addresses {
            GatewayAddresses::Own(own) => own.iter().map(IpAddr::to_string).collect(),
            GatewayAddresses::Shared => self.shared_addresses.clone(),
            GatewayAddresses::NotAssigned(_) => items(old)
                .iter()
                .filter_map(|entry| text(&entry["value"]).parse::<IpAddr>().ok())
                .filter(|address| pool.contains(*address))
                .map(|address| address.to_string())
                .collect(),
            GatewayAddresses::NotUsable(_) | GatewayAddresses::Unsupported(_) => Vec::new(),
        };
        let entries = addresses.iter().map(|ip| json!({"type": "IPAddress", "value": ip}));
        entries.take(MAX_ADDRESSES).collect()
    }

    /// The conditions `Accepted` and `Programmed`.
    fn readiness(&self, parent: &'a Parent, is_accepted: bool) -> [Condition<'a>; 2] {
        let (reason, message) = match &parent.rejection {
            Some(rejection) => (rejection.reason, rejection.message.as_str()),
            None if parent.listeners.iter().all(ListenerState::is_valid) => {
                ("Accepted", "All listeners are valid")
            }
            None if parent.is_accepted() => ("ListenersNotValid", "Some listeners are invalid"),
            None => ("ListenersNotValid", "All listeners are invalid"),
        };
        let is_set = parent.key.kind == ParentKind::ListenerSet;
        let failure = match &parent.addresses {
            _ if !is_accepted && is_set => Some((reason, message)),
            _ if !is_accepted => Some(("Invalid", message)),
            GatewayAddresses::NotUsable(cause) | GatewayAddresses::Unsupported(cause) => {
                Some(("AddressNotUsable", cause.as_str()))
            }
            GatewayAddresses::NotAssigned(cause) => Some(("AddressNotAssigned", cause.as_str())),
            GatewayAddresses::Shared if self.shared_addresses.is_empty() => {
                Some(("AddressNotAssigned", "No node's proxy is ready"))
            }
            GatewayAddresses::Shared | GatewayAddresses::Own(_) => None,
        };
        let programmed = match failure {
            None => ("Programmed", true, "Programmed", "The nodes' proxies serve the listeners"),
            Some((_, cause)) if is_accepted && is_set => ("Programmed", false, "Pending", cause),
            Some((reason, cause)) => ("Programmed", false, reason, cause),
        };
        [("Accepted", is_accepted, reason, message), programmed]
    }

    /// `old` is the stored list of all listeners' statuses.
    fn listener_status(
        &self,
        parent: &'a Parent,
        listener: &'a ListenerState,
        writer: ConditionWriter,
        old: &Value,
    ) -> Value {
        let name = listener.spec.name.as_str();
        let old = items(old).iter().find(|it| it["name"] == name).unwrap_or(&Value::Null);
        let kinds: Vec<Value> = listener
            .kinds
            .iter()
            .map(|kind| json!({"group": GROUP, "kind": kind.name()}))
            .collect();
        let n_routes = self.attached_routes.get(&(&parent.key, name)).copied().unwrap_or(0);
        let conditions = writer.merge(&old["conditions"], &listener_conditions(parent, listener));
        json!({
            "name": name,
            "attachedRoutes": n_routes,
            "supportedKinds": kinds,
            "conditions": conditions,
        })
    }
}

const INSECURE_FALLBACK: Condition<'static> = (
    "InsecureFrontendValidationMode",
    true,
    "ConfigurationChanged",
    "Clients without a valid certificate are admitted",
);

/// The condition `ResolvedRefs` of a Gateway.
fn gateway_refs(gateway: &Parent) -> Condition<'_> {
    match &gateway.client_certificate {
        Some(Err(invalid)) => resolved_refs(Some(invalid)),
        _ if gateway.listeners.iter().any(|listener| listener.unresolved_refs.is_some()) => {
            ("ResolvedRefs", false, "ListenersNotResolved", "A listener has an invalid reference")
        }
        _ => resolved_refs(None),
    }
}

fn listener_conditions<'a>(parent: &Parent, listener: &'a ListenerState) -> Vec<Condition<'a>> {
    let programmed = match &listener.conflict {
        Some(conflict) => ("Programmed", false, conflict.reason, conflict.message.as_str()),
        None if !listener.is_valid() => {
            ("Programmed", false, "Invalid", "See the other conditions")
        }
        None if listener.active.is_none() => {
            ("Programmed", false, "Pending", "The Gateway is not served")
        }
        None => ("Programmed", true, "Programmed", "The listener is ready"),
    };
    let conflicted = match &listener.conflict {
        Some(conflict) => ("Conflicted", true, conflict.reason, conflict.message.as_str()),
        None => ("Conflicted", false, "NoConflicts", "No conflicts"),
    };
    let mut conditions = vec![
        unless("Accepted", listener.refusal(), "The listener is accepted"),
        resolved_refs(listener.unresolved_refs.as_ref()),
        programmed,
        conflicted,
    ];
    if parent.listeners.iter().any(|other| overlaps_in_tls(listener, other)) {
        let message = "Clients may reuse a connection to another listener, and then get status 421";
        conditions.push(("OverlappingTLSConfig", true, "OverlappingHostnames", message));
    }
    conditions
}

/// Whether two accepted listeners share a port for TLS, and a hostname matches both.
fn overlaps_in_tls(one: &ListenerState, two: &ListenerState) -> bool {
    let speaks_tls = |it: &ListenerState| {
        it.refusal().is_none()
            && it.protocol.map(ListenerProtocol::port_protocol) == Some(PortProtocol::Tls)
    };
    one.spec.name != two.spec.name
        && one.spec.port == two.spec.port
        && speaks_tls(one)
        && speaks_tls(two)
        && one.host().intersects(&two.host())
}
