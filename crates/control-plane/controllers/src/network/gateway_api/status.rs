//! The status of GatewayClasses, Gateways and HTTPRoutes.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_apimachinery::json::lenient::items;
use kontiki_base::resources::{NAMESPACES, NODES, SECRETS, SERVICES};
use kontiki_queries::SnapshotResolver;
use kontiki_routes::gateway::{
    CLASSES, CONTROLLER, GATEWAYS, GRANTS, GROUP, Gateway, GatewayClass, HTTP_ROUTES, HttpRoute,
    ListenerState, ParentStatus, evaluate, listeners,
};
use serde_json::{Value, json};

use super::{Condition, conditions};
use crate::framework::nodes::changes_reachability;
use crate::framework::prelude::*;
use crate::network::ingress::addresses;

const RESOLVED_REFS: Condition<'_> =
    ("ResolvedRefs", true, "ResolvedRefs", "All references are resolved");

/// Accepts the GatewayClasses that name the built-in controller.
pub struct ClassStatus;

impl Controller for ClassStatus {
    fn name(&self) -> &'static str {
        "gateway-class-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![CLASSES => own_key]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(object) = view.snapshot.find(CLASSES, "", &key.name) else {
            return Ok(plan);
        };
        let class = typed::<GatewayClass>(Arc::clone(&object))?;
        if class.spec.controller_name == CONTROLLER {
            let accepted =
                ("Accepted", true, "Accepted", "The class is served by the nodes' proxies");
            let old = &object.value()["status"]["conditions"];
            let conditions = conditions(view, &class.metadata, old, &[accepted]);
            plan.edit_status(&object, |value| value["status"]["conditions"] = conditions);
        }
        Ok(plan)
    }
}

/// Reports the addresses of Gateways and the state of their listeners.
pub struct GatewayStatus;

impl Controller for GatewayStatus {
    fn name(&self) -> &'static str {
        "gateway-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            GATEWAYS => |view, _| view.keys(GATEWAYS),
            CLASSES => |view, _| view.keys(GATEWAYS),
            HTTP_ROUTES => |view, _| view.keys(GATEWAYS),
            GRANTS => |view, _| view.keys(GATEWAYS),
            NAMESPACES => |view, _| view.keys(GATEWAYS),
            NODES if changes_reachability => |view, _| view.keys(GATEWAYS),
            SECRETS => |view, _| view.keys(GATEWAYS),
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(object) = view.snapshot.find(GATEWAYS, &key.namespace, &key.name) else {
            return Ok(plan);
        };
        let resolver = SnapshotResolver(view.snapshot);
        let gateway = typed::<Gateway>(Arc::clone(&object))?;
        if !resolver.is_built_in_class(&gateway.spec.gateway_class_name) {
            return Ok(plan);
        }
        let old = object.value();
        let attached = attached(view, key);
        let states = listeners(&gateway, &resolver);
        let addresses = addresses(view);
        let listener_statuses = states.iter().map(|state| {
            let name = &state.spec.name;
            let old = items(&old["status"]["listeners"]).iter().find(|it| it["name"] == **name);
            let old = old.map_or(&Value::Null, |old| &old["conditions"]);
            let kind = json!({"group": GROUP, "kind": "HTTPRoute"});
            json!({
                "name": name,
                "attachedRoutes": attached.get(name).copied().unwrap_or_default(),
                "supportedKinds": if state.allows_http_routes { vec![kind] } else { Vec::new() },
                "conditions": listener_conditions(view, &gateway, state, old),
            })
        });
        let gateway_status = gateway_conditions(&states, !addresses.is_empty());
        let own = &old["status"]["conditions"];
        let addresses = addresses.iter().map(|ip| json!({"type": "IPAddress", "value": ip}));
        let status = json!({
            "addresses": addresses.collect::<Vec<_>>(),
            "conditions": conditions(view, &gateway.metadata, own, &gateway_status),
            "listeners": listener_statuses.collect::<Vec<_>>(),
        });
        plan.set_status(&object, &status);
        Ok(plan)
    }
}

/// The `Accepted` and `Programmed` conditions of a Gateway.
fn gateway_conditions(
    listeners: &[ListenerState<'_>],
    has_address: bool,
) -> [Condition<'static>; 2] {
    let num_refused = listeners.iter().filter(|it| !it.is_served()).count();
    let is_accepted = num_refused == 0 || num_refused < listeners.len();
    let (reason, message) = match num_refused {
        0 => ("Accepted", "The Gateway is accepted"),
        _ if is_accepted => ("ListenersNotValid", "Some listeners are invalid"),
        _ => ("ListenersNotValid", "All listeners are invalid"),
    };
    let programmed = match (has_address, is_accepted) {
        (false, _) => (false, "AddressNotAssigned", "No node's proxy is ready"),
        (true, true) => (true, "Programmed", "The Gateway is programmed"),
        (true, false) => (false, "Invalid", message),
    };
    [
        ("Accepted", is_accepted, reason, message),
        ("Programmed", programmed.0, programmed.1, programmed.2),
    ]
}

fn listener_conditions(
    view: &View<'_>,
    gateway: &Gateway,
    state: &ListenerState<'_>,
    old: &Value,
) -> Value {
    let accepted = match &state.rejection {
        None => ("Accepted", true, "Accepted", "The listener is accepted"),
        Some(failure) => ("Accepted", false, failure.reason, failure.message.as_str()),
    };
    let resolved = match &state.unresolved_refs {
        None => RESOLVED_REFS,
        Some(failure) => ("ResolvedRefs", false, failure.reason, failure.message.as_str()),
    };
    let programmed: Condition<'_> = if state.is_served() {
        ("Programmed", true, "Programmed", "The listener is ready")
    } else {
        ("Programmed", false, "Invalid", "See the other conditions")
    };
    let conflicted = ("Conflicted", false, "NoConflicts", "No conflicts");
    let all = [accepted, resolved, programmed, conflicted];
    conditions(view, &gateway.metadata, old, &all)
}

/// How many routes are attached to each listener of a Gateway.
fn attached(view: &View<'_>, gateway: &WorkKey) -> BTreeMap<String, usize> {
    let mut attached = BTreeMap::new();
    for object in view.snapshot.list(HTTP_ROUTES, None, None) {
        let Some(route) = view.try_decode::<HttpRoute>(object) else {
            continue;
        };
        let is_parent = |parent: &ParentStatus| {
            let namespace = parent.parent_ref.namespace.as_deref();
            parent.parent_ref.name == *gateway.name
                && namespace.unwrap_or(route.namespace()) == &*gateway.namespace
        };
        let parents = evaluate(&route, &SnapshotResolver(view.snapshot)).parents;
        for parent in parents.into_iter().filter(is_parent) {
            for listener in parent.accepted.unwrap_or_default() {
                *attached.entry(listener).or_default() += 1;
            }
        }
    }
    attached
}

/// Reports the state of an HTTPRoute for each of its parent Gateways.
pub struct RouteStatus;

impl Controller for RouteStatus {
    fn name(&self) -> &'static str {
        "http-route-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            HTTP_ROUTES => own_key,
            GATEWAYS => |view, _| view.keys(HTTP_ROUTES),
            CLASSES => |view, _| view.keys(HTTP_ROUTES),
            GRANTS => |view, _| view.keys(HTTP_ROUTES),
            NAMESPACES => |view, _| view.keys(HTTP_ROUTES),
            SERVICES => |view, _| view.keys(HTTP_ROUTES),
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(object) = view.snapshot.find(HTTP_ROUTES, &key.namespace, &key.name) else {
            return Ok(plan);
        };
        let route = typed::<HttpRoute>(Arc::clone(&object))?;
        let old = object.value();
        let old = items(&old["status"]["parents"]);
        let is_ours = |parent: &&Value| parent["controllerName"] == CONTROLLER;
        let parents = evaluate(&route, &SnapshotResolver(view.snapshot)).parents;
        let own = parents.iter().map(|parent| {
            let parent_ref = json!(parent.parent_ref);
            let previous = old.iter().filter(is_ours).find(|it| it["parentRef"] == parent_ref);
            let accepted = match &parent.accepted {
                Ok(_) => ("Accepted", true, "Accepted", "The route is accepted"),
                Err(failure) => ("Accepted", false, failure.reason, failure.message.as_str()),
            };
            let resolved = match &parent.unresolved_refs {
                None => RESOLVED_REFS,
                Some(failure) => ("ResolvedRefs", false, failure.reason, failure.message.as_str()),
            };
            let previous = previous.map_or(&Value::Null, |previous| &previous["conditions"]);
            json!({
                "parentRef": parent_ref,
                "controllerName": CONTROLLER,
                "conditions": conditions(view, &route.metadata, previous, &[accepted, resolved]),
            })
        });
        // Entries of other controllers are kept.
        let others = old.iter().filter(|parent| !is_ours(parent)).cloned();
        let all: Vec<Value> = others.chain(own).collect();
        if !(all.is_empty() && old.is_empty()) {
            plan.set_status(&object, &json!({"parents": all}));
        }
        Ok(plan)
    }
}
