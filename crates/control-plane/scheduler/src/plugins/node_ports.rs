//! Filters nodes on which a host port of the pod is in use.

use std::borrow::Cow;

use crate::framework::{ClusterEvent, CycleState, Plugin, Rejection, Scope};

const PORTS_IN_USE: &[Cow<'static, str>] = &[Cow::Borrowed(
    "node(s) didn't have free ports for the requested pod ports",
)];

pub struct NodePorts;

impl Plugin for NodePorts {
    fn name(&self) -> &'static str {
        "NodePorts"
    }

    fn scope(&self) -> Scope {
        Scope::Usage
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        let used = &cycle.cache.table.ports[slot];
        let mut ports = cycle.pod.ports.iter();
        if ports.any(|port| used.iter().any(|other| other.conflicts(port))) {
            Err(Rejection::resolvable(PORTS_IN_USE))
        } else {
            Ok(())
        }
    }

    fn requeues_on(&self, event: ClusterEvent) -> bool {
        matches!(event, ClusterEvent::Node | ClusterEvent::PodReleased)
    }

    fn remedy(&self, cycle: &CycleState<'_>, slot: usize) -> String {
        let used = &cycle.cache.table.ports[slot];
        let conflicting: Vec<_> = cycle
            .pod
            .ports
            .iter()
            .filter(|port| used.iter().any(|other| other.conflicts(port)))
            .map(|it| format!("{}/{}", it.port, it.protocol))
            .collect();
        format!("free host port {}", conflicting.join(", "))
    }
}
