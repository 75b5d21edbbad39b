//! Service: table columns, and the predicates that the allocation of cluster IPs and node ports
//! depends on.
//!
//! The API server does the allocation and stores the result with the functions here.

mod addresses;
mod status;
mod strategy;
mod update;
mod validate;
mod warnings;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::OrEmpty;
use kontiki_apimachinery::json::{decode, list, text};
use kontiki_apimachinery::names;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

pub use self::strategy::other_family;
use crate::pod_spec::print;
use crate::validation::invalid_row;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "service",
    short_names: &["svc"],
    categories: &["all"],
    subresources: &[Subresource::Proxy, Subresource::Status],
    columns: COLUMNS,
    selectable: &["spec.clusterIP", "spec.type"],
    name_rule: names::name_is_dns_label,
    create_on_update: true,
    returns_deleted: true,
    hooks: Hooks {
        default: strategy::default,
        prepare_create: strategy::prepare_create,
        prepare_update: strategy::prepare_update,
        validate,
        validate_status: status::validate,
        warnings: warnings::warnings,
        row,
        fields: |service| {
            vec![
                ("spec.clusterIP", text(service, "/spec/clusterIP").to_owned()),
                ("spec.type", text(service, "/spec/type").to_owned()),
            ]
        },
        ..Hooks::NONE
    },
    ..BuiltIn::new::<Service>()
});

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text("Type", "How the Service is exposed."),
    Column::text("Cluster-IP", "The IP address of the service within the cluster."),
    Column::text("External-IP", "IP addresses at which nodes accept traffic for this service."),
    Column::text("Port(s)", "The ports that are exposed by this service."),
    Column::AGE,
    Column::wide_text("Selector", "Route service traffic to pods with these labels."),
];

/// Whether a Service has a `clusterIP`, which is `None` if it is headless. All types but
/// ExternalName do.
pub fn needs_cluster_ip(service: &Value) -> bool {
    matches!(text(service, "/spec/type"), "ClusterIP" | "NodePort" | "LoadBalancer")
}

/// Whether a Service is headless: its `clusterIP` is `None`.
pub fn is_headless(service: &Value) -> bool {
    text(service, "/spec/clusterIP") == "None"
}

/// Whether the ports of a Service get node ports.
pub fn needs_node_port(service: &Value) -> bool {
    match text(service, "/spec/type") {
        "NodePort" => true,
        "LoadBalancer" => {
            service.pointer("/spec/allocateLoadBalancerNodePorts") != Some(&Value::Bool(false))
        }
        _ => false,
    }
}

/// Whether a Service needs a node port for the health checks of its load balancer.
pub fn needs_health_check_node_port(service: &Value) -> bool {
    text(service, "/spec/type") == "LoadBalancer"
        && text(service, "/spec/externalTrafficPolicy") == "Local"
}

/// Whether a Service accepts traffic from outside the cluster.
pub fn is_externally_accessible(service: &Value) -> bool {
    match text(service, "/spec/type") {
        "NodePort" | "LoadBalancer" => true,
        "ClusterIP" => !list(service, "/spec/externalIPs").is_empty(),
        _ => false,
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    // Upstream checks the cluster IPs and IP families before it allocates addresses, and reports
    // nothing else if they are wrong.
    let errors = addresses::validate(new, old);
    if !errors.is_empty() {
        return errors;
    }
    let mut errors = old.map_or_else(Vec::new, |old| update::validate(new, old));
    errors.extend(validate::validate(new, old));
    errors
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let Ok(spec) = decode::<ServiceSpec>(object.get("spec")) else {
        return invalid_row(&KIND);
    };
    let cluster_ip = spec.cluster_ips.or_empty().first().map_or("<none>", String::as_str);
    vec![
        spec.type_.or_empty().into(),
        cluster_ip.into(),
        external_ip(object, &spec).into(),
        ports(spec.ports.or_empty()).into(),
        print::labels(object.pointer("/spec/selector")).into(),
    ]
}

fn external_ip(object: &Value, spec: &ServiceSpec) -> String {
    let external = spec.external_ips.or_empty();
    match spec.type_.or_empty() {
        "ClusterIP" | "NodePort" if external.is_empty() => "<none>".to_owned(),
        "ClusterIP" | "NodePort" => external.join(","),
        "LoadBalancer" => {
            let ingress = list(object, "/status/loadBalancer/ingress");
            let mut addresses: Vec<String> = ingress
                .iter()
                .map(|ingress| match text(ingress, "/ip") {
                    "" => text(ingress, "/hostname").to_owned(),
                    ip => ip.to_owned(),
                })
                .filter(|address| !address.is_empty())
                .collect();
            addresses.sort_unstable();
            addresses.dedup();
            addresses.extend_from_slice(external);
            if addresses.is_empty() { "<pending>".to_owned() } else { addresses.join(",") }
        }
        "ExternalName" => spec.external_name.or_empty().to_owned(),
        _ => "<unknown>".to_owned(),
    }
}

fn ports(ports: &[ServicePort]) -> String {
    let pieces: Vec<String> = ports
        .iter()
        .map(|port| match port.node_port.unwrap_or_default() {
            0 => format!("{}/{}", port.port, port.protocol.or_empty()),
            node_port => format!("{}:{node_port}/{}", port.port, port.protocol.or_empty()),
        })
        .collect();
    if pieces.is_empty() { "<none>".to_owned() } else { pieces.join(",") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    #[rustfmt::skip]
    fn row_shows_addresses_and_ports() {
        for (spec, status, expected) in [
            (json!({"type": "ClusterIP", "clusterIPs": ["10.96.0.7"],
                 "ports": [{"port": 80, "protocol": "TCP"}]}),
             json!({}),
             ["ClusterIP", "10.96.0.7", "<none>", "80/TCP"]),
            (json!({"type": "LoadBalancer", "clusterIPs": ["10.96.0.7"],
                 "ports": [{"port": 80, "nodePort": 30080, "protocol": "TCP"}]}),
             json!({"loadBalancer": {"ingress": [{"ip": "5.6.7.8"}, {"hostname": "a.b"}]}}),
             ["LoadBalancer", "10.96.0.7", "5.6.7.8,a.b", "80:30080/TCP"]),
            (json!({"type": "LoadBalancer", "clusterIPs": ["10.96.0.7"]}), json!({}),
             ["LoadBalancer", "10.96.0.7", "<pending>", "<none>"]),
            (json!({"type": "ExternalName", "externalName": "a.example"}), json!({}),
             ["ExternalName", "<none>", "a.example", "<none>"]),
        ] {
            let service = json!({"metadata": {"name": "s"}, "spec": spec, "status": status});
            let cells = KIND.row(&service, 0);
            assert_eq!(cells[1..5], expected.map(Value::from));
        }
    }
}
