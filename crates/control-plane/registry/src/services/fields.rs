//! Determines the addresses and ports that a Service needs from its fields, and fills them in (upstream
//! `registry/core/service/storage/alloc.go`).

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use kontiki_base::status::Status;
use serde_json::{Map, Value, json};

use super::claims::Pool;

/// The addresses that a Service holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Needs {
    pub(super) ips: BTreeSet<String>,
    pub(super) ports: BTreeSet<u16>,
}

impl Needs {
    pub(super) fn of(service: &Value) -> Self {
        let mut needs = Self::default();
        if wants_ip(service) {
            let all = addresses(service);
            needs.ips.extend(all.into_iter().filter(|ip| ip != "None"));
        }
        if wants_ports(service) {
            let ports = ports(service)
                .iter()
                .filter_map(|port| node_port(&port["nodePort"]));
            needs.ports.extend(ports);
        }
        needs
            .ports
            .extend(node_port(&service["spec"]["healthCheckNodePort"]));
        needs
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
    let listed = service["spec"]["clusterIPs"].as_array();
    let listed = listed.into_iter().flatten().filter_map(Value::as_str);
    let mut all: Vec<String> = listed.map(str::to_owned).collect();
    let first = cluster_ip(service);
    match all.first_mut() {
        _ if first.is_empty() => {}
        Some(known) => first.clone_into(known),
        None => all.push(first.to_owned()),
    }
    // An address has one claim, however it is written.
    for address in &mut all {
        if let Ok(ip) = address.parse::<IpAddr>() {
            *address = ip.to_string();
        }
    }
    all
}

fn ports(service: &Value) -> &[Value] {
    service["spec"]["ports"]
        .as_array()
        .map_or(&[], Vec::as_slice)
}

fn node_port(value: &Value) -> Option<u16> {
    value
        .as_u64()
        .and_then(|port| u16::try_from(port).ok())
        .filter(|port| *port > 0)
}

pub(super) fn wants_ip(service: &Value) -> bool {
    text(service, "type") != "ExternalName"
}

fn wants_ports(service: &Value) -> bool {
    match text(service, "type") {
        "NodePort" => true,
        "LoadBalancer" => service["spec"]["allocateLoadBalancerNodePorts"] != json!(false),
        _ => false,
    }
}

fn wants_health_check(service: &Value) -> bool {
    text(service, "type") == "LoadBalancer" && text(service, "externalTrafficPolicy") == "Local"
}

fn spec_mut(service: &mut Value) -> &mut Map<String, Value> {
    service["spec"].as_object_mut().expect("the caller looked")
}

/// What an update leaves out it keeps, and what a change of type makes meaningless it drops.
pub(super) fn carry_over(new: &mut Value, old: &Value) {
    if wants_ip(old) && wants_ip(new) {
        for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
            keep_field(new, old, field);
        }
    } else if !wants_ip(new) && cluster_ip(new) == cluster_ip(old) {
        for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
            spec_mut(new).remove(field);
        }
    }
    match (wants_ports(old), wants_ports(new)) {
        (true, true) => keep_node_ports(new, old),
        (true, false) if text(new, "type") != "LoadBalancer" => drop_node_ports(new, old),
        _ => {}
    }
    match (wants_health_check(old), wants_health_check(new)) {
        (true, true) => keep_field(new, old, "healthCheckNodePort"),
        (true, false) => {
            spec_mut(new).remove("healthCheckNodePort");
        }
        _ => {}
    }
}

fn keep_field(new: &mut Value, old: &Value, field: &str) {
    let is_absent = new["spec"][field].is_null() || new["spec"][field] == "";
    if let Some(value) = old["spec"].get(field).filter(|_| is_absent) {
        spec_mut(new).insert(field.into(), value.clone());
    }
}

/// A port without a node port gets that of the old port of the same number and protocol.
fn keep_node_ports(new: &mut Value, old: &Value) {
    let taken: BTreeSet<u16> = ports(new)
        .iter()
        .filter_map(|p| node_port(&p["nodePort"]))
        .collect();
    let Some(list) = new["spec"]["ports"].as_array_mut() else {
        return;
    };
    // Of several that are alike the first one counts.
    let known: HashMap<_, _> = ports(old).iter().rev().map(|it| (place(it), it)).collect();
    for port in list
        .iter_mut()
        .filter(|port| node_port(&port["nodePort"]).is_none())
    {
        let same = known.get(&place(port));
        let found = same.and_then(|other| node_port(&other["nodePort"]));
        if let Some(found) = found.filter(|found| !taken.contains(found)) {
            port["nodePort"] = json!(found);
        }
    }
}

fn protocol(port: &Value) -> &str {
    port["protocol"].as_str().unwrap_or("TCP")
}

/// Where a Service listens for one of its ports.
fn place(port: &Value) -> (Option<i64>, &str) {
    (port["port"].as_i64(), protocol(port))
}

fn drop_node_ports(new: &mut Value, old: &Value) {
    let before = Needs::of(old).ports;
    let Some(list) = new["spec"]["ports"].as_array_mut() else {
        return;
    };
    for port in list {
        if node_port(&port["nodePort"]).is_some_and(|number| before.contains(&number)) {
            port.as_object_mut().map(|port| port.remove("nodePort"));
        }
    }
}

/// Allocates the requested addresses and ports, and checks that those with explicit values are available.
pub(super) fn fill(new: &mut Value, before: &Needs, pool: &mut Pool<'_>) -> Result<(), Status> {
    if wants_ip(new) {
        fill_ips(new, before, pool)?;
    }
    if wants_ports(new) {
        fill_ports(new, before, pool)?;
    }
    if wants_health_check(new) && node_port(&new["spec"]["healthCheckNodePort"]).is_none() {
        let port = pool.free_port()?;
        spec_mut(new).insert("healthCheckNodePort".into(), json!(port));
    }
    Ok(())
}

fn fill_ips(new: &mut Value, before: &Needs, pool: &mut Pool<'_>) -> Result<(), Status> {
    let asked = addresses(new);
    if cluster_ip(new).is_empty() && !asked.is_empty() {
        return Ok(()); // validation refuses it, and says why
    }
    if asked.first().is_some_and(|ip| ip == "None") {
        let spec = spec_mut(new);
        spec.insert("clusterIP".into(), json!("None"));
        spec.entry("clusterIPs").or_insert_with(|| json!(["None"]));
        return Ok(());
    }
    let families = new["spec"]["ipFamilies"].as_array().cloned();
    let families = families.unwrap_or_default();
    let is_known = |family: &Value| family == "IPv4" || family == "IPv6";
    if families.len().max(asked.len()) > 2 || !families.iter().all(is_known) {
        return Ok(()); // validation refuses it, and says why
    }
    let mut ips = Vec::new();
    for i in 0..families.len().max(asked.len()) {
        let wanted = asked.get(i).filter(|ip| !ip.is_empty());
        let ip = match (wanted, families.get(i).and_then(Value::as_str)) {
            (Some(ip), _) if before.ips.contains(ip) => ip.clone(),
            // Another address in place of one that is set is refused by validation.
            (Some(_), _) if i < before.ips.len() => return Ok(()),
            (Some(ip), _) => {
                pool.check_ip(ip)?;
                ip.clone()
            }
            (None, family) => pool.free_ip(family.unwrap_or("IPv4"))?,
        };
        ips.push(ip);
    }
    let spec = spec_mut(new);
    spec.insert("clusterIP".into(), json!(ips.first()));
    spec.insert("clusterIPs".into(), json!(ips));
    Ok(())
}

fn fill_ports(new: &mut Value, before: &Needs, pool: &mut Pool<'_>) -> Result<(), Status> {
    let asked: Vec<u16> = ports(new)
        .iter()
        .filter_map(|p| node_port(&p["nodePort"]))
        .collect();
    let mut known = before.ports.clone();
    for (at, number) in asked.into_iter().enumerate() {
        if known.insert(number) {
            pool.check_port(at, number)?;
        }
    }
    let Some(list) = new["spec"]["ports"].as_array_mut() else {
        return Ok(());
    };
    // The same port over TCP and UDP shares one node port, as upstream. Two protocols of each are kept: one of them is
    // another than that of the port at hand.
    let mut given: HashMap<Option<i64>, Vec<(String, u16)>> = HashMap::new();
    for port in list.iter_mut() {
        let (number, protocol) = place(port);
        let (given, protocol) = (given.entry(number).or_default(), protocol.to_owned());
        let shared = given.iter().find(|(other, _)| *other != protocol);
        let shared = shared.map(|(_, node_port)| *node_port);
        let chosen = match node_port(&port["nodePort"]).or(shared) {
            Some(chosen) => chosen,
            None => pool.free_port()?,
        };
        port["nodePort"] = json!(chosen);
        if given.len() < 2 && given.iter().all(|(known, _)| *known != protocol) {
            given.push((protocol, chosen));
        }
    }
    Ok(())
}
