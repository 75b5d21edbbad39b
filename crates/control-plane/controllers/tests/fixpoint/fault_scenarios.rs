//! The fault injection of `faults` for the remaining controllers. Each scenario only runs the
//! controllers that it involves.
//!
//! `rbac-bootstrap` has no scenario, because it only writes at startup.

use std::sync::Arc;

use kontiki_apimachinery::time::rfc3339;
use kontiki_routes::{NODE_CONDITION, NODE_LABEL, gateway};
use kontiki_scheme::custom::CRD_RESOURCE;
use serde_json::{Value, json};

use crate::certificates::{self, FakeSigner};
use crate::faults::assert_controllers_converge;
use crate::world::{World, deployment, template};

const ALWAYS: [&str; 3] =
    ["system-namespaces-controller", "namespace-controller", "garbage-collector-controller"];

/// The given controllers, plus those that every scenario needs.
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

/// The endpoints of two Services change. One selects pods, and the other has manually written
/// Endpoints.
fn services_scenario(world: &mut World) {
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
    world.edit_and_settle("pods", "default", "b", |pod| {
        pod["metadata"]["labels"]["app"] = json!("db");
    });
    world.edit("endpoints", "default", "other", |it| {
        it["subsets"] = subset("192.0.2.8");
    });
    world.delete_and_settle(SERVICES, "default", "web");
}

/// A ReplicationController adopts a pod and is scaled down and up.
fn replication_controller_scenario(world: &mut World) {
    const KIND: &str = "replicationcontrollers";
    pod(world, "found", "rc");
    let spec = json!({"replicas": 3, "selector": {"app": "rc"}, "template": template("rc", "v1")});
    world.create_and_settle(KIND, named("rc", spec));
    world.scale_and_settle(KIND, "rc", 1);
    world.scale_and_settle(KIND, "rc", 2);
}

/// The Jobs of a CronJob finish and are cleaned up.
fn cron_job_scenario(world: &mut World) {
    let mut template = template("sum", "v1");
    template["spec"]["restartPolicy"] = json!("Never");
    let job = json!({"template": template, "ttlSecondsAfterFinished": 90,
        "selector": {"matchLabels": {"app": "sum"}}, "manualSelector": true});
    let spec = json!({"schedule": "* * * * *", "jobTemplate": {"spec": job},
        "concurrencyPolicy": "Forbid", "successfulJobsHistoryLimit": 1});
    world.create_and_settle("cronjobs.batch", named("sum", spec));
    for _ in 0..4 {
        world.advance(MINUTE_MS + 100);
        world.end_pods("Succeeded");
        world.settle();
    }
}

/// A node stops sending heartbeats, its pods are evicted, and it is deleted.
fn lost_node_scenario(world: &mut World) {
    world.add_node("n2");
    world.create_and_settle("deployments.apps", deployment("web", 2, "v1"));
    let names: Vec<String> = (world.list("pods", "default").iter())
        .map(|pod| pod["metadata"]["name"].as_str().unwrap().to_owned())
        .collect();
    world.edit("pods", "default", &names[0], |pod| {
        pod["spec"]["nodeName"] = json!("n2");
    });
    world.heartbeats.insert("n2".into(), world.now_ms);
    world.settle();
    for _ in 0..8 {
        world.advance(MINUTE_MS);
    }
    world.delete("nodes", "", "n2");
    for _ in 0..3 {
        world.advance(MINUTE_MS);
    }
}

/// A namespace's default objects are recreated and then deleted with it. Tokens are cleaned up.
fn accounts_scenario(world: &mut World) {
    world.settings.root_ca_pem = "the authority".into();
    world.restart_manager();
    world.create_and_settle("namespaces", json!({"metadata": {"name": "team"}}));
    let secret = |name: &str, namespace: &str, kind: &str| json!({"metadata": {"name": name, "namespace": namespace}, "type": kind});
    let mut token = secret("robot", "team", "kubernetes.io/service-account-token");
    token["metadata"]["annotations"] = json!({"kubernetes.io/service-account.name": "robot"});
    let robot = json!({"metadata": {"name": "robot", "namespace": "team"}});
    world.create("serviceaccounts", robot);
    world.create("secrets", token);
    let mut token = secret("join", "kube-system", "bootstrap.kubernetes.io/token");
    token["stringData"] = json!({"expiration": rfc3339(world.now_ms + MINUTE_MS)});
    world.create_and_settle("secrets", token);
    for (resource, name) in [
        ("serviceaccounts", "default"),
        ("serviceaccounts", "robot"),
        ("configmaps", "kube-root-ca.crt"),
    ] {
        world.delete(resource, "team", name);
    }
    world.settle();
    world.advance(2 * MINUTE_MS);
    assert!(world.get("secrets", "kube-system", "join").is_none());
    assert!(world.get("secrets", "team", "robot").is_none());
    world.delete_and_settle("namespaces", "", "team");
    world.advance(5_000);
}

/// Built-in objects are restored after they are changed or deleted.
fn defaults_scenario(world: &mut World) {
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
        world.delete(resource, "", name);
    }
    world.delete_and_settle(SERVICES, "kube-system", "kube-dns");
    const CIDRS: &str = "servicecidrs.networking.k8s.io";
    let more = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.200.0.0/24"]}});
    world.create(CIDRS, more);
    let spec = json!({"clusterIP": "10.200.0.7", "ports": [{"port": 80}]});
    world.create_and_settle(SERVICES, named("far", spec));
    for name in ["more", "kubernetes"] {
        world.delete(CIDRS, "", name);
    }
    world.settle();
    assert!(world.get(CIDRS, "", "more").is_some(), "it is in use");
    world.delete_and_settle(SERVICES, "default", "far");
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
    world.create_and_settle(ROLES, role("part"));
    world.edit_and_settle(ROLES, "", "part", |role| {
        role["rules"][0]["verbs"] = json!(["get", "list"]);
    });
}

/// A CRD is created, used, and deleted with its objects.
fn crd_scenario(world: &mut World) {
    const WIDGETS: &str = "widgets.shop.example.com";
    world.create(CRD_RESOURCE, crate::custom_resources::definition("widgets", "Widget"));
    world.settle();
    world.step();
    world.create_and_settle(WIDGETS, crate::custom_resources::widget("one", "default"));
    world.delete_and_settle(CRD_RESOURCE, "", WIDGETS);
}

/// One request is signed and another is denied. Both are cleaned up.
fn certificates_scenario(world: &mut World) {
    world.settings.signer = Some(Arc::new(FakeSigner));
    world.restart_manager();
    let signer = "kubernetes.io/kube-apiserver-client-kubelet";
    certificates::create_request(world, "n1", signer, "client auth");
    certificates::decide(world, "n1", "Approved");
    certificates::create_request(world, "other", "example.com/x", "client auth");
    certificates::decide(world, "other", "Denied");
    world.advance(61 * MINUTE_MS);
}

/// The usage of a quota is recounted periodically.
fn quota_scenario(world: &mut World) {
    const QUOTAS: &str = "resourcequotas";
    let hard = json!({"pods": "5", "count/replicasets.apps": "4"});
    world.create(QUOTAS, named("all", json!({"hard": hard})));
    for replicas in [3, 1] {
        match replicas {
            3 => world.create("deployments.apps", deployment("web", 3, "v1")),
            _ => world.scale("deployments.apps", "web", replicas),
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

/// An Ingress, a Gateway and an HTTPRoute get their status, and then the node stops serving them.
fn ingress_scenario(world: &mut World) {
    world.edit_and_settle("nodes", "", "n1", |node| {
        node["status"]["addresses"] = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
        let conditions = node["status"]["conditions"].as_array_mut().unwrap();
        conditions.push(json!({"type": NODE_CONDITION, "status": "True"}));
    });
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let spec = json!({"ingressClassName": "kontiki", "defaultBackend": backend});
    world.create("ingresses.networking.k8s.io", named("web", spec));
    let listener = json!({"name": "http", "port": 80, "protocol": "HTTP"});
    let spec = json!({"gatewayClassName": "kontiki", "listeners": [listener]});
    world.create(gateway::GATEWAYS, named("gate", spec));
    let rule = json!({"backendRefs": [{"name": "web", "port": 80}]});
    let spec = json!({"parentRefs": [{"name": "gate"}], "rules": [rule]});
    world.create_and_settle(gateway::HTTP_ROUTES, named("web", spec));
    // The Ingress gets its status only now.
    world.now_ms += MINUTE_MS;
    world.create_and_settle(SERVICES, named("web", json!({"ports": [{"port": 80}]})));
    world.edit_and_settle("nodes", "", "n1", |node| {
        node["metadata"]["labels"][NODE_LABEL] = json!("false");
    });
}

/// An autoscaler follows an external metric up and down.
fn autoscaler_scenario(world: &mut World) {
    let metric_value = std::rc::Rc::new(std::cell::Cell::new(30));
    let shared = metric_value.clone();
    world.api =
        Some(Box::new(move |_| Ok(json!({"items": [{"value": shared.get().to_string()}]}))));
    world.create_and_settle("deployments.apps", deployment("web", 1, "v1"));
    let target = json!({"type": "AverageValue", "averageValue": "10"});
    let metric = json!({"type": "External",
        "external": {"metric": {"name": "queue"}, "target": target}});
    let spec = json!({"minReplicas": 1, "maxReplicas": 5, "metrics": [metric],
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}});
    world.create_and_settle("horizontalpodautoscalers.autoscaling", named("web", spec));
    metric_value.set(10);
    for _ in 0..3 {
        world.advance(4 * MINUTE_MS);
    }
}

#[test]
fn services_converge() {
    const CONTROLLERS: &[&str] = with![
        "endpoint-slice-controller",
        "endpoint-slice-mirroring-controller",
        "endpoint-controller",
        "service-lb-controller",
        "node-ipam-controller",
    ];
    assert_controllers_converge(CONTROLLERS, &services_scenario);
}

#[test]
fn replication_controllers_converge() {
    const CONTROLLERS: &[&str] = with!["replication-controller"];
    assert_controllers_converge(CONTROLLERS, &replication_controller_scenario);
}

#[test]
fn cron_jobs_converge() {
    const CONTROLLERS: &[&str] =
        with!["cronjob-controller", "job-controller", "ttl-after-finished-controller",];
    assert_controllers_converge(CONTROLLERS, &cron_job_scenario);
}

#[test]
fn lost_nodes_converge() {
    const CONTROLLERS: &[&str] = with![
        "deployment-controller",
        "replicaset-controller",
        "node-controller",
        "node-ipam-controller",
        "taint-eviction-controller",
        "pod-garbage-collector",
    ];
    assert_controllers_converge(CONTROLLERS, &lost_node_scenario);
}

#[test]
fn accounts_and_tokens_converge() {
    const CONTROLLERS: &[&str] = with![
        "serviceaccount-controller",
        "tokens-controller",
        "token-cleaner-controller",
        "root-ca-certificate-publisher-controller",
    ];
    assert_controllers_converge(CONTROLLERS, &accounts_scenario);
}

#[test]
fn defaults_converge() {
    const CONTROLLERS: &[&str] = with![
        "flow-control-controller",
        "built-in-classes-controller",
        "cluster-dns-controller",
        "kubernetes-service-controller",
        "service-cidr-controller",
        "clusterrole-aggregation-controller",
    ];
    assert_controllers_converge(CONTROLLERS, &defaults_scenario);
}

#[test]
fn definitions_converge() {
    const CONTROLLERS: &[&str] =
        with!["crd-naming-controller", "crd-finalizing-controller", "autoregister-controller",];
    assert_controllers_converge(CONTROLLERS, &crd_scenario);
}

#[test]
fn certificates_converge() {
    const CONTROLLERS: &[&str] = with!["certificate-controller"];
    assert_controllers_converge(CONTROLLERS, &certificates_scenario);
}

#[test]
fn autoscalers_converge() {
    const CONTROLLERS: &[&str] =
        with!["horizontal-pod-autoscaler", "deployment-controller", "replicaset-controller",];
    assert_controllers_converge(CONTROLLERS, &autoscaler_scenario);
}

#[test]
fn quotas_converge() {
    const CONTROLLERS: &[&str] =
        with!["deployment-controller", "replicaset-controller", "resourcequota-controller",];
    assert_controllers_converge(CONTROLLERS, &quota_scenario);
}

#[test]
fn ingress_and_gateway_controllers_converge() {
    const CONTROLLERS: &[&str] = with![
        "crd-naming-controller",
        "gateway-api-controller",
        "gateway-class-controller",
        "gateway-controller",
        "gateway-route-controller",
        "backend-tls-policy-controller",
        "ingress-address-controller",
        "built-in-classes-controller",
    ];
    assert_controllers_converge(CONTROLLERS, &ingress_scenario);
}
