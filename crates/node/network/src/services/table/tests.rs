//! Tests of the generated `nft` transactions.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use super::*;
use crate::SocketAddress;
use crate::services::{Endpoint, Service, ServiceName, Target};

fn frame() -> Frame {
    Frame {
        features: crate::Features::default(),
        lan_access: true,
        table: "t".into(),
        bridge: "ktk0".into(),
        pod_cidr: "10.244.1.0/24".parse().unwrap(),
        cluster_cidr: "10.244.0.0/16".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        n_pods: 256,
        dns: Some((
            Ipv4Addr::new(10, 96, 0, 10),
            SocketAddress { ip: Ipv4Addr::new(10, 244, 1, 1), port: 53 },
        )),
    }
}

fn endpoint(node: u8, host: u8) -> Endpoint {
    Endpoint { local: node == 1, ..Endpoint::for_test(Ipv4Addr::new(10, 244, node, host), 80) }
}

fn service(endpoints: Vec<Endpoint>) -> Service {
    let target = Target::Virtual(Ipv4Addr::new(10, 96, 0, 7));
    Service::for_test("default", "web", target, 8080, endpoints)
}

/// The transactions that lead from one state of the services to the next.
fn steps(states: impl IntoIterator<Item = Vec<Service>>) -> Vec<String> {
    let (mut table, _) = Table::new(frame());
    let mut before = Vec::new();
    let mut texts = Vec::new();
    for state in states {
        let names: Vec<ServiceName> = state.iter().map(|it: &Service| it.name.clone()).collect();
        let mut catalog = Catalog::default();
        catalog.apply(state.into_iter().map(|it| (it.name.clone(), Some(it))));
        let touched = before.into_iter().chain(names.clone());
        texts.push(table.update(&catalog, &Machine::default(), touched));
        before = names;
    }
    texts
}

#[test]
fn service_changes_produce_minimal_transactions() {
    let [web, additional, same] = steps([
        vec![service(vec![endpoint(1, 2), endpoint(2, 2)])],
        vec![service(vec![endpoint(1, 3), endpoint(2, 2)])],
        vec![service(vec![endpoint(2, 2), endpoint(1, 3)])],
    ])
    .try_into()
    .unwrap();
    similar_asserts::assert_eq!(
        web,
        "add chain ip t any_2\n\
         add rule ip t any_2 meta mark set numgen random mod 2 offset 4194304\n\
         add rule ip t any_2 meta l4proto { tcp, udp, sctp } dnat ip to ip daddr . meta l4proto . th dport . \
         meta mark map @endpoints\n\
         add element ip t endpoints { 10.96.0.7 . tcp . 8080 . 4194304 : 10.244.1.2 . 80, \
         10.96.0.7 . tcp . 8080 . 4194305 : 10.244.2.2 . 80 }\n\
         add element ip t services { 10.96.0.7 . tcp . 8080 : goto any_2 }\n"
    );
    similar_asserts::assert_eq!(
        additional,
        "delete element ip t endpoints { 10.96.0.7 . tcp . 8080 . 4194304 }\n\
         add element ip t endpoints { 10.96.0.7 . tcp . 8080 . 4194304 : 10.244.1.3 . 80 }\n"
    );
    assert_eq!(same, "");
}

#[test]
fn service_without_endpoints_is_rejected() {
    let texts = steps([vec![service(vec![endpoint(2, 2)])], vec![service(vec![])]]);
    for part in [
        "delete element ip t services { 10.96.0.7 . tcp . 8080 }",
        "add element ip t refused { 10.96.0.7 . tcp . 8080 : goto refuse }",
    ] {
        assert!(texts[1].contains(part), "{part}:\n{}", texts[1]);
    }
}

#[test]
fn terminating_endpoints_serve_only_when_none_is_ready() {
    let mut ending = endpoint(2, 9);
    ending.ready = false;
    ending.terminating = true;
    let usable = |ends: Vec<Endpoint>| {
        let service = service(ends);
        let usable = service.ports[0].usable(false).into_iter();
        usable.map(|end| end.ip.octets()[3]).collect::<Vec<_>>()
    };
    assert_eq!(usable(vec![ending.clone(), endpoint(2, 2)]), [2]);
    assert_eq!(usable(vec![ending.clone()]), [9]);
    ending.serving = false;
    assert!(usable(vec![ending]).is_empty());
}

#[test]
fn local_policy_preserves_the_client_address_and_drops_without_local_endpoints() {
    let mut local = service(vec![endpoint(1, 2), endpoint(2, 2)]);
    local.external_local = true;
    local.ports[0].node_port = Some(30080);
    let mut elsewhere = local.clone();
    elsewhere.ports[0].endpoints.remove(0);
    let texts = steps([vec![local], vec![elsewhere]]);
    assert!(texts[0].contains("node_ports { tcp . 30080 : goto node_by_origin_2_1 }"));
    assert!(texts[0].contains("tcp . 30080 . 5242880 : 10.244.1.2 . 80"));
    assert!(texts[1].contains("refused_node_ports { tcp . 30080 : drop }"));
}

#[test]
fn affinity_remembers_clients_per_endpoint() {
    let mut sticky = service(vec![endpoint(2, 2), endpoint(2, 3)]);
    sticky.affinity = Some(Duration::from_secs(10_800));
    let texts = steps([vec![sticky], vec![]]);
    assert_eq!(texts[0].matches("add set").count(), 2);
    let last_chain = texts[1].rfind("delete chain").unwrap();
    assert!(texts[1].find("delete set").unwrap() > last_chain);
}

#[test]
fn contested_external_address_moves_to_the_next_service() {
    let ip = Ipv4Addr::new(192, 0, 2, 1);
    let named = |name: &str, cluster_ip: u8| {
        let mut service = service(vec![endpoint(2, cluster_ip)]);
        service.name.name = name.into();
        service.target = Target::Virtual(Ipv4Addr::new(10, 96, 0, cluster_ip));
        service.ingress_ips = vec![ip];
        service
    };
    let texts = steps([vec![named("a", 7), named("b", 8)], vec![named("b", 8)]]);
    assert!(texts[0].contains("192.0.2.1 . tcp . 8080 . 6291456 : 10.244.2.7 . 80"));
    assert_eq!(texts[0].matches("192.0.2.1 . tcp . 8080 :").count(), 1);
    assert!(texts[1].contains("192.0.2.1 . tcp . 8080 . 6291456 : 10.244.2.8 . 80"));
}

#[test]
fn source_ranges_are_written_once_for_all_addresses() {
    let mut restricted = service(vec![endpoint(2, 2)]);
    restricted.ingress_ips = vec![[192, 0, 2, 1].into(), [192, 0, 2, 2].into()];
    restricted.ingress_sources = vec!["198.51.100.0/24".parse().unwrap()];
    let texts = steps([vec![restricted]]);
    assert_eq!(texts[0].matches("198.51.100.0/24").count(), 1);
    assert_eq!(texts[0].matches("8080 : goto sources_").count(), 2);
}

#[test]
fn cni_pod_gets_a_hairpin_element() {
    let (mut table, text) = Table::new(Frame { n_pods: 0, ..frame() });
    assert!(!text.contains("elements"), "{text}");
    let mut rules = Rules::default();
    rules.add_hairpins([Ipv4Addr::new(10, 9, 8, 7)]);
    let text = table.isolate(rules);
    assert_eq!(text, "add element ip t hairpin { 10.9.8.7 . 10.9.8.7 }\n");
}

#[test]
fn ipv6_has_its_own_table() {
    let [client, dns] = ["fd00:0:0:1::2", "fd00:1::7"].map(|ip| ip.parse::<Ipv6Addr>().unwrap());
    let frame = Frame {
        features: crate::Features::default(),
        lan_access: true,
        table: "t".into(),
        bridge: "ktk0".into(),
        pod_cidr: "fd00:0:0:1::/64".parse().unwrap(),
        n_pods: 4,
        cluster_cidr: "fd00::/56".parse().unwrap(),
        service_cidr: "fd00:1::/112".parse().unwrap(),
        dns: None,
    };
    let (mut table, text) = Table::new(frame);
    assert!(text.starts_with("add table ip6 t\ndelete table ip6 t\ntable ip6 t {\n"));
    assert!(text.contains("fd00:0:0:1::3 . fd00:0:0:1::3 }") && !text.contains("ip daddr"));
    let v4 = service(Vec::new());
    let endpoints = vec![Endpoint::for_test(client, 8080)];
    let mut service = Service::for_test("default", "web", Target::Virtual(dns), 80, endpoints);
    service.affinity = Some(Duration::from_secs(60));
    let mut catalog = Catalog::default();
    catalog.apply([(service.name.clone(), Some(service))]);
    let text = table.update(&catalog, &Machine::default(), [v4.name]);
    for part in [
        "{ ip6 saddr }\n",
        " meta l4proto tcp dnat ip6 to [fd00:0:0:1::2]:8080\n",
        "{ type ipv6_addr ; size",
        "add element ip6 t services { fd00:1::7 . tcp . 80 : goto all_",
    ] {
        assert!(text.contains(part), "{part}:\n{text}");
    }
}
