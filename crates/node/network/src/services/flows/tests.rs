//! Tests of which flows become stale when the rules change.

use super::*;
use crate::HostPort;
use crate::Protocol::*;
use crate::services::Target;
use crate::services::catalog::Catalog;
use crate::services::rules::Rules;
use crate::services::table::Table;

/// The translation of the node 192.0.2.1. A host port leads to port 80 of the pod 10.244.1.9.
fn translation(services: &[Service], host_port: Option<u16>) -> Translation {
    let server = SocketAddress { ip: [10, 244, 1, 1].into(), port: 4053 };
    let (mut table, _) = Table::new(Frame {
        features: crate::Features::default(),
        lan_access: true,
        table: "t".into(),
        bridge: "ktk0".into(),
        pod_cidr: "10.244.1.0/24".parse().unwrap(),
        n_pods: 0,
        cluster_cidr: "10.244.0.0/16".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        dns: Some(([10, 96, 0, 10].into(), server)),
    });
    let mut catalog = Catalog::default();
    let changes = services.iter().map(|it| (it.name.clone(), Some(it.clone())));
    catalog.apply(changes);
    table.update(&catalog, &Default::default(), services.iter().map(|it| it.name.clone()));
    let ports =
        host_port.into_iter().map(|port| HostPort { ip: None, protocol: Udp, port, pod_port: 80 });
    let mut rules = Rules::default();
    let pod = Ipv4Addr::new(10, 244, 1, 9);
    rules.add_host_ports(&[("pod".into(), ports.collect())].into(), |_| Some(pod));
    table.isolate(rules);
    table.translation()
}

/// A Service at 10.96.0.7:53, 203.0.113.1:53, 203.0.113.2:53 and the node port 30053, with
/// endpoints at 10.244.2.HOST:80.
fn service(protocol: Protocol, hosts: &[u8]) -> Service {
    let endpoint = |host: &u8| Endpoint::for_test(Ipv4Addr::new(10, 244, 2, *host), 80);
    let target = Target::Virtual([10, 96, 0, 7].into());
    let endpoints = hosts.iter().map(endpoint).collect();
    let mut service = Service::for_test("default", "web", target, 53, endpoints);
    service.ports[0].protocol = protocol;
    service.ports[0].node_port = Some(30053);
    service.ingress_ips = vec![[203, 0, 113, 1].into()];
    service.external_ips = vec![[203, 0, 113, 2].into()];
    service
}

const FRONTS: [&str; 4] = ["10.96.0.7:53", "203.0.113.1:53", "203.0.113.2:53", "192.0.2.1:30053"];

fn flow(protocol: Protocol, destination: &str, endpoint: &str) -> Flow {
    Flow {
        protocol,
        client: "10.244.1.2:4000".parse().unwrap(),
        destination: destination.parse().unwrap(),
        endpoint: endpoint.parse().unwrap(),
        is_masqueraded: false,
        has_reply: true,
    }
}

fn own() -> BTreeSet<IpAddr> {
    let own = ["192.0.2.1", "10.244.1.1", "10.244.3.1"];
    own.map(|ip| ip.parse().unwrap()).into()
}

fn outdates(before: &Translation, now: &Translation, flow: Flow) -> bool {
    now.is_stale(&flow, &now.changes_since(before), Scope::Changes, &own())
}

#[test]
fn flows_follow_the_endpoints_of_services() {
    for protocol in [Udp, Sctp, Tcp] {
        let with = |hosts| translation(&[service(protocol, hosts)], None);
        let none = translation(&[], None);
        let empty = with(&[]);
        let one = with(&[1]);
        let two = with(&[1, 2]);
        assert!(two.changes_since(&one).is_empty());
        for front in FRONTS {
            for (before, now, endpoint, is_stale) in [
                (&two, &one, "10.244.2.2:80", true),
                (&two, &one, "10.244.2.1:80", false),
                (&two, &one, "10.244.2.1:81", true),
                (&one, &empty, "10.244.2.1:80", true),
                (&one, &none, "10.244.2.1:80", true),
                (&one, &none, front, false),
                (&empty, &one, front, true),
                (&none, &one, front, true),
            ] {
                let found = outdates(before, now, flow(protocol, front, endpoint));
                assert_eq!(found, is_stale && protocol != Tcp, "{front} {endpoint}");
            }
        }
        let elsewhere = flow(protocol, "198.51.100.1:30053", "198.51.100.1:30053");
        assert!(!outdates(&none, &one, elsewhere));
    }
}

#[test]
fn flows_stay_with_a_terminating_endpoint_while_it_serves() {
    let mut service = service(Udp, &[1, 2]);
    let before = translation(std::slice::from_ref(&service), None);
    for is_serving in [true, false] {
        let end = &mut service.ports[0].endpoints[1];
        end.ready = false;
        end.terminating = true;
        end.serving = is_serving;
        let now = translation(std::slice::from_ref(&service), None);
        let flow = flow(Udp, FRONTS[0], "10.244.2.2:80");
        assert_eq!(outdates(&before, &now, flow), !is_serving);
    }
}

#[test]
fn api_connections_leave_a_replica_unless_it_was_the_last() {
    let with = |hosts| {
        let mut api = service(Tcp, hosts);
        api.name.name = "kubernetes".into();
        translation(&[api], None)
    };
    let flow = flow(Tcp, FRONTS[0], "10.244.2.2:80");
    assert!(outdates(&with(&[1, 2]), &with(&[1]), flow));
    assert!(!outdates(&with(&[2]), &with(&[]), flow));
}

#[test]
fn flows_follow_host_ports() {
    let closed = translation(&[], None);
    let open = translation(&[], Some(53));
    for (before, now, destination, endpoint, is_stale) in [
        (&closed, &open, "192.0.2.1:53", "192.0.2.1:53", true),
        (&closed, &open, "127.0.0.1:53", "10.244.1.8:80", true),
        (&closed, &open, "192.0.2.1:53", "10.244.1.9:80", false),
        (&closed, &open, "127.0.0.53:53", "127.0.0.53:53", false),
        (&closed, &open, "198.51.100.1:53", "198.51.100.1:53", false),
        (&closed, &open, "10.96.0.10:53", "10.244.1.1:4053", false),
        (&open, &closed, "192.0.2.1:53", "10.244.1.9:80", true),
    ] {
        let found = outdates(before, now, flow(Udp, destination, endpoint));
        assert_eq!(found, is_stale, "{destination} {endpoint}");
    }
}

#[test]
fn dns_flows_move_between_the_node_and_the_endpoints_of_kube_dns() {
    let mut kube_dns = service(Udp, &[1]);
    kube_dns.target = Target::Virtual([10, 96, 0, 10].into());
    let node = translation(&[], None);
    let pods = translation(&[kube_dns], None);
    let to = |endpoint| flow(Udp, "10.96.0.10:53", endpoint);
    assert!(outdates(&node, &pods, to("10.244.1.1:4053")));
    assert!(outdates(&pods, &node, to("10.244.2.1:80")));
    assert!(!outdates(&pods, &node, to("10.244.1.1:4053")));
}

#[test]
fn dns_flows_leave_a_server_that_is_turned_off() {
    let on = translation(&[], None);
    let off = Translation { fronts: BTreeMap::new(), ..translation(&[], None) };
    assert!(outdates(&on, &off, flow(Udp, "10.96.0.10:53", "10.244.1.1:4053")));
}

#[test]
fn sweeps_after_a_restart_find_what_has_changed_meanwhile() {
    let now = translation(&[service(Udp, &[1])], None);
    let udp = |destination, endpoint| flow(Udp, destination, endpoint);
    let unanswered = |protocol, to| Flow { has_reply: false, ..flow(protocol, to, to) };
    let masqueraded = Flow { is_masqueraded: true, ..unanswered(Udp, "198.51.100.1:123") };
    let [fronts, services, ports] = [Scope::Fronts, Scope::Services, Scope::Ports].map(Some);
    for (flow, first_scope) in [
        (udp("10.96.0.10:53", "10.244.1.1:53"), fronts),
        (udp("10.96.0.10:53", "10.244.1.1:4053"), None),
        (udp("10.96.0.10:53", "10.244.3.1:5053"), None),
        (udp(FRONTS[0], "10.244.2.2:80"), fronts),
        (udp(FRONTS[0], "10.244.2.1:80"), None),
        (unanswered(Tcp, "10.96.0.8:80"), fronts),
        (unanswered(Udp, "198.51.100.1:123"), fronts),
        (unanswered(Udp, "10.244.2.1:123"), None),
        (masqueraded, None),
        (udp("10.96.0.8:53", "192.0.2.7:53"), services),
        (udp("203.0.113.9:53", "10.244.2.1:80"), services),
        (flow(Tcp, "10.96.0.8:80", "10.244.2.1:80"), None),
        (udp("192.0.2.1:30054", "10.244.2.1:80"), ports),
        (udp("192.0.2.1:8080", "172.17.0.2:80"), None),
    ] {
        let scopes = [Scope::Changes, Scope::Fronts, Scope::Services, Scope::Ports];
        let finds = |scope: &Scope| now.is_stale(&flow, &BTreeSet::new(), *scope, &own());
        assert_eq!(scopes.into_iter().find(finds), first_scope, "{flow:?}");
    }
}
