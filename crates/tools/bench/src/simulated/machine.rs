//! The Node object that a simulated node registers.

use std::net::Ipv4Addr;

use kontiki_apimachinery::cluster_network::HOLLOW_NODE_LABEL;
use kontiki_apimachinery::version::VERSION;
use serde_json::{Value, json};

use crate::load::OWNER_LABEL;

/// Node addresses count up from 100.64.0.1.
const FIRST_ADDRESS: u32 = 0x6440_0001;
const ZONES: usize = 3;

pub fn name(owner: &str, idx: usize) -> String {
    format!("{owner}-node-{idx}")
}

/// The inverse of [`name`].
pub fn index(name: &str) -> Option<usize> {
    name.rsplit_once("-node-")?.1.parse().ok()
}

pub fn address(idx: usize) -> Ipv4Addr {
    Ipv4Addr::from(FIRST_ADDRESS.wrapping_add(idx as u32))
}

/// A ready node with one core and 1 GiB for each of its `max_pods`. The server adds the times of
/// the conditions.
pub fn node(owner: &str, idx: usize, max_pods: usize) -> Value {
    let name = name(owner, idx);
    let resources = json!({
        "cpu": max_pods.to_string(),
        "memory": format!("{max_pods}Gi"),
        "ephemeral-storage": "512Gi",
        "pods": max_pods.to_string(),
    });
    let conditions = [
        ("MemoryPressure", "False", "KubeletHasSufficientMemory"),
        ("DiskPressure", "False", "KubeletHasNoDiskPressure"),
        ("PIDPressure", "False", "KubeletHasSufficientPID"),
        ("Ready", "True", "KubeletReady"),
    ]
    .map(|(kind, status, reason)| json!({ "type": kind, "status": status, "reason": reason }));
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {
            "name": name,
            "labels": {
                OWNER_LABEL: owner,
                // Such nodes get no pod CIDR, of which a cluster usually has only 256.
                HOLLOW_NODE_LABEL: "true",
                "kubernetes.io/arch": "amd64",
                "kubernetes.io/hostname": name,
                "kubernetes.io/os": "linux",
                "topology.kubernetes.io/zone": format!("zone-{}", idx % ZONES),
            },
        },
        "status": {
            "capacity": resources,
            "allocatable": resources,
            "addresses": [
                { "type": "InternalIP", "address": address(idx).to_string() },
                { "type": "Hostname", "address": name },
            ],
            "conditions": conditions,
            "nodeInfo": {
                "architecture": "amd64",
                "bootID": name,
                "containerRuntimeVersion": "simulated",
                "kernelVersion": "unknown",
                "kubeProxyVersion": "",
                "kubeletVersion": format!("{VERSION}-kontiki.{}", env!("CARGO_PKG_VERSION")),
                "machineID": name,
                "operatingSystem": "linux",
                "osImage": "Linux",
                "systemUUID": name,
            },
        },
    })
}
