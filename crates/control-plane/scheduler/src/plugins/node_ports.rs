//! Filters nodes on which a host port of the pod is in use.

use kontiki_apimachinery::pod::host_ports::HostPort;

use crate::framework::{ClusterEvent, CycleState, Plugin, Rejection, Scope};

const PORTS_IN_USE: &str = "node(s) didn't have free ports for the requested pod ports";

pub struct NodePorts;

/// The pod's host ports that are in use on a node.
fn conflicts<'a>(cycle: &CycleState<'a>, slot: usize) -> impl Iterator<Item = &'a HostPort> {
    let ports = &cycle.pod.ports;
    let used = &cycle.cache.table.ports[slot];
    ports.iter().filter(|port| used.iter().any(|other| other.conflicts(port)))
}

impl Plugin for NodePorts {
    fn name(&self) -> &'static str {
        "NodePorts"
    }

    fn scope(&self) -> Scope {
        Scope::Usage
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        match conflicts(cycle, slot).next() {
            Some(_) => Err(Rejection::resolvable(PORTS_IN_USE)),
            None => Ok(()),
        }
    }

    fn requeues_on(&self, event: ClusterEvent) -> bool {
        matches!(event, ClusterEvent::Node | ClusterEvent::PodReleased)
    }

    fn remedy(&self, cycle: &CycleState<'_>, slot: usize) -> String {
        let ports = conflicts(cycle, slot).map(|it| format!("{}/{}", it.port, it.protocol));
        format!("free host port {}", ports.collect::<Vec<_>>().join(", "))
    }
}
