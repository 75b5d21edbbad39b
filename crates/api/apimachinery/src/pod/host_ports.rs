//! The ports that a pod opens on its node.

use k8s_openapi::api::core::v1::{ContainerPort, PodSpec};

use super::sidecars::long_running_ports;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    pub port: i32,
    /// TCP, UDP or SCTP.
    pub protocol: String,
    /// Address; `0.0.0.0` for all.
    pub ip: String,
}

impl HostPort {
    /// Whether the two cannot be open on the same node.
    pub fn conflicts(&self, other: &Self) -> bool {
        let wildcard = |ip: &str| ip == "0.0.0.0";
        self.port == other.port
            && self.protocol == other.protocol
            && (self.ip == other.ip || wildcard(&self.ip) || wildcard(&other.ip))
    }
}

pub fn host_ports(spec: &PodSpec) -> Vec<HostPort> {
    let on_host = spec.host_network == Some(true);
    long_running_ports(spec).filter_map(|port| host_port(port, on_host)).collect()
}

fn host_port(port: &ContainerPort, host_network: bool) -> Option<HostPort> {
    let number = port
        .host_port
        .filter(|number| *number > 0)
        .or(host_network.then_some(port.container_port))?;
    Some(HostPort {
        port: number,
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
        ip: port.host_ip.clone().filter(|ip| !ip.is_empty()).unwrap_or_else(|| "0.0.0.0".into()),
    })
}
