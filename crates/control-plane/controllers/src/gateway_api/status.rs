//! The status of GatewayClasses, Gateways and HTTPRoutes.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_routes::gateway::{
    CLASSES, CONTROLLER, GATEWAYS, GRANTS, GROUP, Gateway, GatewayClass, HTTP_ROUTES, HttpRoute,
    ListenerState, Parent, evaluate, listeners,
};
use kontiki_state::{Object, Snapshot};
use serde_json::{Value, json};

use super::{Around, Condition, conditions};
use crate::ingress::addresses;
use crate::plan::Plan;
use crate::view::{View, typed};
use crate::{Controller, Error, Watch, WorkKey, itself};

/// Says which classes are served.
pub struct ClassStatus;

impl Controller for ClassStatus {
    fn name(&self) -> &'static str {
        "gateway-class-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[Watch {
            resource: CLASSES,
            map: itself,
        }]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let Some(object) = view.snapshot.find(CLASSES, "", &key.name) else {
            return Ok(plan);
        };
        let class = typed::<GatewayClass>(Arc::clone(&object))?;
        if class.spec.controller_name == CONTROLLER {
            let accepted = (
                "Accepted",
                true,
                "Accepted",
                "the nodes' proxies serve this class",
            );
            let old = &object.value()["status"]["conditions"];
            let conditions = conditions(view, &class.metadata, old, &[accepted]);
            plan.edit_status(&object, |value| value["status"]["conditions"] = conditions);
        }
        Ok(plan)
    }
}

/// Says of Gateways where they are served, and how their listeners stand.
pub struct GatewayStatus;

impl Controller for GatewayStatus {
    fn name(&self) -> &'static str {
        "gateway-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        const fn all(resource: &'static str) -> Watch {
            Watch {
                resource,
                map: |view, _| keys(view.snapshot, GATEWAYS),
            }
        }
        const {
            &[
                all(GATEWAYS),
                all(CLASSES),
                all(HTTP_ROUTES),
                all(GRANTS),
                all("namespaces"),
                all("nodes"),
                all("secrets"),
            ]
        }
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let Some(object) = view.snapshot.find(GATEWAYS, &key.namespace, &key.name) else {
            return Ok(plan);
        };
        let around = Around(view.snapshot);
        let gateway = typed::<Gateway>(Arc::clone(&object))?;
        if !around.is_ours(&gateway.spec.gateway_class_name) {
            return Ok(plan);
        }
        let old = object.value();
        let attached = attached(view, key);
        let states = listeners(&gateway, &around);
        let addresses = addresses(view);
        let of_listeners = states.iter().map(|state| {
            let name = &state.spec.name;
            let listeners = old["status"]["listeners"].as_array();
            let old = listeners.and_then(|all| all.iter().find(|it| it["name"] == **name));
            let old = old.map_or(&Value::Null, |old| &old["conditions"]);
            let kind = json!({"group": GROUP, "kind": "HTTPRoute"});
            json!({
                "name": name,
                "attachedRoutes": attached.get(name).copied().unwrap_or_default(),
                "supportedKinds": if state.takes_http_routes { vec![kind] } else { Vec::new() },
                "conditions": listener_conditions(view, &gateway, state, old),
            })
        });
        let of_gateway = gateway_conditions(&states, !addresses.is_empty());
        let own = &old["status"]["conditions"];
        let addresses = addresses
            .iter()
            .map(|ip| json!({"type": "IPAddress", "value": ip}));
        let status = json!({
            "addresses": addresses.collect::<Vec<_>>(),
            "conditions": conditions(view, &gateway.metadata, own, &of_gateway),
            "listeners": of_listeners.collect::<Vec<_>>(),
        });
        plan.set_status(&object, &status);
        Ok(plan)
    }
}

/// Whether a Gateway is accepted and programmed, given its listeners and whether any node takes requests.
fn gateway_conditions(
    listeners: &[ListenerState<'_>],
    has_address: bool,
) -> [Condition<'static>; 2] {
    let n_refused = listeners.iter().filter(|it| !it.is_served()).count();
    let is_accepted = n_refused == 0 || n_refused < listeners.len();
    let (reason, message) = match n_refused {
        0 => ("Accepted", "it is served"),
        _ if is_accepted => ("ListenersNotValid", "some listeners are not served"),
        _ => ("ListenersNotValid", "no listener is served"),
    };
    let programmed = match (has_address, is_accepted) {
        (false, _) => (false, "AddressNotAssigned", "no node takes requests yet"),
        (true, true) => (true, "Programmed", "the nodes take requests"),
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
    let accepted = match &state.refused {
        None => ("Accepted", true, "Accepted", "it is served"),
        Some(why) => ("Accepted", false, why.reason, why.message.as_str()),
    };
    let resolved = match &state.unresolved {
        None => (
            "ResolvedRefs",
            true,
            "ResolvedRefs",
            "all that it names is there",
        ),
        Some(why) => ("ResolvedRefs", false, why.reason, why.message.as_str()),
    };
    let programmed: Condition<'_> = if state.is_served() {
        (
            "Programmed",
            true,
            "Programmed",
            "the nodes take its requests",
        )
    } else {
        ("Programmed", false, "Invalid", "see the other conditions")
    };
    let conflicted = (
        "Conflicted",
        false,
        "NoConflicts",
        "no other listener is in its way",
    );
    let all = [accepted, resolved, programmed, conflicted];
    conditions(view, &gateway.metadata, old, &all)
}

/// How many routes are attached to each listener of a Gateway.
fn attached(view: &View<'_>, gateway: &WorkKey) -> BTreeMap<String, usize> {
    let mut attached = BTreeMap::new();
    for object in view.snapshot.list(HTTP_ROUTES, None, None) {
        let Some(route) = view.read::<HttpRoute>(object) else {
            continue;
        };
        let is_parent = |parent: &Parent| {
            let namespace = parent.parent_ref.namespace.as_deref();
            parent.parent_ref.name == *gateway.name
                && namespace.unwrap_or(route.namespace()) == &*gateway.namespace
        };
        let parents = evaluate(&route, &Around(view.snapshot)).parents;
        for parent in parents.into_iter().filter(is_parent) {
            for listener in parent.accepted.unwrap_or_default() {
                *attached.entry(listener).or_default() += 1;
            }
        }
    }
    attached
}

/// Says of HTTPRoutes how they stand with each Gateway.
pub struct RouteStatus;

impl Controller for RouteStatus {
    fn name(&self) -> &'static str {
        "http-route-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        const fn all(resource: &'static str) -> Watch {
            Watch {
                resource,
                map: |view, _| keys(view.snapshot, HTTP_ROUTES),
            }
        }
        const {
            &[
                Watch {
                    resource: HTTP_ROUTES,
                    map: itself,
                },
                all(GATEWAYS),
                all(CLASSES),
                all(GRANTS),
                all("namespaces"),
                all("services"),
            ]
        }
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let Some(object) = view.snapshot.find(HTTP_ROUTES, &key.namespace, &key.name) else {
            return Ok(plan);
        };
        let route = typed::<HttpRoute>(Arc::clone(&object))?;
        let old = object.value();
        let old = old["status"]["parents"]
            .as_array()
            .map_or(&[][..], Vec::as_slice);
        let is_ours = |parent: &&Value| parent["controllerName"] == CONTROLLER;
        let parents = evaluate(&route, &Around(view.snapshot)).parents;
        let own = parents.iter().map(|parent| {
            let parent_ref = json!(parent.parent_ref);
            let known = old
                .iter()
                .filter(is_ours)
                .find(|it| it["parentRef"] == parent_ref);
            let accepted = match &parent.accepted {
                Ok(_) => ("Accepted", true, "Accepted", "its requests are served"),
                Err(why) => ("Accepted", false, why.reason, why.message.as_str()),
            };
            let resolved = match &parent.unresolved {
                None => (
                    "ResolvedRefs",
                    true,
                    "ResolvedRefs",
                    "all that it names is there",
                ),
                Some(why) => ("ResolvedRefs", false, why.reason, why.message.as_str()),
            };
            let known = known.map_or(&Value::Null, |known| &known["conditions"]);
            json!({
                "parentRef": parent_ref,
                "controllerName": CONTROLLER,
                "conditions": conditions(view, &route.metadata, known, &[accepted, resolved]),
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

fn keys(snapshot: &Snapshot, resource: &str) -> Vec<WorkKey> {
    let objects = snapshot.list(resource, None, None);
    objects
        .map(|object: Arc<Object>| WorkKey::of(&object))
        .collect()
}
