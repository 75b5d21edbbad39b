//! Checks with random objects that the agent's work grows linearly with their size, and that a neighbour's Service works beside
//! them. The rules go to a real kernel, in a network namespace of the test. Allocated bytes stand in for time.

use std::net::{TcpListener, TcpStream};
use std::process::Command;

use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_base::resources::{ENDPOINT_SLICES, NETWORK_POLICIES, PODS, SERVICES};
use kontiki_network::linux::Linux;
use kontiki_proto::node::AssignmentChange;
use kontiki_routes::{ROUTES, ingress};
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};

use super::*;
use crate::ingress::ProxyConfig;
use crate::testing::{agent_in, change};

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

/// A Service, a policy and an Ingress, each with lists of `n` to `2 * n` items.
fn objects(seed: u64, n: u32) -> Vec<AssignmentChange> {
    let random = SeededRandom::new(seed);
    let [n_ports, n_ips, n_paths] = [(); 3].map(|()| n + n * random.below(10) as u32 / 10);
    let ip = |idx: u32| Ipv4Addr::from(0x6440_0000 + 2 * idx);
    let ports = many(
        n_ports,
        |idx| json!({"name": format!("p{idx}"), "port": idx + 1}),
    );
    let affinity = ["None", "ClientIP"][seed as usize % 2];
    let spec = json!({"clusterIP": "10.96.0.7", "sessionAffinity": affinity});
    let endpoints = many(n_ips, |idx| json!({"addresses": [ip(idx)]}));
    let rule = json!({
        "peers": {"pods": [], "blocks": many(n_ips, |idx| json!([format!("{}/32", ip(idx)), []]))},
        "ports": many(n_ports, |idx| json!({"protocol": "TCP", "to": {"Range": [2 * idx + 1, 2 * idx + 1]}})),
    });
    let pod = json!({"metadata": {"namespace": "d", "uid": "u"}, "spec": {"containers": []}});
    let paths = many(n_paths, |idx| {
        let backend = json!({"service": {"name": "large", "port": {"number": idx + 1}}});
        json!({"path": format!("/{idx}"), "pathType": "Exact", "backend": backend})
    });
    let rules = json!([{"host": "a.test", "http": {"paths": paths}}]);
    let large = json!({"metadata": {"namespace": "d"}, "spec": {"rules": rules}});
    let large = serde_json::from_value(large).unwrap();
    let routes = ingress::translate(&large, ingress::Claim::Own, &NoObjects).routes;
    let policy = json!({"pods": {}, "ingress": [rule]});
    let mut changes = vec![
        change(PODS.as_str(), "d", "web", "u", &pod),
        change(NETWORK_POLICIES.as_str(), "d", "large", "", &policy),
        change(ROUTES.as_str(), "d", "Ingress/large", "", &json!(routes)),
    ];
    changes.extend(service("large", &spec, &ports, &endpoints));
    changes
}

/// Applies the objects and a neighbour's Service, connects to the latter, and returns the bytes that the agent has allocated.
fn apply(mut changes: Vec<AssignmentChange>) -> u64 {
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().unwrap();
    let _context = runtime.enter();
    let linux = Linux::new("c", "n1", 1500, None).with_resolv_conf(Some("".into()));
    let ip = |line: &str| {
        assert!(
            Command::new("ip")
                .args(line.split(' '))
                .status()
                .unwrap()
                .success()
        )
    };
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
    let _server = TcpListener::bind((GATEWAY, 8080)).unwrap();
    let (spec, ports) = (json!({"clusterIP": "10.96.0.8"}), json!([{"port": 8080}]));
    changes.extend(service(
        "neighbour",
        &spec,
        &ports,
        &json!([{"addresses": [GATEWAY]}]),
    ));
    let agent = agent_in(None);
    let (cache, events) = (Arc::clone(&agent.cache), Arc::clone(&agent.events));
    let network = NetworkManager::new(Arc::clone(&agent.node), cache, events, Arc::new(linux));
    let mut syncer = NetworkSyncer::new(Arc::new(network), Arc::default());
    let proxy = kontiki_ingress::Proxy::default();
    agent.cache.apply(true, changes);
    let allocated = allocation_counter::measure(|| {
        runtime
            .block_on(syncer.serve(agent.cache.take_network_delta()))
            .unwrap();
        ProxyConfig::default().update_proxy(&agent.cache, &proxy);
    });
    assert_eq!(syncer.network.pod_network.warnings(), []);
    assert_eq!(syncer.slices.warnings.len(), 1);
    TcpStream::connect_timeout(&([10, 96, 0, 8], 8080).into(), Duration::from_secs(30)).unwrap();
    allocated.bytes_total
}

#[test]
fn large_objects_cost_linear_work_and_leave_neighbours_working() {
    for seed in 0..2 {
        let [small, large] = [250, 2_000].map(|n| apply(objects(seed, n)));
        assert!(
            large < 12 * small,
            "seed {seed}: {small} bytes, then {large}"
        );
    }
}
