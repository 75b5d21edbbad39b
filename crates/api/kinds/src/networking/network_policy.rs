//! NetworkPolicy (upstream `ValidateNetworkPolicy`).

use std::collections::BTreeSet;

use k8s_openapi::api::networking::v1::{
    IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{
    decode, default_if_null, ensure_object, items_mut, list, object_mut, text,
};
use kontiki_apimachinery::{ip, label_selector, names};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::{Value, json};

use crate::addresses;
use crate::validation::{SPEC, decode_new, invalid_row, is_empty_list};

const PROTOCOLS: &[&str] = &["TCP", "UDP", "SCTP"];
const TYPES: &[&str] = &["Ingress", "Egress"];
/// For each direction, the fields with its rules and with a rule's peers.
const DIRECTIONS: [(&str, &str); 2] = [("ingress", "from"), ("egress", "to")];

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "networkpolicy",
    short_names: &["netpol"],
    columns: &[
        Column::NAME,
        Column::text(
            "Pod-Selector",
            "Selects the pods to which this NetworkPolicy object applies.",
        ),
        Column::AGE,
    ],
    has_generation: true,
    hooks: Hooks { default, validate, warnings, row, ..Hooks::NONE },
    ..BuiltIn::new::<NetworkPolicy>()
});

fn default(policy: &mut Value) {
    let spec = ensure_object(object_mut(policy), "spec");
    for (rules, _) in DIRECTIONS {
        for rule in items_mut(spec, rules) {
            for port in items_mut(rule, "ports") {
                default_if_null(port, "protocol", "TCP");
            }
        }
    }
    if is_empty_list(spec, "policyTypes") {
        let types = if is_empty_list(spec, "egress") {
            json!(["Ingress"])
        } else {
            json!(["Ingress", "Egress"])
        };
        spec.insert("policyTypes".to_owned(), types);
    }
    ensure_object(spec, "podSelector");
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<NetworkPolicySpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    // A CIDR that the old policy already had is accepted anywhere in the new one.
    let old_cidrs: BTreeSet<&str> = old.into_iter().flat_map(cidrs).collect();
    let selector = spec.pod_selector.as_ref();
    label_selector::validate(&mut errors, &SPEC.child("podSelector"), selector);
    for (path, rule) in SPEC.child("ingress").items(spec.ingress.or_empty()) {
        validate_ports(&mut errors, &path.child("ports"), rule.ports.or_empty());
        let peers = rule.from.or_empty();
        validate_peers(&mut errors, &path.child("from"), peers, &old_cidrs);
    }
    for (path, rule) in SPEC.child("egress").items(spec.egress.or_empty()) {
        validate_ports(&mut errors, &path.child("ports"), rule.ports.or_empty());
        validate_peers(&mut errors, &path.child("to"), rule.to.or_empty(), &old_cidrs);
    }
    let types = spec.policy_types.or_empty();
    let path = SPEC.child("policyTypes");
    if types.len() > TYPES.len() {
        errors.invalid(path, types, "may not specify more than two policyTypes");
        return errors.0;
    }
    for (i, kind) in types.iter().enumerate() {
        errors.one_of_if_set(path.index(i), Some(kind), TYPES);
    }
    errors.0
}

/// All CIDRs in a policy's `ipBlock`s.
fn cidrs(policy: &Value) -> impl Iterator<Item = &str> {
    let ip_blocks = ip_blocks(policy).map(|(_, block)| block);
    ip_blocks.flat_map(|block| {
        list(block, "/except").iter().filter_map(Value::as_str).chain([text(block, "/cidr")])
    })
}

/// Each `ipBlock` of a policy with its field path.
fn ip_blocks(policy: &Value) -> impl Iterator<Item = (String, &Value)> {
    DIRECTIONS.into_iter().flat_map(move |(rules, peers)| {
        list(policy, &format!("/spec/{rules}")).iter().enumerate().flat_map(move |(i, rule)| {
            list(rule, &format!("/{peers}")).iter().enumerate().filter_map(move |(j, peer)| {
                let block = peer.get("ipBlock")?;
                Some((format!("spec.{rules}[{i}].{peers}[{j}].ipBlock"), block))
            })
        })
    })
}

fn validate_ports(errors: &mut Errors, path: &Path<'_>, ports: &[NetworkPolicyPort]) {
    for (path, port) in path.items(ports) {
        errors.one_of_if_set(path.child("protocol"), port.protocol.as_deref(), PROTOCOLS);
        let port_path = path.child("port");
        let end_path = path.child("endPort");
        match (&port.port, port.end_port) {
            (Some(IntOrString::Int(number)), end) => {
                errors.port_number(port_path, *number);
                let Some(end) = end else { continue };
                if end < *number {
                    errors.invalid(end_path, end, "must be greater than or equal to `port`");
                }
                errors.port_number(end_path, end);
            }
            (Some(IntOrString::String(name)), end) => {
                if let Some(end) = end {
                    let detail = "may not be specified when `port` is non-numeric";
                    errors.invalid(end_path, end, detail);
                }
                errors.check(port_path, name, names::port_name);
            }
            (None, Some(end)) => {
                let detail = "may not be specified when `port` is not specified";
                errors.invalid(end_path, end, detail);
            }
            (None, None) => {}
        }
    }
}

fn validate_peers(
    errors: &mut Errors,
    path: &Path<'_>,
    peers: &[NetworkPolicyPeer],
    old_cidrs: &BTreeSet<&str>,
) {
    for (path, peer) in path.items(peers) {
        let pods = peer.pod_selector.as_ref();
        let namespaces = peer.namespace_selector.as_ref();
        label_selector::validate(errors, &path.child("podSelector"), pods);
        label_selector::validate(errors, &path.child("namespaceSelector"), namespaces);
        if let Some(block) = &peer.ip_block {
            validate_ip_block(errors, &path.child("ipBlock"), block, old_cidrs);
        }
        let selects = pods.is_some() || namespaces.is_some();
        match (selects, peer.ip_block.is_some()) {
            (false, false) => errors.required(path, "must specify a peer"),
            (true, true) => errors.forbidden(path, "may not specify both ipBlock and another peer"),
            _ => {}
        }
    }
}

fn validate_ip_block(
    errors: &mut Errors,
    path: &Path<'_>,
    block: &IPBlock,
    old_cidrs: &BTreeSet<&str>,
) {
    let network = |errors: &mut Errors, path: Path<'_>, text: &str| {
        if old_cidrs.contains(text) {
            ip::parse_cidr(text)
        } else {
            addresses::validate_cidr(errors, path, text)
        }
    };
    let cidr_path = path.child("cidr");
    if block.cidr.is_empty() {
        errors.required(cidr_path, "");
        return;
    }
    let Some(cidr) = network(errors, cidr_path, &block.cidr) else {
        return;
    };
    for (path, text) in path.child("except").items(block.except.or_empty()) {
        let Some(except_cidr) = network(errors, path, text) else {
            continue;
        };
        if !cidr.contains(&except_cidr.network()) || cidr.prefix_len() >= except_cidr.prefix_len() {
            errors.invalid(path, text.as_str(), "must be a strict subset of `cidr`");
        }
    }
}

fn warnings(new: &Value, _: Option<&Value>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (path, block) in ip_blocks(new) {
        warnings.extend(ip::cidr_warnings(&format!("{path}.cidr"), text(block, "/cidr")));
        for (i, network) in list(block, "/except").iter().enumerate() {
            let network = network.as_str().unwrap_or_default();
            warnings.extend(ip::cidr_warnings(&format!("{path}.except[{i}]"), network));
        }
    }
    warnings
}

fn row(policy: &Value, _: u64) -> Vec<Value> {
    let Ok(selector) = decode(policy.pointer("/spec/podSelector")) else {
        return invalid_row(&KIND);
    };
    vec![label_selector::format(Some(&selector)).into()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{check_creates, check_updates, created};

    fn policy() -> Value {
        json!({"spec": {
            "podSelector": {"matchLabels": {"app": "db"}},
            "ingress": [{
                "from": [{"ipBlock": {"cidr": "10.0.0.0/16", "except": ["10.0.1.0/24"]}}],
                "ports": [{"port": 80}],
            }],
        }})
    }

    #[test]
    fn defaults_match_upstream() {
        let mut policy = created(&KIND, &policy());
        let spec = &policy["spec"];
        assert_eq!(spec["policyTypes"], json!(["Ingress"]));
        assert_eq!(spec["ingress"][0]["ports"][0]["protocol"], "TCP");
        assert_eq!(KIND.row(&policy, 0)[1], "app=db");
        policy["spec"] = json!({"egress": [{}]});
        default(&mut policy);
        assert_eq!(policy["spec"]["policyTypes"], json!(["Ingress", "Egress"]));
        assert_eq!(KIND.row(&policy, 0)[1], "<none>");
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        const CIDR: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
        check_creates(&KIND, &policy(), &[
            ("/spec/ingress/0/ports/0/protocol", json!("ICMP"),
             "spec.ingress[0].ports[0].protocol: Unsupported value: \"ICMP\": supported values: \"TCP\", \
              \"UDP\", \"SCTP\""),
            ("/spec/ingress/0/ports/0/port", json!(0),
             "spec.ingress[0].ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive"),
            ("/spec/ingress/0/ports/0/endPort", json!(79),
             "spec.ingress[0].ports[0].endPort: Invalid value: 79: must be greater than or equal to `port`"),
            ("/spec/ingress/0/ports/0", json!({"endPort": 79}),
             "spec.ingress[0].ports[0].endPort: Invalid value: 79: may not be specified when `port` is not \
              specified"),
            ("/spec/ingress/0/from/0", json!({}), "spec.ingress[0].from[0]: Required value: must specify a peer"),
            ("/spec/ingress/0/from/0/podSelector", json!({}),
             "spec.ingress[0].from[0]: Forbidden: may not specify both ipBlock and another peer"),
            ("/spec/ingress/0/from/0/ipBlock/cidr", json!(""), "spec.ingress[0].from[0].ipBlock.cidr: Required value"),
            ("/spec/ingress/0/from/0/ipBlock/cidr", json!("10.0.0.0"),
             &format!(
                 "spec.ingress[0].from[0].ipBlock.cidr: Invalid value: \"10.0.0.0\": {CIDR}"
             )),
            ("/spec/ingress/0/from/0/ipBlock/except/0", json!("10.0.0.0/16"),
             "spec.ingress[0].from[0].ipBlock.except[0]: Invalid value: \"10.0.0.0/16\": must be a strict \
              subset of `cidr`"),
            ("/spec/policyTypes", json!(["Sideways"]),
             "spec.policyTypes[0]: Unsupported value: \"Sideways\": supported values: \"Ingress\", \"Egress\""),
            ("/spec/egress", json!([{"to": [{"namespaceSelector": {"matchLabels": {"a b": ""}}}]}]),
             "spec.egress[0].to[0].namespaceSelector.matchLabels: Invalid value: \"a b\": name part must \
              consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric \
              character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is \
              '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')"),
        ]);
        check_updates(&KIND, &policy(), &[
            ("/spec/ingress/0/from/0/ipBlock/cidr", json!("10.0.0.0/20"), ""),
            ("/spec/policyTypes", json!(["Ingress", "Egress"]), ""),
        ]);
    }

    #[test]
    fn stored_ambiguous_cidr_warns() {
        let mut policy = policy();
        policy["spec"]["ingress"][0]["from"][0]["ipBlock"]["cidr"] = json!("10.0.0.1/16");
        assert_eq!(
            warnings(&policy, Some(&policy)),
            [
                "spec.ingress[0].from[0].ipBlock.cidr: CIDR value \"10.0.0.1/16\" is ambiguous in this context \
                 (should be \"10.0.0.0/16\" or \"10.0.0.1/32\"?)"
            ]
        );
    }

    #[test]
    fn spec_change_bumps_generation() {
        let old = created(&KIND, &policy());
        let mut new = old.clone();
        new["spec"]["podSelector"] = json!({});
        KIND.prepare_update(&mut new, &old);
        assert_eq!(new["metadata"]["generation"], 2);
    }
}
