//! Warnings about ports that several containers of a pod use. The containers share one address, so
//! only one of them can listen.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use k8s_openapi::api::core::v1::{ContainerPort, PodSpec};
use kontiki_apimachinery::field_error::go_quote;
use kontiki_apimachinery::field_path::{OrEmpty, Path};

use super::is_full;

/// The number of earlier definitions of a port that each one is compared with.
const MAX_COMPARED: usize = 32;

/// A port and its position: the container list, the container's index and the port's index.
struct PortEntry<'a> {
    position: (&'static str, usize, usize),
    port: &'a ContainerPort,
}

impl PortEntry<'_> {
    fn field_path(&self, spec: &Path<'_>) -> String {
        let (list, container, port) = self.position;
        let list = spec.child(list);
        let container = list.index(container);
        container.child("ports").index(port).to_string()
    }
}

pub(super) fn warn(warnings: &mut Vec<String>, path: &Path<'_>, spec: &PodSpec) {
    let ports = all_ports(spec);
    let mut seen: BTreeMap<_, Vec<&PortEntry<'_>>> = BTreeMap::new();
    for entry in &ports {
        if is_full(warnings) {
            return;
        }
        let port = entry.port;
        if !port.host_ip.or_empty().is_empty() && host_port(port) == 0 {
            let path = entry.field_path(path);
            let port = format_like_go(port);
            warnings.push(format!("{path}: hostIP set without hostPort: {port}"));
        }
        let others = seen.entry((port.container_port, port.protocol.or_empty())).or_default();
        for other in others.iter() {
            if let Some(kind) = conflict(port, other.port) {
                let other = other.field_path(path);
                let path = entry.field_path(path);
                warnings.push(format!("{path}: {kind} port definition with {other}"));
            }
        }
        if others.len() < MAX_COMPARED {
            others.push(entry);
        }
    }
    warn_duplicate_names(warnings, path, &ports);
}

fn all_ports(spec: &PodSpec) -> Vec<PortEntry<'_>> {
    let lists =
        [("initContainers", spec.init_containers.or_empty()), ("containers", &spec.containers)];
    let mut all_ports = Vec::new();
    for (list, containers) in lists {
        for (i, container) in containers.iter().enumerate() {
            for (j, port) in container.ports.or_empty().iter().enumerate() {
                let position = (list, i, j);
                all_ports.push(PortEntry { position, port });
            }
        }
    }
    all_ports
}

fn host_port(port: &ContainerPort) -> i32 {
    port.host_port.unwrap_or_default()
}

/// The conflict between two definitions with the same port and protocol, if any.
fn conflict(port: &ContainerPort, other: &ContainerPort) -> Option<&'static str> {
    let number = host_port(port);
    let other_number = host_port(other);
    let ip = port.host_ip.or_empty();
    let other_ip = other.host_ip.or_empty();
    if number == other_number && ip == other_ip {
        Some("duplicate")
    } else if number == 0 || other_number == 0 {
        Some("overlapping")
    } else if number == other_number && ip.is_empty() != other_ip.is_empty() {
        Some("dangerously ambiguous")
    } else {
        None
    }
}

/// Warns about duplicate port names, since Services and probes only find the first.
fn warn_duplicate_names(warnings: &mut Vec<String>, path: &Path<'_>, ports: &[PortEntry<'_>]) {
    let mut seen = BTreeMap::new();
    for entry in ports {
        if is_full(warnings) {
            return;
        }
        let name = entry.port.name.or_empty();
        match seen.entry(name) {
            _ if name.is_empty() => {}
            Entry::Vacant(vacant) => {
                vacant.insert(entry);
            }
            Entry::Occupied(first) => {
                let first = first.get().field_path(path);
                let path = entry.field_path(path);
                warnings.push(format!(
                    "{path}: duplicate port name {} with {first}, services and probes that select ports by name \
                     will use {first}",
                    go_quote(name)
                ));
            }
        }
    }
}

/// Formats a port like Go's `%+v`, as upstream's warning does.
fn format_like_go(port: &ContainerPort) -> String {
    format!(
        "{{Name:{} HostPort:{} ContainerPort:{} Protocol:{} HostIP:{}}}",
        port.name.or_empty(),
        host_port(port),
        port.container_port,
        port.protocol.or_empty(),
        port.host_ip.or_empty()
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn warnings_for(ports: serde_json::Value) -> Vec<String> {
        let spec = json!({"containers": [{"name": "a", "ports": ports}]});
        let spec: PodSpec = serde_json::from_value(spec).unwrap();
        let mut warnings = Vec::new();
        warn(&mut warnings, &Path::root("spec"), &spec);
        warnings
    }

    #[test]
    fn conflicting_ports_produce_warnings() {
        let [first, second] = ["spec.containers[0].ports[0]", "spec.containers[0].ports[1]"];
        let port = |number: i32, host_port: i32, ip: &str| json!({"containerPort": number, "protocol": "TCP", "hostPort": host_port, "hostIP": ip});
        let conflict = |kind: &str| vec![format!("{second}: {kind} port definition with {first}")];
        for (ports, expected) in [
            ([port(80, 0, ""), port(81, 0, "")], vec![]),
            ([port(80, 0, ""), port(80, 0, "")], conflict("duplicate")),
            ([port(80, 0, ""), port(80, 80, "")], conflict("overlapping")),
            ([port(80, 80, ""), port(80, 81, "")], vec![]),
            ([port(80, 80, ""), port(80, 80, "10.0.0.1")], conflict("dangerously ambiguous")),
            ([port(80, 80, "10.0.0.2"), port(80, 80, "10.0.0.1")], vec![]),
        ] {
            assert_eq!(warnings_for(json!(ports)), expected, "{ports:?}");
        }
        assert_eq!(
            warnings_for(json!([port(80, 0, "10.0.0.1")])),
            [format!(
                "{first}: hostIP set without hostPort: {{Name: HostPort:0 ContainerPort:80 Protocol:TCP \
                 HostIP:10.0.0.1}}"
            )]
        );
    }

    #[test]
    fn duplicate_names_warn_and_warnings_are_bounded() {
        let named = json!([
            {"name": "web", "containerPort": 80}, {"name": "web", "containerPort": 81},
        ]);
        assert_eq!(
            warnings_for(named),
            [
                "spec.containers[0].ports[1]: duplicate port name \"web\" with spec.containers[0].ports[0], services \
              and probes that select ports by name will use spec.containers[0].ports[0]"
            ]
        );
        let many: Vec<_> = (1..=60_000)
            .map(|host_port| json!({"containerPort": 80, "hostPort": host_port}))
            .collect();
        assert_eq!(warnings_for(many.into()), [""; 0]);
        let same = vec![json!({"containerPort": 80}); 60_000];
        assert!(warnings_for(same.into()).len() < 1_000);
    }
}
