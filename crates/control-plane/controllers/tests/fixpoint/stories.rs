//! Sieve's patterns (see `sieve`) for the controllers around workloads: each story with those who work on it.
//!
//! Without one are the defaults that are written at the start only (`rbac-bootstrap`).

use std::sync::Arc;

use kontiki_apimachinery::time::rfc3339;
use kontiki_controllers::Propagation;
use kontiki_routes::{NODE_CONDITION, NODE_LABEL, gateway};
use kontiki_scheme::custom::DEFINITIONS;
use serde_json::{Value, json};

use crate::certificates::{self, Says};
use crate::sieve::sift_of;
use crate::world::{World, deployment, template};

const ALWAYS: [&str; 3] = [
    "system-namespaces-controller",
    "namespace-controller",
    "garbage-collector-controller",
];

/// The story's own controllers and those without whom there is no world.
macro_rules! with {
    ($($name:literal),* $(,)?) => {
        &[ALWAYS[0], ALWAYS[1], ALWAYS[2], $($name),*]
    };
}

mod storage;

const SERVICES: &str = "services";
const MINUTE_MS: u64 = 60_000;

fn named(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec})
}

fn pod(world: &mut World, name: &str, app: &str) {
    let mut pod = named(name, template(app, "v1")["spec"].clone());
    pod["metadata"]["labels"] = json!({"app": app});
    world.create("pods", pod);
}

/// Clients of two Services come and go: one selects pods, the other's endpoints are written by hand.
fn of_services(world: &mut World) {
    world.edit("nodes", "", "n1", |node| {
        node["status"]["addresses"] = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
    });
    let ports = json!([{"port": 80}]);
    let spec = json!({"type": "LoadBalancer", "selector": {"app": "web"}, "ports": ports});
    world.create(SERVICES, named("web", spec));
    world.create(SERVICES, named("other", json!({"ports": ports})));
    pod(world, "a", "web");
    pod(world, "b", "web");
    world.settle();
    let subset = |ip: &str| json!([{"addresses": [{"ip": ip}], "ports": [{"port": 80}]}]);
    let mut endpoints = named("other", Value::Null);
    endpoints["subsets"] = subset("192.0.2.7");
    world.create("endpoints", endpoints);
    world.edit("pods", "default", "b", |pod| {
        pod["metadata"]["labels"]["app"] = json!("db");
    });
    world.settle();
    world.edit("endpoints", "default", "other", |it| {
        it["subsets"] = subset("192.0.2.8");
    });
    world.delete(SERVICES, "default", "web", Propagation::Background);
    world.settle();
}

/// A controller of the old kind adopts, grows and shrinks.
fn of_replication_controller(world: &mut World) {
    const KIND: &str = "replicationcontrollers";
    pod(world, "found", "rc");
    let spec = json!({"replicas": 3, "selector": {"app": "rc"}, "template": template("rc", "v1")});
    world.create(KIND, named("rc", spec));
    world.settle();
    world.edit(KIND, "default", "rc", |it| {
        it["spec"]["replicas"] = json!(1)
    });
    world.settle();
    world.edit(KIND, "default", "rc", |it| {
        it["spec"]["replicas"] = json!(2)
    });
    world.settle();
}

/// Runs of a schedule end, and go after a while.
fn of_cron_job(world: &mut World) {
    let mut template = template("sum", "v1");
    template["spec"]["restartPolicy"] = json!("Never");
    let job = json!({"template": template, "ttlSecondsAfterFinished": 90,
        "selector": {"matchLabels": {"app": "sum"}}, "manualSelector": true});
    let spec = json!({"schedule": "* * * * *", "jobTemplate": {"spec": job},
        "concurrencyPolicy": "Forbid", "successfulJobsHistoryLimit": 1});
    world.create("cronjobs.batch", named("sum", spec));
    world.settle();
    for _ in 0..4 {
        world.now_ms += MINUTE_MS + 100;
        world.settle();
        world.end_pods("Succeeded");
        world.settle();
    }
}

/// A node falls silent, its pods are given up, and it is removed.
fn of_nodes(world: &mut World) {
    world.add_node("n2");
    world.create("deployments.apps", deployment("web", 2, "v1"));
    world.settle();
    let names: Vec<String> = (world.list("pods", "default").iter())
        .map(|pod| pod["metadata"]["name"].as_str().unwrap().to_owned())
        .collect();
    world.edit("pods", "default", &names[0], |pod| {
        pod["spec"]["nodeName"] = json!("n2");
    });
    world.heartbeats.insert("n2".into(), world.now_ms);
    world.settle();
    for _ in 0..8 {
        world.now_ms += MINUTE_MS;
        world.settle();
    }
    world.delete("nodes", "", "n2", Propagation::Background);
    for _ in 0..3 {
        world.now_ms += MINUTE_MS;
        world.settle();
    }
}

/// What a namespace has from the start comes back, and goes with it; tokens end.
fn of_accounts(world: &mut World) {
    world.settings.root_ca_pem = "the authority".into();
    world.start_over();
    world.create("namespaces", json!({"metadata": {"name": "team"}}));
    world.settle();
    let secret = |name: &str, namespace: &str, kind: &str| json!({"metadata": {"name": name, "namespace": namespace}, "type": kind});
    let mut token = secret("robot", "team", "kubernetes.io/service-account-token");
    token["metadata"]["annotations"] = json!({"kubernetes.io/service-account.name": "robot"});
    let robot = json!({"metadata": {"name": "robot", "namespace": "team"}});
    world.create("serviceaccounts", robot);
    world.create("secrets", token);
    let mut token = secret("join", "kube-system", "bootstrap.kubernetes.io/token");
    token["stringData"] = json!({"expiration": rfc3339(world.now_ms + MINUTE_MS)});
    world.create("secrets", token);
    world.settle();
    for (resource, name) in [
        ("serviceaccounts", "default"),
        ("serviceaccounts", "robot"),
        ("configmaps", "kube-root-ca.crt"),
    ] {
        world.delete(resource, "team", name, Propagation::Background);
    }
    world.settle();
    world.now_ms += 2 * MINUTE_MS;
    world.settle();
    assert!(world.get("secrets", "kube-system", "join").is_none());
    assert!(world.get("secrets", "team", "robot").is_none());
    world.delete("namespaces", "", "team", Propagation::Background);
    world.settle();
}

/// What the system keeps for everybody is put right when someone changes it.
fn of_defaults(world: &mut World) {
    const SCHEMAS: &str = "flowschemas.flowcontrol.apiserver.k8s.io";
    const ROLES: &str = "clusterroles.rbac.authorization.k8s.io";
    world.edit(SCHEMAS, "", "probes", |schema| {
        schema["spec"]["matchingPrecedence"] = json!(77);
    });
    for (resource, name) in [
        ("priorityclasses.scheduling.k8s.io", "system-node-critical"),
        ("storageclasses.storage.k8s.io", "local-path"),
        ("ingressclasses.networking.k8s.io", "kontiki"),
    ] {
        world.delete(resource, "", name, Propagation::Background);
    }
    world.delete(SERVICES, "kube-system", "kube-dns", Propagation::Background);
    world.settle();
    const CIDRS: &str = "servicecidrs.networking.k8s.io";
    let more = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.200.0.0/24"]}});
    world.create(CIDRS, more);
    let spec = json!({"clusterIP": "10.200.0.7", "ports": [{"port": 80}]});
    world.create(SERVICES, named("far", spec));
    world.settle();
    for name in ["more", "kubernetes"] {
        world.delete(CIDRS, "", name, Propagation::Background);
    }
    world.settle();
    assert!(world.get(CIDRS, "", "more").is_some(), "it is in use");
    world.delete(SERVICES, "default", "far", Propagation::Background);
    world.settle();
    assert!(world.get(CIDRS, "", "more").is_none());
    let role = |name: &str| {
        let rule = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]});
        json!({"metadata": {"name": name, "labels": {"sum": "yes"}}, "rules": [rule]})
    };
    let mut sum = role("sum");
    sum["metadata"]["labels"] = json!({});
    let selector = json!({"matchLabels": {"sum": "yes"}});
    sum["aggregationRule"] = json!({"clusterRoleSelectors": [selector]});
    world.create(ROLES, sum);
    world.create(ROLES, role("part"));
    world.settle();
    world.edit(ROLES, "", "part", |role| {
        role["rules"][0]["verbs"] = json!(["get", "list"]);
    });
    world.settle();
}

/// A kind is defined, used, and goes with its objects.
fn of_definitions(world: &mut World) {
    const WIDGETS: &str = "widgets.shop.example.com";
    world.create(DEFINITIONS, crate::custom::definition("widgets", "Widget"));
    world.settle();
    world.step();
    world.create(WIDGETS, crate::custom::widget("one", "default"));
    world.settle();
    world.delete(DEFINITIONS, "", WIDGETS, Propagation::Background);
    world.settle();
}

/// A request is signed, and goes when nobody needs it any more.
fn of_certificates(world: &mut World) {
    world.settings.signer = Some(Arc::new(Says));
    world.start_over();
    let signer = "kubernetes.io/kube-apiserver-client-kubelet";
    certificates::ask(world, "n1", signer, "client auth");
    certificates::decide(world, "n1", "Approved");
    certificates::ask(world, "other", "example.com/x", "client auth");
    certificates::decide(world, "other", "Denied");
    world.now_ms += 61 * MINUTE_MS;
    world.settle();
}

/// What is used of a quota is counted from time to time.
fn of_quota(world: &mut World) {
    const QUOTAS: &str = "resourcequotas";
    let hard = json!({"pods": "5", "count/replicasets.apps": "4"});
    world.create(QUOTAS, named("all", json!({"hard": hard})));
    for replicas in [3, 1] {
        match replicas {
            3 => world.create("deployments.apps", deployment("web", 3, "v1")),
            _ => world.edit("deployments.apps", "default", "web", |web| {
                web["spec"]["replicas"] = json!(replicas);
            }),
        }
        for _ in 0..3 {
            world.settle();
            world.now_ms += 5 * MINUTE_MS;
        }
        world.settle();
    }
    let quota = world.get(QUOTAS, "default", "all").unwrap();
    assert_eq!(quota["status"]["used"]["pods"], "1");
}

/// Requests from outside find their way, until the node takes none.
fn of_edge(world: &mut World) {
    world.edit("nodes", "", "n1", |node| {
        node["status"]["addresses"] = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
        let conditions = node["status"]["conditions"].as_array_mut().unwrap();
        conditions.push(json!({"type": NODE_CONDITION, "status": "True"}));
    });
    world.settle();
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let spec = json!({"ingressClassName": "kontiki", "defaultBackend": backend});
    world.create("ingresses.networking.k8s.io", named("web", spec));
    let listener = json!({"name": "http", "port": 80, "protocol": "HTTP"});
    let spec = json!({"gatewayClassName": "kontiki", "listeners": [listener]});
    world.create(gateway::GATEWAYS, named("gate", spec));
    let rule = json!({"backendRefs": [{"name": "web", "port": 80}]});
    let spec = json!({"parentRefs": [{"name": "gate"}], "rules": [rule]});
    world.create(gateway::HTTP_ROUTES, named("web", spec));
    world.settle();
    // The Ingress gets its status only now.
    world.now_ms += MINUTE_MS;
    world.create(SERVICES, named("web", json!({"ports": [{"port": 80}]})));
    world.settle();
    world.edit("nodes", "", "n1", |node| {
        node["metadata"]["labels"][NODE_LABEL] = json!("false");
    });
    world.settle();
}

/// An autoscaler follows a figure up and down.
fn of_autoscaler(world: &mut World) {
    let figure = std::rc::Rc::new(std::cell::Cell::new(30));
    let told = figure.clone();
    world.api = Some(Box::new(move |_| {
        Ok(json!({"items": [{"value": told.get().to_string()}]}))
    }));
    world.create("deployments.apps", deployment("web", 1, "v1"));
    world.settle();
    let target = json!({"type": "AverageValue", "averageValue": "10"});
    let metric = json!({"type": "External",
        "external": {"metric": {"name": "queue"}, "target": target}});
    let spec = json!({"minReplicas": 1, "maxReplicas": 5, "metrics": [metric],
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}});
    world.create("horizontalpodautoscalers.autoscaling", named("web", spec));
    world.settle();
    figure.set(10);
    for _ in 0..3 {
        world.now_ms += 4 * MINUTE_MS;
        world.settle();
    }
}

#[test]
fn services_come_to_the_same_end() {
    const WHO: &[&str] = with![
        "endpoint-slice-controller",
        "endpoint-slice-mirroring-controller",
        "endpoint-controller",
        "service-lb-controller",
        "node-ipam-controller",
    ];
    sift_of(WHO, &of_services);
}

#[test]
fn replication_controllers_come_to_the_same_end() {
    const WHO: &[&str] = with!["replication-controller"];
    sift_of(WHO, &of_replication_controller);
}

#[test]
fn cron_jobs_come_to_the_same_end() {
    const WHO: &[&str] = with![
        "cronjob-controller",
        "job-controller",
        "ttl-after-finished-controller",
    ];
    sift_of(WHO, &of_cron_job);
}

#[test]
fn lost_nodes_come_to_the_same_end() {
    const WHO: &[&str] = with![
        "deployment-controller",
        "replicaset-controller",
        "node-controller",
        "node-ipam-controller",
        "taint-eviction-controller",
        "pod-garbage-collector",
    ];
    sift_of(WHO, &of_nodes);
}

#[test]
fn accounts_and_tokens_come_to_the_same_end() {
    const WHO: &[&str] = with![
        "serviceaccount-controller",
        "tokens-controller",
        "token-cleaner-controller",
        "root-ca-certificate-publisher-controller",
    ];
    sift_of(WHO, &of_accounts);
}

#[test]
fn defaults_come_to_the_same_end() {
    const WHO: &[&str] = with![
        "flow-control-controller",
        "built-in-classes-controller",
        "cluster-dns-controller",
        "kubernetes-service-controller",
        "service-cidr-controller",
        "clusterrole-aggregation-controller",
    ];
    sift_of(WHO, &of_defaults);
}

#[test]
fn definitions_come_to_the_same_end() {
    const WHO: &[&str] = with![
        "crd-naming-controller",
        "crd-finalizing-controller",
        "autoregister-controller",
    ];
    sift_of(WHO, &of_definitions);
}

#[test]
fn certificates_come_to_the_same_end() {
    const WHO: &[&str] = with!["certificate-controller"];
    sift_of(WHO, &of_certificates);
}

#[test]
fn autoscalers_come_to_the_same_end() {
    const WHO: &[&str] = with![
        "horizontal-pod-autoscaler",
        "deployment-controller",
        "replicaset-controller",
    ];
    sift_of(WHO, &of_autoscaler);
}

#[test]
fn quotas_come_to_the_same_end() {
    const WHO: &[&str] = with![
        "deployment-controller",
        "replicaset-controller",
        "resourcequota-controller",
    ];
    sift_of(WHO, &of_quota);
}

#[test]
fn ways_in_come_to_the_same_end() {
    const WHO: &[&str] = with![
        "crd-naming-controller",
        "gateway-api-controller",
        "gateway-class-controller",
        "gateway-controller",
        "http-route-controller",
        "ingress-address-controller",
        "built-in-classes-controller",
    ];
    sift_of(WHO, &of_edge);
}
