//! Warnings about ports that several containers of a pod use. The containers share one address, so only one of them can listen.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use k8s_openapi::api::core::v1::{ContainerPort, PodSpec};
use kontiki_apimachinery::field_error::go_quote;
use kontiki_apimachinery::field_path::{Given, Path};

use super::is_full;

/// Earlier definitions of a port that one more is compared with.
const COMPARED: usize = 32;

/// A port, and where it stands: list of containers, container, port.
struct Listed<'a> {
    place: (&'static str, usize, usize),
    port: &'a ContainerPort,
}

impl Listed<'_> {
    fn at(&self, spec: &Path<'_>) -> String {
        let (list, container, port) = self.place;
        let list = spec.child(list);
        let container = list.index(container);
        let ports = container.child("ports");
        ports.index(port).to_string()
    }
}

pub(super) fn warn(warnings: &mut Vec<String>, at: &Path<'_>, spec: &PodSpec) {
    let ports = all(spec);
    let mut known: BTreeMap<_, Vec<&Listed<'_>>> = BTreeMap::new();
    for listed in &ports {
        if is_full(warnings) {
            return;
        }
        let port = listed.port;
        if !port.host_ip.given().is_empty() && host_port(port) == 0 {
            let (at, port) = (listed.at(at), as_go_prints(port));
            warnings.push(format!("{at}: hostIP set without hostPort: {port}"));
        }
        let others = known.entry((port.container_port, port.protocol.given()));
        let others = others.or_default();
        for other in others.iter() {
            if let Some(how) = clash(port, other.port) {
                let (at, other) = (listed.at(at), other.at(at));
                warnings.push(format!("{at}: {how} port definition with {other}"));
            }
        }
        if others.len() < COMPARED {
            others.push(listed);
        }
    }
    names(warnings, at, &ports);
}

fn all(spec: &PodSpec) -> Vec<Listed<'_>> {
    let lists = [
        ("initContainers", spec.init_containers.given()),
        ("containers", &spec.containers),
    ];
    let mut all = Vec::new();
    for (list, containers) in lists {
        for (i, container) in containers.iter().enumerate() {
            for (j, port) in container.ports.given().iter().enumerate() {
                let place = (list, i, j);
                all.push(Listed { place, port });
            }
        }
    }
    all
}

fn host_port(port: &ContainerPort) -> i32 {
    port.host_port.unwrap_or_default()
}

/// The conflict between two definitions with the same port and protocol, if any.
fn clash(port: &ContainerPort, other: &ContainerPort) -> Option<&'static str> {
    let (number, other_number) = (host_port(port), host_port(other));
    let (ip, other_ip) = (port.host_ip.given(), other.host_ip.given());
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

/// Services and probes that name a port find the first of that name.
fn names(warnings: &mut Vec<String>, at: &Path<'_>, ports: &[Listed<'_>]) {
    let mut known = BTreeMap::new();
    for listed in ports {
        if is_full(warnings) {
            return;
        }
        let name = listed.port.name.given();
        match known.entry(name) {
            _ if name.is_empty() => {}
            Entry::Vacant(entry) => {
                entry.insert(listed);
            }
            Entry::Occupied(first) => {
                let (at, first) = (listed.at(at), first.get().at(at));
                warnings.push(format!(
                    "{at}: duplicate port name {} with {first}, services and probes that select ports by name \
                     will use {first}",
                    go_quote(name)
                ));
            }
        }
    }
}

/// Upstream prints the whole structure.
fn as_go_prints(port: &ContainerPort) -> String {
    format!(
        "{{Name:{} HostPort:{} ContainerPort:{} Protocol:{} HostIP:{}}}",
        port.name.given(),
        host_port(port),
        port.container_port,
        port.protocol.given(),
        port.host_ip.given()
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn said(ports: serde_json::Value) -> Vec<String> {
        let spec = json!({"containers": [{"name": "a", "ports": ports}]});
        let spec: PodSpec = serde_json::from_value(spec).unwrap();
        let mut warnings = Vec::new();
        warn(&mut warnings, &Path::root("spec"), &spec);
        warnings
    }

    #[test]
    fn a_port_that_is_taken_is_told() {
        let [first, second] = ["spec.containers[0].ports[0]", "spec.containers[0].ports[1]"];
        let port = |number: i32, host_port: i32, ip: &str| json!({"containerPort": number, "protocol": "TCP", "hostPort": host_port, "hostIP": ip});
        let clash = |how: &str| vec![format!("{second}: {how} port definition with {first}")];
        for (ports, expected) in [
            ([port(80, 0, ""), port(81, 0, "")], vec![]),
            ([port(80, 0, ""), port(80, 0, "")], clash("duplicate")),
            ([port(80, 0, ""), port(80, 80, "")], clash("overlapping")),
            ([port(80, 80, ""), port(80, 81, "")], vec![]),
            (
                [port(80, 80, ""), port(80, 80, "10.0.0.1")],
                clash("dangerously ambiguous"),
            ),
            ([port(80, 80, "10.0.0.2"), port(80, 80, "10.0.0.1")], vec![]),
        ] {
            assert_eq!(said(json!(ports)), expected, "{ports:?}");
        }
        assert_eq!(
            said(json!([port(80, 0, "10.0.0.1")])),
            [format!(
                "{first}: hostIP set without hostPort: {{Name: HostPort:0 ContainerPort:80 Protocol:TCP \
                 HostIP:10.0.0.1}}"
            )]
        );
    }

    #[test]
    fn names_are_found_once_and_many_ports_are_no_work() {
        let named = json!([
            {"name": "web", "containerPort": 80}, {"name": "web", "containerPort": 81},
        ]);
        assert_eq!(
            said(named),
            [
                "spec.containers[0].ports[1]: duplicate port name \"web\" with spec.containers[0].ports[0], services \
              and probes that select ports by name will use spec.containers[0].ports[0]"
            ]
        );
        let many: Vec<_> = (1..=60_000)
            .map(|host_port| json!({"containerPort": 80, "hostPort": host_port}))
            .collect();
        assert_eq!(said(many.into()), [""; 0]);
        let same = vec![json!({"containerPort": 80}); 60_000];
        assert!(said(same.into()).len() < 1_000);
    }
}
