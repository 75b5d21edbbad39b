//! GatewayClass and Gateway.

use serde_json::{Value, json};

use super::schema::{
    atomic, conditions, controller, group, hostname, keyed, kind, list_of, name, namespace, number,
    object, pending, port, reference, rules, section, selector, sized, text, texts, with, word,
};

type Fields = Vec<(&'static str, Value)>;

/// Below GatewayClass.
pub fn class_fields() -> Fields {
    let controller = controller("Who serves Gateways of this class, such as kontiki.io/gateway.");
    let spec = object(
        "What sort of Gateways these are.",
        &["controllerName"],
        vec![
            (
                "controllerName",
                rules(
                    controller,
                    &[("self == oldSelf", "the controller of a class never changes")],
                ),
            ),
            ("description", sized("What the class is for.", 0, 64)),
            (
                "parametersRef",
                reference("More settings, which its controller knows.", true),
            ),
        ],
    );
    let feature = object(
        "Something that not every controller does.",
        &["name"],
        vec![("name", text("The feature."))],
    );
    let features = list_of("What the controller does beyond the core.", 64, feature);
    let first = pending(&["Accepted"]);
    let status = object(
        "How the class stands.",
        &[],
        vec![
            (
                "conditions",
                with(
                    conditions("Accepted says whether it is served."),
                    json!({"default": first}),
                ),
            ),
            ("supportedFeatures", keyed(features, "name")),
        ],
    );
    let status = with(status, json!({"default": {"conditions": first}}));
    vec![("spec", spec), ("status", status)]
}

/// Below Gateway.
pub fn fields() -> Fields {
    let spec = object(
        "Where requests come in.",
        &["gatewayClassName", "listeners"],
        vec![
            ("gatewayClassName", name("The GatewayClass.")),
            ("listeners", listeners()),
            (
                "addresses",
                atomic(list_of("Addresses that are asked for.", 16, address(&[]))),
            ),
            ("allowedListeners", allowed_listeners()),
            ("infrastructure", infrastructure()),
            ("tls", tls()),
        ],
    );
    let kinds = list_of("Kinds of routes that may attach.", 8, route_kind());
    let listener = object(
        "How a listener stands.",
        &["name", "attachedRoutes", "conditions"],
        vec![
            ("name", section("The listener.")),
            ("attachedRoutes", number("How many routes are attached.", 0)),
            ("supportedKinds", atomic(kinds)),
            (
                "conditions",
                conditions("Accepted, Programmed, ResolvedRefs, Conflicted."),
            ),
        ],
    );
    let first = pending(&["Accepted", "Programmed"]);
    let about = "Accepted says whether it is served, Programmed whether the nodes do so.";
    let status = object(
        "How the Gateway stands.",
        &[],
        vec![
            (
                "addresses",
                atomic(list_of(
                    "Where requests are taken.",
                    16,
                    address(&["value"]),
                )),
            ),
            (
                "attachedListenerSets",
                number("How many ListenerSets are attached.", 0),
            ),
            (
                "conditions",
                with(conditions(about), json!({"default": first})),
            ),
            (
                "listeners",
                keyed(list_of("Each listener.", 64, listener), "name"),
            ),
        ],
    );
    let status = with(status, json!({"default": {"conditions": first}}));
    vec![("spec", spec), ("status", status)]
}

fn listeners() -> Value {
    let refs = list_of("Secrets with the certificates.", 64, secret_ref());
    let tls = object(
        "How TLS ends here.",
        &[],
        vec![
            ("certificateRefs", atomic(refs)),
            (
                "mode",
                word(
                    "Who ends TLS: the Gateway or the pod.",
                    &["Terminate", "Passthrough"],
                    Some("Terminate"),
                ),
            ),
            (
                "options",
                texts("Settings that the controller knows.", 16, 4096),
            ),
        ],
    );
    let tls = rules(
        tls,
        &[(
            "self.mode != 'Terminate' || size(self.certificateRefs) > 0 || size(self.options) > 0",
            "to end TLS here takes certificateRefs or options",
        )],
    );
    let from = word(
        "Of which namespaces.",
        &["All", "Selector", "Same"],
        Some("Same"),
    );
    let namespaces = object(
        "Where routes may be.",
        &[],
        vec![
            ("from", from),
            ("selector", selector("Namespaces, with from: Selector.")),
        ],
    );
    let kinds = list_of(
        "Of which kinds; all that go with the protocol when empty.",
        8,
        route_kind(),
    );
    let allowed = object(
        "Routes that may attach.",
        &[],
        vec![
            (
                "namespaces",
                with(namespaces, json!({"default": {"from": "Same"}})),
            ),
            ("kinds", atomic(kinds)),
        ],
    );
    let listener = object(
        "A port, and hosts on it.",
        &["name", "port", "protocol"],
        vec![
            (
                "name",
                section("Unique in the Gateway; routes may name it."),
            ),
            (
                "hostname",
                hostname("Hosts that are served; all when absent."),
            ),
            ("port", port("The port.")),
            (
                "protocol",
                with(
                    sized("HTTP, HTTPS, or what else the controller knows.", 1, 255),
                    json!({
                        "pattern": "^[a-zA-Z0-9]([-a-zA-Z0-9]*[a-zA-Z0-9])?$|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*\\/[A-Za-z0-9]+$",
                    }),
                ),
            ),
            ("tls", tls),
            (
                "allowedRoutes",
                with(
                    allowed,
                    json!({"default": {"namespaces": {"from": "Same"}}}),
                ),
            ),
        ],
    );
    let list = with(
        list_of("Ports and hosts.", 64, listener),
        json!({"minItems": 1}),
    );
    rules(
        keyed(list, "name"),
        &[
            (
                "self.all(l, !(l.protocol in ['HTTP', 'TCP', 'UDP']) || !has(l.tls))",
                "tls does not go with the protocols HTTP, TCP and UDP",
            ),
            (
                "self.all(l, l.protocol != 'HTTPS' || !has(l.tls) || l.tls.mode == 'Terminate')",
                "with HTTPS the tls mode is Terminate",
            ),
            (
                "self.all(l, !(l.protocol in ['TCP', 'UDP']) || !has(l.hostname))",
                "hostname does not go with the protocols TCP and UDP",
            ),
            (
                "self.all(a, self.exists_one(b, a.port == b.port && a.protocol == b.protocol && \
                 (has(a.hostname) ? has(b.hostname) && a.hostname == b.hostname : !has(b.hostname))))",
                "port, protocol and hostname together must be unique",
            ),
        ],
    )
}

fn route_kind() -> Value {
    object(
        "A kind of routes.",
        &["kind"],
        vec![
            ("group", group("Its group.", Some(crate::gateway::GROUP))),
            ("kind", kind("The kind.", None)),
        ],
    )
}

fn secret_ref() -> Value {
    object(
        "A Secret.",
        &["name"],
        vec![
            ("group", group("Its group: the core one.", Some(""))),
            ("kind", kind("Its kind.", Some("Secret"))),
            ("name", name("Its name.")),
            (
                "namespace",
                namespace(
                    "Its namespace; the Gateway's when absent. Another one takes a ReferenceGrant there.",
                ),
            ),
        ],
    )
}

fn address(required: &[&str]) -> Value {
    let value = sized("The address.", required.len(), 253);
    let kind = with(
        sized(
            "IPAddress, Hostname, or what else the controller knows.",
            1,
            253,
        ),
        json!({"default": "IPAddress"}),
    );
    let address = object(
        "An address.",
        required,
        vec![("type", kind), ("value", value)],
    );
    let is_ip = json!({"properties": {
        "type": {"enum": ["IPAddress"]},
        "value": {"anyOf": [{"format": "ipv4"}, {"format": "ipv6"}]},
    }});
    let is_other = json!({"properties": {"type": {"not": {"enum": ["IPAddress"]}}}});
    with(address, json!({"oneOf": [is_ip, is_other]}))
}

fn allowed_listeners() -> Value {
    let from = word(
        "Of which namespaces.",
        &["All", "Selector", "Same", "None"],
        Some("None"),
    );
    let fields = vec![
        ("from", from),
        ("selector", selector("Namespaces, with from: Selector.")),
    ];
    let namespaces = object("Where ListenerSets may be.", &[], fields);
    let namespaces = with(namespaces, json!({"default": {"from": "None"}}));
    object(
        "ListenerSets that may attach.",
        &[],
        vec![("namespaces", namespaces)],
    )
}

fn infrastructure() -> Value {
    object(
        "For what a controller makes to serve the Gateway.",
        &[],
        vec![
            ("annotations", texts("Annotations of it.", 16, 4096)),
            ("labels", texts("Labels of it.", 8, 63)),
            (
                "parametersRef",
                reference("More settings, which the controller knows.", false),
            ),
        ],
    )
}

fn tls() -> Value {
    let authorities = list_of(
        "Objects with the authorities.",
        16,
        reference("An object with authorities.", true),
    );
    let mode = word(
        "What becomes of clients without a good certificate.",
        &["AllowValidOnly", "AllowInsecureFallback"],
        Some("AllowValidOnly"),
    );
    let validation = object(
        "Certificates that clients show.",
        &["caCertificateRefs"],
        vec![
            (
                "caCertificateRefs",
                with(atomic(authorities), json!({"minItems": 1})),
            ),
            ("mode", mode),
        ],
    );
    let side = |about| object(about, &[], vec![("validation", validation.clone())]);
    let of_port = object(
        "For one port.",
        &["port", "tls"],
        vec![
            ("port", port("The port.")),
            ("tls", side("Towards clients of this port.")),
        ],
    );
    let frontend = object(
        "Towards clients.",
        &["default"],
        vec![
            ("default", side("For all ports.")),
            (
                "perPort",
                keyed(list_of("For some ports instead.", 64, of_port), "port"),
            ),
        ],
    );
    let backend = object(
        "Towards pods.",
        &[],
        vec![("clientCertificateRef", secret_ref())],
    );
    object(
        "TLS of the whole Gateway.",
        &[],
        vec![("backend", backend), ("frontend", frontend)],
    )
}
