//! Defaults of a Service, and the preparation of creates and updates (upstream
//! `SetDefaults_Service`, `registry/core/service`).
//!
//! A Service defaults to IPv4. The API server checks whether the cluster supports IPv6.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_apimachinery::ip;
use kontiki_apimachinery::json::{
    Fields, default_if_empty, default_if_null, ensure_object, int, is_unset, items_mut, list,
    object_mut, semantic_eq, text,
};
use serde_json::{Value, json};

use super::{
    is_externally_accessible, is_headless, needs_cluster_ip, needs_health_check_node_port,
    needs_node_port,
};
use crate::validation::is_empty_list;

/// The default timeout of ClientIP session affinity: three hours.
const AFFINITY_SECONDS: i64 = 10_800;

pub fn default(service: &mut Value) {
    let spec = ensure_object(object_mut(service), "spec");
    default_if_empty(spec, "sessionAffinity", "None");
    default_if_empty(spec, "type", "ClusterIP");
    match spec["sessionAffinity"].as_str() {
        Some("None") => {
            spec.remove("sessionAffinityConfig");
        }
        Some("ClientIP") => {
            let config = ensure_object(spec, "sessionAffinityConfig");
            let client_ip = ensure_object(config, "clientIP");
            default_if_null(client_ip, "timeoutSeconds", AFFINITY_SECONDS);
        }
        _ => {}
    }
    for port in items_mut(spec, "ports") {
        default_if_empty(port, "protocol", "TCP");
        if is_unset(port, "targetPort") || port["targetPort"] == 0 {
            let number = port.get("port").cloned().unwrap_or_default();
            port.insert("targetPort".to_owned(), number);
        }
    }
    if spec["type"] != "ExternalName" {
        default_if_null(spec, "internalTrafficPolicy", "Cluster");
    } else if let Some("Cluster" | "Local") =
        spec.get("internalTrafficPolicy").and_then(Value::as_str)
    {
        // Upstream accepts the field for this type, but never returns it.
        spec.remove("internalTrafficPolicy");
    }
    if spec["type"] == "LoadBalancer" {
        default_if_null(spec, "allocateLoadBalancerNodePorts", true);
    }
    if is_externally_accessible(service) {
        let spec = ensure_object(object_mut(service), "spec");
        default_if_empty(spec, "externalTrafficPolicy", "Cluster");
    }
    let balancer = service.pointer_mut("/status/loadBalancer").and_then(Value::as_object_mut);
    for ingress in balancer.into_iter().flat_map(|balancer| items_mut(balancer, "ingress")) {
        if !is_unset(ingress, "ip") {
            default_if_null(ingress, "ipMode", "VIP");
        }
    }
}

/// Resets the status and defaults `clusterIPs` and the IP families.
pub fn prepare_create(service: &mut Value) {
    object_mut(service).insert("status".to_owned(), json!({"loadBalancer": {}}));
    let spec = ensure_object(object_mut(service), "spec");
    if !is_unset(spec, "clusterIP") && is_empty_list(spec, "clusterIPs") {
        let address = spec["clusterIP"].clone();
        spec.insert("clusterIPs".to_owned(), json!([address]));
    }
    default_ip_families(service);
}

/// Keeps allocated values, and drops fields that the new type does not use.
pub fn prepare_update(new: &mut Value, old: &Value) {
    keep_allocated(new, old);
    drop_fields_of_old_type(new, old);
    sync_cluster_ips(new, old);
    release_secondary_family(new, old);
    default_ip_families(new);
}

/// Setting the policy to `SingleStack` releases the secondary IP and family, even if the update
/// leaves both lists unchanged.
fn release_secondary_family(new: &mut Value, old: &Value) {
    if !needs_cluster_ip(new) || text(new, "/spec/ipFamilyPolicy") != "SingleStack" {
        return;
    }
    for field in ["clusterIPs", "ipFamilies"] {
        let previous = old["spec"].get(field);
        let list = new["spec"].get_mut(field);
        if let Some(list) = list.filter(|list| Some(&**list) == previous)
            && let Some(list) = list.as_array_mut()
        {
            list.truncate(1);
        }
    }
}

fn default_ip_families(service: &mut Value) {
    if !needs_cluster_ip(service) {
        return;
    }
    // The endpoints of a headless Service without a selector are managed by the user, and may have
    // both families.
    let selector = service.pointer("/spec/selector").and_then(Value::as_object);
    let has_manual_endpoints =
        is_headless(service) && selector.is_none_or(|selector| selector.is_empty());
    let policy = if has_manual_endpoints { "RequireDualStack" } else { "SingleStack" };
    let mut families: Vec<Value> = list(service, "/spec/ipFamilies").to_vec();
    for address in list(service, "/spec/clusterIPs").iter().skip(families.len()) {
        match address.as_str().and_then(ip::parse) {
            Some(address) if address.is_ipv6() => families.push("IPv6".into()),
            Some(_) => families.push("IPv4".into()),
            None => break,
        }
    }
    if families.is_empty() {
        families.push("IPv4".into());
    }
    let spec = ensure_object(object_mut(service), "spec");
    default_if_null(spec, "ipFamilyPolicy", policy);
    if has_manual_endpoints && spec["ipFamilyPolicy"] != "SingleStack" && families.len() == 1 {
        families.push(other_family(&families[0]).into());
    }
    spec.insert("ipFamilies".to_owned(), families.into());
}

pub fn other_family(family: &Value) -> &'static str {
    if family == "IPv6" { "IPv4" } else { "IPv6" }
}

/// Keeps the values that the server allocated if an update omits them.
fn keep_allocated(new: &mut Value, old: &Value) {
    if needs_cluster_ip(old) && needs_cluster_ip(new) {
        let spec = ensure_object(object_mut(new), "spec");
        if is_unset(spec, "clusterIP") {
            copy_field(spec, old, "clusterIP");
        }
        if is_empty_list(spec, "clusterIPs")
            && spec.get("clusterIP") == old["spec"].get("clusterIP")
        {
            copy_field(spec, old, "clusterIPs");
        }
        if spec.get("ipFamilyPolicy").is_none_or(Value::is_null) {
            copy_field(spec, old, "ipFamilyPolicy");
        }
        if is_empty_list(spec, "ipFamilies") {
            copy_field(spec, old, "ipFamilies");
        }
    }
    if needs_node_port(old) && needs_node_port(new) {
        keep_node_ports(new, old);
    }
    if needs_health_check_node_port(old)
        && needs_health_check_node_port(new)
        && int(new, "/spec/healthCheckNodePort") == 0
    {
        copy_field(ensure_object(object_mut(new), "spec"), old, "healthCheckNodePort");
    }
}

fn node_ports(service: &Value) -> impl Iterator<Item = i64> {
    list(service, "/spec/ports").iter().map(|port| int(port, "/nodePort"))
}

fn keep_node_ports(new: &mut Value, old: &Value) {
    let ports = |service: &Value| -> BTreeSet<i64> { node_ports(service).collect() };
    let mut used: BTreeSet<i64> = ports(old).intersection(&ports(new)).copied().collect();
    // Reversed, so that the first of two ports with one name wins.
    let old_node_ports: BTreeMap<&str, i64> = list(old, "/spec/ports")
        .iter()
        .rev()
        .map(|port| (text(port, "/name"), int(port, "/nodePort")))
        .collect();
    for port in items_mut(ensure_object(object_mut(new), "spec"), "ports") {
        if port.get("nodePort").and_then(Value::as_i64).unwrap_or(0) != 0 {
            continue;
        }
        let name = port.get("name").and_then(Value::as_str).unwrap_or_default();
        let number = old_node_ports.get(name).copied().unwrap_or(0);
        if number != 0 && used.insert(number) {
            port.insert("nodePort".to_owned(), number.into());
        }
    }
}

/// Drops the fields that only the old type uses, unless the update changed them.
fn drop_fields_of_old_type(new: &mut Value, old: &Value) {
    let unchanged =
        |new: &Value, field: &str| semantic_eq(&new["spec"][field], &old["spec"][field]);
    let mut dropped = Vec::new();
    if needs_cluster_ip(old) && !needs_cluster_ip(new) {
        dropped.extend([
            "clusterIP",
            "clusterIPs",
            "internalTrafficPolicy",
            "ipFamilies",
            "ipFamilyPolicy",
        ]);
    }
    if needs_health_check_node_port(old) && !needs_health_check_node_port(new) {
        dropped.push("healthCheckNodePort");
    }
    let is_load_balancer = |service: &Value| text(service, "/spec/type") == "LoadBalancer";
    if is_load_balancer(old) && !is_load_balancer(new) {
        dropped.extend(["allocateLoadBalancerNodePorts", "loadBalancerClass"]);
    }
    if is_externally_accessible(old) && !is_externally_accessible(new) {
        dropped.push("externalTrafficPolicy");
    }
    dropped.retain(|field| unchanged(new, field));
    // A LoadBalancer that stops allocating node ports keeps those that it has.
    let holds_ports = |service: &Value| needs_node_port(service) || is_load_balancer(service);
    let drop_ports = holds_ports(old) && !holds_ports(new) && node_ports(new).eq(node_ports(old));
    let spec = ensure_object(object_mut(new), "spec");
    for field in dropped {
        spec.remove(field);
    }
    if drop_ports {
        for port in items_mut(spec, "ports") {
            port.remove("nodePort");
        }
    }
}

/// Keeps `clusterIP` and `clusterIPs[0]` in sync when an old client changes only `clusterIP`.
fn sync_cluster_ips(new: &mut Value, old: &Value) {
    let same_list = semantic_eq(&new["spec"]["clusterIPs"], &old["spec"]["clusterIPs"]);
    let previous = text(old, "/spec/clusterIP");
    let current = text(new, "/spec/clusterIP").to_owned();
    let spec = ensure_object(object_mut(new), "spec");
    if current == previous {
        return;
    }
    if current.is_empty() && same_list {
        spec.remove("clusterIPs");
    } else if !current.is_empty() && (same_list || is_empty_list(spec, "clusterIPs")) {
        spec.insert("clusterIPs".to_owned(), json!([current]));
    }
}

fn copy_field(spec: &mut Fields, old: &Value, field: &str) {
    if let Some(value) = old["spec"].get(field) {
        spec.insert(field.to_owned(), value.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::super::KIND;
    use super::*;

    fn service(spec: Value) -> Value {
        let mut service = json!({"metadata": {"name": "web", "namespace": "x"}, "spec": spec});
        KIND.default(&mut service);
        service
    }

    #[test]
    #[rustfmt::skip]
    fn defaults_follow_the_type() {
        for (input, expected) in [
            (json!({"ports": [{"port": 80}]}),
             json!({
                 "type": "ClusterIP", "sessionAffinity": "None", "internalTrafficPolicy": "Cluster",
                 "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}],
             })),
            (json!({"type": "LoadBalancer", "sessionAffinity": "ClientIP"}),
             json!({
                 "type": "LoadBalancer", "sessionAffinity": "ClientIP",
                 "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10800}},
                 "internalTrafficPolicy": "Cluster", "externalTrafficPolicy": "Cluster",
                 "allocateLoadBalancerNodePorts": true,
             })),
            (json!({"type": "ExternalName", "externalName": "a.b"}),
             json!({"type": "ExternalName", "externalName": "a.b", "sessionAffinity": "None"})),
        ] {
            assert_eq!(service(input)["spec"], expected);
        }
    }

    #[test]
    #[rustfmt::skip]
    fn ip_families_default_from_cluster_ips_and_selector() {
        for (input, families, policy) in [
            (json!({"selector": {"a": "b"}}), json!(["IPv4"]), "SingleStack"),
            (json!({"clusterIP": "fd00::7"}), json!(["IPv6"]), "SingleStack"),
            (json!({"clusterIP": "None", "selector": {"a": "b"}}), json!(["IPv4"]), "SingleStack"),
            (json!({"clusterIP": "None"}), json!(["IPv4", "IPv6"]), "RequireDualStack"),
        ] {
            let mut created = service(input.clone());
            KIND.prepare_create(&mut created);
            assert_eq!(created["spec"]["ipFamilies"], families, "{input}");
            assert_eq!(created["spec"]["ipFamilyPolicy"], policy, "{input}");
        }
        let both = json!({"clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7", "fd00::7"],
            "ipFamilies": ["IPv4", "IPv6"], "ipFamilyPolicy": "PreferDualStack",
            "ports": [{"port": 80}]});
        let old = service(both.clone());
        let mut new = service(json!({}));
        KIND.prepare_update(&mut new, &old);
        assert_eq!(new["spec"]["clusterIPs"], both["clusterIPs"]);
        assert_eq!(new["spec"]["ipFamilyPolicy"], "PreferDualStack");
        let ports = json!([{"port": 80}]);
        let mut new = service(json!({"ipFamilyPolicy": "SingleStack", "ports": ports}));
        KIND.prepare_update(&mut new, &old);
        assert_eq!(new["spec"]["clusterIPs"], json!(["10.96.0.7"]));
        assert_eq!(new["spec"]["ipFamilies"], json!(["IPv4"]));
        assert_eq!(KIND.validate(&new, Some(&old)), []);
    }

    #[test]
    fn updates_keep_what_was_allocated_until_the_type_changes() {
        let port = json!([{"name": "a", "port": 80}]);
        let mut old = service(json!({"type": "NodePort", "ports": port}));
        KIND.prepare_create(&mut old);
        old["spec"]["clusterIP"] = json!("10.96.0.9");
        old["spec"]["clusterIPs"] = json!(["10.96.0.9"]);
        old["spec"]["ports"][0]["nodePort"] = json!(30001);
        let mut new = service(json!({"type": "NodePort", "ports": port}));
        KIND.prepare_update(&mut new, &old);
        assert_eq!(new["spec"], old["spec"]);
        let mut new = old.clone();
        new["spec"]["type"] = json!("ClusterIP");
        KIND.prepare_update(&mut new, &old);
        assert_eq!(new["spec"]["ports"][0].get("nodePort"), None);
        assert_eq!(new["spec"].get("externalTrafficPolicy"), None);
        assert_eq!(new["spec"]["clusterIPs"], json!(["10.96.0.9"]));
        assert_eq!(KIND.validate(&new, Some(&old)), []);
        let mut new = old.clone();
        new["spec"]["type"] = json!("ExternalName");
        KIND.prepare_update(&mut new, &old);
        assert_eq!(new["spec"].get("internalTrafficPolicy"), None);
    }
}
