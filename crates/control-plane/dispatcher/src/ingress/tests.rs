//! What agents hear of Ingresses.

use kontiki_state::{Op, Precondition};
use serde_json::{Value, json};

use super::{CLASSES, INGRESSES};
use crate::fake::{Agent, World, names};

fn ingress(class: &str) -> Value {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    json!({"spec": {
        "ingressClassName": class,
        "defaultBackend": backend,
        "tls": [{"secretName": "tls", "hosts": ["a.io"]}],
    }})
}

#[tokio::test]
async fn nodes_are_told_routes_and_certificates_but_no_objects() {
    let world = World::new();
    let controller = kontiki_routes::ingress::CONTROLLER;
    world.put(
        CLASSES,
        "",
        "kontiki",
        json!({"spec": {"controller": controller}}),
    );
    world.put(INGRESSES, "default", "web", ingress("kontiki"));
    world.put(INGRESSES, "default", "other", ingress("nginx"));
    let dispatcher = world.replica(1);
    let (mut agent, complete) = Agent::start(&dispatcher, "n1").await;
    assert_eq!(
        names(&complete),
        ["nodes.own/n1", "nodes/n1", "routes.ingress/Ingress/web"]
    );

    // A Secret that nobody names is no news.
    let data = json!({"data": {"tls.crt": "Y2VydA==", "tls.key": "a2V5"}});
    world.put("secrets", "default", "private", data.clone());
    world.put("secrets", "default", "tls", data);
    let told = agent.assignment().await;
    assert_eq!(names(&told), ["certificates.ingress/tls"]);
    let json: Value = serde_json::from_slice(&told.changes[0].object_json).unwrap();
    assert_eq!(
        (&json["chainPem"], &json["keyPem"]),
        (&json!("cert"), &json!("key"))
    );

    let key = world.get(INGRESSES, "default", "web").unwrap().key.clone();
    let pre = Precondition::NONE;
    world.op(Op::Delete { key, pre });
    agent
        .expect(&["-certificates.ingress/tls", "-routes.ingress/Ingress/web"])
        .await;
}

#[tokio::test]
async fn an_administrator_keeps_keys_from_a_node() {
    let world = World::new();
    let controller = kontiki_routes::ingress::CONTROLLER;
    world.put(
        CLASSES,
        "",
        "kontiki",
        json!({"spec": {"controller": controller}}),
    );
    world.put(INGRESSES, "default", "web", ingress("kontiki"));
    let labels = json!({"labels": {kontiki_routes::NODE_LABEL: "false"}});
    world.put("nodes", "", "n1", json!({"metadata": labels}));
    let (_, complete) = Agent::start(&world.replica(1), "n1").await;
    assert_eq!(names(&complete), ["nodes.own/n1", "nodes/n1"]);
}
