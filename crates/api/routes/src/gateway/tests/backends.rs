//! How references to backends are resolved, with their mirrors and BackendTLSPolicies.

use serde_json::{Value, json};

use super::{Cluster, forward, object_name};
use crate::gateway::{EvaluatedRoute, GROUP};
use crate::{Backend, Port, SubjectAltName};

fn with_gateway() -> Cluster {
    let mut cluster = Cluster::default();
    let texts = ["http HTTP 80", "dns UDP 53", "end TLS 444", "pass Passthrough 445"];
    cluster.add_gateway("gate", &texts);
    cluster
}

fn route_to(cluster: &mut Cluster, kind: &str, backend: Value) -> EvaluatedRoute {
    let spec = json!({"parentRefs": [{"name": "gate"}], "rules": [{"backendRefs": [backend]}]});
    cluster.add_route(kind, "r", spec)
}

fn backend(route: &EvaluatedRoute) -> &Backend {
    &route.routes.effective_rules()[0].backends[0]
}

fn unresolved(route: &EvaluatedRoute) -> &'static str {
    route.unresolved_refs.as_ref().map_or("ok", |it| it.reason)
}

/// A policy for the Service `web`.
fn policy(section: Option<&str>, config_map: &str, hostname: &str) -> Value {
    json!({
        "targetRefs": [{"kind": "Service", "name": "web", "sectionName": section}],
        "validation": {"hostname": hostname,
            "caCertificateRefs": [{"kind": "ConfigMap", "name": config_map}]},
    })
}

#[test]
fn cross_namespace_backend_requires_a_grant_for_the_routes_kind() {
    let mut cluster = with_gateway();
    for (kind, service, expected) in [
        ("HTTPRoute", "api", "RefNotPermitted"),
        ("GRPCRoute", "web", "RefNotPermitted"),
        ("HTTPRoute", "web", "ok"),
    ] {
        let from = json!([{"group": GROUP, "kind": kind, "namespace": "infra"}]);
        let grant = json!({"from": from, "to": [{"kind": "Service", "name": service}]});
        cluster.add("ReferenceGrant", "shop/grant", grant);
        let reference = json!({"name": "web", "namespace": "shop", "port": 80, "weight": 3});
        let route = route_to(&mut cluster, "HTTPRoute", reference);
        assert_eq!(unresolved(&route), expected);
        assert_eq!(backend(&route).service.is_empty(), expected != "ok");
        assert_eq!(backend(&route).weight, 3);
    }
}

#[test]
fn backend_is_the_port_with_the_routes_protocol() {
    let mut cluster = with_gateway();
    let dns = route_to(&mut cluster, "UDPRoute", json!({"name": "web", "port": 53}));
    assert_eq!(backend(&dns).port, Port::Name("dns".to_owned()));
    let http = route_to(&mut cluster, "UDPRoute", json!({"name": "web", "port": 80}));
    assert_eq!(unresolved(&http), "BackendNotFound");
    let odd = route_to(&mut cluster, "UDPRoute", json!({"kind": "Bucket", "name": "web"}));
    assert_eq!(unresolved(&odd), "InvalidKind");
}

#[test]
fn mirrors_have_their_shares_and_an_invalid_one_is_left_out() {
    let mirror = |name: &str, mut settings: Value| {
        settings["backendRef"] = json!({"name": name, "port": 80});
        json!({"type": "RequestMirror", "requestMirror": settings})
    };
    let mut forbidden = mirror("private", json!({}));
    forbidden["requestMirror"]["backendRef"]["namespace"] = json!("vault");
    let mut spec = forward("gate", &[], "web");
    spec["rules"][0]["filters"] = json!([
        mirror("all", json!({})),
        forbidden,
        mirror("fifth", json!({"percent": 20})),
        mirror("third", json!({"fraction": {"numerator": 1, "denominator": 3}})),
    ]);
    let route = with_gateway().add_route("HTTPRoute", "r", spec);
    assert_eq!(unresolved(&route), "RefNotPermitted");
    let mirrors = route.routes.rules[0].filters.iter().map(|it| it.mirror.as_ref().unwrap());
    let shares: Vec<_> = mirrors.map(|it| (it.numerator, it.denominator)).collect();
    assert_eq!(shares, [(100, 100), (20, 100), (1, 3)]);
    let services: Vec<&str> = route.routes.backends().map(|it| it.service.as_str()).collect();
    assert_eq!(services, ["web", "all", "fifth", "third"]);
}

#[test]
fn policy_for_a_port_precedes_that_for_its_service_and_the_oldest_wins() {
    let mut cluster = with_gateway();
    cluster.add("BackendTLSPolicy", "whole", policy(None, "ca", "whole.io"));
    cluster.add("BackendTLSPolicy", "port", policy(Some("https"), "ca", "port.io"));
    cluster.add("BackendTLSPolicy", "late", policy(None, "ca", "late.io"));
    cluster.add("BackendTLSPolicy", "typo", policy(Some("htps"), "ca", "typo.io"));
    let policies = cluster.policies();
    let rejections = ["whole", "port", "late", "typo"].map(|name| {
        policies.get(&object_name(name)).unwrap().rejection.as_ref().map(|it| it.reason)
    });
    assert_eq!(rejections, [None, None, Some("Conflicted"), Some("TargetNotFound")]);
    for (port, hostname) in [(80, "whole.io"), (443, "port.io")] {
        let route = route_to(&mut cluster, "HTTPRoute", json!({"name": "web", "port": port}));
        assert_eq!(backend(&route).tls.as_ref().unwrap().hostname, hostname);
        assert_eq!(Vec::from_iter(route.routes.ca_bundles()), ["infra/ca"]);
        assert_eq!(route.routes.rules[0].backends[0].service, "", "old agents cannot verify it");
    }
}

#[test]
fn invalid_policy_fails_closed() {
    let edited = |field: &str, value: Value| {
        let mut spec = policy(None, "ca", "web.io");
        spec["validation"][field] = value;
        spec
    };
    let secret = json!([{"kind": "Secret", "name": "ca"}]);
    for (spec, rejection, unresolved_refs) in [
        (policy(None, "no-ca", "web.io"), "NoValidCACertificate", Some("InvalidCACertificateRef")),
        (edited("caCertificateRefs", secret), "NoValidCACertificate", Some("InvalidKind")),
        (edited("wellKnownCACertificates", json!("a.io/own")), "Invalid", None),
    ] {
        let mut cluster = with_gateway();
        cluster.add("BackendTLSPolicy", "tls", spec);
        let state = cluster.policies().get(&object_name("tls")).unwrap().clone();
        assert_eq!(state.rejection.unwrap().reason, rejection);
        assert_eq!(state.unresolved_refs.map(|it| it.reason), unresolved_refs);
        let route = route_to(&mut cluster, "HTTPRoute", json!({"name": "web", "port": 80}));
        assert_eq!(backend(&route).service, "");
    }
    let mut cluster = with_gateway();
    cluster.add("BackendTLSPolicy", "tls", policy(Some("new"), "ca", "web.io"));
    let route = route_to(&mut cluster, "HTTPRoute", json!({"name": "web", "port": 8443}));
    assert_eq!(backend(&route).service, "", "the missing port may turn out to be the policy's");
}

#[test]
fn each_gateway_presents_its_own_certificate_and_passthrough_none() {
    let mut cluster = with_gateway();
    cluster.add_gateway("other", &["end TLS 446"])["tls"] =
        json!({"backend": {"clientCertificateRef": {"name": "client"}}});
    let names = json!([{"type": "URI", "uri": "spiffe://a.io/web"}]);
    cluster.add("BackendTLSPolicy", "tls", policy(None, "ca", "web.io"))["validation"] = json!({"hostname": "web.io", "wellKnownCACertificates": "System", "subjectAltNames": names});
    let mut spec = forward("gate", &["a.io"], "web");
    spec["parentRefs"] = json!([{"name": "gate"}, {"name": "other"}]);
    let routes = cluster.add_route("TLSRoute", "r", spec).routes;
    let tls_at = |port: u16| {
        let rule = routes.effective_rules().iter().find(|it| it.listeners[0].port() == port);
        rule.unwrap().backends[0].tls.clone()
    };
    assert_eq!(tls_at(445), None);
    let anonymous = tls_at(444).unwrap();
    let identified = tls_at(446).unwrap();
    assert!(anonymous.trusts_system && anonymous.client_certificate.is_none());
    assert_eq!(anonymous.subject_alt_names, [SubjectAltName::Uri("spiffe://a.io/web".to_owned())]);
    assert_eq!(identified.client_certificate.as_deref(), Some("infra/client"));
}
