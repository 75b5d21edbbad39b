//! Tests of the DNS server over loopback.

use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;

use kontiki_base::metrics::FAMILIES;
use kontiki_settings::ClusterSettings;
use parking_lot::RwLock;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, RCODE, TYPE};
use tokio::net::{TcpStream, UdpSocket};

use super::datagrams::CLIENT_SHARE;
use super::exchange::Transport;
use super::message::{Message, rcode};
use super::wire::{Received, Reply};
use super::*;
use crate::service::{Catalog, LocalPod, Networks, Service};

const HOME: Ipv4Addr = Ipv4Addr::LOCALHOST;
const CLUSTER_IP: &[&str] = &["10.96.0.7"];
const HEADLESS: &[&str] = &[];

/// A Service whose first endpoint has the hostname `db-0`.
fn service(name: &str, cluster_ips: &[&str], n_hosts: u8) -> Service {
    let ips: Vec<String> = (1..=n_hosts).map(|n| format!("10.244.1.{n}")).collect();
    let ips: Vec<&str> = ips.iter().map(String::as_str).collect();
    let mut service = Service::for_test(name, cluster_ips, &ips, 8080);
    if let Some(first) = service.slices[0].ready.first_mut() {
        first.name = Some("db-0".into());
    }
    service
}

pub(super) fn alias(name: &str, target: &str) -> Service {
    Service { external_name: Some(target.into()), ..service(name, HEADLESS, 0) }
}

pub(super) fn config() -> DnsConfig {
    let networks = ["10.244.0.0/16", "10.96.0.0/16", "fd00::/56", "fd00:1::/112"];
    DnsConfig {
        listen_ip: HOME,
        service_ip: Ipv4Addr::new(10, 96, 0, 10),
        domain: "cluster.local".into(),
        networks: networks.iter().map(|text| text.parse().unwrap()).collect(),
        hosts: ["host.kontiki.internal", "nas.example.test"]
            .map(|name| (name.to_owned(), IpAddr::from([192, 0, 2, 99])))
            .into(),
    }
}

pub(super) fn catalog(services: Vec<Service>) -> Arc<RwLock<Catalog>> {
    let mut catalog = Catalog::default();
    for service in services {
        catalog.insert(service);
    }
    Arc::new(RwLock::new(catalog))
}

pub(super) fn add_pod(catalog: &RwLock<Catalog>, ip: Ipv4Addr, namespace: &str) {
    let pod = LocalPod { namespace: namespace.into(), service: None };
    catalog.write().pods.by_address.insert(ip.into(), pod);
}

pub(super) fn start(responder: Responder) -> Server {
    Server::start(HOME, None, &mut SpareSockets::default(), responder, &TaskTracker::new()).unwrap()
}

fn responder(services: Vec<Service>, settings: &ClusterSettings) -> Responder {
    let no_resolvers = Path::new("");
    Responder::new(&config(), settings, catalog(services), no_resolvers).unwrap()
}

fn server(services: Vec<Service>) -> Server {
    start(responder(services, &ClusterSettings::default()))
}

fn reverse(digits: &str) -> String {
    let digits: Vec<String> = digits.chars().rev().map(String::from).collect();
    format!("{}.ip6.arpa", digits.join("."))
}

fn question(name: &str, kind: TYPE) -> Vec<u8> {
    let mut question = Packet::new_query(7);
    let class = QCLASS::CLASS(CLASS::IN);
    let entry = simple_dns::Question::new(Name::new(name).unwrap(), kind.into(), class, false);
    question.questions.push(entry);
    question.build_bytes_vec().unwrap()
}

async fn ask(server: &Server, name: &str, kind: TYPE) -> Vec<u8> {
    let socket = UdpSocket::bind((HOME, 0)).await.unwrap();
    let question = question(name, kind);
    socket.send_to(&question, server.address).await.unwrap();
    let mut buffer = vec![0; 4096];
    let length = socket.recv(&mut buffer).await.unwrap();
    assert!(length <= 512, "the client named no size");
    buffer.truncate(length);
    buffer
}

/// The sorted records of a response as text, or its response code if it has none.
fn answer_text(answer: &[u8]) -> String {
    let answer = Packet::parse(answer).unwrap();
    assert_eq!(answer.id(), 7);
    let records = answer.answers.iter().map(|record| match &record.rdata {
        RData::A(a) => Ipv4Addr::from(a.address).to_string(),
        RData::AAAA(a) => Ipv6Addr::from(a.address).to_string(),
        RData::CNAME(name) => name.to_string(),
        RData::PTR(name) => name.to_string(),
        RData::SRV(srv) => format!("{}:{}", srv.target, srv.port),
        RData::TXT(text) => text.clone().try_into().unwrap(),
        other => format!("{other:?}"),
    });
    let mut records: Vec<String> = records.collect();
    records.sort();
    if records.is_empty() { format!("{:?}", answer.rcode()) } else { records.join(" ") }
}

#[tokio::test]
async fn names_follow_the_specification() {
    let services = vec![
        service("web", CLUSTER_IP, 2),
        service("db", HEADLESS, 2),
        service("none", HEADLESS, 0),
        alias("other", "web.shop.svc.cluster.local"),
    ];
    let server = server(services);
    for (name, kind, expected) in [
        ("web.shop.svc.cluster.local", TYPE::A, "10.96.0.7"),
        ("WEB.shop.svc.Cluster.Local.", TYPE::A, "10.96.0.7"),
        ("web.shop.svc.cluster.local", TYPE::AAAA, "NoError"),
        ("web.mall.svc.cluster.local", TYPE::A, "NameError"),
        ("_http._tcp.web.shop.svc.cluster.local", TYPE::SRV, "web.shop.svc.cluster.local:80"),
        ("_http._udp.web.shop.svc.cluster.local", TYPE::SRV, "NameError"),
        ("db.shop.svc.cluster.local", TYPE::A, "10.244.1.1 10.244.1.2"),
        (
            "_http._tcp.db.shop.svc.cluster.local",
            TYPE::SRV,
            "10-244-1-2.db.shop.svc.cluster.local:8080 db-0.db.shop.svc.cluster.local:8080",
        ),
        ("db-0.db.shop.svc.cluster.local", TYPE::A, "10.244.1.1"),
        ("none.shop.svc.cluster.local", TYPE::A, "NameError"),
        ("other.shop.svc.cluster.local", TYPE::A, "10.96.0.7 web.shop.svc.cluster.local"),
        ("other.shop.svc.cluster.local", TYPE::CNAME, "web.shop.svc.cluster.local"),
        ("1-2-3-4.shop.pod.cluster.local", TYPE::A, "1.2.3.4"),
        ("dns-version.cluster.local", TYPE::TXT, "1.1.0"),
        ("shop.svc.cluster.local", TYPE::A, "NoError"),
        ("7.0.96.10.in-addr.arpa", TYPE::PTR, "web.shop.svc.cluster.local"),
        ("2.1.244.10.in-addr.arpa", TYPE::PTR, "10-244-1-2.db.shop.svc.cluster.local"),
        ("9.9.244.10.in-addr.arpa", TYPE::PTR, "NameError"),
        ("example.com", TYPE::A, "ServerFailure"),
    ] {
        let text = answer_text(&ask(&server, name, kind).await);
        assert_eq!(text, expected, "{name} {kind:?}");
    }
}

#[tokio::test]
async fn dual_stack_names_have_a_and_aaaa_records() {
    let endpoints = ["10.244.1.1", "fd00:0:0:1::1", "fd00:0:0:1::2"];
    let server = server(vec![
        Service::for_test("web", &["10.96.0.7", "fd00:1::7"], &endpoints, 8080),
        Service::for_test("only", &["fd00:1::7"], &[], 8080),
        Service::for_test("db", HEADLESS, &endpoints, 8080),
    ]);
    let web = reverse("fd000001000000000000000000000007");
    let nobody = reverse("fd000001000000000000000000000008");
    for (name, kind, expected) in [
        ("web.shop.svc.cluster.local", TYPE::A, "10.96.0.7"),
        ("web.shop.svc.cluster.local", TYPE::AAAA, "fd00:1::7"),
        ("web.shop.svc.cluster.local", TYPE::SRV, "web.shop.svc.cluster.local:80"),
        ("only.shop.svc.cluster.local", TYPE::A, "NoError"),
        ("only.shop.svc.cluster.local", TYPE::AAAA, "fd00:1::7"),
        ("db.shop.svc.cluster.local", TYPE::AAAA, "fd00:0:0:1::1 fd00:0:0:1::2"),
        ("fd00-0-0-1--2.db.shop.svc.cluster.local", TYPE::AAAA, "fd00:0:0:1::2"),
        ("fd00--9.shop.pod.cluster.local", TYPE::AAAA, "fd00::9"),
        ("none.shop.svc.cluster.local", TYPE::AAAA, "NameError"),
        (&web, TYPE::PTR, "only.shop.svc.cluster.local web.shop.svc.cluster.local"),
        (&nobody, TYPE::PTR, "NameError"),
    ] {
        let text = answer_text(&ask(&server, name, kind).await);
        assert_eq!(text, expected, "{name} {kind:?}");
    }
}

#[tokio::test]
async fn long_answers_are_truncated_over_udp_and_complete_over_tcp() {
    let services = vec![service("db", HEADLESS, 200)];
    let server = server(services);
    let name = "db.shop.svc.cluster.local";
    let cut = ask(&server, name, TYPE::A).await;
    let cut = Packet::parse(&cut).unwrap();
    assert!(cut.has_flags(PacketFlag::TRUNCATION) && !cut.answers.is_empty());

    let mut stream = TcpStream::connect(server.address).await.unwrap();
    wire::write(&mut stream, &question(name, TYPE::A)).await.unwrap();
    let whole = wire::read(&mut stream).await.unwrap().unwrap();
    assert_eq!(Packet::parse(&whole).unwrap().answers.len(), 200);
}

#[tokio::test]
async fn malformed_queries_get_an_error_or_no_response() {
    let server = server(Vec::new());
    let socket = UdpSocket::bind((HOME, 0)).await.unwrap();
    let mut two = question("web.shop.svc.cluster.local", TYPE::A);
    let second = two[12..].to_vec();
    two.extend(second);
    two[5] = 2;
    // A response, a fragment, a header that announces a missing question, and a message with two
    // questions.
    for message in [&[0, 1, 0x80, 0, 0, 0][..], &[0], &[0, 9, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0], &two] {
        socket.send_to(message, server.address).await.unwrap();
    }
    for id in [9, 7] {
        let mut buffer = [0; 512];
        let length = socket.recv(&mut buffer).await.unwrap();
        let answer = Packet::parse(&buffer[..length]).unwrap();
        assert_eq!((answer.id(), answer.rcode()), (id, RCODE::FormatError));
    }
}

#[tokio::test]
async fn cluster_names_handle_any_type_class_and_edns_version() {
    let server = server(vec![service("db", HEADLESS, 1)]);
    assert_ne!(server.address.port(), 53);
    let name = "db.shop.svc.cluster.local";
    let with_opt = |ttl| {
        let mut query = mock::query(name, 1);
        query.push_opt(1232, ttl, &[]);
        query
    };
    let dnssec_ok = 0x8000;
    for (query, code, n_records, opt_ttl) in [
        (mock::query(name, 65_280), rcode::NO_ERROR, 1, None),
        (with_opt(dnssec_ok), rcode::NO_ERROR, 2, Some(dnssec_ok)),
        (with_opt(1 << 16), rcode::BAD_VERSION, 1, Some(1 << 24)),
        (mock::chaos(&mock::query(name, 1)), rcode::REFUSED, 0, None),
        (mock::query(name, 252), rcode::REFUSED, 0, None),
    ] {
        let response = mock::ask(server.address, &query, Transport::Udp).await;
        assert!(response.answers(&query));
        assert_eq!(response.rcode(), code);
        assert_eq!(response.records().count(), n_records);
        assert_eq!(response.opt().map(|opt| opt.ttl), opt_ttl);
    }
}

#[test]
fn damaged_messages_are_rejected_or_stay_well_formed() {
    let mail = b"\0\x01\x02mx\xc0\x0c";
    let query = mock::query("a.test", 15);
    let response = mock::ResponseBuilder::new(&query, 0)
        .record(message::Section::Answer, 15, 60, mail)
        .record(message::Section::Authority, 16, 60, &[0; 600])
        .opt(0, &[0, 10, 0, 0])
        .build();
    let whole = response.bytes();
    assert!((0..whole.len()).all(|end| Message::parse(whole[..end].to_vec()).is_none()));
    for at in 0..whole.len() {
        for value in [0, 1, 12, 41, 63, 64, 0xc0, 0xff] {
            let mut bytes = whole.to_vec();
            bytes[at] = value;
            let Some(mut damaged) = Message::parse(bytes) else {
                continue;
            };
            let mut reply = Reply::new(&query, 0);
            reply.append(&damaged);
            let appended = reply.finish();
            assert_eq!(Message::parse(appended.bytes().to_vec()), Some(appended));
            damaged.age(1);
            let short = damaged.fit(512);
            assert!(short.bytes().len() <= 512);
            assert_eq!(Message::parse(short.bytes().to_vec()), Some(short));
        }
    }
}

#[tokio::test]
async fn compose_names_resolve_on_shared_networks_only() {
    let attached = |object: &str, n_hosts, network: &str, names: &[&str]| Service {
        networks: Some(Box::new(Networks {
            names: [(network.into(), names.iter().map(|it| it.to_string()).collect())].into(),
            links: [(format!("{object}-link"), "my_db".into())].into(),
        })),
        ..service(object, HEADLESS, n_hosts)
    };
    let server = server(vec![
        attached("web", 1, "blog_default", &["web"]),
        attached("db", 1, "blog_default", &["db", "my_db", "db.example.com"]),
        attached("wiki-web", 1, "wiki_default", &["web"]),
        attached("wiki-db", 2, "wiki_default", &["db"]),
        attached("wiki-cache", 0, "wiki_default", &["cache"]),
        service("cache", CLUSTER_IP, 1),
    ]);
    for (name, client, expected) in [
        ("My_DB", "web", "10.244.1.1"),
        ("db.example.com", "web", "10.244.1.1"),
        ("db.blog_default", "web", "10.244.1.1"),
        ("web-link", "web", "10.244.1.1"),
        ("web-link", "db", "NameError"),
        ("db", "wiki-web", "10.244.1.1 10.244.1.2"),
        ("my_db", "wiki-web", "NameError"),
        ("wiki-db", "web", "NameError"),
        ("cache", "web", "10.96.0.7"),
        ("cache", "wiki-web", "NameError"),
    ] {
        let name = format!("{name}.{client}.shop.compose.cluster.local");
        let answer = ask(&server, &name, TYPE::A).await;
        assert_eq!(answer_text(&answer), expected, "{name}");
    }
    // An empty answer would not end the client's search.
    let answer = ask(&server, "db.web.shop.compose.cluster.local", TYPE::AAAA).await;
    assert_eq!(answer_text(&answer), "10-244-1-1.shop.pod.cluster.local");
}

#[tokio::test]
async fn short_names_of_a_compose_pod_ignore_the_slices_of_other_namespaces() {
    let on = |network: &str, name: &str, ip: &str| Service {
        networks: Some(Box::new(Networks {
            names: [(network.into(), [name.into(), format!("{name}.example")].into())].into(),
            ..Networks::default()
        })),
        ..Service::for_test(name, HEADLESS, &[ip], 80)
    };
    let catalog = catalog(vec![
        Service { namespace: "red".into(), ..on("front", "decoy", &HOME.to_string()) },
        Service { namespace: "red".into(), ..on("front", "db", "10.244.1.4") },
        on("front", "proxy", &HOME.to_string()),
        on("front", "api", "10.244.1.2"),
        on("back", "db", "10.244.1.3"),
    ]);
    let pod = LocalPod { namespace: "shop".into(), service: Some("proxy".into()) };
    catalog.write().pods.by_address.insert(HOME.into(), pod);
    let settings = ClusterSettings::default();
    let server = start(Responder::new(&config(), &settings, catalog, Path::new("")).unwrap());
    for (name, is_known) in [("API", true), ("db", false), ("api.example", false)] {
        let answer = answer_text(&ask(&server, name, TYPE::A).await);
        assert_eq!(answer.starts_with("10.244."), is_known, "{name}: {answer}");
    }
}

#[tokio::test]
async fn srv_answer_names_the_addresses_of_its_targets() {
    let server = server(vec![service("db", HEADLESS, 1)]);
    let answer = ask(&server, "_http._tcp.db.shop.svc.cluster.local", TYPE::SRV).await;
    let packet = Packet::parse(&answer).unwrap();
    let [record] = &packet.additional_records[..] else {
        panic!("{packet:?}");
    };
    assert_eq!(record.name.to_string(), "db-0.db.shop.svc.cluster.local");
    assert!(matches!(&record.rdata, RData::A(a) if a.address.to_be_bytes() == [10, 244, 1, 1]));
}

#[tokio::test]
async fn host_entries_have_addresses_and_reverse_names() {
    let addresses = ["192.0.2.7", "2001:db8::7"].map(|ip| ip.parse::<IpAddr>().unwrap());
    let dns_hosts = [("nas.example.test".to_owned(), addresses.to_vec())].into();
    let settings = ClusterSettings { dns_hosts, ..ClusterSettings::default() };
    let server = start(responder(vec![alias("files", "NAS.example.test.")], &settings));
    let ipv6 = reverse("20010db8000000000000000000000007");
    for (name, kind, expected) in [
        ("Nas.example.test", TYPE::A, "192.0.2.7"),
        ("nas.example.test", TYPE::AAAA, "2001:db8::7"),
        ("nas.example.test", TYPE::MX, "NoError"),
        ("host.kontiki.internal", TYPE::A, "192.0.2.99"),
        ("host.kontiki.internal", TYPE::AAAA, "NoError"),
        ("www.nas.example.test", TYPE::A, "ServerFailure"),
        ("7.2.0.192.in-addr.arpa", TYPE::PTR, "nas.example.test"),
        (&ipv6, TYPE::PTR, "nas.example.test"),
        ("files.shop.svc.cluster.local", TYPE::A, "192.0.2.7 NAS.example.test"),
    ] {
        assert_eq!(answer_text(&ask(&server, name, kind).await), expected, "{name} {kind:?}");
    }
    assert!(FAMILIES.dns_responses.with_labels(&["hosts", "NOERROR"]).get() >= 5);
}

/// Serializes the tests that cause dropped datagrams, because they share the process's counter.
pub(super) static DROPS_DATAGRAMS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

#[tokio::test]
async fn client_that_floods_gets_only_its_share_and_others_are_answered() {
    let _alone = DROPS_DATAGRAMS.lock().await;
    let n_dropped_before = FAMILIES.dns_refused.with_labels(&["datagrams"]).get();
    let server = server(vec![service("web", CLUSTER_IP, 1)]);
    let query = question("web.shop.svc.cluster.local", TYPE::A);
    // The server runs on this thread, so all of these queries wait for one round.
    let flooder = std::net::UdpSocket::bind((Ipv4Addr::new(127, 0, 0, 2), 0)).unwrap();
    for _ in 0..4 * CLIENT_SHARE {
        flooder.send_to(&query, server.address).unwrap();
    }
    let answer = ask(&server, "web.shop.svc.cluster.local", TYPE::A).await;
    assert_eq!(answer_text(&answer), "10.96.0.7");
    let n_dropped = FAMILIES.dns_refused.with_labels(&["datagrams"]).get() - n_dropped_before;
    assert!((1..=3 * CLIENT_SHARE as u64).contains(&n_dropped), "{n_dropped}");
}

#[test]
fn cluster_name_is_answered_with_few_allocations() {
    let responder = responder(vec![service("web", CLUSTER_IP, 1)], &ClusterSettings::default());
    for name in ["web.shop.svc.cluster.local", "example.com.shop.svc.cluster.local"] {
        let query = question(name, TYPE::A);
        let answer = || {
            let Some(Received::Request(request)) = Received::read(&query) else {
                panic!("the query is valid");
            };
            responder.answer_locally(&request).unwrap();
        };
        // The first answer also creates its series of the metrics.
        answer();
        let n_allocations = allocation_counter::measure(answer).count_total;
        assert!(n_allocations <= 5, "{name}: {n_allocations}");
    }
}
