//! Filters nodes on which a host port of the pod is in use.

use std::borrow::Cow;

use crate::framework::{Cycle, Event, Plugin, Rejection, Scope};

const TAKEN: &[Cow<'static, str>] = &[Cow::Borrowed(
    "node(s) didn't have free ports for the requested pod ports",
)];

/// The plugin.
pub struct NodePorts;

impl Plugin for NodePorts {
    fn name(&self) -> &'static str {
        "NodePorts"
    }

    fn scope(&self) -> Scope {
        Scope::Usage
    }

    fn filter(&self, cycle: &Cycle<'_>, slot: usize) -> Result<(), Rejection> {
        let used = &cycle.cache.table.ports[slot];
        let mut ports = cycle.pod.ports.iter();
        if ports.any(|port| used.iter().any(|other| other.conflicts(port))) {
            Err(Rejection::resolvable(TAKEN))
        } else {
            Ok(())
        }
    }

    fn woken_by(&self, event: Event) -> bool {
        matches!(event, Event::Node | Event::PodGone)
    }

    fn remedy(&self, cycle: &Cycle<'_>, slot: usize) -> String {
        let used = &cycle.cache.table.ports[slot];
        let ports = cycle.pod.ports.iter();
        let taken = ports.filter(|port| used.iter().any(|other| other.conflicts(port)));
        let taken: Vec<_> = taken
            .map(|it| format!("{}/{}", it.port, it.protocol))
            .collect();
        format!("free host port {}", taken.join(", "))
    }
}
