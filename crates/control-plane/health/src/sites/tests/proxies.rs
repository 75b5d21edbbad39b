//! Tests of the findings about the ingress proxies of nodes.

use kontiki_findings::node::DEFAULT_CERTIFICATE_CONDITION;
use kontiki_routes::NODE_CONDITION;

use super::*;

fn node(name: &str, type_: &str, reason: &str) -> Value {
    let status = if ["Listening", "Valid"].contains(&reason) { "True" } else { "False" };
    let conditions = json!([
        {"type": "Ready", "status": "True"},
        {"type": type_, "status": status, "reason": reason, "message": "why"},
    ]);
    object("v1", "Node", name, json!({"status": {"conditions": conditions}}))
}

fn of_nodes(check: Check, type_: &str, reasons: [&str; 2]) -> Vec<String> {
    let [a, b] = [node("a", type_, reasons[0]), node("b", type_, reasons[1])];
    let mut findings = run(check, vec![a, b, ingress("shop/web", "a.test")], Vec::new());
    findings.retain(|it| it.object.kind == "Node");
    lines(&findings)
}

#[test]
fn proxy_that_cannot_serve_is_an_error_if_no_other_does() {
    let found = |reasons| of_nodes(Check::ROUTES, NODE_CONDITION, reasons);
    assert!(found(["Listening", "Disabled"]).is_empty());
    assert_eq!(found(["Listening", "PortTaken"]), ["node/b ProxyNotServing Warning"]);
    assert_eq!(
        found(["PortTaken", "ProxyNotRunning"]),
        ["node/a ProxyNotServing Error", "node/b ProxyNotServing Error < node/a"]
    );
}

#[test]
fn default_certificate_of_several_nodes_is_one_cause() {
    let found = |reasons| of_nodes(Check::HTTPS, DEFAULT_CERTIFICATE_CONDITION, reasons);
    assert_eq!(found(["Valid", "CertificateExpiring"]), ["node/b CertificateExpiring Warning"]);
    assert_eq!(
        found(["CertificateExpired"; 2]),
        ["node/a CertificateExpired Error", "node/b CertificateExpired Error < node/a"]
    );
}
