//! Endpoints (upstream `pkg/registry/core/endpoint`, `ValidateEndpoints`).
//!
//! The validation of ports is shared with EndpointSlice.

use k8s_openapi::api::core::v1::Endpoints;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_apimachinery::meta::object_mut;
use kontiki_apimachinery::{ip, names};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::addresses::validate_endpoint_ip;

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
    let subsets = object.get_mut("subsets").and_then(Value::as_array_mut);
    for subset in subsets.into_iter().flatten() {
        let ports = subset.get_mut("ports").and_then(Value::as_array_mut);
        for port in ports.into_iter().flatten() {
            object_mut(port).entry("protocol").or_insert_with(|| "TCP".into());
        }
    }
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (idx, subset) in items(&new["subsets"]).iter().enumerate() {
        let path = format!("subsets[{idx}]");
        let lists = ["addresses", "notReadyAddresses"];
        if lists.iter().all(|list| items(&subset[list]).is_empty()) {
            let detail = "must specify `addresses` or `notReadyAddresses`";
            errors.push(FieldError::required(&path, detail));
        }
        for list in lists {
            for (idx, address) in items(&subset[list]).iter().enumerate() {
                errors.extend(validate_address(address, &format!("{path}.{list}[{idx}]")));
            }
        }
        let ports = items(&subset["ports"]);
        for (idx, port) in ports.iter().enumerate() {
            let path = format!("{path}.ports[{idx}]");
            let name = text(&port["name"]);
            if !name.is_empty() {
                errors.extend(FieldError::check(
                    &format!("{path}.name"),
                    name,
                    names::dns1123_label,
                ));
            } else if ports.len() > 1 {
                errors.push(FieldError::required(format!("{path}.name"), ""));
            }
            let number = port.get("port").and_then(Value::as_i64).unwrap_or_default();
            for message in names::port_number(number) {
                errors.push(FieldError::invalid(format!("{path}.port"), number, message));
            }
            errors.extend(validate_protocol(port, &path));
        }
    }
    errors
}

fn validate_address(address: &Value, path: &str) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_endpoint_ip(&mut errors, Path::root(path).child("ip"), text(&address["ip"]));
    let mut errors = errors.0;
    let host = text(&address["hostname"]);
    if !host.is_empty() {
        let path = format!("{path}.hostname");
        errors.extend(FieldError::check(&path, host, names::dns1123_label));
    }
    if let Some(node) = address["nodeName"].as_str() {
        let path = format!("{path}.nodeName");
        errors.extend(FieldError::check(&path, node, names::dns1123_subdomain));
    }
    errors
}

/// Validates a port's `protocol` and `appProtocol`.
pub(crate) fn validate_protocol(port: &Value, path: &str) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let protocol = text(&port["protocol"]);
    if port["protocol"].is_null() {
        errors.push(FieldError::required(format!("{path}.protocol"), ""));
    } else if !PROTOCOLS.contains(&protocol) {
        let field = format!("{path}.protocol");
        errors.push(FieldError::not_supported(field, protocol, PROTOCOLS));
    }
    if let Some(app) = port["appProtocol"].as_str() {
        let path = format!("{path}.appProtocol");
        errors.extend(FieldError::check(&path, app, names::qualified_name));
    }
    errors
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

fn warnings(endpoints: &Value, _: Option<&Value>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (i, subset) in items(&endpoints["subsets"]).iter().enumerate() {
        for list in ["addresses", "notReadyAddresses"] {
            for (j, address) in items(&subset[list]).iter().enumerate() {
                let path = format!("subsets[{i}].{list}[{j}].ip");
                warnings.extend(ip::warnings(&path, text(&address["ip"])));
            }
        }
    }
    warnings
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let mut endpoints = Vec::new();
    for subset in items(&object["subsets"]) {
        let addresses = || items(&subset["addresses"]).iter().map(|address| text(&address["ip"]));
        let ports = items(&subset["ports"]);
        if ports.is_empty() {
            endpoints.extend(addresses().map(str::to_owned));
        }
        for port in ports {
            let port = port.get("port").and_then(Value::as_i64).unwrap_or_default();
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
