//! Tests of the network policies that agents are sent.

use std::net::Ipv4Addr;

use kontiki_apimachinery::network_policy::{Peers, Policy, Port, PortNumbers, Rule};
use serde_json::{Value, json};

use super::*;
use crate::testing::{Agent, TestCluster, names};

fn pod(node: &str, app: &str, ip: &str) -> Value {
    let port = json!({"name": "http", "containerPort": 8080, "protocol": "TCP"});
    json!({
        "metadata": {"labels": {"app": app}},
        "spec": {"nodeName": node, "containers": [{"name": "c", "ports": [port]}]},
        "status": {"phase": "Running", "podIP": ip},
    })
}

#[tokio::test]
async fn node_gets_the_policies_of_its_pods_with_peer_addresses() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    cluster.put("pods", "default", "db", pod("n1", "db", "10.244.1.2"));
    cluster.put("pods", "default", "web", pod("n2", "web", "10.244.2.2"));
    let (mut agent, _) = Agent::start(&dispatcher, "n1").await;
    let selector = |app: &str| json!({"matchLabels": {"app": app}});
    let policy = |app: &str| {
        json!({"spec": {
            "podSelector": selector(app),
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [{"from": [{"podSelector": selector("web")}], "ports": [{"port": "http"}]}],
            "egress": [{"to": [{"podSelector": selector("web")}], "ports": [{"port": "http"}]}],
        }})
    };
    cluster.put(RESOURCE, "default", "of-db", policy("db"));
    let first = agent.assignment().await;
    assert_eq!(names(&first), ["networkpolicies.networking.k8s.io/of-db"]);
    let sent: Policy =
        serde_json::from_slice(&first.changes[0].object().unwrap().object_json).unwrap();
    let web = Ipv4Addr::new(10, 244, 2, 2);
    let rule = |to| Rule {
        peers: Some(Peers { pods: vec![web], blocks: Vec::new() }),
        ports: Some(vec![Port { protocol: "TCP".into(), to }]),
    };
    assert_eq!(sent.ingress, Some(vec![rule(PortNumbers::Named("http".into()))]));
    assert_eq!(sent.egress, Some(vec![rule(PortNumbers::At(vec![(web, 8080)]))]));

    // Policies and pods that don't affect this node are not sent, but a new peer is.
    cluster.put(RESOURCE, "default", "of-web", policy("web"));
    cluster.put("pods", "default", "other", pod("n2", "other", "10.244.2.3"));
    cluster.put("pods", "default", "web-2", pod("n2", "web", "10.244.2.4"));
    let more = agent.assignment().await;
    assert_eq!(names(&more), ["networkpolicies.networking.k8s.io/of-db"]);
    let sent: Policy =
        serde_json::from_slice(&more.changes[0].object().unwrap().object_json).unwrap();
    let peers = sent.ingress.unwrap().remove(0).peers.unwrap();
    assert_eq!(peers.pods, [web, Ipv4Addr::new(10, 244, 2, 4)]);
}

#[tokio::test]
async fn egress_rule_finds_the_named_port_of_a_sidecar() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    let ports = |number: u16| json!([{"name": "mesh", "containerPort": number}]);
    let mut web = pod("n2", "web", "10.244.2.2");
    web["spec"]["initContainers"] = json!([
        {"name": "setup", "ports": ports(81)},
        {"name": "proxy", "restartPolicy": "Always", "ports": ports(82)},
    ]);
    cluster.put("pods", "default", "web", web);
    cluster.put("pods", "default", "db", pod("n1", "db", "10.244.1.2"));
    let (mut agent, _) = Agent::start(&dispatcher, "n1").await;
    let policy = json!({"spec": {
        "podSelector": {},
        "policyTypes": ["Egress"],
        "egress": [{"to": [{"podSelector": {}}], "ports": [{"port": "mesh"}]}],
    }});
    cluster.put(RESOURCE, "default", "mesh", policy);
    let assignment = agent.assignment().await;
    let sent: Policy =
        serde_json::from_slice(&assignment.changes[0].object().unwrap().object_json).unwrap();
    let ports = sent.egress.unwrap().remove(0).ports.unwrap();
    assert_eq!(ports[0].to, PortNumbers::At(vec![(Ipv4Addr::new(10, 244, 2, 2), 82)]));
}
