//! Which routes attach to which listeners, and how references are resolved.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Value, json};

use super::*;
use crate::{Filter, PathMatch, Table};

/// A Gateway `gate` in the namespace `infra`. All Services and Secrets exist, except those whose
/// names begin with `no`.
#[derive(Default)]
struct FakeResolver {
    grant: Option<Value>,
}

fn decode<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

impl ObjectResolver for FakeResolver {
    fn gateway(&self, namespace: &str, name: &str) -> Option<Arc<Gateway>> {
        let gateway = json!({"metadata": {"name": name, "namespace": "infra"}, "spec": {"listeners": [
            {"name": "any", "port": 80, "protocol": "HTTP"},
            {"name": "hosts", "port": 80, "protocol": "HTTP", "hostname": "*.a.io",
                "allowedRoutes": {"namespaces": {"from": "All"}}},
            {"name": "team", "port": 443, "protocol": "HTTPS", "hostname": "b.io",
                "tls": {"certificateRefs": [{"name": "cert"}]},
                "allowedRoutes": {"namespaces": {"from": "Selector", "selector": {}}}},
            {"name": "odd", "port": 8080, "protocol": "HTTP",
                "tls": {"certificateRefs": [{"name": "no-cert"}]},
                "allowedRoutes": {"kinds": [{"kind": "GRPCRoute"}]}},
        ]}});
        (namespace == "infra" && name == "gate").then(|| Arc::new(decode(gateway)))
    }

    fn grants(&self, namespace: &str) -> Vec<Arc<ReferenceGrant>> {
        let grant = self.grant.clone().filter(|_| namespace == "infra");
        grant.into_iter().map(|grant| Arc::new(decode(json!({"spec": grant})))).collect()
    }

    fn namespace_matches(&self, _: &LabelSelector, namespace: &str) -> bool {
        namespace == "team"
    }

    fn has_port(&self, _: &str, service: &str, port: i32) -> bool {
        !service.starts_with("no") && port == 80
    }

    fn has_certificate(&self, _: &str, secret: &str) -> bool {
        !secret.starts_with("no")
    }
}

fn route(namespace: &str, spec: Value) -> HttpRoute {
    decode(json!({"metadata": {"name": "r", "namespace": namespace}, "spec": spec}))
}

/// The listeners that a route attaches to, or the reason why not.
fn attached(namespace: &str, spec: Value) -> String {
    let evaluated = evaluate(&route(namespace, spec), &FakeResolver::default());
    let parent = &evaluated.parents[0];
    match &parent.accepted {
        Ok(listeners) => listeners.join(" "),
        Err(reason) => reason.reason.to_owned(),
    }
}

#[test]
fn routes_attach_to_allowed_listeners_with_matching_hostnames() {
    let section = |name: &str| json!({"parentRefs": [{"name": "gate", "namespace": "infra", "sectionName": name}]});
    let gate = json!([{"name": "gate", "namespace": "infra"}]);
    let all = || json!({"parentRefs": gate});
    let host = |name: &str| json!({"parentRefs": gate, "hostnames": [name]});
    let cors = json!({"parentRefs": gate, "rules": [{"filters": [{"type": "CORS", "cors": {}}]}]});
    for (namespace, spec, expected) in [
        ("infra", all(), "any hosts"),
        ("team", all(), "hosts team"),
        ("other", all(), "hosts"),
        ("other", host("x.a.io"), "hosts"),
        ("other", host("b.io"), "NoMatchingListenerHostname"),
        ("other", section("any"), "NotAllowedByListeners"),
        ("infra", section("odd"), "NotAllowedByListeners"),
        ("infra", section("none"), "NoMatchingParent"),
        ("infra", cors, "UnsupportedValue"),
    ] {
        let listeners = attached(namespace, spec.clone());
        assert_eq!(listeners, expected, "{namespace} {spec}");
    }
    let foreign = json!({"parentRefs": [{"name": "other"}, {"kind": "Service", "name": "gate"}]});
    let evaluated = evaluate(&route("infra", foreign), &FakeResolver::default());
    assert!(evaluated.parents.is_empty());
}

#[test]
fn route_with_an_extension_keeps_its_requests_and_fails_them() {
    let spec = json!({"parentRefs": [{"name": "gate"}], "rules": [{
        "matches": [{"path": {"type": "PathPrefix", "value": "/admin"}}],
        "filters": [{"type": "ExtensionRef", "extensionRef": {"kind": "Middleware", "name": "login"}}],
        "backendRefs": [{"name": "web", "port": 80}],
    }]});
    assert_eq!(attached("infra", spec.clone()), "UnsupportedValue");
    let evaluated = evaluate(&route("infra", spec), &FakeResolver::default());
    let rule = &evaluated.routes.rules[0];
    assert_eq!(rule.matches[0].path, PathMatch::prefix("/admin"));
    assert!(rule.backends.is_empty() && rule.filters.is_empty() && rule.is_missing_500);
}

#[test]
fn invalid_listeners_report_reasons() {
    let resolver = FakeResolver::default();
    let gateway = resolver.gateway("infra", "gate").unwrap();
    let states = listeners(&gateway, &resolver);
    let served: Vec<bool> = states.iter().map(ListenerState::is_served).collect();
    assert_eq!(served, [true, true, true, false]);
    assert_eq!(states[2].secrets, [("infra".to_owned(), "cert".to_owned())]);
    let odd = &states[3];
    assert_eq!(odd.rejection.as_ref().unwrap().reason, "PortUnavailable");
    assert_eq!(odd.unresolved_refs.as_ref().unwrap().reason, "InvalidRouteKinds");
    assert!(!odd.allows_http_routes);
}

#[test]
fn cross_namespace_backend_requires_a_reference_grant() {
    let spec = json!({"parentRefs": [{"name": "gate", "namespace": "infra"}], "rules": [{
        "backendRefs": [{"name": "web", "namespace": "infra", "port": 80, "weight": 3}],
    }]});
    let route = route("other", spec);
    let refused = evaluate(&route, &FakeResolver::default());
    let reason = refused.parents[0].unresolved_refs.clone().unwrap();
    assert_eq!(reason.reason, "RefNotPermitted");
    assert_eq!(
        refused.routes.rules[0].backends[0].service, "",
        "requests for a forbidden backend must fail"
    );
    let grant = |name: &str| FakeResolver {
        grant: Some(json!({
            "from": [{"group": GROUP, "kind": "HTTPRoute", "namespace": "other"}],
            "to": [{"group": "", "kind": "Service", "name": name}],
        })),
    };
    let other_service = evaluate(&route, &grant("api"));
    assert!(other_service.parents[0].unresolved_refs.is_some());
    let granted = evaluate(&route, &grant("web"));
    assert_eq!(granted.parents[0].unresolved_refs, None);
    assert_eq!(granted.routes.rules[0].backends[0].service, "web");
}

#[test]
fn http_route_rule_is_translated_for_the_routing_table() {
    let filter = json!({"type": "URLRewrite", "urlRewrite": {"hostname": "in.io"}});
    let spec = json!({
        "parentRefs": [{"name": "gate", "namespace": "infra"}],
        "hostnames": ["www.a.io"],
        "rules": [{
            "matches": [{"path": {"type": "PathPrefix", "value": "/x/"}, "method": "GET"}],
            "filters": [filter],
            "timeouts": {"request": "1m", "backendRequest": "1500ms"},
            "backendRefs": [{"name": "nonexistent", "port": 80}],
        }],
    });
    let evaluated = evaluate(&route("other", spec), &FakeResolver::default());
    let reason = evaluated.parents[0].unresolved_refs.as_ref().unwrap().reason;
    assert_eq!(reason, "BackendNotFound");
    let rule = &evaluated.routes.rules[0];
    assert_eq!(rule.matches[0].path, PathMatch::Prefix("/x".into()));
    assert_eq!((rule.timeout_ms, rule.is_missing_500), (1500, true));
    assert_eq!(rule.filters, [decode::<Filter>(filter)]);
    assert_eq!(
        rule.backends[0].service, "nonexistent",
        "a missing Service stays in the table, because it may be created later"
    );

    // Round-trip through JSON, as on the way to an agent.
    let routes = serde_json::to_value(&evaluated.routes).unwrap();
    let table = Table::new([("other/HTTPRoute/r", &decode(routes))]);
    let find = |host: &str, path: &str| {
        let request = http::Request::get(path).body(()).unwrap();
        table.find(false, host, &request.into_parts().0).is_some()
    };
    assert!(find("www.a.io", "/x/y") && !find("api.a.io", "/x") && !find("www.a.io", "/y"));
}

#[test]
fn unsupported_features_of_routes_are_problems() {
    let problems = |parent: &str, rule: Value| {
        let route = route("infra", json!({"parentRefs": [{"name": parent}], "rules": [rule]}));
        let problems = route_problems(&route, &FakeResolver::default());
        Vec::from_iter(problems.into_iter().map(|problem| problem.message))
    };
    let mirror = json!({"filters": [{"type": "RequestMirror"}], "retry": {"attempts": 2}});
    assert_eq!(
        problems("gate", mirror.clone()),
        [
            "Gateway gate does not serve this route: the filter RequestMirror is not supported",
            "spec.rules[0].retry is not supported and is ignored"
        ]
    );
    assert_eq!(problems("foreign", mirror), [""; 0]);
    assert_eq!(problems("gate", json!({})), [""; 0]);
}

#[test]
fn listener_that_requires_client_certificates_is_not_served() {
    let resolver = FakeResolver::default();
    let mut gateway = Gateway::clone(&resolver.gateway("infra", "gate").unwrap());
    assert!(listeners(&gateway, &resolver)[2].is_served());
    gateway.spec.tls = json!({"frontend": {"default": {"validation": {"caCertificateRefs": []}}}});
    let states = listeners(&gateway, &resolver);
    assert!(states[0].is_served() && !states[2].is_served());
    let message = &gateway_problems(&gateway, &resolver)[0].message;
    assert!(
        message.starts_with("listener team is not served: the validation of client"),
        "{message}"
    );
}
