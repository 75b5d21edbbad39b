//! The schemas of GatewayClass, Gateway and ListenerSet.

use serde_json::{Value, json};

use super::schema::{
    Fields, LABEL, atomic, bounded_string, conditions, controller, enum_string, group, hostname,
    int32, keyed, kind, list_of, name, namespace, non_empty, object, pending_conditions, port,
    reference, rules, section, selector, string, string_map, with,
};

/// The top-level fields of GatewayClass.
pub fn class_fields() -> Fields {
    let controller =
        controller("The controller that implements this class, such as kontiki.io/gateway.");
    let spec = object! {
        "The desired state of the class.", required = ["controllerName"];
        "controllerName": rules(controller, &[("self == oldSelf", "controllerName is immutable")]),
        "description": bounded_string("A description of the class.", 0, 64),
        "parametersRef": reference("An object with controller-specific settings.", true),
    };
    let feature = object! {
        "An optional feature of the Gateway API.", required = ["name"];
        "name": string("The feature's name."),
    };
    let features = list_of("The optional features that the controller supports.", 64, feature);
    let initial = pending_conditions(&["Accepted"]);
    let status = object! {
        "The observed state of the class.";
        "conditions": with(conditions("Accepted tells whether a controller handles the class."), json!({"default": initial})),
        "supportedFeatures": keyed(features, "name"),
    };
    let status = with(status, json!({"default": {"conditions": initial}}));
    vec![("spec", spec), ("status", status)]
}

/// The top-level fields of Gateway.
pub fn fields() -> Fields {
    let spec = object! {
        "The desired state of the Gateway.", required = ["gatewayClassName", "listeners"];
        "gatewayClassName": name("The GatewayClass."),
        "listeners": listeners(),
        "addresses": requested_addresses(),
        "allowedListeners": allowed_listeners(),
        "infrastructure": infrastructure(),
        "tls": tls(),
    };
    let addresses = list_of("The addresses that accept requests.", 16, address(&["value"]));
    let fields = fields! {
        "addresses": atomic(addresses),
        "attachedListenerSets": int32("The number of attached ListenerSets.", 0),
    };
    vec![("spec", spec), ("status", status("The observed state of the Gateway.", fields))]
}

/// The top-level fields of ListenerSet.
pub fn listener_set_fields() -> Fields {
    let parent = object! {
        "The Gateway that gets the listeners, if its allowedListeners permit that.", required = ["name"];
        "group": group("API group of the parent.", Some(crate::gateway::GROUP)),
        "kind": kind("Kind of the parent.", Some("Gateway")),
        "namespace": namespace("Defaults to the ListenerSet's namespace."),
        "name": name("Name of the parent."),
    };
    let spec = object! {
        "The desired state of the ListenerSet.", required = ["listeners", "parentRef"];
        "parentRef": parent,
        "listeners": listeners(),
    };
    vec![("spec", spec), ("status", status("The observed state of the ListenerSet.", Vec::new()))]
}

/// The status of an object with listeners, which has `fields` besides the common ones.
fn status(description: &str, mut fields: Fields) -> Value {
    let kinds = list_of("Kinds of routes that may attach.", 8, route_kind());
    let listener = object! {
        "The observed state of a listener.", required = ["name", "attachedRoutes", "conditions"];
        "name": section("The listener's name."),
        "attachedRoutes": int32("The number of attached routes.", 0),
        "supportedKinds": atomic(kinds),
        "conditions": conditions("Accepted, Programmed, ResolvedRefs, Conflicted."),
    };
    let initial = pending_conditions(&["Accepted", "Programmed"]);
    let own = conditions(
        "Accepted tells whether the object is valid, and Programmed whether nodes serve it.",
    );
    fields.extend([
        ("conditions", with(own, json!({"default": initial}))),
        ("listeners", keyed(list_of("The status of each listener.", 64, listener), "name")),
    ]);
    with(object(description, &[], fields), json!({"default": {"conditions": initial}}))
}

fn listeners() -> Value {
    let refs = list_of("Secrets with the certificates.", 64, secret_ref());
    let tls = object! {
        "The listener's TLS settings.";
        "certificateRefs": atomic(refs),
        "mode": enum_string(
            "Whether the Gateway or the backend terminates TLS.",
            &["Terminate", "Passthrough"],
            Some("Terminate"),
        ),
        "options": string_map("Controller-specific TLS settings.", 16, 4096),
    };
    let tls = rules(
        tls,
        &[(
            "self.mode != 'Terminate' || size(self.certificateRefs) > 0 || size(self.options) > 0",
            "mode Terminate requires certificateRefs or options",
        )],
    );
    let from = enum_string("The namespaces to allow.", &["All", "Selector", "Same"], Some("Same"));
    let namespaces = object! {
        "The namespaces whose routes may attach.";
        "from": from,
        "selector": selector("Selects namespaces if from is Selector."),
    };
    let kinds = list_of(
        "The kinds of routes that may attach. If empty, all kinds for the protocol.",
        8,
        route_kind(),
    );
    let allowed = object! {
        "Routes that may attach.";
        "namespaces": with(namespaces, json!({"default": {"from": "Same"}})),
        "kinds": atomic(kinds),
    };
    let listener = object! {
        "A port, and the hostnames that are served on it.", required = ["name", "port", "protocol"];
        "name": section("A name that is unique within this object, for routes to refer to."),
        "hostname": hostname("The hostname to serve. If unset, all hostnames."),
        "port": port("The port."),
        "protocol": with(
            bounded_string("HTTP, HTTPS, TLS, TCP, UDP, or a controller-specific protocol.", 1, 255),
            json!({
                "pattern": "^[a-zA-Z0-9]([-a-zA-Z0-9]*[a-zA-Z0-9])?$|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*\\/[A-Za-z0-9]+$",
            }),
        ),
        "tls": tls,
        "allowedRoutes": with(allowed, json!({"default": {"namespaces": {"from": "Same"}}})),
    };
    let list = non_empty(list_of("The ports and hostnames.", 64, listener));
    rules(
        keyed(list, "name"),
        &[
            (
                "self.all(l, !(l.protocol in ['HTTP', 'TCP', 'UDP']) || !has(l.tls))",
                "tls must not be set for the protocols HTTP, TCP and UDP",
            ),
            (
                "self.all(l, l.protocol != 'HTTPS' || !has(l.tls) || l.tls.mode == 'Terminate')",
                "tls.mode must be Terminate for the protocol HTTPS",
            ),
            (
                "self.all(l, l.protocol != 'TLS' || has(l.tls))",
                "tls is required for the protocol TLS",
            ),
            (
                "self.all(l, !(l.protocol in ['TCP', 'UDP']) || !has(l.hostname))",
                "hostname must not be set for the protocols TCP and UDP",
            ),
            (
                "self.all(a, self.exists_one(b, a.port == b.port && a.protocol == b.protocol && \
                 (has(a.hostname) ? has(b.hostname) && a.hostname == b.hostname : !has(b.hostname))))",
                "the combination of port, protocol and hostname must be unique",
            ),
        ],
    )
}

fn route_kind() -> Value {
    object! {
        "A kind of route.", required = ["kind"];
        "group": group("API group of the route.", Some(crate::gateway::GROUP)),
        "kind": kind("Kind of the route.", None),
    }
}

fn secret_ref() -> Value {
    object! {
        "A Secret.", required = ["name"];
        "group": group("API group; empty for the core group.", Some("")),
        "kind": kind("Kind of the object.", Some("Secret")),
        "name": name("Name of the object."),
        "namespace": namespace("Defaults to the referring object's namespace. Any other namespace needs a ReferenceGrant."),
    }
}

fn requested_addresses() -> Value {
    rules(
        atomic(list_of("The requested addresses.", 16, address(&[]))),
        &[(
            "self.all(a, !has(a.value) || !(a.type in ['IPAddress', 'Hostname']) || \
             self.exists_one(b, b.type == a.type && has(b.value) && b.value == a.value))",
            "IP addresses and hostnames must not be repeated",
        )],
    )
}

fn address(required: &[&str]) -> Value {
    let value = bounded_string("The address.", required.len(), 253);
    let path = "[A-Za-z0-9\\/\\-._~%!$&'()*+,;=:]+";
    let pattern = format!("^Hostname|IPAddress|NamedAddress|{LABEL}(\\.{LABEL})*\\/{path}$");
    let kind = with(
        bounded_string("IPAddress, Hostname, or a controller-specific type.", 1, 253),
        json!({"default": "IPAddress", "pattern": pattern}),
    );
    let address = object("An address.", required, vec![("type", kind), ("value", value)]);
    let is_ip = json!({"properties": {
        "type": {"enum": ["IPAddress"]},
        "value": {"anyOf": [{"format": "ipv4"}, {"format": "ipv6"}]},
    }});
    let is_not_ip = json!({"properties": {"type": {"not": {"enum": ["IPAddress"]}}}});
    let is_hostname = format!(
        "self.type != 'Hostname' || !has(self.value) || self.value.matches('^([*][.])?{LABEL}([.]{LABEL})*$')"
    );
    rules(
        with(address, json!({"oneOf": [is_ip, is_not_ip]})),
        &[(is_hostname.as_str(), "value must be a hostname in lower case")],
    )
}

fn allowed_listeners() -> Value {
    let from =
        enum_string("The namespaces to allow.", &["All", "Selector", "Same", "None"], Some("None"));
    let fields = fields! {
        "from": from,
        "selector": selector("Selects namespaces if from is Selector."),
    };
    let namespaces = object("The namespaces whose ListenerSets may attach.", &[], fields);
    let namespaces = with(namespaces, json!({"default": {"from": "None"}}));
    object! {
        "ListenerSets that may attach.";
        "namespaces": namespaces,
    }
}

fn infrastructure() -> Value {
    let is_key = format!(
        "self.all(k, k.matches('^({LABEL}([.]{LABEL})*/)?([A-Za-z0-9][-A-Za-z0-9_.]{{0,61}})?[A-Za-z0-9]$'))"
    );
    let key_rules = [
        (is_key.as_str(), "keys must be names of up to 63 characters, with an optional DNS prefix"),
        ("self.all(k, size(k.split('/')[0]) < 253)", "the prefix of a key is too long"),
    ];
    let mut labels = string_map("Labels for those objects.", 8, 63);
    labels["additionalProperties"]["pattern"] =
        "^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$".into();
    object! {
        "Settings for the objects that a controller creates for the Gateway.";
        "annotations": rules(string_map("Annotations for those objects.", 16, 4096), &key_rules),
        "labels": rules(labels, &key_rules),
        "parametersRef": reference("An object with controller-specific settings.", false),
    }
}

fn tls() -> Value {
    let ca_certificates = list_of(
        "The trusted CA certificates.",
        16,
        reference("An object with CA certificates.", true),
    );
    let mode = enum_string(
        "How to treat clients without a valid certificate.",
        &["AllowValidOnly", "AllowInsecureFallback"],
        Some("AllowValidOnly"),
    );
    let validation = object! {
        "Validation of client certificates.", required = ["caCertificateRefs"];
        "caCertificateRefs": non_empty(atomic(ca_certificates)),
        "mode": mode,
    };
    let tls_settings =
        |description| object(description, &[], vec![("validation", validation.clone())]);
    let per_port = object! {
        "TLS settings for one port.", required = ["port", "tls"];
        "port": port("The port."),
        "tls": tls_settings("The settings for clients of this port."),
    };
    let frontend = object! {
        "TLS settings for connections from clients.", required = ["default"];
        "default": tls_settings("The settings for all ports."),
        "perPort": keyed(list_of("Overrides for specific ports.", 64, per_port), "port"),
    };
    let backend = object! {
        "TLS settings for connections to backends.";
        "clientCertificateRef": secret_ref(),
    };
    object(
        "TLS settings for the whole Gateway.",
        &[],
        vec![("backend", backend), ("frontend", frontend)],
    )
}
