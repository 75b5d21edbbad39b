//! Tests of the DNS server over loopback.

use std::net::Ipv6Addr;
use std::sync::Arc;

use parking_lot::RwLock;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, RCODE};

use super::names::Family;
use super::*;
use crate::services::catalog::Catalog;
use crate::services::{Endpoint, Host, Networks, Service, Target};

const HOME: Ipv4Addr = Ipv4Addr::LOCALHOST;
const DNS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);

pub(super) fn service(name: &str, target: Target, n_hosts: u8) -> Service {
    let ips: Vec<Ipv4Addr> = (1..=n_hosts).map(|n| Ipv4Addr::new(10, 244, 1, n)).collect();
    let endpoint = |ip: &Ipv4Addr| Endpoint::for_test(*ip, 8080);
    Service {
        hosts: ips
            .iter()
            .map(|ip| Host { ip: *ip, name: (ip.octets()[3] == 1).then(|| "db-0".into()) })
            .collect(),
        ..Service::for_test("shop", name, target, 80, ips.iter().map(endpoint).collect())
    }
}

async fn server(services: Vec<Service>) -> Server {
    with_ipv6(services, None).await
}

async fn with_ipv6(services: Vec<Service>, second: Option<Family<Ipv6Addr>>) -> Server {
    let (zone, no_resolvers) = (zone(services, second), Path::new(""));
    Server::start(HOME, zone, DNS, no_resolvers).await.unwrap()
}

pub(super) fn zone(services: Vec<Service>, second: Option<Family<Ipv6Addr>>) -> Zone {
    let mut catalog = Catalog::default();
    catalog.apply(services.into_iter().map(|it| (it.name.clone(), Some(it))));
    let own = ["10.244.0.0/16", "10.96.0.0/16"].map(|text| text.parse().unwrap());
    let catalog = Arc::new(RwLock::new(catalog));
    let first = Family { own, catalog };
    Zone::new("cluster.local", DNS, first, second).unwrap()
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
    let virtual_ip = Target::Virtual(Ipv4Addr::new(10, 96, 0, 7));
    let external = Target::External("web.shop.svc.cluster.local".into());
    let services = vec![
        service("web", virtual_ip, 2),
        service("db", Target::Headless, 2),
        service("none", Target::Headless, 0),
        service("other", external, 0),
    ];
    let server = server(services).await;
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
    let hosts = |n: u16| Host { ip: Ipv6Addr::new(0xfd00, 0, 0, 1, 0, 0, 0, n), name: None };
    let second = |name: &str, target, n_hosts: u16| Service {
        ports: Vec::new(),
        hosts: (1..=n_hosts).map(hosts).collect(),
        ..Service::for_test("shop", name, target, 80, Vec::new())
    };
    let ip: Ipv6Addr = "fd00:1::7".parse().unwrap();
    let services = [
        second("web", Target::Virtual(ip), 1),
        second("only", Target::Virtual(ip), 0),
        second("db", Target::Headless, 2),
    ];
    let mut catalog = Catalog::default();
    catalog.apply(services.map(|it| (it.name.clone(), Some(it))));
    let family = Family {
        own: ["fd00::/56", "fd00:1::/112"].map(|text| text.parse().unwrap()),
        catalog: Arc::new(RwLock::new(catalog)),
    };
    let virtual_ip = Target::Virtual(Ipv4Addr::new(10, 96, 0, 7));
    let first = vec![service("web", virtual_ip, 2), service("db", Target::Headless, 1)];
    let server = with_ipv6(first, Some(family)).await;
    let reverse = |digits: &str| {
        let digits: Vec<String> = digits.chars().rev().map(String::from).collect();
        format!("{}.ip6.arpa", digits.join("."))
    };
    let web = reverse("fd000001000000000000000000000007");
    let nobody = reverse("fd000001000000000000000000000008");
    for (name, kind, expected) in [
        ("web.shop.svc.cluster.local", TYPE::A, "10.96.0.7"),
        ("web.shop.svc.cluster.local", TYPE::AAAA, "fd00:1::7"),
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
    let services = vec![service("db", Target::Headless, 200)];
    let server = server(services).await;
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
    let server = server(Vec::new()).await;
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
    let server = server(vec![service("db", Target::Headless, 1)]).await;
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
    let response = mock::ResponseBuilder::new(&mock::query("a.test", 15), 0)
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
            Reply::default().append(&damaged);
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
        ..service(object, Target::Headless, n_hosts)
    };
    let server = server(vec![
        attached("web", 1, "blog_default", &["web"]),
        attached("db", 1, "blog_default", &["db", "my_db", "db.example.com"]),
        attached("wiki-web", 1, "wiki_default", &["web"]),
        attached("wiki-db", 2, "wiki_default", &["db"]),
        attached("wiki-cache", 0, "wiki_default", &["cache"]),
        service("cache", Target::Virtual(Ipv4Addr::new(10, 96, 0, 7)), 1),
    ])
    .await;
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
