//! Which listeners are accepted, and who wins a conflict.

use serde_json::json;

use super::{Cluster, validation};
use crate::ProblemKind;
use crate::gateway::{GROUP, ListenerState, RouteKind};

fn unresolved(listener: &ListenerState) -> &'static str {
    listener.unresolved_refs.as_ref().map_or("ok", |it| it.reason)
}

#[test]
fn invalid_listeners_report_reasons() {
    let mut cluster = Cluster::default();
    let texts = ["a HTTP 8080", "b SCTP 1", "c TCP 22", "no-cert HTTPS 443", "e Passthrough 8443"];
    let spec = cluster.add_gateway("gate", &texts);
    spec["listeners"][4]["allowedRoutes"]["kinds"] =
        json!([{"kind": "TCPRoute"}, {"kind": "TLSRoute"}]);
    assert_eq!(cluster.verdicts("gate"), "ok UnsupportedProtocol PortUnavailable ok ok");
    let listeners = cluster.parent("gate").listeners;
    let reasons: Vec<&str> = listeners.iter().map(unresolved).collect();
    assert_eq!(reasons, ["ok", "ok", "ok", "InvalidCertificateRef", "InvalidRouteKinds"]);
    let valid: Vec<bool> = listeners.iter().map(ListenerState::is_valid).collect();
    assert_eq!(valid, [true, false, false, false, true]);
    assert_eq!(listeners[0].kinds, [RouteKind::Http, RouteKind::Grpc]);
    assert!(listeners[1].kinds.is_empty());
    assert_eq!(listeners[4].kinds, [RouteKind::Tls]);
}

#[test]
fn indistinct_listeners_of_one_gateway_all_lose() {
    for (texts, expected) in [
        (["a HTTP 81", "b TCP 81", "c UDP 81"], "ProtocolConflict ProtocolConflict ok"),
        (
            ["a HTTP 81 a.io", "b HTTPS 81 b.io", "c HTTP 82"],
            "ProtocolConflict ProtocolConflict ok",
        ),
        (["a HTTPS 81 a.io", "b TLS 81 a.io", "c TLS 81"], "HostnameConflict HostnameConflict ok"),
        (["a HTTPS 81 a.io", "b TLS 81 b.io", "c Passthrough 81"], "ok ok ok"),
    ] {
        let mut cluster = Cluster::default();
        cluster.add_gateway("gate", &texts);
        assert_eq!(cluster.verdicts("gate"), expected, "{texts:?}");
    }
}

#[test]
fn listener_sets_yield_to_their_gateway_and_to_older_sets() {
    let mut cluster = Cluster::default();
    cluster.add_gateway("gate", &["a HTTP 80 a.io"]);
    cluster.add_set("older", "gate", &["a HTTP 80 a.io", "b HTTP 80 b.io", "c TCP 80"]);
    cluster.add_set("newer", "gate", &["b HTTP 80 b.io"]);
    cluster.add_set("other/foreign", "gate", &["d HTTP 80 d.io"]);
    cluster.add_set("orphan", "missing", &["e HTTP 80 e.io"]);
    assert_eq!(cluster.verdicts("gate"), "ok");
    assert_eq!(cluster.verdicts("older"), "HostnameConflict ok ProtocolConflict");
    assert_eq!(cluster.verdicts("newer"), "HostnameConflict");
    assert!(cluster.parent("older").is_accepted() && !cluster.parent("newer").is_accepted());
    let foreign = cluster.parent("other/foreign");
    assert!(foreign.routes().listeners.is_empty());
    assert_eq!(foreign.rejection.unwrap().reason, "NotAllowed");
    assert_eq!(cluster.gateways().parents().count(), 4, "the orphan is not ours");
}

#[test]
fn listener_set_needs_its_own_grant_for_a_secret() {
    let mut cluster = Cluster::default();
    cluster.add_gateway("gate", &["a HTTP 80"]);
    cluster.add_set("set", "gate", &["b HTTPS 443"]);
    let reference = &mut cluster.objects[1]["spec"]["listeners"][0]["tls"]["certificateRefs"][0];
    reference["namespace"] = json!("vault");
    for (kind, expected) in [("Gateway", "RefNotPermitted"), ("ListenerSet", "ok")] {
        let from = json!([{"group": GROUP, "kind": kind, "namespace": "infra"}]);
        let grant = json!({"from": from, "to": [{"kind": "Secret"}]});
        cluster.add("ReferenceGrant", "vault/grant", grant);
        let set = cluster.parent("set");
        assert_eq!(unresolved(&set.listeners[0]), expected);
        assert_eq!(set.is_accepted(), expected == "ok");
    }
}

#[test]
fn shared_port_goes_to_ingresses_and_then_to_the_oldest_gateway() {
    let mut cluster = Cluster::default();
    let texts = ["a TCP 80", "b Passthrough 443 a.io", "c Passthrough 443 b.io", "d TCP 81"];
    cluster.add_gateway("older", &texts);
    cluster.add_gateway("newer", &["a HTTP 80", "b HTTPS 443 b.io", "c TCP 81"]);
    cluster.add_gateway("own", &texts)["addresses"] = json!([{"value": "192.0.2.9"}]);
    assert_eq!(cluster.verdicts("older"), "ok ok ok ok");
    assert_eq!(cluster.verdicts("newer"), "ProtocolConflict HostnameConflict PortUnavailable");
    cluster.ingress_hosts.insert("a.io".to_owned());
    assert_eq!(cluster.verdicts("older"), "ProtocolConflict HostnameConflict ok ok");
    assert_eq!(cluster.verdicts("newer"), "ok HostnameConflict PortUnavailable");
    assert_eq!(cluster.verdicts("own"), "ok ok ok ok");
}

#[test]
fn gateways_with_overlapping_listeners_are_told_how_to_separate_them() {
    let mut cluster = Cluster::default();
    cluster.add_gateway("public", &["a HTTP 80 *.a.io"]);
    cluster.add_gateway("internal", &["a HTTP 80 admin.a.io"]);
    cluster.add_gateway("other-host", &["a HTTP 80 b.io"]);
    cluster.add_gateway("own", &["a HTTP 80"])["addresses"] = json!([{"value": "192.0.2.9"}]);
    for (name, other) in [("public", "infra/internal"), ("internal", "infra/public")] {
        let problems = cluster.parent(name).problems();
        assert_eq!(problems[0].kind, ProblemKind::SharedListener);
        let message = &problems[0].message;
        assert!(message.contains(other) && message.contains("address-pool"), "{message}");
    }
    assert!(cluster.parent("other-host").problems().is_empty());
    assert!(cluster.parent("own").problems().is_empty());
}

#[test]
fn listener_without_a_valid_client_ca_is_not_served() {
    let mut cluster = Cluster::default();
    let texts =
        ["a HTTP 80", "b HTTPS 443", "c HTTPS 22", "d HTTPS 444", "e HTTPS 445", "f HTTPS 446"];
    let with = |field: &str, value: &str| {
        let mut tls = validation("ca");
        tls["validation"]["caCertificateRefs"][0][field] = json!(value);
        tls
    };
    cluster.add_gateway("gate", &texts)["tls"] = json!({"frontend": {
        "default": validation("no-ca"),
        "perPort": [
            {"port": 444, "tls": with("kind", "Service")},
            {"port": 445, "tls": with("namespace", "vault")},
            {"port": 446, "tls": {}},
        ],
    }});
    let refused = ["NoValidCACertificate"; 4].join(" ");
    assert_eq!(cluster.verdicts("gate"), format!("ok {refused} ok"));
    let gateway = cluster.parent("gate");
    let reasons: Vec<&str> = gateway.listeners[2..5].iter().map(unresolved).collect();
    assert_eq!(reasons, ["InvalidCACertificateRef", "InvalidCACertificateKind", "RefNotPermitted"]);
    assert_eq!(gateway.routes().listeners.len(), 2);
}

#[test]
fn gateway_without_an_address_or_with_parameters_is_served_nowhere() {
    let mut cluster = Cluster::default();
    cluster.add_gateway("waiting", &["a HTTP 80"])["addresses"] = json!([{}]);
    cluster.add_gateway("odd", &["a HTTP 80"])["infrastructure"] =
        json!({"parametersRef": {"group": "a.io", "kind": "Config", "name": "odd"}});
    cluster.add_set("set", "odd", &["b HTTP 81"]);
    for (name, rejection, problem) in [
        ("waiting", None, ProblemKind::NoAddress),
        ("odd", Some("InvalidParameters"), ProblemKind::NotServed),
        ("set", Some("ParentNotAccepted"), ProblemKind::NotServed),
    ] {
        let parent = cluster.parent(name);
        assert_eq!(parent.rejection.as_ref().map(|it| it.reason), rejection);
        assert_eq!(parent.problems()[0].kind, problem);
        assert!(parent.routes().listeners.is_empty(), "{name}");
    }
}
