//! HTTPRoutes: the listeners to which they attach, and their translation into rules.

use std::sync::Arc;

use super::duration::milliseconds;
use super::listener::{ListenerState, listeners};
use super::types::{
    BackendRef, Condition, Gateway, HttpRoute, HttpRouteMatch, HttpRouteRule, ParentRef,
};
use super::{Why, World, may_name};
use crate::{Backend, Filter, Host, Listener, Match, PathMatch, Port, Routes, Rule};

/// What a route comes to.
#[derive(Debug)]
pub struct Evaluated {
    /// One for each Gateway of ours that it names.
    pub parents: Vec<Parent>,
    /// The rules for the proxies.
    pub routes: Routes,
}

/// How a route stands with a Gateway.
#[derive(Debug)]
pub struct Parent {
    /// As the route names it.
    pub parent_ref: ParentRef,
    /// Names of the listeners that it attaches to, or why it does to none.
    pub accepted: Result<Vec<String>, Why>,
    /// Why a backend is not served.
    pub unresolved: Option<Why>,
}

/// Works out a route.
pub fn evaluate(route: &HttpRoute, world: &dyn World) -> Evaluated {
    let namespace = route.metadata.namespace.as_deref().unwrap_or_default();
    let unsupported = route.spec.rules.iter().find_map(unsupported);
    let refs = route.spec.rules.iter().flat_map(|rule| &rule.backend_refs);
    let unresolved = refs.into_iter().find_map(|named| {
        let (namespace, port) = match target(named, namespace, world) {
            Ok(found) => found,
            Err(why) => return Some(why),
        };
        let name = &named.name;
        let message = format!("there is no Service {namespace}/{name} with port {port}");
        let is_there = world.has_port(&namespace, name, port);
        (!is_there).then(|| Why::new("BackendNotFound", message))
    });
    let mut places = Vec::new();
    let mut parents = Vec::new();
    for parent_ref in &route.spec.parent_refs {
        let gateway_namespace = parent_ref.namespace.as_deref().unwrap_or(namespace);
        let gateway = world.gateway(gateway_namespace, &parent_ref.name);
        let Some(gateway) = gateway.filter(|_| parent_ref.is_gateway()) else {
            continue;
        };
        let accepted = match &unsupported {
            Some(why) => Err(why.clone()),
            None => attach(route, parent_ref, &gateway, world),
        };
        places.extend(accepted.iter().flatten().map(|(_, place)| place.clone()));
        parents.push(Parent {
            parent_ref: parent_ref.clone(),
            accepted: accepted.map(|all| all.into_iter().map(|(name, _)| name).collect()),
            unresolved: unresolved.clone(),
        });
    }
    let hosts: Vec<Host> = route
        .spec
        .hostnames
        .iter()
        .map(|it| Host::of_gateway(it))
        .collect();
    let backend = |named| backend(named, target(named, namespace, world));
    let rules = route.spec.rules.iter().map(|rule| Rule {
        listeners: places.clone(),
        hosts: hosts.clone(),
        matches: rule.matches.iter().map(of_match).collect(),
        is_default: false,
        filters: rule.filters.clone(),
        backends: rule.backend_refs.iter().map(backend).collect(),
        is_missing_500: true,
        timeout_ms: timeout_ms(rule),
    });
    let routes = Routes {
        created: crate::rule::created(&route.metadata),
        rules: rules.filter(|rule| !rule.listeners.is_empty()).collect(),
    };
    Evaluated { parents, routes }
}

/// The listeners of a Gateway that a route attaches to.
fn attach(
    route: &HttpRoute,
    parent: &ParentRef,
    gateway: &Arc<Gateway>,
    world: &dyn World,
) -> Result<Vec<(String, Listener)>, Why> {
    let all = listeners(gateway, world);
    let named = |listener: &&ListenerState<'_>| {
        let section = parent.section_name.as_ref();
        section.is_none_or(|name| *name == listener.spec.name)
            && parent.port.is_none_or(|port| port == listener.spec.port)
    };
    let named: Vec<_> = all.iter().filter(named).collect();
    if named.is_empty() {
        let message = "the Gateway has no listener of that name and port";
        return Err(Why::new("NoMatchingParent", message));
    }
    let allowed = |listener: &&ListenerState<'_>| allows(listener, gateway, route, world);
    let allowed: Vec<_> = named.into_iter().filter(allowed).collect();
    if allowed.is_empty() {
        let message = "no listener allows routes of this kind and namespace";
        return Err(Why::new("NotAllowedByListeners", message));
    }
    let meets = |listener: &&ListenerState<'_>| {
        let hosts = &route.spec.hostnames;
        let own = listener.host();
        hosts.is_empty() || hosts.iter().any(|host| Host::of_gateway(host).meets(&own))
    };
    let meeting: Vec<_> = allowed.into_iter().filter(meets).collect();
    if meeting.is_empty() {
        let message = "no listener has a host of this route";
        return Err(Why::new("NoMatchingListenerHostname", message));
    }
    let served = meeting
        .into_iter()
        .filter(|listener| listener.refused.is_none());
    Ok(served
        .map(|listener| (listener.spec.name.clone(), listener.place()))
        .collect())
}

fn allows(
    listener: &ListenerState<'_>,
    gateway: &Gateway,
    route: &HttpRoute,
    world: &dyn World,
) -> bool {
    let allowed = listener.spec.allowed_routes.as_ref();
    let namespaces = allowed.and_then(|allowed| allowed.namespaces.as_ref());
    let namespace = route.metadata.namespace.as_deref().unwrap_or_default();
    let from = namespaces
        .and_then(|it| it.from.as_deref())
        .unwrap_or("Same");
    let selector = namespaces.and_then(|it| it.selector.as_ref());
    listener.takes_http_routes
        && match from {
            "All" => true,
            "Selector" => selector.is_some_and(|selector| world.selects(selector, namespace)),
            _ => gateway.metadata.namespace.as_deref() == Some(namespace),
        }
}

/// What a rule asks for that is in the schema but not served here.
fn unsupported(rule: &HttpRouteRule) -> Option<Why> {
    let conditions = rule.matches.iter().flat_map(|found| {
        let named = found.headers.iter().chain(&found.query_params);
        found.path.iter().chain(named)
    });
    let is_regex = |it: &Condition| it.r#type.as_deref() == Some("RegularExpression");
    if conditions.into_iter().any(is_regex) {
        let message = "matches by regular expression are not served";
        return Some(Why::new("UnsupportedValue", message));
    }
    let of_backends = rule
        .backend_refs
        .iter()
        .flat_map(|backend| &backend.filters);
    let other = rule.filters.iter().chain(of_backends).find(|filter| {
        let Filter {
            request_header_modifier,
            response_header_modifier,
            request_redirect,
            url_rewrite,
            ..
        } = filter;
        let headers = request_header_modifier.is_some() || response_header_modifier.is_some();
        !headers && request_redirect.is_none() && url_rewrite.is_none()
    });
    other.map(|filter| {
        let message = format!("the filter {} is not served", filter.kind);
        Why::new("UnsupportedValue", message)
    })
}

fn of_match(found: &HttpRouteMatch) -> Match {
    let path = found.path.as_ref();
    let value = path.map_or("/", |path| path.value.as_str());
    let is_exact = path.is_some_and(|path| path.r#type.as_deref() == Some("Exact"));
    Match {
        path: if is_exact {
            PathMatch::Exact(value.to_owned())
        } else {
            PathMatch::prefix(value)
        },
        method: found.method.clone(),
        headers: found.headers.iter().map(Condition::header).collect(),
        query: found.query_params.iter().map(Condition::header).collect(),
    }
}

/// Namespace and port of a backend, there or not; or why the route may not send requests there.
fn target(
    named: &BackendRef,
    own_namespace: &str,
    world: &dyn World,
) -> Result<(String, i32), Why> {
    let name = named.name.as_str();
    let namespace = named.namespace.as_deref().unwrap_or(own_namespace);
    let group = named.group.as_deref().unwrap_or_default();
    let kind = named.kind.as_deref().unwrap_or("Service");
    let Some(port) = named.port.filter(|_| (group, kind) == ("", "Service")) else {
        let message = format!("{kind} {name} is no Service with a port");
        return Err(Why::new("InvalidKind", message));
    };
    if !may_name(
        world,
        ("HTTPRoute", own_namespace),
        ("", "Service", namespace, name),
    ) {
        let message = format!("no ReferenceGrant allows Service {namespace}/{name}");
        return Err(Why::new("RefNotPermitted", message));
    }
    Ok((namespace.to_owned(), port))
}

/// One that may not be used keeps its share: those requests fail.
fn backend(named: &BackendRef, target: Result<(String, i32), Why>) -> Backend {
    let service = target
        .as_ref()
        .map_or_else(|_| String::new(), |_| named.name.clone());
    let (namespace, port) = target.unwrap_or_default();
    Backend {
        namespace,
        service,
        port: Port::Number(port),
        weight: named.weight.unwrap_or(1),
        filters: named.filters.clone(),
    }
}

/// The shorter of the two limits; 0 for none, as a limit of zero says too.
fn timeout_ms(rule: &HttpRouteRule) -> u64 {
    let both = [&rule.timeouts.request, &rule.timeouts.backend_request];
    let given = both
        .into_iter()
        .flatten()
        .filter_map(|text| milliseconds(text));
    given.filter(|limit_ms| *limit_ms > 0).min().unwrap_or(0)
}
