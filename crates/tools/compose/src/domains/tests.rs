//! Tests of `x-domain`, of the updates of services, and of the check of URLs.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::{Event, Node, Secret, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kontiki_client::typed::Decode as _;
use kontiki_outbound::Trust;
use kontiki_routes::{NODE_CONDITION, Problem, ReservedHosts, ingress, issuance};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::check::{Obstacle, Stage, Status, https_port, newest_order, try_route, wait};
use super::network::{Network, Reply};
use super::routes::MAX_ROUTES;
use super::{Route, Site, site};
use crate::Project;
use crate::tests::{converted, refusal};

const SHOP: &str = "x-domain: shop.example.com";

fn file(keys: &str) -> String {
    format!("services: {{web: {{image: a, restart: always, {keys}}}}}\nvolumes: {{data: {{}}}}")
}

fn web(keys: &str) -> (Project, Vec<String>) {
    converted(&file(keys))
}

fn routes(project: &Project) -> Vec<String> {
    let routes = project.services[0].domain.iter().flat_map(|it| &it.routes);
    routes.map(|it| format!("{}:{}{}", it.name, it.port, it.path)).collect()
}

/// The first object of a kind, or null.
fn object(project: &Project, kind: &str) -> Value {
    project.objects().find(|it| it["kind"] == kind).unwrap_or_default()
}

fn pod(project: &Project) -> Value {
    json!(project.services[0].workload.pod_spec())
}

#[test]
fn all_forms_become_routes() {
    for (keys, expected) in [
        ("x-domain: Shop.Example.COM.", &["shop.example.com:80/"][..]),
        ("x-domain: bücher.example, expose: [8000, 53/udp]", &["xn--bcher-kva.example:8000/"]),
        (
            "x-domain: [a.io, '', A.io, b.io], ports: ['1:81'], expose: [81]",
            &["a.io:81/", "b.io:81/"],
        ),
        ("x-domain: {name: a.io, port: 2, path: /api/}, expose: [1, 2]", &["a.io:2/api"]),
        ("x-domain: '${UNSET}', expose: [1, 2]", &[]),
        ("x-domain: {name: '${UNSET}', port: 1}", &[]),
    ] {
        let (project, _) = web(keys);
        assert_eq!(routes(&project), expected, "{keys}");
        assert_eq!(object(&project, "Ingress").is_null(), expected.is_empty(), "{keys}");
    }
}

#[test]
fn mistakes_are_named() {
    let many = format!("x-domain: [{}]", "a.io, ".repeat(MAX_ROUTES + 1));
    let long = format!("x-domain: {}io", "a.".repeat(110));
    for (keys, expected) in [
        ("x-domain: 'https://a.io/'", "write the host alone"),
        ("x-domain: 'a.io:8080'", "write the host alone"),
        ("x-domain: '*.a.io'", "wildcard"),
        ("x-domain: 'a.io, b.io'", "as a list"),
        ("x-domain: 192.0.2.1", "expected a DNS name"),
        ("x-domain: a_b.io", "expected a DNS name"),
        ("x-domain: 'a%2eio'", "expected a DNS name"),
        ("x-domain: shop", "expected a DNS name"),
        ("x-domain: [[a.io]]", "expected a scalar"),
        ("x-domain: {host: a.io}", "unknown key \"host\""),
        ("x-domain: {port: 80}", "name is missing"),
        ("x-domain: {name: a.io, port: 0}", "invalid port"),
        ("x-domain: {name: a.io, path: api}", "invalid path"),
        ("x-domain: {name: a.io, path: '/api/*'}", "invalid path"),
        ("x-domain: [a.io, {name: a.io, port: 81}]", "both port 80 and port 81"),
        ("x-domain: a.io, expose: [1], ports: ['3:2']", "such as 1 and 2"),
        ("x-domain: a.io, expose: [1-65535]", "such as 1 and 2"),
        ("x-domain: a.io, network_mode: none", "no request can reach"),
        ("x-domain: a.io, deploy: {mode: replicated-job}", "runs to completion"),
        ("x-domains: [a.io]", "write `x-domain`"),
        ("deploy: {x-domain: a.io}", "beside `deploy`"),
        ("x-domain: {name: a.io, redirect_from: a.io}", "cannot be listed elsewhere"),
        ("x-domain: [b.io, {name: a.io, redirect_from: b.io}]", "cannot be listed elsewhere"),
        ("x-domain: {name: a.io, redirect_from: www}", "redirect_from: invalid name"),
        (&many, "at most 32 entries"),
        (&long, "at most 220 characters"),
    ] {
        let error = refusal(&file(keys));
        assert!(error.starts_with("services.web.") && error.contains(expected), "{keys}: {error}");
    }
    let twice = "services: {a: {image: a, x-domain: a.io}, b: {image: a, x-domain: a.io}}";
    assert!(refusal(twice).contains("a.io/ also leads to a"));
    let guest =
        "services: {a: {image: a}, b: {image: a, network_mode: 'service:a', x-domain: a.io}}";
    assert!(refusal(guest).contains("give `x-domain` to that service"));
}

#[test]
fn domain_gets_a_route_a_certificate_and_safe_updates() {
    let (project, notes) = web(&format!("{SHOP}, expose: [8000], deploy: {{replicas: 2}}"));
    assert_eq!(notes, [""; 0]);
    let ingress = &object(&project, "Ingress")["spec"];
    let tls = json!([{"hosts": ["shop.example.com"], "secretName": "tls-shop.example.com"}]);
    assert_eq!(ingress["tls"], tls);
    let backend = &ingress["rules"][0]["http"]["paths"][0]["backend"]["service"];
    assert_eq!(*backend, json!({"name": "web-domain", "port": {"number": 8000}}));
    let service = object(&project, "Service");
    assert_eq!(service["metadata"]["name"], "web-domain");
    assert_eq!(service["spec"]["publishNotReadyAddresses"], Value::Null);
    assert_eq!(object(&project, "PodDisruptionBudget")["spec"]["maxUnavailable"], 1);

    let pod = pod(&project);
    assert_eq!(pod["containers"][0]["startupProbe"]["tcpSocket"]["port"], 8000);
    assert_eq!(pod["containers"][0]["readinessProbe"], Value::Null);
    assert_eq!(pod["containers"][0]["lifecycle"]["preStop"], json!({"sleep": {"seconds": 5}}));
    assert_eq!(pod["terminationGracePeriodSeconds"], 15);
    assert_eq!(pod["topologySpreadConstraints"][0]["topologyKey"], "kubernetes.io/hostname");
}

#[test]
fn other_names_redirect_and_have_certificates() {
    let (mut project, _) = web("x-domain: {name: a.io, redirect_from: [WWW.a.io, '']}");
    site::adapt(&mut project.services[0], Site::Local, false).unwrap();
    let domain = project.services[0].domain.as_mut().unwrap();
    domain.local_port = 8443;
    let describe = |it: &Ingress| {
        let routes = ingress::translate(it, ingress::Claim::Own, &NoObjects).routes;
        let redirect = routes.annotated.unwrap().policy.redirect;
        let secrets = Vec::from_iter(ingress::certificates(it).into_iter().map(|it| it.0));
        json!([secrets, redirect.map(|it| format!("{} {}", it.status_code, it.location))])
    };
    let ingresses = domain.ingresses();
    let expected = [
        json!([["tls-a.io", "tls-a.io.localhost"], null]),
        json!([["tls-www.a.io"], "308 https://a.io$request_uri"]),
        json!([["tls-www.a.io.localhost"], "308 https://a.io.localhost:8443$request_uri"]),
    ];
    assert_eq!(Vec::from_iter(ingresses.iter().map(describe)), expected);
    assert_eq!(BTreeSet::from_iter(ingresses.iter().map(|it| &it.metadata.name)).len(), 3);
}

#[test]
fn objects_avoid_the_name_of_another_service() {
    let (project, _) = converted("services: {a: {image: a, x-domain: a.io}, a-domain: {image: a}}");
    let services = project.objects().filter(|it| it["kind"] == "Service");
    assert_eq!(BTreeSet::from_iter(services.map(|it| it["metadata"]["name"].to_string())).len(), 3);
}

#[test]
fn order_of_an_update_follows_the_file_or_has_a_note() {
    let pair = json!([2, 0]);
    let first = json!([1, 0]);
    let last = json!([0, 1]);
    let volume = "volumes: ['data:/data']";
    let two = "scale: 2";
    let start_first = "deploy: {update_config: {order: start-first}}";
    for (keys, expected, has_note) in [
        (&[SHOP][..], &pair, false),
        (&[SHOP, "deploy: {update_config: {parallelism: 1}}"], &first, false),
        (&[SHOP, "deploy: {update_config: {order: stop-first}}"], &last, false),
        (&[SHOP, "volumes: ['data:/data:ro']"], &pair, false),
        (&[SHOP, volume], &Value::Null, true),
        (&[SHOP, volume, two], &last, true),
        (&[SHOP, volume, start_first], &first, false),
        (&[volume, two, start_first], &first, false),
        (&[volume, "deploy: {update_config: {order: stop-first}}"], &Value::Null, false),
        (&[volume, two], &Value::Null, false),
        (&["ports: ['127.0.0.1:80:80']", start_first], &Value::Null, true),
        (&["network_mode: host", two, start_first], &last, true),
    ] {
        let (project, notes) = web(&keys.join(", "));
        let strategy = &object(&project, "Deployment")["spec"]["strategy"];
        let found = match &strategy["rollingUpdate"] {
            Value::Null => Value::Null,
            limits => json!([limits["maxSurge"], limits["maxUnavailable"]]),
        };
        assert_eq!(found, *expected, "{keys:?}");
        assert_eq!(strategy["type"] == "Recreate", found.is_null(), "{keys:?}");
        assert_eq!(notes.iter().any(|it| it.contains("update_config")), has_note, "{keys:?}");
    }
    let (project, _) = web("deploy: {mode: global, update_config: {order: start-first}}");
    let strategy = &object(&project, "DaemonSet")["spec"]["updateStrategy"];
    assert_eq!(strategy["rollingUpdate"], json!({"maxSurge": 1, "maxUnavailable": 0}));
    let (_, notes) =
        converted(&format!("services: {{a: {{image: a, restart: 'no', {start_first}}}}}"));
    assert!(
        notes[0].starts_with("services.a.deploy.update_config: this key is ignored"),
        "{notes:?}"
    );
}

#[test]
fn service_with_a_domain_is_never_a_job() {
    let (project, notes) = converted("services: {a: {image: a, restart: 'no', x-domain: a.io}}");
    assert_eq!(project.services[0].workload.strategy(), Some("RollingUpdate"));
    assert!(notes[0].contains("set `restart: always`"), "{notes:?}");
}

#[test]
fn no_budget_blocks_a_drain_for_ever() {
    let pinned = "deploy: {replicas: 2, placement: {constraints: ['node.hostname == n1']}}";
    for (keys, is_drained, has_budget, delay, has_note) in [
        ("scale: 2", true, true, 5, false),
        ("scale: 2", false, false, 5, false),
        ("scale: 1", true, false, 20, true),
        ("scale: 1", false, false, 5, false),
        ("scale: 2, volumes: ['data:/data']", true, false, 5, true),
        (pinned, true, false, 5, true),
    ] {
        let (mut project, _) = web(&format!("{SHOP}, {keys}"));
        let note = site::adapt(&mut project.services[0], Site::Public, is_drained).unwrap();
        let objects = project.services[0].domain.as_ref().unwrap().objects();
        assert_eq!((objects.len() == 3, note.is_some()), (has_budget, has_note), "{keys}");
        let pod = pod(&project);
        assert_eq!(pod["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"], delay);
        assert_eq!(pod["terminationGracePeriodSeconds"], 10 + delay, "{keys}");
    }
}

#[test]
fn local_cluster_adds_names_below_localhost() {
    let keys = "x-domain: [a.io, b.localhost]";
    let (mut project, _) = web(keys);
    site::adapt(&mut project.services[0], Site::Local, false).unwrap();
    assert_eq!(routes(&project), ["a.io:80/", "b.localhost:80/", "a.io.localhost:80/"]);
    let error = site::adapt(&mut web(keys).0.services[0], Site::Public, true).unwrap_err();
    assert!(error.to_string().starts_with("b.localhost only works on a local cluster"));
}

#[test]
fn headless_service_lists_the_ports_without_opening_them() {
    let (project, _) = converted(
        "services:
  a: {image: a, networks: [one], expose: [1, 3-4, 5/udp], ports: ['80:2']}
  b: {image: a, networks: [two], expose: [1-65535]}
networks: {one: {}, two: {}}",
    );
    let ports = |idx: usize| {
        let ports = kontiki_client::typed::service_ports(&project.services[idx].services[0]);
        Vec::from_iter(ports.iter().map(|it| it.port))
    };
    assert_eq!((ports(0), ports(1).len()), (vec![1, 2, 3, 4], 128));
    let open = json!(crate::isolation::open_published_ports(&project.services[0]));
    assert_eq!(open["ingress"], json!([{"ports": [{"port": 2, "protocol": "TCP"}]}]));
}

/// A cluster without an issuer, and without other objects.
struct NoObjects;

impl ingress::Resolver for NoObjects {
    fn ingress_class(&self, _: &str) -> Option<Arc<IngressClass>> {
        let class = json!({"spec": {"controller": ingress::CONTROLLER}});
        Some(serde_json::from_value(class).map(Arc::new).unwrap())
    }

    fn secret(&self, _: &str, _: &str) -> Option<Arc<Secret>> {
        None
    }

    fn service(&self, _: &str, _: &str) -> Option<Arc<Service>> {
        None
    }
}

#[test]
fn hosts_that_would_not_be_served_are_refused() {
    let (mut project, _) = web(SHOP);
    site::adapt(&mut project.services[0], Site::Public, true).unwrap();
    let domain = project.services[0].domain.as_ref().unwrap();
    let own = domain.ingress();
    let check = |others: &[&Ingress], served: &[&str], warnings: &[String]| {
        let served = served.iter().copied().collect();
        site::check(domain, others, &served, warnings).map_err(|error| error.to_string())
    };
    let messages =
        |problems: Vec<Problem>| Vec::from_iter(problems.into_iter().map(|it| it.message));
    assert_eq!(check(&[], &[], &[]), Ok(Vec::new()));

    let warnings = messages(ingress::problems(&own, &NoObjects));
    assert_eq!(warnings.len(), 2, "only the Service and the Secret are missing: {warnings:?}");
    assert!(check(&[], &[], &warnings).unwrap_err().contains("the cluster has no issuer"));

    let reserved = ReservedHosts::new(&[("*.example.com".to_owned(), vec!["a".to_owned()])].into());
    let warnings = messages(reserved.problems(&ingress::hosts(&own), "b"));
    assert!(check(&[], &["shop.example.com"], &warnings).unwrap_err().contains("reserved-hosts"));

    assert!(check(&[&own], &[], &[]).unwrap_err().contains("does not belong to this project"));
    let mut rival = own.clone();
    rival.metadata.name = Some("old".to_owned());
    assert!(check(&[&rival], &[], &[]).unwrap_err().starts_with("the Ingress old already serves"));
    assert_eq!(check(&[&rival], &["shop.example.com"], &[]).unwrap().len(), 1);
}

const CLUSTER: [u8; 4] = [192, 0, 2, 1];
const REDIRECT: (u16, &str) = (308, "redirecting to the URL in the Location header");

/// A fake network. Its fields are the address that every name resolves to, the response over HTTP,
/// and the response over HTTPS. The status 0 stands for a failed request.
struct FakeNetwork(Option<[u8; 4]>, (u16, &'static str), (u16, &'static str));

impl Network for FakeNetwork {
    async fn resolve(&self, _: &str) -> Vec<IpAddr> {
        Vec::from_iter(self.0.map(IpAddr::from))
    }

    async fn get(&self, url: &str, _: Option<SocketAddr>, _: &Trust) -> Result<Reply> {
        match if url.starts_with("http:") { self.1 } else { self.2 } {
            (0, text) => bail!("{text}"),
            (status, text) => Ok(Reply { status: status.try_into()?, text: text.to_owned() }),
        }
    }
}

fn route(name: &str) -> Route {
    Route { name: name.to_owned(), path: "/".to_owned(), port: 80, redirect: None }
}

#[tokio::test]
async fn only_a_pod_of_this_cluster_counts_as_an_answer() {
    let status =
        Status { addresses: vec![CLUSTER.into()], trust: Some(Trust::System), ..Status::default() };
    let here = Some(CLUSTER);
    let elsewhere = Some([192, 0, 2, 9]);
    let refused = (0, "refused");
    let no_route = (404, "no Ingress or route matches this host and path");
    for (network, expected) in [
        (FakeNetwork(here, refused, (200, "")), "https://a.io/"),
        (FakeNetwork(here, refused, (404, "no such page")), "https://a.io/"),
        (FakeNetwork(elsewhere, REDIRECT, (302, "")), "https://a.io/"),
        (FakeNetwork(here, REDIRECT, no_route), "Request: https://a.io/ answers with 404"),
        (FakeNetwork(here, REDIRECT, (503, "")), "Request: https://a.io/ answers with 503"),
        (
            FakeNetwork(here, REDIRECT, (0, "expired")),
            "Request: https://a.io/ does not answer: exp",
        ),
        (
            FakeNetwork(None, refused, refused),
            "Dns: a.io does not resolve. Point the name at 192.0.2.1",
        ),
        (FakeNetwork(elsewhere, (308, ""), (200, "")), "Dns: a.io resolves to 192.0.2.9, which"),
    ] {
        let result = try_route(&network, &route("a.io"), &status).await;
        let found = result.unwrap_or_else(|it| format!("{:?}: {}", it.stage, it.text));
        assert!(found.starts_with(expected), "{found}");
    }
}

#[tokio::test]
async fn redirect_and_maintenance_page_count_where_they_are_expected() {
    let www = Route { redirect: Some("a.io".to_owned()), ..route("www.a.io") };
    for (route, is_under_maintenance, reply, expected) in [
        (&www, false, REDIRECT, true),
        (&www, false, (200, ""), false),
        (&route("a.io"), true, (503, ""), true),
        (&route("a.io"), true, (502, ""), false),
    ] {
        let status = Status {
            addresses: vec![CLUSTER.into()],
            trust: Some(Trust::System),
            is_under_maintenance,
            ..Status::default()
        };
        let result = try_route(&FakeNetwork(Some(CLUSTER), REDIRECT, reply), route, &status).await;
        assert_eq!(result.is_ok(), expected, "{result:?}");
    }
}

#[tokio::test]
async fn failed_order_is_reported_with_the_issuers_reason() {
    let event = |second: u8, type_: &str, reason: &str, host: &str| {
        let message = issuance::event_message(&format!("tls-{host}"), &format!("text {second}"));
        let time = format!("2026-01-01T00:00:0{second}Z");
        let event =
            json!({"type": type_, "reason": reason, "message": message, "lastTimestamp": time});
        Event::decode(&event).unwrap()
    };
    let events = [
        event(1, "Normal", "Issuing", "a.io"),
        event(2, "Warning", "IssueFailed", "a.io"),
        event(3, "Normal", "Issuing", "b.io"),
    ];
    let network = FakeNetwork(Some(CLUSTER), REDIRECT, (200, ""));
    for (n_events, stage, text) in [
        (0, Stage::Issuing, "a.io waits for its certificate"),
        (1, Stage::Issuing, "a.io has no certificate yet: text 1"),
        (3, Stage::NotIssued, "a.io has no certificate yet: text 2"),
    ] {
        let order = newest_order(&events[..n_events], "a.io");
        let status = Status { addresses: vec![CLUSTER.into()], order, ..Status::default() };
        let obstacle = try_route(&network, &route("a.io"), &status).await.unwrap_err();
        assert_eq!(obstacle, Obstacle { stage, text: text.to_owned() });
    }
}

#[tokio::test]
async fn local_url_has_the_port_of_the_proxy() {
    let port = |status: &str, message: &str| {
        let condition = json!({"type": NODE_CONDITION, "status": status, "message": message});
        https_port(&[Node::decode(&json!({"status": {"conditions": [condition]}})).unwrap()])
    };
    assert_eq!(port("True", "listening on ports 80 and 443"), Ok(443));
    let moved = "listening on ports 81 and 8443; Ingresses use port 81 for HTTP and 8443 for HTTPS";
    assert_eq!(port("True", moved), Ok(8443));
    assert_eq!(port("False", "port 443: in use"), Err("port 443: in use".to_owned()));

    let listener = Some(Ok(SocketAddr::from(([127, 0, 0, 1], 8443))));
    let status = Status { trust: Some(Trust::System), listener, ..Status::default() };
    let network = FakeNetwork(None, (0, "refused"), (200, ""));
    let url = try_route(&network, &route("a.io.localhost"), &status).await;
    assert_eq!(url.unwrap(), "https://a.io.localhost:8443/");
}

#[tokio::test(start_paused = true)]
async fn wrong_dns_ends_the_wait_promptly_but_an_order_may_take_its_time() {
    for (stage, expected_s) in [(Stage::Dns, 10), (Stage::NotIssued, 10), (Stage::Issuing, 300)] {
        let started = Instant::now();
        let notes = RefCell::new(BTreeSet::new());
        let attempt = async || Err::<(), _>(Obstacle { stage, text: "why".to_owned() });
        let note = |text: &str| notes.borrow_mut().extend([text.to_owned()]);
        let obstacle = wait(attempt, Duration::from_secs(300), &note).await.unwrap_err();
        assert_eq!((obstacle.stage, started.elapsed().as_secs()), (stage, expected_s));
        assert_eq!(notes.into_inner(), BTreeSet::from(["why".to_owned()]));
    }
}
