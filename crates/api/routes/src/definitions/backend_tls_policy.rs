//! The schema of BackendTLSPolicy.

use serde_json::{Value, json};

use super::schema::{
    Fields, LABEL, atomic, bounded_string, conditions, controller, distinct_sections, enum_string,
    group, hostname, kind, list_of, name, non_empty, object, parent_ref, reference, rules, section,
    string_map, with,
};

/// The top-level fields of BackendTLSPolicy.
pub fn fields() -> Fields {
    let target = object! {
        "A Service in the policy's namespace.", required = ["group", "kind", "name"];
        "group": group("API group; empty for a Service.", None),
        "kind": kind("Kind of the target.", None),
        "name": name("Name of the target."),
        "sectionName": section("Limits the policy to the port with this name."),
    };
    let targets = non_empty(atomic(list_of("The Services that speak TLS.", 16, target)));
    let same = "a.group == b.group && a.kind == b.kind && a.name == b.name";
    let spec = object! {
        "The desired state of the policy.", required = ["targetRefs", "validation"];
        "targetRefs": distinct_sections(targets, same),
        "validation": validation(),
        "options": string_map("Controller-specific TLS settings.", 16, 4096),
    };
    let ancestor = object! {
        "The policy's status for one Gateway.", required = ["ancestorRef", "controllerName", "conditions"];
        "ancestorRef": with(parent_ref(), json!({"description": "A Gateway that routes to a target."})),
        "controllerName": controller("The controller that wrote this status."),
        "conditions": non_empty(conditions("Accepted, ResolvedRefs.")),
    };
    let status = object! {
        "The observed state of the policy.", required = ["ancestors"];
        "ancestors": atomic(list_of("The status for each Gateway.", 16, ancestor)),
    };
    vec![("spec", spec), ("status", status)]
}

fn validation() -> Value {
    let bundle = reference("A ConfigMap with CA certificates in its key ca.crt.", false);
    let pattern = format!(
        "^(System|({LABEL}(\\.{LABEL})*/([A-Za-z0-9][-A-Za-z0-9_.]{{0,61}})?[A-Za-z0-9]))$"
    );
    let well_known = with(
        bounded_string("System trusts the CA certificates of the operating system.", 1, 253),
        json!({"pattern": pattern}),
    );
    let names = list_of(
        "If set, the certificate must contain one of these names instead of hostname.",
        5,
        subject_alt_name(),
    );
    let validation = object! {
        "How the certificate of the Service's pods is verified.", required = ["hostname"];
        "caCertificateRefs": atomic(list_of("The trusted CA certificates.", 8, bundle)),
        "wellKnownCACertificates": well_known,
        "hostname": section("The server name (SNI) to send, and to expect in the certificate."),
        "subjectAltNames": atomic(names),
    };
    rules(
        validation,
        &[(
            "(has(self.caCertificateRefs) && size(self.caCertificateRefs) > 0) == !has(self.wellKnownCACertificates)",
            "exactly one of caCertificateRefs and wellKnownCACertificates must be set",
        )],
    )
}

fn subject_alt_name() -> Value {
    let uri = with(
        bounded_string("An absolute URI, such as a SPIFFE ID.", 1, 253),
        json!({"pattern": "^(([^:/?#]+):)(//([^/?#]*))([^?#]*)(\\?([^#]*))?(#(.*))?"}),
    );
    let name = object! {
        "A subject alternative name.", required = ["type"];
        "type": enum_string("The type of the name.", &["Hostname", "URI"], None),
        "hostname": hostname("A DNS name."),
        "uri": uri,
    };
    rules(
        name,
        &[
            (
                "(self.type == 'Hostname') == has(self.hostname)",
                "hostname must be set if and only if type is Hostname",
            ),
            ("(self.type == 'URI') == has(self.uri)", "uri must be set if and only if type is URI"),
        ],
    )
}
