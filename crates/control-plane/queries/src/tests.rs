//! Tests of the queries about Ingresses and the Gateway API, against a store.

use std::net::IpAddr;

use kontiki_base::resources::{
    CONFIG_MAPS, CONFIGURATIONS, ENDPOINTS, INGRESS_CLASSES, INGRESSES, NAMESPACES,
    NODE_PORT_CLAIMS, NODES, ResourceId, SECRETS, SERVICES,
};
use kontiki_routes::gateway::{
    self, BACKEND_TLS_POLICIES, CLASSES, GATEWAYS, GRANTS, Gateway, GatewayAddresses, HTTP_ROUTES,
};
use kontiki_routes::{Transport, ingress};
use kontiki_state::{Command, Fields, Header, Key, Op, Precondition, Proposal, Snapshot, Store};
use serde_json::{Value, json};

use crate::*;

const PEM: &str = "-----BEGIN CERTIFICATE-----";

/// A store with the built-in classes, and a node at 192.0.2.1.
struct Cluster(Store);

/// `name` is `namespace/name`, or a name alone.
fn key(resource: &ResourceId, name: &str) -> Key {
    let (namespace, name) = name.split_once('/').unwrap_or(("", name));
    Key::new(resource, namespace, name)
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    let (namespace, name) = name.split_once('/').unwrap();
    json!({"kind": kind, "metadata": {"namespace": namespace, "name": name}, "spec": spec})
}

fn ingress_for(name: &str, class: &str, host: &str) -> Value {
    object("Ingress", name, json!({"ingressClassName": class, "rules": [{"host": host}]}))
}

impl Cluster {
    fn new() -> Self {
        let cluster = Self(Store::default());
        cluster.put(CLASSES, "kontiki", json!({"spec": {"controllerName": gateway::CONTROLLER}}));
        let class = json!({"spec": {"controller": ingress::CONTROLLER}});
        cluster.put(INGRESS_CLASSES, "kontiki", class);
        let addresses = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
        cluster.put(NODES, "n1", json!({"status": {"addresses": addresses}}));
        cluster
    }

    fn snapshot(&self) -> Snapshot {
        self.0.snapshot()
    }

    fn apply(&self, op: Op) {
        let proposals = vec![Proposal::batch(vec![op])];
        let applied = self.0.apply(self.snapshot().index() + 1, 1, &Command::Batch { proposals });
        assert!(applied.results[0][0].is_done());
    }

    /// Creates or replaces an object.
    fn put(&self, resource: &ResourceId, name: &str, mut value: Value) {
        let key = key(resource, name);
        value["metadata"]["name"] = json!(&*key.name);
        value["metadata"]["namespace"] = json!(&*key.namespace);
        let kind = value["spec"]["type"].as_str().unwrap_or_default();
        let fields = Fields::new(&[("spec.type", kind)]);
        let header = Header { uid: key.to_string().into(), fields, ..Header::default() };
        let bytes = value.to_string().into();
        self.apply(match self.snapshot().get(&key) {
            Some(_) => Op::Update { key, pre: Precondition::NONE, header, bytes },
            None => Op::Create { key, header, bytes },
        });
    }

    fn delete(&self, resource: &ResourceId, name: &str) {
        self.apply(Op::Delete { key: key(resource, name), pre: Precondition::NONE });
    }

    fn set(&self, setting: &str, text: &str) {
        self.put(CONFIG_MAPS, "kube-system/kontiki-settings", json!({"data": {setting: text}}));
    }

    /// Stores a Gateway with one listener, which allows all namespaces.
    fn put_gateway(&self, name: &str, mut listener: Value, addresses: &[&str]) {
        listener["name"] = json!("a");
        listener["allowedRoutes"] = json!({"namespaces": {"from": "All"}});
        let addresses: Vec<Value> = addresses.iter().map(|it| json!({"value": it})).collect();
        let spec =
            json!({"gatewayClassName": "kontiki", "listeners": [listener], "addresses": addresses});
        let status = json!({"addresses": addresses});
        self.put(GATEWAYS, name, json!({"spec": spec, "status": status}));
    }

    fn index(&self) -> GatewayIndex {
        let mut index = GatewayIndex::default();
        index.update(&self.snapshot());
        index
    }
}

#[test]
fn addresses_follow_the_pool_the_spec_and_the_status() {
    let many = "198.51.100.0/30";
    let one = "198.51.100.1, 2001:db8::/126";
    for (pool, spec, status, expected) in [
        ("", "", "", "Shared"),
        ("", "any", "", "Shared"),
        ("", "192.0.2.1", "", "192.0.2.1"),
        ("", "192.0.2.1 192.0.2.7", "", "NotUsable"),
        ("", "Hostname 192.0.2.7", "", "Unsupported"),
        (many, "", "192.0.2.1", "NotAssigned"),
        (many, "any", "192.0.2.1 198.51.100.2", "198.51.100.2"),
        (many, "198.51.100.3", "198.51.100.2", "NotAssigned"),
        (many, "198.51.100.3 192.0.2.7", "198.51.100.3", "NotUsable"),
        (many, "198.51.100.3 192.0.2.1", "198.51.100.3", "NotUsable"),
        (one, "", "198.51.100.1", "Shared"),
        (one, "198.51.100.1", "", "Shared"),
        (one, "2001:db8::1", "2001:DB8::1 198.51.100.1", "2001:db8::1"),
    ] {
        let cluster = Cluster::new();
        cluster.set("address-pool", pool);
        let addresses = |text: &str| -> Vec<Value> {
            let address = |word: &str| match word {
                "any" => json!({}),
                "Hostname" => json!({"type": word, "value": "a.io"}),
                _ => json!({"value": word}),
            };
            text.split_whitespace().map(address).collect()
        };
        let value = json!({"spec": {"addresses": addresses(spec)}, "status": {"addresses": addresses(status)}});
        let gateway: Gateway = serde_json::from_value(value).unwrap();
        let found = match gateway_addresses(&cluster.snapshot(), &gateway) {
            GatewayAddresses::Own(own) => own.iter().map(IpAddr::to_string).collect::<String>(),
            other => format!("{other:?}").split('(').next().unwrap().to_owned(),
        };
        assert_eq!(found, expected, "pool {pool}, spec {spec}, status {status}");
    }
}

#[test]
fn gateway_does_not_own_the_address_of_the_ingresses() {
    let cluster = Cluster::new();
    cluster.set("address-pool", "198.51.100.0/29");
    let listeners = json!([{"name": "a", "protocol": "HTTP", "port": 80}]);
    let spec = json!({"gatewayClassName": "kontiki", "listeners": listeners});
    let mut gateway = object("Gateway", "d/gate", spec);
    gateway["status"] = json!({"addresses": [{"value": "198.51.100.4"}]});
    cluster.put(GATEWAYS, "d/gate", gateway);
    let mut index = GatewayIndex::default();
    for (record, n_own) in [(r#"{"shared":["198.51.100.4"]}"#, 0), ("{}", 1)] {
        let config_map = json!({"data": {POOL_ADDRESSES_FIELD: record}});
        cluster.put(CONFIG_MAPS, "kube-system/kontiki-pool-addresses", config_map);
        assert!(index.update(&cluster.snapshot()));
        assert_eq!(index.gateways().parents().next().unwrap().dedicated_addresses().len(), n_own);
    }
}

#[test]
fn gateways_get_no_port_that_is_used_at_the_nodes_addresses() {
    let cluster = Cluster::new();
    cluster.set("address-pool", "198.51.100.0/30");
    let range = json!({"node-port-first": "20000", "node-port-last": "21000"});
    cluster.put(CONFIGURATIONS, "config", json!({"shared": range}));
    cluster.put(NODE_PORT_CLAIMS, "30001", json!({}));
    cluster.put(ENDPOINTS, "default/kubernetes", json!({"subsets": [{"ports": [{"port": 7443}]}]}));
    for (name, ip, port) in [("d/db", "192.0.2.1", 5432), ("d/own", "198.51.100.2", 5433)] {
        let ingress = json!([{"ip": ip, "ports": [{"protocol": "TCP", "port": port}]}]);
        let status = json!({"loadBalancer": {"ingress": ingress}});
        cluster.put(SERVICES, name, json!({"spec": {"type": "LoadBalancer"}, "status": status}));
    }
    for (address, protocol, port, expected) in [
        ("192.0.2.1", "TCP", 22, false),
        ("192.0.2.1", "UDP", 22, true),
        ("192.0.2.1", "UDP", 8472, false),
        ("192.0.2.1", "HTTP", 7443, false),
        ("192.0.2.1", "TCP", 20_500, false),
        ("192.0.2.1", "TCP", 30_001, false),
        ("192.0.2.1", "TCP", 30_002, true),
        ("192.0.2.1", "TCP", 5432, false),
        ("192.0.2.1", "TCP", 5433, true),
        ("198.51.100.1", "TCP", 5432, true),
    ] {
        cluster.put_gateway("d/gate", json!({"protocol": protocol, "port": port}), &[address]);
        let index = cluster.index();
        let gateway = index.gateways().parents().next().unwrap();
        assert_eq!(gateway.is_accepted(), expected, "{protocol} {address}:{port}");
        let taken = gateway_node_ports(&cluster.snapshot(), index.gateways());
        let transport = if protocol == "UDP" { Transport::Udp } else { Transport::Tcp };
        assert_eq!(taken.contains(&(transport, port)), expected && address == "192.0.2.1");
    }
}

/// Everything that an index tells.
fn summary(index: &GatewayIndex) -> String {
    let routes: Vec<_> = index.routes().map(|route| &route.evaluated).collect();
    format!("{:?} {:?} {routes:?}", index.gateways(), index.policies())
}

#[test]
fn index_that_follows_changes_equals_a_new_one_and_ignores_unrelated_changes() {
    let cluster = Cluster::new();
    let mut index = GatewayIndex::default();
    let mut check = |matters: bool, step: &str| {
        assert_eq!(index.update(&cluster.snapshot()), matters, "{step}");
        assert_eq!(summary(&index), summary(&cluster.index()), "{step}");
    };
    let backend = json!({"name": "web", "namespace": "shop", "port": 80});
    let route = json!({"parentRefs": [{"name": "gate"}], "hostnames": ["a.io"],
        "rules": [{"backendRefs": [backend]}]});
    cluster.put(HTTP_ROUTES, "d/web", json!({"spec": route}));
    check(true, "route");
    let listener = json!({"protocol": "HTTP", "port": 8080});
    cluster.put_gateway("d/gate", listener, &[]);
    check(true, "Gateway");
    let from = json!([{"group": gateway::GROUP, "kind": "HTTPRoute", "namespace": "d"}]);
    cluster.put(GRANTS, "shop/all", json!({"spec": {"from": from, "to": [{"kind": "Service"}]}}));
    check(true, "grant");
    let validation = json!({"caCertificateRefs": [{"kind": "ConfigMap", "name": "ca"}]});
    let targets = json!([{"kind": "Service", "name": "web"}]);
    let policy = json!({"spec": {"targetRefs": targets, "validation": validation}});
    cluster.put(BACKEND_TLS_POLICIES, "shop/tls", policy);
    check(true, "policy");
    cluster.put(SERVICES, "shop/web", json!({"spec": {"ports": [{"port": 80}]}}));
    check(false, "the Service only changes the status, because its policy is invalid");
    cluster.put(CONFIG_MAPS, "shop/ca", json!({"data": {"ca.crt": PEM}}));
    check(true, "CA");

    for resource in [SERVICES, SECRETS, CONFIG_MAPS, NAMESPACES, NODES, INGRESSES] {
        cluster.put(resource, "shop/unrelated", json!({}));
    }
    let mut gateway = cluster.snapshot().find(GATEWAYS, "d", "gate").unwrap().value();
    gateway["status"]["listeners"] = json!([{"name": "a", "attachedRoutes": 1}]);
    gateway["metadata"] = json!({});
    cluster.put(GATEWAYS, "d/gate", gateway);
    check(false, "unrelated");

    cluster.set("reserved-hosts", "a.io other");
    check(true, "reservation");
    cluster.set("reserved-hosts", "");
    check(true, "no reservation");
    let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    let spec = json!({"type": "LoadBalancer", "ports": [{"protocol": "TCP", "port": 8080}]});
    cluster.put(SERVICES, "d/balancer", json!({"spec": spec, "status": status}));
    check(true, "load balancer");
    cluster.delete(CLASSES, "kontiki");
    check(true, "class");
    cluster.delete(HTTP_ROUTES, "d/web");
    check(true, "deletion");
}

#[test]
fn namespaces_that_use_one_host_at_one_address_are_told() {
    let cluster = Cluster::new();
    let mut hosts = HostIndex::default();
    let mut is_told = |object: &Value| !hosts.warnings(&cluster.snapshot(), object).is_empty();
    cluster.put(INGRESSES, "blue/shop", ingress_for("blue/shop", "kontiki", "shop.io"));
    cluster.put(INGRESSES, "blue/blog", ingress_for("blue/blog", "haproxy", "blog.io"));
    let rival = ingress_for("red/shop", "kontiki", "shop.io");
    let tls =
        json!({"ingressClassName": "kontiki", "tls": [{"secretName": "s", "hosts": ["shop.io"]}]});
    assert!(is_told(&rival) && is_told(&object("Ingress", "red/tls", tls)));
    assert!(!is_told(&ingress_for("blue/other", "kontiki", "shop.io")));
    assert!(!is_told(&ingress_for("red/shop", "haproxy", "shop.io")));
    assert!(!is_told(&ingress_for("red/blog", "kontiki", "blog.io")));

    let listener = json!({"protocol": "HTTP", "port": 80, "hostname": "api.io"});
    cluster.put_gateway("infra/api", listener, &[]);
    cluster.put_gateway("infra/shared", json!({"protocol": "HTTP", "port": 80}), &[]);
    cluster.put_gateway("infra/own", json!({"protocol": "HTTP", "port": 80}), &["192.0.2.1"]);
    for (gateway, host, expected) in [
        ("shared", "shop.io", true),
        ("own", "shop.io", false),
        ("api", "api.io", false),
        ("shared", "api.io", true),
    ] {
        let parents = json!([{"namespace": "infra", "name": gateway}]);
        let route =
            object("HTTPRoute", "red/r", json!({"parentRefs": parents, "hostnames": [host]}));
        assert_eq!(is_told(&route), expected, "{host} at {gateway}");
    }

    for (setting, text) in [("reserved-hosts", "shop.io blue red"), ("disable", "ingress")] {
        cluster.set(setting, text);
        assert!(!is_told(&rival), "{setting}");
    }
    cluster.set("disable", "");
    assert!(is_told(&rival));
    cluster.delete(INGRESSES, "blue/shop");
    assert!(!is_told(&rival));
}

#[test]
fn warnings_report_reservations_unless_ingress_is_disabled() {
    let cluster = Cluster::new();
    let warnings = |object: &Value| Vec::from_iter(route_warnings(&cluster.snapshot(), object));
    cluster.set("reserved-hosts", "*.shop.io blue");
    assert!(warnings(&ingress_for("blue/web", "kontiki", "www.shop.io")).is_empty());
    let refused = warnings(&ingress_for("red/web", "kontiki", "www.shop.io"));
    assert!(refused[0].starts_with("www.shop.io is not served"), "{refused:?}");

    let listeners = json!([{"name": "ssh", "protocol": "TCP", "port": 22}]);
    let spec = json!({"gatewayClassName": "kontiki", "listeners": listeners});
    let objects = [object("Gateway", "d/gate", spec), ingress_for("d/web", "haproxy", "a.io")];
    assert!(objects.iter().all(|object| warnings(object).len() == 1));
    cluster.set("disable", "ingress");
    assert!(objects.iter().all(|object| warnings(object).is_empty()));
}

#[test]
fn gateway_takes_no_address_or_port_from_a_reserved_host() {
    let node = &["192.0.2.1"][..];
    let shared = &[][..];
    for (namespace, addresses, protocol, port, is_served) in [
        ("red", node, "TCP", 80, false),
        ("red", node, "HTTP", 8080, false),
        ("red", shared, "TCP", 80, false),
        ("red", shared, "TCP", 443, false),
        ("red", shared, "HTTP", 443, false),
        ("red", shared, "HTTP", 80, true),
        ("red", shared, "TCP", 5432, true),
        ("blue", node, "TCP", 80, true),
        ("blue", shared, "TCP", 80, true),
        ("kube-system", node, "HTTP", 80, true),
    ] {
        let cluster = Cluster::new();
        let listener = json!({"protocol": protocol, "port": port});
        cluster.put_gateway(&format!("{namespace}/gate"), listener, addresses);
        let mut index = cluster.index();
        cluster.set("reserved-hosts", "shop.io blue");
        index.update(&cluster.snapshot());
        let gateway = index.gateways().parents().next().unwrap();
        let routes = gateway.routes();
        let problems = format!("{:?}", gateway.problems());
        let takes_traffic = !routes.listeners.is_empty() || !routes.addresses.is_empty();
        assert_eq!(takes_traffic, is_served, "{namespace} {addresses:?} {protocol} {port}");
        assert!(is_served || problems.contains("traffic of shop.io"), "{problems}");
    }
}
