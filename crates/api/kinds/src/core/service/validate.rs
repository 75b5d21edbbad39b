//! Validation of a Service (upstream `ValidateService`).

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::names;
use serde_json::{Value, json};

use super::{is_externally_accessible, needs_cluster_ip, needs_health_check_node_port};
use crate::addresses::{validate_cidr, validate_endpoint_ip};
use crate::pod_spec::handlers;
use crate::validation::{SPEC, decode_new};

pub(super) const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
/// The deprecated predecessor of [`TOPOLOGY_MODE`].
pub(super) const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";
/// The predecessor of `spec.loadBalancerSourceRanges`.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
const TYPES: &[&str] = &["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
const LOAD_BALANCER_ONLY: &str = "may only be used when `type` is 'LoadBalancer'";
const MAX_AFFINITY_SECONDS: i32 = 86_400;

/// The validation shared by creates and updates.
pub fn validate(object: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<ServiceSpec>(&mut errors, object, old, "/spec") else {
        return errors.0;
    };
    let meta = Meta::new(object);
    if let (Some(mode), Some(hints)) =
        (meta.annotation(TOPOLOGY_MODE), meta.annotation(TOPOLOGY_HINTS))
        && mode != hints
    {
        let path = Path::root("metadata.annotations");
        let detail = format!("must match annotations[{TOPOLOGY_HINTS}] when both are specified");
        errors.invalid(path.key(TOPOLOGY_MODE), mode, detail);
    }
    let ports = spec.ports.or_empty();
    if ports.is_empty() && !is_headless(&spec) && spec.type_.or_empty() != "ExternalName" {
        errors.required(SPEC.child("ports"), "");
    }
    validate_type_specific_fields(&mut errors, &spec);
    let mut seen = BTreeSet::new();
    for (path, port) in SPEC.child("ports").items(ports) {
        validate_port(&mut errors, &path, port, ports.len() > 1, &mut seen);
    }
    names::validate_label_map(&mut errors, &SPEC.child("selector"), spec.selector.as_ref());
    validate_session_affinity(&mut errors, &spec);
    for (path, address) in SPEC.child("externalIPs").items(spec.external_ips.or_empty()) {
        validate_endpoint_ip(&mut errors, path, address);
    }
    errors.one_of(SPEC.child("type"), spec.type_.or_empty(), TYPES);
    validate_unique_ports(&mut errors, &spec);
    validate_load_balancer(&mut errors, meta, &spec);
    validate_traffic(&mut errors, object, &spec);
    errors.0
}

pub fn is_headless(spec: &ServiceSpec) -> bool {
    matches!(spec.cluster_ips.or_empty(), [ip] if ip == "None")
}

fn validate_type_specific_fields(errors: &mut Errors, spec: &ServiceSpec) {
    match spec.type_.or_empty() {
        kind @ ("LoadBalancer" | "NodePort") if is_headless(spec) => {
            let path = SPEC.child("clusterIPs");
            let detail = format!("may not be set to 'None' for {kind} services");
            errors.invalid(path.index(0), "None", detail);
        }
        "ExternalName" => {
            for (field, is_set) in [
                ("clusterIPs", !spec.cluster_ips.or_empty().is_empty()),
                ("ipFamilies", !spec.ip_families.or_empty().is_empty()),
                ("ipFamilyPolicy", spec.ip_family_policy.is_some()),
            ] {
                if is_set {
                    let detail = "may not be set for ExternalName services";
                    errors.forbidden(SPEC.child(field), detail);
                }
            }
            let name = spec.external_name.or_empty();
            let name = name.strip_suffix('.').unwrap_or(name);
            let path = SPEC.child("externalName");
            errors.check_required(path, name, names::dns1123_subdomain);
        }
        _ => {}
    }
}

fn validate_port<'a>(
    errors: &mut Errors,
    path: &Path<'_>,
    port: &'a ServicePort,
    needs_name: bool,
    seen: &mut BTreeSet<&'a str>,
) {
    let name = port.name.or_empty();
    if !name.is_empty() {
        errors.check(path.child("name"), name, names::dns1123_label);
        if !seen.insert(name) {
            errors.duplicate(path.child("name"), name);
        }
    } else if needs_name {
        errors.required(path.child("name"), "");
    }
    errors.port_number(path.child("port"), port.port);
    let protocol = port.protocol.or_empty();
    errors.one_of(path.child("protocol"), protocol, &["SCTP", "TCP", "UDP"]);
    let target = port.target_port.clone().unwrap_or(IntOrString::Int(0));
    handlers::validate_port(errors, path.child("targetPort"), &target);
    if let Some(protocol) = port.app_protocol.as_deref() {
        errors.check(path.child("appProtocol"), protocol, names::qualified_name);
    }
}

fn validate_unique_ports(errors: &mut Errors, spec: &ServiceSpec) {
    let list_path = SPEC.child("ports");
    let mut node_ports = BTreeSet::new();
    let mut ports = BTreeSet::new();
    for (path, port) in list_path.items(spec.ports.or_empty()) {
        let protocol = port.protocol.or_empty();
        if let Some(node_port) = port.node_port.filter(|port| *port != 0) {
            if spec.type_.or_empty() == "ClusterIP" {
                let detail = "may not be used when `type` is 'ClusterIP'";
                errors.forbidden(path.child("nodePort"), detail);
            }
            if !node_ports.insert((protocol, node_port)) {
                errors.duplicate(path.child("nodePort"), node_port);
            }
        }
        if !ports.insert((protocol, port.port)) {
            // Upstream prints its internal Go struct here.
            let shown = json!({
                "Name": "", "Protocol": protocol, "AppProtocol": null, "Port": port.port,
                "TargetPort": 0, "NodePort": 0,
            });
            errors.duplicate(path, shown);
        }
    }
}

fn validate_session_affinity(errors: &mut Errors, spec: &ServiceSpec) {
    let affinity = spec.session_affinity.or_empty();
    let supported = &["ClientIP", "None"];
    errors.one_of(SPEC.child("sessionAffinity"), affinity, supported);
    let path = SPEC.child("sessionAffinityConfig");
    let config = spec.session_affinity_config.as_ref();
    match affinity {
        "None" if config.is_some() => {
            errors.forbidden(path, "must not be set when session affinity is None");
        }
        "ClientIP" => {
            let client = config.and_then(|config| config.client_ip.as_ref());
            match client.and_then(|client| client.timeout_seconds) {
                None => errors.required(path, "when session affinity type is ClientIP"),
                Some(seconds) if !(1..=MAX_AFFINITY_SECONDS).contains(&seconds) => {
                    let detail =
                        format!("must be greater than 0 and less than {MAX_AFFINITY_SECONDS}");
                    errors.invalid(path.child("clientIP.timeoutSeconds"), seconds, detail);
                }
                Some(_) => {}
            }
        }
        _ => {}
    }
}

fn validate_load_balancer(errors: &mut Errors, meta: Meta<'_>, spec: &ServiceSpec) {
    let is_load_balancer = spec.type_.or_empty() == "LoadBalancer";
    let ranges = spec.load_balancer_source_ranges.or_empty();
    let path = SPEC.child("LoadBalancerSourceRanges");
    if !ranges.is_empty() && !is_load_balancer {
        errors.forbidden(path, LOAD_BALANCER_ONLY);
    }
    for (i, range) in ranges.iter().enumerate() {
        validate_cidr(errors, path.index(i), range.trim());
    }
    if ranges.is_empty()
        && let Some(annotated) = meta.annotation(SOURCE_RANGES)
    {
        let path = Path::root("metadata.annotations");
        let path = path.key(SOURCE_RANGES);
        if !is_load_balancer {
            errors.forbidden(path, LOAD_BALANCER_ONLY);
        }
        if !annotated.trim().is_empty() {
            for range in annotated.split(',') {
                validate_cidr(errors, path, range.trim());
            }
        }
    }
    match spec.allocate_load_balancer_node_ports {
        Some(_) if !is_load_balancer => {
            let path = SPEC.child("allocateLoadBalancerNodePorts");
            errors.forbidden(path, LOAD_BALANCER_ONLY);
        }
        None if is_load_balancer => {
            errors.required(Path::root("allocateLoadBalancerNodePorts"), "")
        }
        _ => {}
    }
    if let Some(class) = spec.load_balancer_class.as_deref() {
        let path = SPEC.child("loadBalancerClass");
        if is_load_balancer {
            errors.check(path, class, names::qualified_name);
        } else {
            errors.forbidden(path, LOAD_BALANCER_ONLY);
        }
    }
}

fn validate_traffic(errors: &mut Errors, object: &Value, spec: &ServiceSpec) {
    let policies = &["Cluster", "Local"];
    let path = SPEC.child("externalTrafficPolicy");
    let external = spec.external_traffic_policy.or_empty();
    if is_externally_accessible(object) {
        errors.one_of(path, external, policies);
    } else if !external.is_empty() {
        let detail = "may only be set for externally-accessible services";
        errors.invalid(path, external, detail);
    }
    // The port is allocated after validation, so it may still be unset.
    let path = SPEC.child("healthCheckNodePort");
    if let Some(port) = spec.health_check_node_port.filter(|port| *port != 0) {
        if needs_health_check_node_port(object) {
            errors.port_number(path, port);
        } else {
            let detail = "may only be set when `type` is 'LoadBalancer' and \
                          `externalTrafficPolicy` is 'Local'";
            errors.invalid(path, port, detail);
        }
    }
    let path = SPEC.child("internalTrafficPolicy");
    match spec.internal_traffic_policy.as_deref() {
        None if needs_cluster_ip(object) => errors.required(path, ""),
        policy => errors.one_of_if_set(path, policy, policies),
    }
    let distributions = &["PreferClose", "PreferSameNode", "PreferSameZone"];
    let distribution = spec.traffic_distribution.as_deref();
    let path = SPEC.child("trafficDistribution");
    errors.one_of_if_set(path, distribution, distributions);
}

#[cfg(test)]
mod tests {
    use super::super::KIND;
    use super::*;

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        for (spec, expected) in [
            (json!({}), "spec.ports: Required value"),
            (json!({"ports": [{"port": 0}]}), "spec.ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive"),
            (json!({"ports": [{"port": 80}, {"name": "b", "port": 81}]}), "spec.ports[0].name: Required value"),
            (json!({"type": "Magic", "ports": [{"port": 80}]}),
             "spec.type: Unsupported value: \"Magic\": supported values: \"ClusterIP\", \
              \"ExternalName\", \"LoadBalancer\", \"NodePort\""),
            (json!({"type": "ExternalName"}), "spec.externalName: Required value"),
            (json!({"type": "NodePort", "clusterIP": "None", "ports": [{"port": 80}]}),
             "spec.clusterIPs[0]: Invalid value: \"None\": may not be set to 'None' for NodePort \
              services"),
            (json!({"ports": [{"port": 80, "nodePort": 30000}]}),
             "spec.ports[0].nodePort: Forbidden: may not be used when `type` is 'ClusterIP'"),
            (json!({"clusterIP": "x", "ports": [{"port": 80}]}),
             "spec.clusterIPs[0]: Invalid value: \"x\": must be a valid IP address, (e.g. \
              10.9.8.7 or 2001:db8::ffff)"),
        ] {
            let mut service = json!({"metadata": {"name": "s", "namespace": "x"}, "spec": spec});
            KIND.default(&mut service);
            KIND.prepare_create(&mut service);
            assert_eq!(KIND.validate(&service, None)[0].to_string(), expected);
        }
    }
}
