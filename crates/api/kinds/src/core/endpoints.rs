//! Endpoints (upstream `pkg/registry/core/endpoint`, `ValidateEndpoints`).
//!
//! The validation of ports is shared with EndpointSlice.

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::ip;
use kontiki_apimachinery::json::lenient::items;
use kontiki_apimachinery::json::{decode, items_mut, object_mut, text};
use kontiki_apimachinery::names::{dns1123_label, dns1123_subdomain, qualified_name};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::addresses::validate_endpoint_ip;
use crate::validation::{decode_new, invalid_row};

const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
const MAX_SHOWN: usize = 3;
const DEPRECATED: &str =
    "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice";

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "endpoints",
    short_names: &["ep"],
    columns: &[
        Column::NAME,
        Column::text("Endpoints", "The set of all endpoints is the union of all subsets."),
        Column::AGE,
    ],
    create_on_update: true,
    deprecation: Some(DEPRECATED),
    hooks: Hooks { default, validate, warnings, row, ..Hooks::NONE },
    ..BuiltIn::new::<Endpoints>()
});

fn default(object: &mut Value) {
    for subset in items_mut(object_mut(object), "subsets") {
        for port in items_mut(subset, "ports") {
            port.entry("protocol").or_insert_with(|| "TCP".into());
        }
    }
}

/// The address lists of a subset, with the names of their fields.
fn address_lists(subset: &EndpointSubset) -> [(&'static str, &[EndpointAddress]); 2] {
    [
        ("addresses", subset.addresses.or_empty()),
        ("notReadyAddresses", subset.not_ready_addresses.or_empty()),
    ]
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let subsets = decode_new::<Vec<EndpointSubset>>(&mut errors, new, old, "/subsets");
    let mut errors = errors.0;
    for (idx, subset) in subsets.iter().flatten().enumerate() {
        let path = format!("subsets[{idx}]");
        if address_lists(subset).iter().all(|(_, addresses)| addresses.is_empty()) {
            let detail = "must specify `addresses` or `notReadyAddresses`";
            errors.push(FieldError::required(&path, detail));
        }
        for (list, addresses) in address_lists(subset) {
            for (idx, address) in addresses.iter().enumerate() {
                errors.extend(validate_address(address, &format!("{path}.{list}[{idx}]")));
            }
        }
        let ports = subset.ports.or_empty();
        for (idx, port) in ports.iter().enumerate() {
            errors.extend(validate_port(port, ports.len() > 1, &format!("{path}.ports[{idx}]")));
        }
    }
    errors
}

fn validate_address(address: &EndpointAddress, path: &str) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let path = Path::root(path);
    validate_endpoint_ip(&mut errors, path.child("ip"), &address.ip);
    errors.check_if_set(path.child("hostname"), address.hostname.or_empty(), dns1123_label);
    if let Some(node) = &address.node_name {
        errors.check(path.child("nodeName"), node, dns1123_subdomain);
    }
    errors.0
}

fn validate_port(port: &EndpointPort, needs_name: bool, path: &str) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let path = Path::root(path);
    let name = port.name.or_empty();
    if needs_name || !name.is_empty() {
        errors.check_required(path.child("name"), name, dns1123_label);
    }
    errors.port_number(path.child("port"), port.port);
    validate_protocol(&mut errors, &path, port.protocol.as_deref(), port.app_protocol.as_deref());
    errors.0
}

/// Validates a port's `protocol` and `appProtocol`.
pub(crate) fn validate_protocol(
    errors: &mut Errors,
    path: &Path<'_>,
    protocol: Option<&str>,
    app_protocol: Option<&str>,
) {
    if protocol.is_none() {
        errors.required(path.child("protocol"), "");
    }
    errors.one_of_if_set(path.child("protocol"), protocol, PROTOCOLS);
    if let Some(app_protocol) = app_protocol {
        errors.check(path.child("appProtocol"), app_protocol, qualified_name);
    }
}

/// Joins up to three items for a table cell and counts the rest, or returns `otherwise` if there
/// are none.
pub(crate) fn truncated_list(items: &[String], otherwise: &str) -> String {
    let list = items[..items.len().min(MAX_SHOWN)].join(",");
    match items.len() {
        0 => otherwise.to_owned(),
        count if count > MAX_SHOWN => format!("{list} + {} more...", count - MAX_SHOWN),
        _ => list,
    }
}

/// Reads the IPs from the JSON, so that a write decodes the subsets only once, for validation.
fn warnings(endpoints: &Value, _: Option<&Value>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (i, subset) in items(&endpoints["subsets"]).iter().enumerate() {
        for list in ["addresses", "notReadyAddresses"] {
            for (j, address) in items(&subset[list]).iter().enumerate() {
                let path = format!("subsets[{i}].{list}[{j}].ip");
                warnings.extend(ip::warnings(&path, text(address, "/ip")));
            }
        }
    }
    warnings
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let Ok(subsets) = decode::<Vec<EndpointSubset>>(object.get("subsets")) else {
        return invalid_row(&KIND);
    };
    let mut endpoints = Vec::new();
    for subset in &subsets {
        let addresses = || subset.addresses.iter().flatten().map(|address| address.ip.as_str());
        if subset.ports.or_empty().is_empty() {
            endpoints.extend(addresses().map(str::to_owned));
        }
        for EndpointPort { port, .. } in subset.ports.or_empty() {
            endpoints.extend(addresses().map(|ip| {
                if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") }
            }));
        }
    }
    vec![truncated_list(&endpoints, "<none>").into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    #[test]
    fn row_shows_three_endpoints_and_counts_the_rest() {
        let addresses: Vec<Value> = (1..=5).map(|n| json!({"ip": format!("10.0.0.{n}")})).collect();
        let object = json!({"subsets": [{"addresses": addresses, "ports": [{"port": 80}]}]});
        assert_eq!(KIND.row(&object, 0)[1], "10.0.0.1:80,10.0.0.2:80,10.0.0.3:80 + 2 more...");
        assert_eq!(KIND.row(&json!({}), 0)[1], "<none>");
    }

    #[test]
    fn non_standard_ips_get_warnings() {
        let addresses = json!([{"ip": "10.0.0.1"}, {"ip": "::ffff:10.0.0.2"}]);
        let object = json!({"subsets": [{"addresses": addresses, "notReadyAddresses": addresses}]});
        let found = warnings(&object, None);
        let paths: Vec<&str> = found.iter().filter_map(|it| it.split(':').next()).collect();
        assert_eq!(paths, ["subsets[0].addresses[1].ip", "subsets[0].notReadyAddresses[1].ip"]);
    }

    #[test]
    fn invalid_addresses_and_ports_are_rejected() {
        let mut object = json!({"subsets": [{}, {"addresses": [{"ip": "127.0.0.1"}, {"ip": "x"}],
            "ports": [{"port": 0}, {"name": "a", "port": 80, "protocol": "X"}]}]});
        default(&mut object);
        assert_eq!(
            texts(&validate(&object, None)),
            [
                "subsets[0]: Required value: must specify `addresses` or `notReadyAddresses`",
                "subsets[1].addresses[0].ip: Invalid value: \"127.0.0.1\": may not be in the loopback \
             range (127.0.0.0/8, ::1/128)",
                "subsets[1].addresses[1].ip: Invalid value: \"x\": must be a valid IP address, (e.g. \
             10.9.8.7 or 2001:db8::ffff)",
                "subsets[1].ports[0].name: Required value",
                "subsets[1].ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive",
                "subsets[1].ports[1].protocol: Unsupported value: \"X\": supported values: \"SCTP\", \
             \"TCP\", \"UDP\"",
            ]
        );
    }
}
