//! Compares the resolver with the reference implementation, and checks which changes cause work.

use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_base::resources::{CONFIG_MAPS, INGRESS_CLASSES, NAMESPACES, PODS};
use serde_json::{Value, json};

use super::*;
use crate::testing::TestCluster;

struct Generator(SeededRandom);

impl Generator {
    fn pick<T, const N: usize>(&self, options: [T; N]) -> T {
        let idx = self.0.below(N as u64) as usize;
        options.into_iter().nth(idx).unwrap()
    }

    fn list(&self, item: impl Fn() -> Value) -> Value {
        (0..self.0.below(3)).map(|_| item()).collect()
    }

    fn labels(&self) -> Value {
        let a = self.pick(["x", "y"]);
        let b = self.pick(["x", "y"]);
        self.pick([json!({}), json!({"a": a}), json!({"a": a, "b": b})])
    }

    fn selector(&self) -> Value {
        let expression = self.pick([
            json!({"key": "a", "operator": "In", "values": ["x", "y"]}),
            json!({"key": "b", "operator": "NotIn", "values": ["x"]}),
            json!({"key": "b", "operator": "Exists"}),
        ]);
        self.pick([
            json!({"matchLabels": self.labels()}),
            json!({"matchLabels": self.labels(), "matchExpressions": [expression]}),
        ])
    }

    fn peer(&self) -> Value {
        self.pick([
            json!({"podSelector": self.selector()}),
            json!({"namespaceSelector": self.selector()}),
            json!({"namespaceSelector": self.selector(), "podSelector": self.selector()}),
            json!({"ipBlock": {"cidr": "192.0.2.0/24"}}),
        ])
    }

    fn policy(&self) -> Value {
        let port = || {
            self.pick([
                json!({"port": 80}),
                json!({"port": "http"}),
                json!({"port": "http", "protocol": "UDP"}),
            ])
        };
        let rules = |peers: &str| {
            self.list(|| json!({peers: self.list(|| self.peer()), "ports": self.list(port)}))
        };
        json!({"spec": {
            "podSelector": self.selector(),
            "policyTypes": self.pick([json!(["Ingress"]), json!(["Ingress", "Egress"])]),
            "ingress": rules("from"),
            "egress": rules("to"),
        }})
    }

    /// Pods have few addresses, so that some share one. Only a new pod gets a spec.
    fn pod(&self, is_new: bool) -> Value {
        let ip = self.pick(["", "10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5"]);
        let phase = self.pick(["Pending", "Running", "Running", "Failed"]);
        let mut pod = self.pick([
            json!({"metadata": {"labels": self.labels()}}),
            json!({"status": {"phase": phase, "podIP": ip}}),
        ]);
        if is_new {
            let name = self.pick(["http", "other"]);
            let port = json!({"name": name, "containerPort": self.pick([80, 8080])});
            pod["spec"] = json!({
                "hostNetwork": self.0.below(8) == 0,
                "containers": [{"name": "c", "ports": [port]}],
            });
        }
        pod
    }

    fn change(&self, cluster: &TestCluster) {
        let namespace = self.pick(["one", "two", "three"]);
        let name = self.pick(["p", "q", "r"]);
        let resource = self.pick([PODS, PODS, PODS, PODS, NAMESPACES, RESOURCE]);
        let (namespace, name) =
            if resource == NAMESPACES { ("", namespace) } else { (namespace, name) };
        let exists = cluster.get(resource, namespace, name).is_some();
        if exists && self.0.below(6) == 0 {
            return cluster.delete(resource, namespace, name);
        }
        let fields = match resource {
            PODS => self.pod(!exists),
            NAMESPACES => json!({"metadata": {"labels": self.labels()}}),
            _ => self.policy(),
        };
        cluster.put(resource, namespace, name, fields);
    }
}

#[test]
fn resolved_policies_match_the_reference_implementation() {
    for seed in 0..4 {
        let generator = Generator(SeededRandom::new(seed));
        let cluster = TestCluster::new();
        let mut resolver = Resolver::default();
        for step in 0..250 {
            for _ in 0..=generator.0.below(6) {
                generator.change(&cluster);
            }
            let snapshot = cluster.store.snapshot();
            let before = resolver.resolved.clone();
            let has_changed = resolver.update(&snapshot);
            let contents = |policies: &PolicySet| -> BTreeMap<Key, bytes::Bytes> {
                let policies = policies.iter();
                policies.map(|it| (it.0.clone(), it.1.json.clone())).collect()
            };
            let expected = reference::resolve(&snapshot);
            assert_eq!(contents(&resolver.resolved), expected, "{seed} {step}");
            assert_eq!(has_changed, contents(&before) != expected, "{seed} {step}");
        }
        for policy in cluster.store.snapshot().list(RESOURCE, None, None) {
            cluster.delete(RESOURCE, &policy.key.namespace, &policy.key.name);
        }
        resolver.update(&cluster.store.snapshot());
        assert_eq!((resolver.selections.count(), resolver.acquired.len()), (0, 0));
    }
}

#[test]
fn pod_only_outdates_the_policies_whose_peers_it_changes() {
    let cluster = TestCluster::new();
    for n in 0..20 {
        let peer = json!({"podSelector": {"matchLabels": {"app": (n / 2).to_string()}}});
        let policy = json!({"spec": {"podSelector": {}, "ingress": [{"from": [peer]}]}});
        cluster.put(RESOURCE, "default", &n.to_string(), policy);
    }
    let mut resolver = Resolver::default();
    resolver.update(&cluster.store.snapshot());
    assert_eq!(resolver.selections.count(), 10);
    let mut outdated_by = |namespace: &str, fields: Value| {
        cluster.put(PODS, namespace, "web", fields);
        let keys = resolver.outdated(&cluster.store.snapshot());
        let names: Vec<&str> = keys.iter().map(|key| &*key.name).collect();
        names.join(" ")
    };
    let app = |app: &str| json!({"metadata": {"labels": {"app": app}}});
    let status = |phase: &str| json!({"status": {"phase": phase, "podIP": "10.0.0.1"}});
    assert_eq!(outdated_by("default", app("1")), "");
    assert_eq!(outdated_by("default", status("Pending")), "2 3");
    assert_eq!(outdated_by("default", status("Running")), "");
    assert_eq!(outdated_by("default", app("2")), "2 3 4 5");
    assert_eq!(outdated_by("default", status("Failed")), "4 5");
    assert_eq!(outdated_by("other", app("1")), "");
    assert_eq!(outdated_by("other", status("Running")), "");
}

#[test]
fn stored_policy_beyond_the_limits_isolates_its_pods_and_allows_nothing() {
    let cluster = TestCluster::new();
    let rule = json!({
        "to": vec![json!({"podSelector": {}}); 101],
        "ports": vec![json!({"port": "http"}); 100],
    });
    let spec = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [rule]});
    cluster.put(RESOURCE, "default", "large", json!({"spec": spec}));
    let mut resolver = Resolver::default();
    resolver.update(&cluster.store.snapshot());
    let sent = &resolver.resolved.values().next().unwrap().json;
    let sent: Value = serde_json::from_slice(sent).unwrap();
    assert_eq!((&sent["ingress"], &sent["egress"]), (&Value::Null, &json!([])));
    assert!(sent[SET_ASIDE_FIELD].is_string());
}

#[test]
fn rules_admit_the_proxy_while_it_stands_in_for_their_peer() {
    let cluster = TestCluster::new();
    let labels = |key: &str, value: &str| json!({"matchLabels": {key: value}});
    let namespace = |name| labels("kubernetes.io/metadata.name", name);
    let app = |name| labels("app.kubernetes.io/name", name);
    let peers = [
        json!({"namespaceSelector": namespace("kube-system"), "podSelector": app("kontiki-proxy")}),
        json!({"namespaceSelector": namespace("ingress-nginx"), "podSelector": app("ingress-nginx")}),
        json!({"namespaceSelector": labels("name", "ingress-nginx")}),
        json!({"namespaceSelector": namespace("kube-system"), "podSelector": app("traefik")}),
        json!({"namespaceSelector": labels("role", "edge")}),
        json!({"namespaceSelector": namespace("ingress-nginx"), "podSelector": app("other")}),
        json!({"podSelector": {}}),
        json!({"ipBlock": {"cidr": "192.0.2.0/24"}}),
    ];
    let rules = peers.map(|peer| json!({"from": [peer]}));
    cluster.put(RESOURCE, "default", "web", json!({"spec": {"podSelector": {}, "ingress": rules}}));
    let mut resolver = Resolver::default();
    let mut admitting = || {
        resolver.update(&cluster.store.snapshot());
        let sent = &resolver.resolved.values().next().unwrap().json;
        serde_json::from_slice::<Value>(sent).unwrap()[PROXY_RULES_FIELD].take()
    };
    assert_eq!(admitting(), json!([0, 1, 2, 3]));
    cluster.put(NAMESPACES, "", "traefik", json!({"metadata": {"labels": {"role": "edge"}}}));
    assert_eq!(admitting(), json!([0, 1, 2, 3, 4]));
    let class = |controller: &str| json!({"spec": {"controller": controller}});
    cluster.put(INGRESS_CLASSES, "", "nginx", class("k8s.io/ingress-nginx"));
    cluster.put(INGRESS_CLASSES, "", "traefik", class("kontiki.io/ingress"));
    assert_eq!(admitting(), json!([0, 3, 4]));
    let settings = json!({"data": {"disable": "ingress"}});
    cluster.put(CONFIG_MAPS, "kube-system", "kontiki-settings", settings);
    assert_eq!(admitting(), Value::Null);
}
