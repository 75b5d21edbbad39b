//! Topology hints: which zones or nodes should use an endpoint, either by `trafficDistribution` or
//! in proportion to the CPUs of the zones.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointHints, ForNode, ForZone};
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::quantity;

use super::ZONE;
use crate::framework::view::{Stored, View};

const MODE: &str = "service.kubernetes.io/topology-mode";
/// The deprecated annotation, which takes precedence.
const OLD_MODE: &str = "service.kubernetes.io/topology-aware-hints";
const CONTROL_PLANE: [&str; 2] =
    ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// The fraction by which an endpoint's traffic may exceed its fair share.
const OVERLOAD: f64 = 0.2;

/// Whether endpoints are distributed in proportion to the zones' CPUs.
pub fn is_proportional(service: &Service) -> bool {
    let value = |name: &str| annotation(&service.metadata, name);
    matches!(value(OLD_MODE).or(value(MODE)), Some("Auto" | "auto"))
}

/// Sets the hints of the endpoints of one address family.
pub fn set(view: &View<'_>, service: &Service, endpoints: &mut [&mut Endpoint]) {
    let mut ready: Vec<&mut Endpoint> =
        endpoints.iter_mut().map(|it| &mut **it).filter(|it| is_ready(it)).collect();
    if is_proportional(service) {
        let shares = shares(&view.list_decodable::<Node>(None));
        proportionally(&shares, &mut ready);
        return;
    }
    let spec = service.spec.as_ref();
    let preferred = spec.and_then(|spec| spec.traffic_distribution.as_deref());
    let by_node = preferred == Some("PreferSameNode");
    if !by_node && !matches!(preferred, Some("PreferClose" | "PreferSameZone")) {
        return;
    }
    for endpoint in ready {
        let zone = endpoint.zone.clone().map(|name| vec![ForZone { name }]);
        let node_name = if by_node { endpoint.node_name.clone() } else { None };
        let node = node_name.map(|name| vec![ForNode { name }]);
        endpoint.hints = (zone.is_some() || node.is_some())
            .then_some(EndpointHints { for_nodes: node, for_zones: zone });
    }
}

fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|it| it.ready) == Some(true)
}

/// Each zone's share of the allocatable CPUs. Empty if a ready node lacks a zone label or
/// allocatable CPU.
fn shares(nodes: &[Stored<Node>]) -> BTreeMap<String, f64> {
    let mut by_zone: BTreeMap<String, f64> = BTreeMap::new();
    for node in nodes {
        let status = node.status.as_ref();
        let label = |name: &str| node.object.header.label(name);
        if !crate::framework::nodes::is_ready(node)
            || CONTROL_PLANE.iter().any(|role| label(role).is_some())
        {
            continue;
        }
        let cpu = status
            .and_then(|it| it.allocatable.as_ref()?.get("cpu"))
            .and_then(|cpu| quantity::cpu_milli(&cpu.0).ok());
        match (label(ZONE), cpu) {
            (Some(zone), Some(cpu)) if !zone.is_empty() && cpu > 0 => {
                *by_zone.entry(zone.to_owned()).or_default() += cpu as f64;
            }
            _ => return BTreeMap::new(),
        }
    }
    let total: f64 = by_zone.values().sum();
    by_zone.values_mut().for_each(|share| *share /= total);
    by_zone
}

/// Like upstream's topology cache: endpoints serve their own zone, except that zones with too many
/// endpoints give some to zones with too few. There are no hints at all if any endpoint would be
/// overloaded.
fn proportionally(shares: &BTreeMap<String, f64>, ready: &mut [&mut Endpoint]) {
    let num_ready = ready.len() as f64;
    let min_endpoints = |share: f64| (share * num_ready / (1.0 + OVERLOAD)).ceil();
    let possible = shares.len() >= 2
        && shares.len() <= ready.len()
        && shares.values().map(|share| min_endpoints(*share)).sum::<f64>() <= num_ready
        && ready.iter().all(|it| it.zone.as_deref().is_some_and(|zone| !zone.is_empty()));
    if !possible {
        return;
    }
    // The number of endpoints that each zone has beyond its share.
    let mut surplus: BTreeMap<&str, f64> = shares
        .iter()
        .map(|(zone, share)| (zone.as_str(), -(share * num_ready).max(min_endpoints(*share))))
        .collect();
    for endpoint in ready.iter() {
        if let Some(surplus) = surplus.get_mut(endpoint.zone.as_deref().unwrap_or_default()) {
            *surplus += 1.0;
        }
    }
    let mut moves: Vec<(String, String)> = Vec::new();
    loop {
        let by_surplus = |a: &(&&str, &f64), b: &(&&str, &f64)| a.1.total_cmp(b.1);
        let donor = surplus.iter().max_by(by_surplus).map(|(zone, n)| (*zone, *n));
        let recipient = surplus.iter().min_by(by_surplus).map(|(zone, n)| (*zone, -*n));
        let (Some((from, give)), Some((to, take))) = (donor, recipient) else {
            break;
        };
        if give < 0.5 || take < 0.5 || (give < 1.0 && take < 1.0) {
            break;
        }
        moves.push((from.to_owned(), to.to_owned()));
        *surplus.entry(from).or_default() -= 1.0;
        *surplus.entry(to).or_default() += 1.0;
    }
    for endpoint in ready {
        let own = endpoint.zone.clone().unwrap_or_default();
        let moved = moves.iter().position(|(from, _)| *from == own);
        let name = moved.map_or(own, |index| moves.remove(index).1);
        endpoint.hints =
            Some(EndpointHints { for_nodes: None, for_zones: Some(vec![ForZone { name }]) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hinted(shares: &[(&str, f64)], zones: &[&str]) -> Vec<Option<String>> {
        let shares = shares.iter().map(|(zone, share)| ((*zone).to_owned(), *share)).collect();
        let endpoint =
            |zone: &&str| Endpoint { zone: Some((*zone).to_owned()), ..Endpoint::default() };
        let mut endpoints: Vec<Endpoint> = zones.iter().map(endpoint).collect();
        proportionally(&shares, &mut endpoints.iter_mut().collect::<Vec<_>>());
        let hint = |it: Endpoint| Some(it.hints?.for_zones?.remove(0).name);
        endpoints.into_iter().map(hint).collect()
    }

    #[test]
    fn hints_are_proportional_or_absent() {
        let halves = [("a", 0.5), ("b", 0.5)];
        let hints =
            |zones: &[&str]| zones.iter().map(|zone| Some((*zone).to_owned())).collect::<Vec<_>>();
        assert_eq!(hinted(&halves, &["a", "b"]), hints(&["a", "b"]));
        assert_eq!(hinted(&halves, &["a", "a", "a", "b"]), hints(&["b", "a", "a", "b"]));
        assert_eq!(hinted(&halves, &["a"]), [None], "fewer endpoints than zones");
        assert_eq!(hinted(&[("a", 1.0)], &["a", "a"]), [None, None], "one zone");
        let uneven = [("a", 0.67), ("b", 0.33)];
        assert_eq!(hinted(&uneven, &["a", "b"]), [None, None], "one would be overloaded");
    }
}
