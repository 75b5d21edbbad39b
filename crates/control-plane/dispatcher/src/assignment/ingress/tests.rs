//! Tests of the routes and certificates that agents are sent.

use serde_json::{Value, json};

use super::{INGRESS_CLASSES, INGRESSES, SECRETS};
use crate::testing::{Agent, TestCluster, names};

fn ingress(class: &str) -> Value {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    json!({"spec": {
        "ingressClassName": class,
        "defaultBackend": backend,
        "tls": [{"secretName": "tls", "hosts": ["a.io"]}],
    }})
}

fn cluster_with_ingress() -> std::sync::Arc<TestCluster> {
    let cluster = TestCluster::new();
    let class = json!({"spec": {"controller": kontiki_routes::ingress::CONTROLLER}});
    cluster.put(INGRESS_CLASSES, "", "kontiki", class);
    cluster.put(INGRESSES, "default", "web", ingress("kontiki"));
    cluster
}

#[tokio::test]
async fn nodes_get_routes_and_certificates_instead_of_objects() {
    let cluster = cluster_with_ingress();
    cluster.put(INGRESSES, "default", "other", ingress("haproxy"));
    let dispatcher = cluster.replica(1);
    let (mut agent, complete) = Agent::start(&dispatcher, "n1").await;
    assert_eq!(names(&complete), ["nodes.own/n1", "nodes/n1", "routes.ingress/Ingress/web"]);

    // An unreferenced Secret is not sent.
    let data = json!({"data": {"tls.crt": "Y2VydA==", "tls.key": "a2V5"}});
    cluster.put("secrets", "default", "private", data.clone());
    cluster.put("secrets", "default", "tls", data);
    let update = agent.assignment().await;
    assert_eq!(names(&update), ["certificates.ingress/tls"]);
    let json: Value =
        serde_json::from_slice(&update.changes[0].object().unwrap().object_json).unwrap();
    assert_eq!(json["chainPem"], "cert");
    assert_eq!(json["keyPem"], "key");

    cluster.delete(INGRESSES, "default", "web");
    agent.expect(&["-certificates.ingress/tls", "-routes.ingress/Ingress/web"]).await;
}

#[tokio::test]
async fn node_label_disables_ingress() {
    let cluster = cluster_with_ingress();
    let labels = json!({"labels": {kontiki_routes::NODE_LABEL: "false"}});
    cluster.put("nodes", "", "n1", json!({"metadata": labels}));
    let (_, complete) = Agent::start(&cluster.replica(1), "n1").await;
    assert_eq!(names(&complete), ["nodes.own/n1", "nodes/n1"]);
}

#[tokio::test]
async fn nodes_get_only_the_password_hashes_of_an_adopted_ingress() {
    let cluster = TestCluster::new();
    let mut protected = ingress("nginx");
    protected["metadata"] = json!({"annotations": {
        "nginx.ingress.kubernetes.io/auth-type": "basic",
        "nginx.ingress.kubernetes.io/auth-secret": "users",
    }});
    cluster.put(INGRESSES, "default", "web", protected);
    let dispatcher = cluster.replica(1);
    let (mut agent, _) = Agent::start(&dispatcher, "n1").await;

    // `auth` is `ann:{PLAIN}pw`.
    let data = json!({"auth": "YW5uOntQTEFJTn1wdw==", "tls.crt": "Y2VydA==", "tls.key": "a2V5"});
    cluster.put(SECRETS, "default", "users", json!({"data": data}));
    let update = agent.assignment().await;
    assert_eq!(names(&update), ["routes.ingress/Ingress/web"]);
    let json: Value =
        serde_json::from_slice(&update.changes[0].object().unwrap().object_json).unwrap();
    let users = &json["annotated"]["policy"]["basicAuth"]["users"];
    assert_eq!(*users, json!({"ann": "{PLAIN}pw"}));

    let class = json!({"spec": {"controller": "k8s.io/ingress-nginx"}});
    cluster.put(INGRESS_CLASSES, "", "nginx", class);
    agent.expect(&["-routes.ingress/Ingress/web"]).await;
}
