//! Selects the endpoints that are meant for this node by the hints of their slices, for `trafficDistribution` and
//! topology-aware routing (upstream's `CategorizeEndpoints`). Hints are only used if all ready endpoints have one and some of
//! them are for this node. Otherwise the remaining endpoints would be overloaded.

use k8s_openapi::api::discovery::v1::EndpointHints;
use kontiki_network::{Address, Endpoint};

/// Where this node is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Place {
    /// Its name.
    pub node: String,
    /// Its zone; empty for none.
    pub zone: String,
}

/// What one hint says to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hint {
    Silent,
    Here,
    Elsewhere,
}

/// What an endpoint's hints say to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hints {
    node: Hint,
    zone: Hint,
}

impl Hint {
    fn new<'a>(names: impl IntoIterator<Item = &'a String>, own: &str) -> Self {
        let mut names = names.into_iter().peekable();
        if names.peek().is_none() {
            return Self::Silent;
        }
        if names.any(|name| name == own) {
            Self::Here
        } else {
            Self::Elsewhere
        }
    }
}

impl Hints {
    /// Reads hints.
    pub fn new(hints: Option<&EndpointHints>, place: &Place) -> Self {
        let nodes = hints.and_then(|hints| hints.for_nodes.as_ref());
        let zones = hints.and_then(|hints| hints.for_zones.as_ref());
        Self {
            node: Hint::new(nodes.into_iter().flatten().map(|it| &it.name), &place.node),
            zone: Hint::new(zones.into_iter().flatten().map(|it| &it.name), &place.zone),
        }
    }
}

/// Selects the endpoints of a port that clients on this node should use, according to their hints.
pub fn chosen<A: Address>(endpoints: Vec<(Endpoint<A>, Hints)>) -> Vec<Endpoint<A>> {
    let decides = |hint: fn(&Hints) -> Hint| {
        let ready = endpoints.iter().filter(|(endpoint, _)| endpoint.ready);
        let mut said = ready.map(|(_, hints)| hint(hints));
        let mut is_here = false;
        let all = said.all(|hint| {
            is_here |= hint == Hint::Here;
            hint != Hint::Silent
        });
        all && is_here
    };
    let by_node: fn(&Hints) -> Hint = |hints| hints.node;
    let by_zone: fn(&Hints) -> Hint = |hints| hints.zone;
    let hint = [by_node, by_zone].into_iter().find(|hint| decides(*hint));
    let told = endpoints.into_iter().map(|(endpoint, hints)| Endpoint {
        near: hint.is_none_or(|hint| hint(&hints) == Hint::Here),
        ..endpoint
    });
    told.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn near(endpoints: &[(bool, Value)]) -> Vec<bool> {
        let place = Place {
            node: "n1".into(),
            zone: "a".into(),
        };
        let endpoint = |(ready, hints): &(bool, Value)| {
            let hints: EndpointHints = serde_json::from_value(hints.clone()).unwrap();
            let endpoint: Endpoint = Endpoint {
                ip: [10, 0, 0, 1].into(),
                port: 80,
                ready: *ready,
                serving: *ready,
                terminating: false,
                local: false,
                near: true,
            };
            (endpoint, Hints::new(Some(&hints), &place))
        };
        let told = chosen(endpoints.iter().map(endpoint).collect());
        told.iter().map(|endpoint| endpoint.near).collect()
    }

    #[test]
    fn the_own_node_then_the_own_zone_then_everybody() {
        let hints = |node: &str, zone: &str| json!({"forNodes": [{"name": node}], "forZones": [{"name": zone}]});
        let zone = |zone: &str| json!({"forZones": [{"name": zone}]});
        let cases = [
            (
                vec![(true, hints("n1", "a")), (true, hints("n2", "a"))],
                [true, false],
            ),
            (
                vec![(false, hints("n1", "b")), (true, hints("n2", "a"))],
                [false, true],
            ),
            (vec![(true, zone("a")), (true, zone("b"))], [true, false]),
            (vec![(true, zone("b")), (true, zone("c"))], [true, true]),
            (vec![(true, zone("a")), (true, json!({}))], [true, true]),
            (vec![(true, zone("a")), (false, json!({}))], [true, false]),
        ];
        for (endpoints, expected) in cases {
            assert_eq!(near(&endpoints), expected, "{endpoints:?}");
        }
    }
}
