//! Recognizes add-ons that compete with a built-in component, and suggests the command that turns
//! the built-in component off. Admission shows the result as a warning, and the health checks
//! report it as a problem.

use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::accessors::node_condition;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_base::resources::NODES;
use kontiki_routes::{MOVED_PORTS, NODE_CONDITION};
use kontiki_settings::Disabled;
use kontiki_state::{Object, Snapshot};
use serde_json::Value;

use crate::cluster_settings;

const PROXY_PORTS: [i64; 2] = [80, 443];

/// Known pod network add-ons. Each entry has the end of the image repository and the name of the
/// add-on. They are recognized by their image and not by a mount of the CNI directory, because
/// plugins that only extend the built-in network mount that directory too.
const POD_NETWORKS: [(&str, &str); 6] = [
    ("flannel", "Flannel"),
    ("calico/node", "Calico"),
    ("cilium/cilium", "Cilium"),
    ("antrea-agent-ubuntu", "Antrea"),
    ("kube-ovn", "Kube-OVN"),
    ("weave-kube", "Weave Net"),
];
const METALLB: &str = "metallb/controller";

/// Describes how an object competes with a built-in component. Both fields are whole sentences.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Competition {
    pub cause: String,
    pub remedy: String,
}

/// A cheap test on the raw JSON of a workload. If it returns false, the workload need not be
/// decoded and passed to [`competition`].
pub fn may_compete(workload: &Object) -> bool {
    let bytes = workload.bytes();
    let json = String::from_utf8_lossy(&bytes);
    ["\"hostPort\"", "\"hostNetwork\"", METALLB].iter().any(|sign| json.contains(sign))
}

/// Checks whether a Service, or a workload with a pod template, competes with a built-in component.
pub fn competition(snapshot: &Snapshot, object: &Value) -> Option<Competition> {
    let disabled = cluster_settings(snapshot).disabled;
    let subject = format!("{} {}", text(&object["kind"]), text(&object["metadata"]["name"]));
    if object["spec"]["replicas"] == 0 {
        return None;
    }
    let pod = &object["spec"]["template"]["spec"];
    if !disabled.pod_network
        && let Some(network) = pod_network(pod)
    {
        let command = disable_command(Disabled { pod_network: true, ..disabled });
        return Some(Competition {
            cause: format!(
                "{subject} runs {network}, which competes with the built-in pod network."
            ),
            remedy: format!(
                "To use {network}, run `{command}`, and then delete the running pods, because they \
                 lose their network."
            ),
        });
    }
    if !disabled.load_balancer && is_metallb_without_class(pod) {
        let command = disable_command(Disabled { load_balancer: true, ..disabled });
        return Some(Competition {
            cause: format!(
                "{subject} runs MetalLB, which competes with the built-in load balancer for \
                 LoadBalancer Services."
            ),
            remedy: format!("To leave these Services to MetalLB, run `{command}`."),
        });
    }
    let port = host_port(pod).or_else(|| port_at_node_addresses(snapshot, object))?;
    if disabled.ingress || !proxy_uses_its_ports(snapshot, &pod["nodeSelector"]) {
        return None;
    }
    Some(Competition {
        cause: format!(
            "{subject} asks for port {port} of the nodes, which the built-in proxy needs for \
             Ingresses and Gateways."
        ),
        remedy: proxy_port_remedy(snapshot),
    })
}

/// The advice for an object that asks for a port of the built-in proxy.
pub fn proxy_port_remedy(snapshot: &Snapshot) -> String {
    let disabled = cluster_settings(snapshot).disabled;
    let command = disable_command(Disabled { ingress: true, ..disabled });
    format!(
        "To give the port to this object instead of the proxy, run `{command}`. Otherwise choose \
         another port."
    )
}

/// Returns the command that turns off all components in `disabled`. The command replaces the whole
/// list, so `disabled` must include the components that are already turned off.
fn disable_command(disabled: Disabled) -> String {
    let Disabled { load_balancer, ingress, dns, pod_network, services, network_policies } =
        disabled;
    let components = [
        ("load-balancer", load_balancer),
        ("ingress", ingress),
        ("dns", dns),
        ("pod-network", pod_network),
        ("services", services),
        ("network-policies", network_policies),
    ];
    let listed = components.into_iter().filter(|(_, is_disabled)| *is_disabled);
    let names: Vec<&str> = listed.map(|(name, _)| name).collect();
    format!("kontiki config set disable={}", names.join(","))
}

/// Whether the repository of a container's image ends with `repository_end`, comparing whole path
/// segments.
fn runs_image(container: &Value, repository_end: &str) -> bool {
    let image = text(&container["image"]);
    let name = image.split_once('@').map_or(image, |(name, _digest)| name);
    let repository = match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    };
    repository.strip_suffix(repository_end).is_some_and(|it| it.is_empty() || it.ends_with('/'))
}

fn pod_network(pod: &Value) -> Option<&'static str> {
    if pod["hostNetwork"] != true {
        return None;
    }
    let is_run = |image| items(&pod["containers"]).iter().any(|it| runs_image(it, image));
    POD_NETWORKS.into_iter().find(|(image, _)| is_run(*image)).map(|(_, name)| name)
}

/// Whether a pod runs MetalLB without a load balancer class. With a class, MetalLB leaves all other
/// Services to the built-in load balancer.
fn is_metallb_without_class(pod: &Value) -> bool {
    items(&pod["containers"]).iter().any(|container| {
        let mut arguments = items(&container["args"]).iter().map(text);
        runs_image(container, METALLB) && !arguments.any(|it| it.contains("-lb-class"))
    })
}

fn proxy_port(port: &Value, field: &str) -> Option<i64> {
    let is_tcp = matches!(text(&port["protocol"]), "" | "TCP");
    port[field].as_i64().filter(|number| is_tcp && PROXY_PORTS.contains(number))
}

/// Returns port 80 or 443 if a pod binds that port on all addresses of its node.
fn host_port(pod: &Value) -> Option<i64> {
    let field = if pod["hostNetwork"] == true { "containerPort" } else { "hostPort" };
    let containers = items(&pod["containers"]).iter().chain(items(&pod["initContainers"]));
    containers
        .flat_map(|container| items(&container["ports"]))
        .filter(|port| matches!(text(&port["hostIP"]), "" | "0.0.0.0" | "::"))
        .find_map(|port| proxy_port(port, field))
}

/// Returns port 80 or 443 if a LoadBalancer Service asks for that port on the nodes' own addresses.
/// A Service only gets the nodes' addresses if the cluster has no address pool.
fn port_at_node_addresses(snapshot: &Snapshot, service: &Value) -> Option<i64> {
    let spec = &service["spec"];
    let settings = cluster_settings(snapshot);
    let gets_node_addresses = spec["type"] == "LoadBalancer"
        && spec["loadBalancerClass"].is_null()
        && !settings.disabled.load_balancer
        && settings.address_pool.is_empty();
    if !gets_node_addresses {
        return None;
    }
    items(&spec["ports"]).iter().find_map(|port| proxy_port(port, "port"))
}

/// Whether the proxy on any selected node has opened the ports 80 and 443, or is trying to. A proxy
/// only opens them while it has something to serve.
fn proxy_uses_its_ports(snapshot: &Snapshot, node_selector: &Value) -> bool {
    let is_selected = |node: &Object| {
        let mut labels = node_selector.as_object().into_iter().flatten();
        labels.all(|(key, value)| node.header.label(key) == value.as_str())
    };
    let uses_ports = |node: &Node| {
        node_condition(node, NODE_CONDITION).is_some_and(|condition| {
            matches!(condition.reason.or_empty(), "Listening" | "PortTaken")
                && !condition.message.or_empty().contains(MOVED_PORTS)
        })
    };
    let mut nodes = snapshot.list(NODES, None, None);
    nodes.any(|node| is_selected(&node) && node.typed::<Node>().is_ok_and(|it| uses_ports(&it)))
}
