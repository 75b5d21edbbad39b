//! Selects the endpoints that are meant for this node by the hints of their slices, for
//! `trafficDistribution` and topology-aware routing (upstream's `CategorizeEndpoints`). Hints are
//! only used if all ready endpoints have one and some of them are for this node. Otherwise the
//! remaining endpoints would be overloaded.

use kontiki_network::{Address, Endpoint};
use kontiki_proto::node::FeedEndpoint;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topology {
    pub node: String,
    /// The node's zone. It is empty if the node has none.
    pub zone: String,
}

/// Whether a hint names this node or its zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hint {
    Absent,
    Here,
    Elsewhere,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hints {
    node: Hint,
    zone: Hint,
}

impl Hint {
    fn new(names: &[String], own: &str) -> Self {
        if names.is_empty() {
            return Self::Absent;
        }
        if names.iter().any(|name| name == own) { Self::Here } else { Self::Elsewhere }
    }
}

impl Hints {
    pub fn new(endpoint: &FeedEndpoint, topology: &Topology) -> Self {
        Self {
            node: Hint::new(&endpoint.for_nodes, &topology.node),
            zone: Hint::new(&endpoint.for_zones, &topology.zone),
        }
    }
}

/// Selects the endpoints of a port that clients on this node should use, according to their hints.
pub fn select<A: Address>(endpoints: Vec<(Endpoint<A>, Hints)>) -> Vec<Endpoint<A>> {
    let decides = |hint: fn(&Hints) -> Hint| {
        let ready = endpoints.iter().filter(|(endpoint, _)| endpoint.ready);
        let mut values = ready.map(|(_, hints)| hint(hints));
        let mut is_here = false;
        let all = values.all(|hint| {
            is_here |= hint == Hint::Here;
            hint != Hint::Absent
        });
        all && is_here
    };
    let by_node: fn(&Hints) -> Hint = |hints| hints.node;
    let by_zone: fn(&Hints) -> Hint = |hints| hints.zone;
    let hint = [by_node, by_zone].into_iter().find(|hint| decides(*hint));
    let selected = endpoints.into_iter().map(|(endpoint, hints)| Endpoint {
        near: hint.is_none_or(|hint| hint(&hints) == Hint::Here),
        ..endpoint
    });
    selected.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn near(endpoints: &[(bool, FeedEndpoint)]) -> Vec<bool> {
        let topology = Topology { node: "n1".into(), zone: "a".into() };
        let endpoint = |(ready, hints): &(bool, FeedEndpoint)| {
            let endpoint: Endpoint = Endpoint {
                ip: [10, 0, 0, 1].into(),
                port: 80,
                ready: *ready,
                serving: *ready,
                terminating: false,
                local: false,
                near: true,
            };
            (endpoint, Hints::new(hints, &topology))
        };
        let selected = select(endpoints.iter().map(endpoint).collect());
        selected.iter().map(|endpoint| endpoint.near).collect()
    }

    #[test]
    fn node_hints_take_precedence_over_zone_hints() {
        let zone =
            |zone: &str| FeedEndpoint { for_zones: vec![zone.into()], ..FeedEndpoint::default() };
        let hints =
            |node: &str, name: &str| FeedEndpoint { for_nodes: vec![node.into()], ..zone(name) };
        let cases = [
            (vec![(true, hints("n1", "a")), (true, hints("n2", "a"))], [true, false]),
            (vec![(false, hints("n1", "b")), (true, hints("n2", "a"))], [false, true]),
            (vec![(true, zone("a")), (true, zone("b"))], [true, false]),
            (vec![(true, zone("b")), (true, zone("c"))], [true, true]),
            (vec![(true, zone("a")), (true, FeedEndpoint::default())], [true, true]),
            (vec![(true, zone("a")), (false, FeedEndpoint::default())], [true, false]),
        ];
        for (endpoints, expected) in cases {
            assert_eq!(near(&endpoints), expected, "{endpoints:?}");
        }
    }
}
