//! Checks with random objects that the agent's work grows linearly with their size, and that a
//! neighbour's Service and Ingress work beside them. The rules go to a real kernel, in a network
//! namespace of the test. Allocated bytes stand in for time.

use std::process::Command;

use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_base::resources::{ENDPOINT_SLICES, NETWORK_POLICIES, PODS, SERVICES};
use kontiki_network::linux::Linux;
use kontiki_proto::node::AssignmentChange;
use kontiki_routes::{ROUTES, ingress};
use kontiki_traffic::{ProxyConfig, Source as _, State};
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::testing::{agent_in, change};
use crate::traffic::AssignedState;

const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 1);

struct NoObjects;

impl ingress::Resolver for NoObjects {
    fn ingress_class(
        &self,
        _: &str,
    ) -> Option<Arc<k8s_openapi::api::networking::v1::IngressClass>> {
        None
    }

    fn secret(&self, _: &str, _: &str) -> Option<Arc<k8s_openapi::api::core::v1::Secret>> {
        None
    }

    fn service(&self, _: &str, _: &str) -> Option<Arc<k8s_openapi::api::core::v1::Service>> {
        None
    }
}

fn many(n_items: u32, item: impl Fn(u32) -> Value) -> Value {
    (0..n_items).map(item).collect()
}

fn service(name: &str, spec: &Value, ports: &Value, endpoints: &Value) -> [AssignmentChange; 2] {
    let metadata = json!({"labels": {"kubernetes.io/service-name": name}});
    let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints});
    let mut service = json!({"metadata": {}, "spec": spec});
    service["spec"]["ports"] = ports.clone();
    [
        change(SERVICES.as_str(), "d", name, "", &service),
        change(ENDPOINT_SLICES.as_str(), "d", name, "", &slice),
    ]
}

/// The routes of an Ingress, as a replica sends them.
fn routes(name: &str, annotations: &Value, rules: &Value) -> AssignmentChange {
    let metadata = json!({"namespace": "d", "name": name, "annotations": annotations});
    let ingress = json!({"metadata": metadata, "spec": {"rules": rules}});
    let ingress = serde_json::from_value(ingress).unwrap();
    let routes = ingress::translate(&ingress, ingress::Claim::Own, &NoObjects).routes;
    let name = format!("Ingress/{name}");
    change(ROUTES.as_str(), "d", &name, "", &json!(routes))
}

fn path(text: &str, service: &str, port: u32) -> Value {
    let backend = json!({"service": {"name": service, "port": {"number": port}}});
    json!({"path": text, "pathType": "ImplementationSpecific", "backend": backend})
}

fn ip(idx: u32) -> Ipv4Addr {
    Ipv4Addr::from(0x6440_0000 + 2 * idx)
}

/// Two factors whose product is about `n_items`. The share of each is random.
fn factors(random: &SeededRandom, n_items: u32) -> (u32, u32) {
    let small = 2 << random.below(4);
    match random.below(2) {
        0 => (small, n_items / small),
        _ => (n_items / small, small),
    }
}

// Each of the following builds an object of a random shape, with `percent` of the most items that
// admission or the size of an object allows.

fn random_ingress(random: &SeededRandom, percent: u32) -> Vec<AssignmentChange> {
    let is_regex = random.below(2) == 0;
    let (n_hosts, n_paths) = factors(random, percent * if is_regex { 10 } else { 64 });
    let annotations = json!({"nginx.ingress.kubernetes.io/use-regex": is_regex.to_string()});
    let suffix = if is_regex { "/(v[0-9]+)(/.*)?" } else { "" };
    let rules = many(n_hosts, |host| {
        let paths = many(n_paths, |idx| path(&format!("/{host}/{idx}{suffix}"), "large", idx + 1));
        json!({"host": format!("host-{host}.test"), "http": {"paths": paths}})
    });
    vec![routes("large", &annotations, &rules)]
}

fn random_policy(random: &SeededRandom, percent: u32) -> Vec<AssignmentChange> {
    let (n_rules, n_items) = factors(random, percent * 100);
    let rules = many(n_rules, |rule| {
        let block = |idx| json!([format!("{}/32", ip(rule * n_items + idx)), []]);
        let port = |idx| json!({"protocol": "TCP", "to": {"Range": [2 * idx + 1, 2 * idx + 1]}});
        json!({"peers": {"pods": [], "blocks": many(n_items, block)}, "ports": many(n_items, port)})
    });
    let direction = ["ingress", "egress"][random.below(2) as usize];
    let policy = json!({"pods": {}, direction: rules});
    let pod = json!({"metadata": {"namespace": "d", "uid": "u"}, "spec": {"containers": []}});
    vec![
        change(PODS.as_str(), "d", "web", "u", &pod),
        change(NETWORK_POLICIES.as_str(), "d", "large", "", &policy),
    ]
}

fn random_service(random: &SeededRandom, percent: u32) -> Vec<AssignmentChange> {
    let (n_addresses, n_ports) = factors(random, percent * 200);
    let ports = many(n_ports, |idx| json!({"name": format!("p{idx}"), "port": idx + 1}));
    let spec = json!({
        "clusterIP": "10.96.0.7",
        "externalIPs": many(n_addresses - 1, |idx| json!(ip(100_000 + idx))),
        "sessionAffinity": (["None", "ClientIP"][random.below(2) as usize]),
    });
    let endpoints = many(percent * 10, |idx| json!({"addresses": [ip(idx)]}));
    service("large", &spec, &ports, &endpoints).into()
}

/// Requests `neighbour.test` from the proxy, and returns once the request has reached `backend`.
async fn reach_through(proxy: kontiki_ingress::Proxy, backend: &TcpListener) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let connecting = TcpStream::connect(listener.local_addr().unwrap());
    let mut client = connecting.await.unwrap();
    let request = b"GET / HTTP/1.1\r\nHost: neighbour.test\r\n\r\n";
    client.write_all(request).await.unwrap();
    tokio::select! {
        () = kontiki_ingress::serve(proxy, listener, 80, std::future::pending()) => {
            panic!("the proxy has stopped")
        }
        _ = client.readable() => panic!("the proxy has answered by itself"),
        accepted = backend.accept() => drop(accepted.unwrap()),
    }
}

/// Applies the changes together with a neighbour's Service and Ingress, and connects through both.
/// Returns the bytes that the agent and its traffic process have allocated: in total, and at most
/// at a time.
fn apply(mut changes: Vec<AssignmentChange>) -> [u64; 2] {
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().unwrap();
    let _context = runtime.enter();
    let linux = Linux::new("c", "n1", 1500, None);
    let ip =
        |line: &str| assert!(Command::new("ip").args(line.split(' ')).status().unwrap().success());
    ip("link set lo up");
    let configuring = linux.configure(NodeNetwork {
        pod_cidr: "10.244.1.0/24".parse().unwrap(),
        cluster_cidr: "10.244.0.0/16".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        dns_ip: [10, 96, 0, 10].into(),
        domain: "cluster.local".into(),
        node_ip: Ipv4Addr::LOCALHOST,
        peers: Vec::new(),
        ipv6: None,
    });
    runtime.block_on(configuring).unwrap();
    ip("route add 10.96.0.8/32 dev lo src 10.244.1.1");
    linux.adopt("u", [10, 244, 1, 2].into());
    let backend = runtime.block_on(TcpListener::bind((GATEWAY, 8080))).unwrap();
    let spec = json!({"clusterIP": "10.96.0.8"});
    let ports = json!([{"port": 8080}]);
    changes.extend(service("neighbour", &spec, &ports, &json!([{"addresses": [GATEWAY]}])));
    let rule = json!({"host": "neighbour.test", "http": {"paths": [path("/", "neighbour", 8080)]}});
    changes.push(routes("neighbour", &json!({}), &json!([rule])));
    let agent = agent_in(None);
    let cache = Arc::clone(&agent.cache);
    let events = Arc::clone(&agent.events);
    let node = Arc::clone(&agent.node);
    let traffic = Arc::clone(&agent.traffic);
    let network = NetworkManager::new(node, cache, events, Arc::new(linux), traffic);
    let mut syncer = NetworkSyncer::new(Arc::new(network), Arc::default());
    let proxy = kontiki_ingress::Proxy::default();
    agent.cache.apply(true, changes);
    let allocated = allocation_counter::measure(|| {
        runtime.block_on(syncer.serve(agent.cache.take_network_delta())).unwrap();
        let mut state = State::default();
        state.apply(AssignedState::new(Arc::clone(&agent.cache)).take_update(true));
        ProxyConfig::default().update(&state, &proxy);
    });
    assert_eq!(syncer.network.pod_network.warnings(), []);
    runtime.block_on(async {
        reach_through(proxy, &backend).await;
        TcpStream::connect("10.96.0.8:8080").await.unwrap();
    });
    [allocated.bytes_total, allocated.bytes_max]
}

/// Compares objects of one shape at the limit and at an eighth of it, for a few shapes.
fn check(random_object: fn(&SeededRandom, u32) -> Vec<AssignmentChange>) {
    for seed in 0..4 {
        let [small, large] =
            [12, 96].map(|percent| apply(random_object(&SeededRandom::new(seed), percent)));
        // Quadratic growth would be a factor of 64.
        let is_linear = small.iter().zip(large).all(|(small, large)| large < 12 * small);
        assert!(is_linear, "seed {seed}: {small:?} bytes, then {large:?}");
    }
}

#[test]
fn ingresses_cost_linear_work_and_leave_neighbours_working() {
    check(random_ingress);
}

#[test]
fn policies_cost_linear_work_and_leave_neighbours_working() {
    check(random_policy);
}

#[test]
fn services_cost_linear_work_and_leave_neighbours_working() {
    check(random_service);
}
