//! EndpointSlice (upstream `pkg/registry/discovery/endpointslice`, `ValidateEndpointSlice`).

use std::collections::HashSet;
use std::net::IpAddr;

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{decode, items_mut, text};
use kontiki_apimachinery::meta::{Meta, metadata_mut, object_mut};
use kontiki_apimachinery::names;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::addresses::validate_endpoint_ip;
use crate::core::endpoints::{truncated_list, validate_protocol};
use crate::validation::{decode_new, invalid_row};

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
    let slice = object_mut(object);
    for port in items_mut(slice, "ports") {
        port.entry("name").or_insert_with(|| "".into());
        port.entry("protocol").or_insert_with(|| "TCP".into());
    }
    // Only the removed beta version could write this field.
    for endpoint in items_mut(slice, "endpoints") {
        endpoint.remove("deprecatedTopology");
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let path = Path::root("addressType");
    let address_type = text(new, "/addressType");
    if let Some(old) = old {
        errors.immutable(path, &address_type, &text(old, "/addressType"));
    }
    errors.one_of(path, address_type, ADDRESS_TYPES);
    let endpoints = decode_new::<Vec<Endpoint>>(&mut errors, new, old, "/endpoints");
    let ports = decode_new::<Vec<EndpointPort>>(&mut errors, new, old, "/ports");
    errors.0.extend(validate_endpoints(endpoints.or_empty(), address_type));
    errors.0.extend(validate_ports(ports.or_empty()));
    errors.0
}

fn validate_endpoints(endpoints: &[Endpoint], address_type: &str) -> Vec<FieldError> {
    if endpoints.len() > MAX_ENDPOINTS {
        return vec![FieldError::too_many("endpoints", endpoints.len(), MAX_ENDPOINTS)];
    }
    let mut errors = Vec::new();
    for (idx, endpoint) in endpoints.iter().enumerate() {
        let path = format!("endpoints[{idx}]");
        let addresses = &endpoint.addresses;
        let list = format!("{path}.addresses");
        if addresses.is_empty() {
            let detail = "must contain at least 1 address";
            errors.push(FieldError::required(&list, detail));
        } else if addresses.len() > MAX_ADDRESSES {
            errors.push(FieldError::too_many(&list, addresses.len(), MAX_ADDRESSES));
        }
        for (idx, address) in addresses.iter().enumerate() {
            let path = format!("{list}[{idx}]");
            errors.extend(validate_address(address, address_type, &path));
        }
        errors.extend(validate_details(endpoint, &path));
    }
    errors
}

fn validate_address(address: &str, address_type: &str, path: &str) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let path = Path::root(path);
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
        errors.required(path, "");
        return;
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

fn validate_details(endpoint: &Endpoint, path: &str) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let path = Path::root(path);
    if let Some(hostname) = &endpoint.hostname {
        errors.check(path.child("hostname"), hostname, names::dns1123_label);
    }
    if let Some(node) = &endpoint.node_name {
        errors.check(path.child("nodeName"), node, names::dns1123_subdomain);
    }
    if let Some(hints) = &endpoint.hints {
        let zones = hints.for_zones.or_empty().iter().map(|zone| zone.name.as_str());
        validate_hints(&mut errors, path.child("hints.forZones"), zones, names::label_value);
        let nodes = hints.for_nodes.or_empty().iter().map(|node| node.name.as_str());
        validate_hints(&mut errors, path.child("hints.forNodes"), nodes, names::dns1123_subdomain);
    }
    errors.0
}

fn validate_hints<'a>(
    errors: &mut Errors,
    path: Path<'_>,
    hints: impl ExactSizeIterator<Item = &'a str>,
    rule: fn(&str) -> Vec<String>,
) {
    if hints.len() > MAX_HINTS {
        return errors.too_many(path, hints.len(), MAX_HINTS);
    }
    let mut seen = HashSet::new();
    for (idx, name) in hints.enumerate() {
        let path = path.index(idx);
        if !seen.insert(name) {
            errors.duplicate(path.child("name"), name);
        }
        errors.check(path.child("name"), name, rule);
    }
}

fn validate_ports(ports: &[EndpointPort]) -> Vec<FieldError> {
    if ports.len() > MAX_PORTS {
        return vec![FieldError::too_many("ports", ports.len(), MAX_PORTS)];
    }
    let mut errors = Vec::new();
    let mut seen = HashSet::new();
    for (path, port) in Path::root("ports").items(ports) {
        let mut found = Errors::default();
        let name = port.name.or_empty();
        found.check_if_set(path.child("name"), name, names::dns1123_label);
        if !seen.insert(name) {
            found.duplicate(path.child("name"), name);
        }
        let protocol = port.protocol.as_deref();
        let app_protocol = port.app_protocol.as_deref();
        validate_protocol(&mut found, &path, protocol, app_protocol);
        errors.extend(found.0);
    }
    errors
}

fn warnings(slice: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_none() && text(slice, "/addressType") == "FQDN" {
        return vec!["spec.addressType: FQDN endpoints are deprecated".to_owned()];
    }
    Vec::new()
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let endpoints = decode::<Vec<Endpoint>>(object.get("endpoints"));
    let ports = decode::<Vec<EndpointPort>>(object.get("ports"));
    let (Ok(endpoints), Ok(ports)) = (endpoints, ports) else {
        return invalid_row(&KIND);
    };
    let ports = ports.into_iter().map(|port| match port.port {
        Some(number) => number.to_string(),
        None => port.name.unwrap_or_else(|| "*".to_owned()),
    });
    let addresses = endpoints.into_iter().flat_map(|endpoint| endpoint.addresses);
    vec![
        text(object, "/addressType").into(),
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
