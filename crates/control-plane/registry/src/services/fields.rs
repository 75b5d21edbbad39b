//! Determines the addresses and ports that a Service needs from its fields, and fills them in
//! (upstream `registry/core/service/storage/alloc.go`).

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::json::lenient::items;
use kontiki_base::status::Status;
use kontiki_kinds::core::service::{needs_health_check_node_port, needs_node_port};
use serde_json::{Map, Value, json};

use super::claims::{Allocator, PORT_TAKEN};

/// The addresses that a Service holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Allocations {
    pub(super) ips: BTreeSet<String>,
    pub(super) ports: BTreeSet<u16>,
}

impl Allocations {
    pub(super) fn from_service(service: &Value) -> Self {
        let mut allocations = Self::default();
        if needs_cluster_ip(service) {
            let all = addresses(service);
            allocations.ips.extend(all.into_iter().filter(|ip| ip != "None"));
        }
        if may_have_node_ports(service) {
            let ports = ports(service).iter().filter_map(|port| node_port(&port["nodePort"]));
            allocations.ports.extend(ports);
        }
        allocations.ports.extend(node_port(&service["spec"]["healthCheckNodePort"]));
        allocations
    }

    fn has_port(&self, port: i64) -> bool {
        u16::try_from(port).is_ok_and(|port| self.ports.contains(&port))
    }
}

fn text<'a>(service: &'a Value, field: &str) -> &'a str {
    service["spec"][field].as_str().unwrap_or_default()
}

fn cluster_ip(service: &Value) -> &str {
    text(service, "clusterIP")
}

/// `clusterIPs`, or `clusterIP` if only that is set.
fn addresses(service: &Value) -> Vec<String> {
    let listed = items(&service["spec"]["clusterIPs"]).iter().filter_map(Value::as_str);
    let mut all: Vec<String> = listed.map(str::to_owned).collect();
    let first = cluster_ip(service);
    match all.first_mut() {
        _ if first.is_empty() => {}
        Some(existing) => first.clone_into(existing),
        None => all.push(first.to_owned()),
    }
    // Canonicalize, so that all spellings of an address share one claim.
    for address in &mut all {
        if let Ok(ip) = address.parse::<IpAddr>() {
            *address = ip.to_string();
        }
    }
    all
}

fn ports(service: &Value) -> &[Value] {
    items(&service["spec"]["ports"])
}

fn node_port(value: &Value) -> Option<u16> {
    value.as_u64().and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0)
}

pub(super) fn needs_cluster_ip(service: &Value) -> bool {
    text(service, "type") != "ExternalName"
}

/// A LoadBalancer keeps the node ports that it specifies, even if it is allocated no others.
fn may_have_node_ports(service: &Value) -> bool {
    matches!(text(service, "type"), "NodePort" | "LoadBalancer")
}

/// The number in a node port field, even if it is not a valid port.
fn requested_port(value: &Value) -> Option<i64> {
    value.as_i64().filter(|port| *port != 0)
}

fn spec_mut(service: &mut Value) -> &mut Map<String, Value> {
    service["spec"].as_object_mut().expect("`allocate` checked that the spec is an object")
}

/// Keeps the allocated fields that an update omits, and drops those that the new type does not use.
pub(super) fn carry_over(new: &mut Value, old: &Value) {
    if needs_cluster_ip(old) && needs_cluster_ip(new) {
        for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
            keep_field(new, old, field);
        }
    } else if needs_cluster_ip(old) && cluster_ip(new) == cluster_ip(old) {
        for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
            // Validation rejects a value that the same update has changed.
            if new["spec"][field] == old["spec"][field] {
                spec_mut(new).remove(field);
            }
        }
    }
    match (needs_node_port(old), needs_node_port(new)) {
        (true, true) => keep_node_ports(new, old),
        (true, false) if text(new, "type") != "LoadBalancer" => drop_node_ports(new, old),
        _ => {}
    }
    match (needs_health_check_node_port(old), needs_health_check_node_port(new)) {
        (true, true) => keep_field(new, old, "healthCheckNodePort"),
        (true, false) => {
            spec_mut(new).remove("healthCheckNodePort");
        }
        _ => {}
    }
}

fn keep_field(new: &mut Value, old: &Value, field: &str) {
    let is_absent =
        new["spec"][field].is_null() || (field == "clusterIP" && cluster_ip(new).is_empty());
    if is_absent && let Some(value) = old["spec"].get(field) {
        spec_mut(new).insert(field.into(), value.clone());
    }
}

/// A port without a node port gets that of the old port of the same number and protocol.
fn keep_node_ports(new: &mut Value, old: &Value) {
    let taken: BTreeSet<u16> =
        ports(new).iter().filter_map(|p| node_port(&p["nodePort"])).collect();
    let Some(list) = new["spec"]["ports"].as_array_mut() else {
        return;
    };
    // Reversed, so that the first of several equal ports wins.
    let existing: HashMap<_, _> =
        ports(old).iter().rev().map(|port| (port_key(port), port)).collect();
    for port in list.iter_mut().filter(|port| requested_port(&port["nodePort"]).is_none()) {
        let found = existing.get(&port_key(port)).and_then(|other| node_port(&other["nodePort"]));
        if let Some(found) = found.filter(|found| !taken.contains(found)) {
            port["nodePort"] = json!(found);
        }
    }
}

fn protocol(port: &Value) -> &str {
    port["protocol"].as_str().unwrap_or("TCP")
}

/// The number and protocol of a Service port.
fn port_key(port: &Value) -> (Option<i64>, &str) {
    (port["port"].as_i64(), protocol(port))
}

fn drop_node_ports(new: &mut Value, old: &Value) {
    let before = Allocations::from_service(old).ports;
    let Some(list) = new["spec"]["ports"].as_array_mut() else {
        return;
    };
    for port in list {
        if node_port(&port["nodePort"]).is_some_and(|number| before.contains(&number)) {
            port.as_object_mut().map(|port| port.remove("nodePort"));
        }
    }
}

/// Allocates the requested addresses and ports, and checks that those with explicit values are
/// available.
pub(super) fn fill(
    new: &mut Value,
    before: &Allocations,
    allocator: &mut Allocator<'_>,
) -> Result<(), Status> {
    if needs_cluster_ip(new) {
        fill_ips(new, before, allocator)?;
    }
    if may_have_node_ports(new) {
        check_ports(new, before, allocator)?;
    }
    if needs_health_check_node_port(new) {
        check_health_check_port(new, before, allocator)?;
    }
    for port in Allocations::from_service(new).ports {
        allocator.reserve(port);
    }
    if needs_node_port(new) {
        fill_ports(new, allocator)?;
    }
    if needs_health_check_node_port(new)
        && requested_port(&new["spec"]["healthCheckNodePort"]).is_none()
    {
        let port = allocator.free_port()?;
        spec_mut(new).insert("healthCheckNodePort".into(), json!(port));
    }
    Ok(())
}

fn check_ports(new: &Value, before: &Allocations, allocator: &Allocator<'_>) -> Result<(), Status> {
    let health_check = requested_port(&new["spec"]["healthCheckNodePort"]);
    for (idx, port) in ports(new).iter().enumerate() {
        let Some(number) = requested_port(&port["nodePort"]) else {
            continue;
        };
        if !before.has_port(number) {
            allocator.check_port(idx, number)?;
        } else if health_check == Some(number) {
            return Err(allocator.invalid_port(idx, number, PORT_TAKEN));
        }
    }
    Ok(())
}

fn check_health_check_port(
    new: &Value,
    before: &Allocations,
    allocator: &Allocator<'_>,
) -> Result<(), Status> {
    // Validation reports a number that is not a valid port.
    let port = node_port(&new["spec"]["healthCheckNodePort"]);
    let Some(port) = port.filter(|port| !before.ports.contains(port)) else {
        return Ok(());
    };
    let is_own = ports(new).iter().any(|own| own["nodePort"] == port);
    let cause = allocator.why_unavailable(port.into());
    match cause.or_else(|| is_own.then(|| PORT_TAKEN.to_owned())) {
        None => Ok(()),
        Some(cause) => Err(Status::internal(format!(
            "Internal error occurred: failed to allocate requested HealthCheck NodePort {port}: {cause}"
        ))),
    }
}

fn fill_ips(
    new: &mut Value,
    before: &Allocations,
    allocator: &mut Allocator<'_>,
) -> Result<(), Status> {
    let requested = addresses(new);
    let first_listed = new["spec"]["clusterIPs"][0].as_str();
    if first_listed.is_some_and(|first| first != cluster_ip(new)) {
        return Ok(()); // Validation reports this.
    }
    if requested.first().is_some_and(|ip| ip == "None") {
        let spec = spec_mut(new);
        spec.insert("clusterIP".into(), json!("None"));
        spec.entry("clusterIPs").or_insert_with(|| json!(["None"]));
        return Ok(());
    }
    if let Some(idx) = requested.iter().position(|ip| ip.parse::<IpAddr>().is_err()) {
        let detail = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
        let error =
            FieldError::invalid(format!("spec.clusterIPs[{idx}]"), requested[idx].as_str(), detail);
        return Err(allocator.invalid_fields(&[error]));
    }
    let families = items(&new["spec"]["ipFamilies"]);
    let is_known = |family: &Value| family == "IPv4" || family == "IPv6";
    let is_repeated = matches!(families, [first, second] if first == second);
    if families.len().max(requested.len()) > 2 || !families.iter().all(is_known) || is_repeated {
        return Ok(()); // Validation reports this.
    }
    let mut ips = Vec::new();
    for i in 0..families.len().max(requested.len()) {
        let ip = match (requested.get(i), families.get(i).and_then(Value::as_str)) {
            (Some(ip), _) if before.ips.contains(ip) => ip.clone(),
            // Validation rejects a change of an allocated address.
            (Some(_), _) if i < before.ips.len() => return Ok(()),
            (Some(ip), _) => {
                allocator.check_ip(ip)?;
                ip.clone()
            }
            (None, family) => allocator.free_ip(family.unwrap_or("IPv4"))?,
        };
        ips.push(ip);
    }
    let spec = spec_mut(new);
    spec.insert("clusterIP".into(), json!(ips.first()));
    spec.insert("clusterIPs".into(), json!(ips));
    Ok(())
}

fn fill_ports(new: &mut Value, allocator: &mut Allocator<'_>) -> Result<(), Status> {
    let Some(list) = new["spec"]["ports"].as_array_mut() else {
        return Ok(());
    };
    // As upstream, the same port over TCP and UDP shares one node port. Two protocols per number
    // are enough to remember, because at least one of them differs from that of the current port.
    let mut given: HashMap<Option<i64>, Vec<(String, u16)>> = HashMap::new();
    for port in list.iter_mut() {
        let (number, protocol) = port_key(port);
        let given = given.entry(number).or_default();
        let protocol = protocol.to_owned();
        let shared =
            given.iter().find(|(other, _)| *other != protocol).map(|(_, node_port)| *node_port);
        let chosen = match node_port(&port["nodePort"]).or(shared) {
            Some(chosen) => chosen,
            None => allocator.free_port()?,
        };
        port["nodePort"] = json!(chosen);
        if given.len() < 2 && given.iter().all(|(existing, _)| *existing != protocol) {
            given.push((protocol, chosen));
        }
    }
    Ok(())
}
