//! Tests of the routes and certificates that agents are sent.

use std::collections::BTreeMap;

use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_internal_proto::node::Assignment;
use kontiki_routes::issuance::stand_in_name;
use kontiki_state::{Command, Header, Op, Proposal};
use serde_json::{Value, json};

use super::reader::RouteReader;
use super::*;
use crate::testing::{Agent, TestCluster, hello, names};

pub(super) fn ingress(class: &str) -> Value {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    json!({"spec": {
        "ingressClassName": class,
        "defaultBackend": backend,
        "tls": [{"secretName": "tls", "hosts": ["a.io"]}],
    }})
}

pub(super) fn cluster_with_ingress() -> std::sync::Arc<TestCluster> {
    let cluster = TestCluster::new();
    let class = json!({"spec": {"controller": kontiki_routes::ingress::CONTROLLER}});
    cluster.put(INGRESS_CLASSES, "", "kontiki", class);
    cluster.put(INGRESSES, "default", "web", ingress("kontiki"));
    cluster
}

/// Creates a custom resource, which `TestCluster::put` cannot.
fn create(cluster: &TestCluster, resource: &ResourceId, namespace: &str, name: &str, spec: Value) {
    let key = Key::new(resource, namespace, name);
    let header = Header { uid: key.to_string().into(), ..Header::default() };
    let object = json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec});
    let op = Op::Create { key, header, bytes: object.to_string().into() };
    let index = cluster.store.snapshot().index() + 1;
    let proposals = vec![Proposal::batch(vec![op])];
    assert!(cluster.store.apply(index, 1, &Command::Batch { proposals }).results[0][0].is_done());
}

/// The object of an assignment with a name as `names` returns it.
fn sent(assignment: &Assignment, name: &str) -> Value {
    let idx = names(assignment).iter().position(|it| it == name).unwrap();
    serde_json::from_slice(&assignment.changes[idx].object().unwrap().object_json).unwrap()
}

fn put_settings(cluster: &TestCluster, data: Value) {
    cluster.put(CONFIG_MAPS, "kube-system", "kontiki-settings", json!({"data": data}));
}

/// The data of the ConfigMap with one ACME challenge.
pub(super) fn challenge(number: usize) -> Value {
    json!({"token": format!("a.io token.thumbprint-{number}")})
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
    let json = sent(&update, "certificates.ingress/tls");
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
    let json = sent(&update, "routes.ingress/Ingress/web");
    let users = &json["annotated"]["policy"]["basicAuth"]["users"];
    assert_eq!(*users, json!({"ann": "{PLAIN}pw"}));

    let class = json!({"spec": {"controller": "k8s.io/ingress-nginx"}});
    cluster.put(INGRESS_CLASSES, "", "nginx", class);
    agent.expect(&["-routes.ingress/Ingress/web"]).await;
}

#[tokio::test]
async fn certificate_and_ca_of_a_listener_with_client_validation_stay_with_it() {
    let cluster = TestCluster::new();
    // Both are `-----BEGIN CERTIFICATE-----`.
    let pem = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0t";
    cluster.put(SECRETS, "default", "tls", json!({"data": {"tls.crt": pem, "tls.key": pem}}));
    let put_ca = |name: &str, text: &str| {
        let data = json!({"ca.crt": format!("-----BEGIN CERTIFICATE-----{text}")});
        cluster.put(CONFIG_MAPS, "default", name, json!({"data": data}));
    };
    put_ca("ca", "first");
    let class = json!({"controllerName": gateway::CONTROLLER});
    create(&cluster, gateway::CLASSES, "", "kontiki", class);
    let validation = json!({"caCertificateRefs": [{"kind": "ConfigMap", "name": "ca"}]});
    let spec = json!({
        "gatewayClassName": "kontiki",
        "tls": {"frontend": {"default": {"validation": validation}}},
        "listeners": [{"name": "a", "protocol": "HTTPS", "port": 443, "hostname": "a.io",
            "tls": {"certificateRefs": [{"name": "tls"}]}}],
    });
    create(&cluster, gateway::GATEWAYS, "default", "gate", spec);
    let dispatcher = cluster.replica(1);
    let (mut agent, complete) = Agent::start(&dispatcher, "n1").await;
    let hosts = &sent(&complete, "certificates.ingress/tls")["hosts"];
    assert_eq!(*hosts, json!([]), "an old agent would use it without validating clients");
    let listener = &sent(&complete, "routes.ingress/Gateway/gate")["listeners"][0];
    assert_eq!(listener["certificates"], json!(["default/tls"]));
    assert_eq!(listener["clientValidation"]["caBundles"], json!(["default/ca"]));

    put_ca("unrelated", "other");
    put_ca("ca", "second");
    let update = agent.assignment().await;
    assert_eq!(names(&update), ["routes.ingress/ConfigMap/ca"]);
    let bundle = &sent(&update, "routes.ingress/ConfigMap/ca")["caBundle"];
    assert!(bundle["pem"].as_str().unwrap().ends_with("second"), "{bundle}");
}

#[tokio::test]
async fn settings_withdraw_a_reserved_host_and_then_everything() {
    let cluster = cluster_with_ingress();
    let data = json!({"data": {"tls.crt": "Y2VydA==", "tls.key": "a2V5"}});
    cluster.put(SECRETS, "default", "tls", data);
    let dispatcher = cluster.replica(1);
    let (mut agent, _) = Agent::start(&dispatcher, "n1").await;

    put_settings(&cluster, json!({"reserved-hosts": "a.io shop"}));
    agent.expect(&["-certificates.ingress/tls", "routes.ingress/Settings/kontiki-settings"]).await;
    put_settings(&cluster, json!({"disable": "ingress"}));
    let removed = ["-routes.ingress/Ingress/web", "-routes.ingress/Settings/kontiki-settings"];
    agent.expect(&removed).await;
}

#[tokio::test]
async fn changes_of_ingresses_and_secrets_add_up_to_what_a_new_replica_computes() {
    let cluster = cluster_with_ingress();
    let random = SeededRandom::new(1);
    let routes = IngressRoutes::start(cluster.store.clone());
    let mut follower = RouteReader::new(&routes, &hello("n1", ""));
    let mut received = BTreeMap::new();
    let entry =
        |it: &AssignmentChange| ((it.resource.clone(), it.name.clone()), it.object_json.clone());
    let name = || ["web", "a", "b", "c"][random.below(4) as usize];
    let host = || ["a.io", "b.io", "*.c.io", "x.c.io"][random.below(4) as usize];
    for step in 0..1000 {
        if step == 500 {
            put_settings(&cluster, json!({"reserved-hosts": "b.io other\n*.c.io default"}));
        }
        let certificate = format!("{step:04}");
        let secret = json!({"data": {"tls.crt": certificate, "tls.key": "a2V5"}});
        let mut object = ingress(["kontiki", "kontiki", "haproxy"][random.below(3) as usize]);
        object["spec"]["rules"] = json!([{"host": host()}]);
        object["spec"]["defaultBackend"] = Value::Null;
        object["spec"]["tls"] = (0..random.below(3))
            .map(|_| json!({"hosts": [host()], "secretName": name()}))
            .collect();
        if random.below(8) == 0 {
            let data = if random.below(2) == 0 { json!({}) } else { challenge(step) };
            let key = challenges_key();
            cluster.put(CONFIG_MAPS, &key.namespace, &key.name, json!({"data": data}));
        }
        let (resource, name, object) = match random.below(3) {
            0 => (INGRESSES, name().to_owned(), object),
            1 => (SECRETS, name().to_owned(), secret),
            _ => (SECRETS, stand_in_name(name()), secret),
        };
        if random.below(2) == 0
            && cluster.store.snapshot().find(resource, "default", &name).is_some()
        {
            cluster.delete(resource, "default", &name);
        } else {
            cluster.put(resource, "default", &name, object);
        }
        if random.below(4) == 0 {
            continue;
        }
        routes.refresh();
        let kept: BTreeMap<_, _> = routes.buckets.lock().objects().map(entry).collect();
        if let Some(batch) = routes.take_batch() {
            routes.publish(batch);
        }
        let changes = follower.read_rounds().unwrap().changes;
        received.extend(changes.iter().map(|change| entry(change.object().unwrap())));
        received.retain(|_, json| !json.is_empty());
        let fresh = Desired::collect(&cluster.store.snapshot(), &GatewayIndex::default());
        let fresh = fresh.objects.values().map(entry).collect();
        assert_eq!((&kept, &received), (&fresh, &fresh), "step {step}");
    }
}
