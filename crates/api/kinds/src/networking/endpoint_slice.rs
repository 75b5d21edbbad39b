//! EndpointSlice (upstream `pkg/registry/discovery/endpointslice`, `ValidateEndpointSlice`).

use std::collections::HashSet;
use std::net::IpAddr;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_apimachinery::meta::{Meta, metadata_mut, object_mut};
use kontiki_apimachinery::names;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::addresses::validate_endpoint_ip;
use crate::core::endpoints::{truncated_list, validate_protocol};

const ADDRESS_TYPES: &[&str] = &["FQDN", "IPv4", "IPv6"];
const MAX_ENDPOINTS: usize = 1000;
const MAX_ADDRESSES: usize = 100;
const MAX_PORTS: usize = 20_000;
const MAX_HINTS: usize = 8;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "endpointslice",
    columns: &[
        Column::NAME,
        Column::text(
            "AddressType",
            "addressType specifies the type of address carried by this EndpointSlice.",
        ),
        Column::text("Ports", "ports specifies the list of network ports exposed."),
        Column::text("Endpoints", "endpoints is a list of unique endpoints in this slice."),
        Column::AGE,
    ],
    has_generation: true,
    create_on_update: true,
    hooks: Hooks { default, prepare_update, validate, warnings, row, ..Hooks::NONE },
    ..BuiltIn::new::<EndpointSlice>()
});

/// A change of labels increments the generation, because they say which Service the slice belongs
/// to.
fn prepare_update(new: &mut Value, old: &Value) {
    if !Meta::new(new).labels().eq(Meta::new(old).labels()) {
        let generation = Meta::new(old).generation() + 1;
        metadata_mut(new).insert("generation".to_owned(), generation.into());
    }
}

fn default(object: &mut Value) {
    let ports = object.get_mut("ports").and_then(Value::as_array_mut);
    for port in ports.into_iter().flatten() {
        let port = object_mut(port);
        port.entry("name").or_insert_with(|| "".into());
        port.entry("protocol").or_insert_with(|| "TCP".into());
    }
    // Only the removed beta version could write this field.
    let endpoints = object.get_mut("endpoints").and_then(Value::as_array_mut);
    for endpoint in endpoints.into_iter().flatten() {
        if let Some(endpoint) = endpoint.as_object_mut() {
            endpoint.remove("deprecatedTopology");
        }
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let address_type = text(&new["addressType"]);
    if let Some(old) = old
        && text(&old["addressType"]) != address_type
    {
        let detail = "field is immutable";
        errors.push(FieldError::invalid("addressType", address_type, detail));
    }
    if address_type.is_empty() {
        errors.push(FieldError::required("addressType", ""));
    } else if !ADDRESS_TYPES.contains(&address_type) {
        errors.push(FieldError::not_supported("addressType", address_type, ADDRESS_TYPES));
    }
    errors.extend(validate_endpoints(items(&new["endpoints"]), address_type));
    errors.extend(validate_ports(items(&new["ports"])));
    errors
}

fn validate_endpoints(endpoints: &[Value], address_type: &str) -> Vec<FieldError> {
    if endpoints.len() > MAX_ENDPOINTS {
        return vec![FieldError::too_many("endpoints", endpoints.len(), MAX_ENDPOINTS)];
    }
    let mut errors = Vec::new();
    for (idx, endpoint) in endpoints.iter().enumerate() {
        let path = format!("endpoints[{idx}]");
        let addresses = items(&endpoint["addresses"]);
        let list = format!("{path}.addresses");
        if addresses.is_empty() {
            let detail = "must contain at least 1 address";
            errors.push(FieldError::required(&list, detail));
        } else if addresses.len() > MAX_ADDRESSES {
            errors.push(FieldError::too_many(&list, addresses.len(), MAX_ADDRESSES));
        }
        for (idx, address) in addresses.iter().filter_map(Value::as_str).enumerate() {
            let path = format!("{list}[{idx}]");
            errors.extend(validate_address(address, address_type, &path));
        }
        errors.extend(validate_details(endpoint, &path));
    }
    errors
}

fn validate_address(address: &str, address_type: &str, path: &str) -> Vec<FieldError> {
    let (mut errors, path) = (Errors::default(), Path::root(path));
    match address_type {
        "IPv4" | "IPv6" => {
            let parsed = validate_endpoint_ip(&mut errors, path, address);
            if parsed.is_some_and(|parsed| parsed.is_ipv4() != (address_type == "IPv4")) {
                errors.invalid(path, address, format!("must be an {address_type} address"));
            } else if let Some(IpAddr::V6(parsed)) = parsed
                && parsed.to_string() != address
            {
                errors.invalid(path, address, format!("must be in canonical form (\"{parsed}\")"));
            }
        }
        "FQDN" => validate_domain_name(&mut errors, path, address),
        _ => {}
    }
    errors.0
}

fn validate_domain_name(errors: &mut Errors, path: Path<'_>, name: &str) {
    if name.is_empty() {
        return errors.required(path, "");
    }
    let name = name.strip_suffix('.').unwrap_or(name);
    let messages = names::dns1123_subdomain(name);
    if !messages.is_empty() {
        errors.invalid(path, name, messages.join(","));
    } else if !name.contains('.') {
        let detail = "should be a domain with at least two segments separated by dots";
        errors.invalid(path, name, detail);
    } else {
        for label in name.split('.') {
            errors.check(path, label, names::dns1123_label);
        }
    }
}

fn validate_details(endpoint: &Value, path: &str) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (field, rule) in [
        ("hostname", names::dns1123_label as fn(&str) -> Vec<String>),
        ("nodeName", names::dns1123_subdomain),
    ] {
        if let Some(value) = endpoint.get(field).and_then(Value::as_str) {
            errors.extend(FieldError::check(&format!("{path}.{field}"), value, rule));
        }
    }
    for (hints, rule) in [
        ("forZones", names::label_value as fn(&str) -> Vec<String>),
        ("forNodes", names::dns1123_subdomain),
    ] {
        let list = endpoint.get("hints").map_or(&[][..], |item| items(&item[hints]));
        let path = format!("{path}.hints.{hints}");
        if list.len() > MAX_HINTS {
            errors.push(FieldError::too_many(path, list.len(), MAX_HINTS));
            continue;
        }
        let mut seen = HashSet::new();
        for (idx, hint) in list.iter().enumerate() {
            let name = text(&hint["name"]);
            let path = format!("{path}[{idx}].name");
            if !seen.insert(name) {
                errors.push(FieldError::duplicate(&path, name));
            }
            errors.extend(FieldError::check(&path, name, rule));
        }
    }
    errors
}

fn validate_ports(ports: &[Value]) -> Vec<FieldError> {
    if ports.len() > MAX_PORTS {
        return vec![FieldError::too_many("ports", ports.len(), MAX_PORTS)];
    }
    let mut errors = Vec::new();
    let mut seen = HashSet::new();
    for (idx, port) in ports.iter().enumerate() {
        let path = format!("ports[{idx}]");
        let name = text(&port["name"]);
        let name_path = format!("{path}.name");
        if !name.is_empty() {
            errors.extend(FieldError::check(&name_path, name, names::dns1123_label));
        }
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(name_path, name));
        }
        errors.extend(validate_protocol(port, &path));
    }
    errors
}

fn warnings(slice: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_none() && text(&slice["addressType"]) == "FQDN" {
        return vec!["spec.addressType: FQDN endpoints are deprecated".to_owned()];
    }
    Vec::new()
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let ports = items(&object["ports"]).iter().map(|port| {
        let number = port.get("port").and_then(Value::as_i64);
        let name = port.get("name").and_then(Value::as_str).unwrap_or("*");
        number.map_or_else(|| name.to_owned(), |number| number.to_string())
    });
    let addresses = items(&object["endpoints"])
        .iter()
        .flat_map(|endpoint| items(&endpoint["addresses"]))
        .filter_map(Value::as_str)
        .map(str::to_owned);
    vec![
        text(&object["addressType"]).into(),
        truncated_list(&ports.collect::<Vec<_>>(), "<unset>").into(),
        truncated_list(&addresses.collect::<Vec<_>>(), "<unset>").into(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    #[test]
    fn invalid_slices_are_rejected() {
        let mut slice = json!({"addressType": "IPv4",
            "endpoints": [{"addresses": []}, {"addresses": ["fd00::1"]}],
            "ports": [{"port": 80}, {"port": 81}]});
        default(&mut slice);
        assert_eq!(
            texts(&validate(&slice, None)),
            [
                "endpoints[0].addresses: Required value: must contain at least 1 address",
                "endpoints[1].addresses[0]: Invalid value: \"fd00::1\": must be an IPv4 address",
                "ports[1].name: Duplicate value: \"\"",
            ]
        );
        let mut changed = slice.clone();
        changed["addressType"] = json!("IPv6");
        assert_eq!(
            validate(&changed, Some(&slice))[0].to_string(),
            "addressType: Invalid value: \"IPv6\": field is immutable"
        );
    }

    #[test]
    fn rows_and_generations_follow_the_content() {
        let old = json!({"metadata": {"name": "s", "generation": 1}, "addressType": "IPv4",
            "endpoints": [{"addresses": ["10.0.0.1"]}], "ports": [{"port": 80}, {}]});
        assert_eq!(KIND.row(&old, 0)[1..4], ["IPv4", "80,*", "10.0.0.1"]);
        let mut new = old.clone();
        new["endpoints"] = json!([]);
        KIND.prepare_update(&mut new, &old);
        assert_eq!(new["metadata"]["generation"], 2);
    }
}
