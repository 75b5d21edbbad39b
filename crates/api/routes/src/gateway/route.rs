//! HTTPRoutes: the listeners to which they attach, and their translation into rules.

use std::sync::Arc;

use super::duration::parse_duration_ms;
use super::listener::{ListenerState, listeners};
use super::types::{
    BackendRef, Condition, Gateway, HttpRoute, HttpRouteMatch, HttpRouteRule, ParentRef,
};
use super::{ConditionReason, ObjectResolver, is_reference_allowed};
use crate::{Backend, Filter, Host, Listener, Match, PathMatch, Port, Routes, Rule};

/// One year. Replaces a route's timeout of zero, which disables the proxy's default timeout.
const UNLIMITED_MS: u64 = 365 * 24 * 3_600_000;

/// The result of evaluating an HTTPRoute.
#[derive(Debug)]
pub struct EvaluatedRoute {
    /// One entry per parent reference to a Gateway that Kontiki implements.
    pub parents: Vec<ParentStatus>,
    /// The rules for the proxies.
    pub routes: Routes,
    /// The size limit that the rules exceed, if any. `routes` then has no rules.
    pub excess: Option<String>,
}

/// The status of a route for one Gateway.
#[derive(Debug)]
pub struct ParentStatus {
    pub parent_ref: ParentRef,
    /// The names of the listeners that the route attaches to, or the reason why there are none.
    pub accepted: Result<Vec<String>, ConditionReason>,
    /// Set if a backend reference is invalid.
    pub unresolved_refs: Option<ConditionReason>,
}

/// Computes an HTTPRoute's statuses and its rules for the proxies.
pub fn evaluate(route: &HttpRoute, resolver: &dyn ObjectResolver) -> EvaluatedRoute {
    let namespace = route.metadata.namespace.as_deref().unwrap_or_default();
    let unsupported = route.spec.rules.iter().find_map(unsupported);
    // An extension may restrict access, so the route's requests must fail instead of reaching
    // another route.
    let mut filters = route.spec.rules.iter().flat_map(all_filters);
    let is_closed = filters.any(|filter| filter.kind == "ExtensionRef");
    let refs = route.spec.rules.iter().flat_map(|rule| &rule.backend_refs);
    let unresolved = refs.into_iter().find_map(|reference| {
        let (namespace, port) = match target(reference, namespace, resolver) {
            Ok(target) => target,
            Err(reason) => return Some(reason),
        };
        let name = &reference.name;
        let message = format!("Service {namespace}/{name} does not exist or has no port {port}");
        let exists = resolver.has_port(&namespace, name, port);
        (!exists).then(|| ConditionReason::new("BackendNotFound", message))
    });
    let mut proxy_listeners = Vec::new();
    let mut parents = Vec::new();
    for parent_ref in &route.spec.parent_refs {
        let gateway_namespace = parent_ref.namespace.as_deref().unwrap_or(namespace);
        let gateway = resolver.gateway(gateway_namespace, &parent_ref.name);
        let Some(gateway) = gateway.filter(|_| parent_ref.is_gateway()) else {
            continue;
        };
        let attached = attach(route, parent_ref, &gateway, resolver);
        if unsupported.is_none() || is_closed {
            let attached = attached.iter().flatten();
            proxy_listeners.extend(attached.map(|(_, listener)| listener.clone()));
        }
        let accepted = unsupported.clone().map_or(attached, Err);
        parents.push(ParentStatus {
            parent_ref: parent_ref.clone(),
            accepted: accepted.map(|all| all.into_iter().map(|(name, _)| name).collect()),
            unresolved_refs: unresolved.clone(),
        });
    }
    let hostnames = route.spec.hostnames.iter();
    let hosts: Vec<Host> = hostnames.map(|it| Host::from_gateway(it)).collect();
    let backend = |reference| backend(reference, target(reference, namespace, resolver));
    let rules = route
        .spec
        .rules
        .iter()
        .map(|rule| Rule {
            listeners: proxy_listeners.clone(),
            hosts: hosts.clone(),
            matches: rule.matches.iter().map(to_match).collect(),
            is_default: false,
            filters: rule.filters.clone(),
            backends: rule.backend_refs.iter().map(backend).collect(),
            is_missing_500: true,
            timeout_ms: timeout_ms(rule),
        })
        .map(|mut rule| {
            if is_closed {
                rule.filters.clear();
                rule.backends.clear();
            }
            rule
        });
    let mut routes = Routes {
        created: crate::rule::created(&route.metadata),
        rules: rules.filter(|rule| !rule.listeners.is_empty()).collect(),
        annotated: None,
    };
    let excess = crate::limits::exceeded_limit(&routes);
    if let Some(cause) = &excess {
        routes.rules.clear();
        for parent in &mut parents {
            parent.accepted = Err(ConditionReason::new("UnsupportedValue", cause));
        }
    }
    EvaluatedRoute { parents, routes, excess }
}

/// The listeners of a Gateway that a route attaches to.
fn attach(
    route: &HttpRoute,
    parent: &ParentRef,
    gateway: &Arc<Gateway>,
    resolver: &dyn ObjectResolver,
) -> Result<Vec<(String, Listener)>, ConditionReason> {
    let all = listeners(gateway, resolver);
    let is_selected = |listener: &&ListenerState<'_>| {
        parent.section_name.as_ref().is_none_or(|name| *name == listener.spec.name)
            && parent.port.is_none_or(|port| port == listener.spec.port)
    };
    let selected: Vec<_> = all.iter().filter(is_selected).collect();
    if selected.is_empty() {
        let message = "the Gateway has no listener with this name and port";
        return Err(ConditionReason::new("NoMatchingParent", message));
    }
    let allowed = |listener: &&ListenerState<'_>| allows(listener, gateway, route, resolver);
    let allowed: Vec<_> = selected.into_iter().filter(allowed).collect();
    if allowed.is_empty() {
        let message = "no listener allows routes of this kind and namespace";
        return Err(ConditionReason::new("NotAllowedByListeners", message));
    }
    let hosts_overlap = |listener: &&ListenerState<'_>| {
        let hosts = &route.spec.hostnames;
        let intersects = |host: &String| Host::from_gateway(host).intersects(&listener.host());
        hosts.is_empty() || hosts.iter().any(intersects)
    };
    let intersecting: Vec<_> = allowed.into_iter().filter(hosts_overlap).collect();
    if intersecting.is_empty() {
        let message = "no listener matches a hostname of this route";
        return Err(ConditionReason::new("NoMatchingListenerHostname", message));
    }
    let served = intersecting.into_iter().filter(|listener| listener.rejection.is_none());
    Ok(served.map(|listener| (listener.spec.name.clone(), listener.proxy_listener())).collect())
}

fn allows(
    listener: &ListenerState<'_>,
    gateway: &Gateway,
    route: &HttpRoute,
    resolver: &dyn ObjectResolver,
) -> bool {
    let allowed = listener.spec.allowed_routes.as_ref();
    let namespaces = allowed.and_then(|allowed| allowed.namespaces.as_ref());
    let namespace = route.metadata.namespace.as_deref().unwrap_or_default();
    let from = namespaces.and_then(|it| it.from.as_deref()).unwrap_or("Same");
    let selector = namespaces.and_then(|it| it.selector.as_ref());
    listener.allows_http_routes
        && match from {
            "All" => true,
            "Selector" => {
                selector.is_some_and(|selector| resolver.namespace_matches(selector, namespace))
            }
            _ => gateway.metadata.namespace.as_deref() == Some(namespace),
        }
}

/// Finds a feature in a rule that the schema allows but the proxy does not implement.
fn unsupported(rule: &HttpRouteRule) -> Option<ConditionReason> {
    let conditions = rule.matches.iter().flat_map(|route_match| {
        let by_name = route_match.headers.iter().chain(&route_match.query_params);
        route_match.path.iter().chain(by_name)
    });
    let is_regex = |it: &Condition| it.r#type.as_deref() == Some("RegularExpression");
    if conditions.into_iter().any(is_regex) {
        let message = "regular expression matches are not supported";
        return Some(ConditionReason::new("UnsupportedValue", message));
    }
    let other = all_filters(rule).find(|filter| {
        filter.request_header_modifier.is_none()
            && filter.response_header_modifier.is_none()
            && filter.request_redirect.is_none()
            && filter.url_rewrite.is_none()
    });
    other.map(|filter| {
        let message = format!("the filter {} is not supported", filter.kind);
        ConditionReason::new("UnsupportedValue", message)
    })
}

fn all_filters(rule: &HttpRouteRule) -> impl Iterator<Item = &Filter> {
    let of_backends = rule.backend_refs.iter().flat_map(|it| &it.filters);
    rule.filters.iter().chain(of_backends)
}

fn to_match(route_match: &HttpRouteMatch) -> Match {
    let path = route_match.path.as_ref();
    let value = path.map_or("/", |path| path.value.as_str());
    let is_exact = path.is_some_and(|path| path.r#type.as_deref() == Some("Exact"));
    Match {
        path: if is_exact { PathMatch::Exact(value.to_owned()) } else { PathMatch::prefix(value) },
        method: route_match.method.clone(),
        headers: route_match.headers.iter().map(Condition::header).collect(),
        query: route_match.query_params.iter().map(Condition::header).collect(),
    }
}

/// Resolves a backend reference to a namespace and port, without checking that the Service exists.
fn target(
    reference: &BackendRef,
    own_namespace: &str,
    resolver: &dyn ObjectResolver,
) -> Result<(String, i32), ConditionReason> {
    let name = reference.name.as_str();
    let namespace = reference.namespace.as_deref().unwrap_or(own_namespace);
    let group = reference.group.as_deref().unwrap_or_default();
    let kind = reference.kind.as_deref().unwrap_or("Service");
    let Some(port) = reference.port.filter(|_| (group, kind) == ("", "Service")) else {
        let message = format!("{kind} {name} is not a Service with a port");
        return Err(ConditionReason::new("InvalidKind", message));
    };
    let from = ("HTTPRoute", own_namespace);
    if !is_reference_allowed(resolver, from, ("", "Service", namespace, name)) {
        let message = format!("no ReferenceGrant allows Service {namespace}/{name}");
        return Err(ConditionReason::new("RefNotPermitted", message));
    }
    Ok((namespace.to_owned(), port))
}

/// An invalid backend keeps its weight, so that its share of the requests fails.
fn backend(reference: &BackendRef, target: Result<(String, i32), ConditionReason>) -> Backend {
    let service = target.as_ref().map_or_else(|_| String::new(), |_| reference.name.clone());
    let (namespace, port) = target.unwrap_or_default();
    Backend {
        namespace,
        service,
        port: Port::Number(port),
        weight: reference.weight.unwrap_or(1),
        filters: reference.filters.clone(),
    }
}

/// The shorter of the two timeouts, or 0 if the rule sets neither.
fn timeout_ms(rule: &HttpRouteRule) -> u64 {
    let both = [&rule.timeouts.request, &rule.timeouts.backend_request];
    both.into_iter()
        .flatten()
        .filter_map(|text| parse_duration_ms(text))
        .map(|limit_ms| if limit_ms == 0 { UNLIMITED_MS } else { limit_ms })
        .min()
        .unwrap_or(0)
}
