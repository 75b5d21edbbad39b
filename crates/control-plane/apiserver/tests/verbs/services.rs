//! Tests of the allocation and release of ClusterIPs and NodePorts.

use kontiki_apiserver::testing::{self, MemoryStore, collection, create, object};
use kontiki_apiserver::{ApiServer, Options};
use kontiki_base::resources::{CLUSTER_IP_CLAIMS, NODE_PORT_CLAIMS};
use kontiki_base::status::Reason;
use kontiki_scheme::kind::Subresource;
use kontiki_state::{Key, Op, Precondition, Proposal};
use serde_json::{Value, json};

use super::{assert_contains, create_error, delete, get, merge, post, put, remove};

fn service(name: &str, spec: Value) -> Value {
    let mut service = json!({"metadata": {"name": name},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
    for (field, value) in spec.as_object().unwrap() {
        service["spec"][field] = value.clone();
    }
    service
}

#[tokio::test]
async fn cluster_ip_is_allocated_stable_and_unique() {
    let server = testing::server().await;
    let created = create(&server, "services", "default", service("a", json!({}))).await;
    let ip = created["spec"]["clusterIP"].as_str().unwrap();
    assert!(ip.starts_with("10.96."), "{ip}");
    assert_eq!(created["spec"]["clusterIPs"], json!([ip]));
    let again =
        put(&server, &object("services", "default", "a"), service("a", json!({}))).await.unwrap();
    assert_eq!(again["spec"]["clusterIP"], ip, "an update that omits the address keeps it");
    let requested = service("b", json!({"clusterIP": ip}));
    let status = create_error(&server, "services", "default", requested.clone()).await;
    assert_eq!(status.reason, Reason::Invalid);
    assert_contains(&status, "provided IP is already allocated");
    remove(&server, "services", "default", "a").await;
    post(&server, &collection("services", "default"), requested).await.unwrap();
}

#[tokio::test]
async fn final_status_update_conflicts_if_claim_was_removed() {
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    let web = object("services", "default", "web");
    let mut created = service("web", json!({}));
    created["metadata"]["finalizers"] = json!(["example.com/balancer"]);
    let created = create(&server, "services", "default", created).await;
    delete(&server, &web).await.unwrap();
    let mut terminating = get(&server, &web).await.unwrap();
    terminating["metadata"]["finalizers"] = json!([]);
    let ip = created["spec"]["clusterIP"].as_str().unwrap();
    memory.overtake_next(Proposal::batch(vec![Op::Delete {
        key: Key::new(CLUSTER_IP_CLAIMS, "", ip),
        pre: Precondition::NONE,
    }]));
    let status = web.clone().with(Subresource::Status);
    let error = put(&server, &status, terminating).await.unwrap_err();
    assert_eq!(error.reason, Reason::Conflict);
    let stored = get(&server, &web).await.unwrap();
    assert_eq!(stored["spec"]["clusterIP"], ip);
}

#[tokio::test]
async fn headless_and_external_services_have_no_address() {
    let server = testing::server().await;
    let headless = service("a", json!({"clusterIP": "None"}));
    let headless = create(&server, "services", "default", headless).await;
    assert_eq!(headless["spec"]["clusterIPs"], json!(["None"]));
    let external = service("b", json!({"type": "ExternalName", "externalName": "example.com"}));
    let external = create(&server, "services", "default", external).await;
    assert!(external["spec"].get("clusterIP").is_none(), "{external}");
    assert_eq!(server.store().snapshot().count(CLUSTER_IP_CLAIMS), 0);
}

#[tokio::test]
async fn node_ports_follow_the_type() {
    let server = testing::server().await;
    let ports = json!([{"name": "a", "port": 80}, {"name": "b", "port": 53, "protocol": "UDP"},
        {"name": "c", "port": 53}]);
    let created = service("a", json!({"type": "NodePort", "ports": ports}));
    let created = create(&server, "services", "default", created).await;
    let port = |idx: usize| created["spec"]["ports"][idx]["nodePort"].as_u64().unwrap();
    assert!((30000..=32767).contains(&port(0)));
    assert_ne!(port(0), port(1));
    assert_eq!(port(1), port(2), "UDP and TCP share a node port");
    assert_eq!(server.store().snapshot().count(NODE_PORT_CLAIMS), 2);
    let taken = service(
        "b",
        json!({"type": "NodePort", "ports": [
            {"name": "a", "port": 80}, {"name": "b", "port": 81, "nodePort": port(0)},
        ]}),
    );
    let status = create_error(&server, "services", "default", taken).await;
    assert_contains(&status, "spec.ports[1].nodePort: Invalid value");
    assert_contains(&status, "provided port is already allocated");
    let a = object("services", "default", "a");
    let plain = merge(&server, &a, json!({"spec": {"type": "ClusterIP"}})).await;
    assert!(plain["spec"]["ports"][0].get("nodePort").is_none());
    assert_eq!(server.store().snapshot().count(NODE_PORT_CLAIMS), 0);
    assert_eq!(server.store().snapshot().count(CLUSTER_IP_CLAIMS), 1);
}

#[tokio::test]
async fn rejects_invalid_and_out_of_range_addresses() {
    let server = testing::server().await;
    let cases = [
        (
            json!({"clusterIPs": ["10.96.0.9"]}),
            "spec.clusterIPs: Invalid value: [\"10.96.0.9\"]: must be empty when `clusterIP` is not specified",
        ),
        (
            json!({"clusterIP": "192.168.0.1"}),
            "is not in the valid range. The range of valid IPs is 10.96.0.0/16",
        ),
        (
            json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 99}]}),
            "provided port is not in the valid range. The range of valid ports is 30000-32767",
        ),
    ];
    for (spec, message) in cases {
        let target = collection("services", "default");
        let status = post(&server, &target, service("a", spec)).await.unwrap_err();
        assert_eq!(status.reason, Reason::Invalid);
        assert_contains(&status, message);
    }
}

#[tokio::test]
async fn dual_stack_follows_policy_and_cluster_ranges() {
    let target = collection("services", "default");
    let wants = |name: &str, policy: &str| service(name, json!({"ipFamilyPolicy": policy}));
    let server = testing::server().await;
    let created = wants("a", "PreferDualStack");
    let created = create(&server, "services", "default", created).await;
    assert_eq!(created["spec"]["ipFamilies"], json!(["IPv4"]));
    for (spec, message) in [
        (
            json!({"ipFamilyPolicy": "RequireDualStack"}),
            "spec.ipFamilyPolicy: Invalid value: \"RequireDualStack\": this cluster is not configured for \
             dual-stack services",
        ),
        (
            json!({"ipFamilies": ["IPv6"]}),
            "spec.ipFamilies[0]: Invalid value: \"IPv6\": not configured on this cluster",
        ),
        (json!({"ipFamilies": ["ipv4"]}), "spec.ipFamilies[0]: Unsupported value: \"ipv4\""),
    ] {
        let error = post(&server, &target, service("b", spec)).await;
        let message_of = error.unwrap_err().message;
        assert!(message_of.contains(message), "{message_of}");
    }

    let options = Options {
        service_ranges: kontiki_registry::ServiceRanges {
            network: "10.96.0.0/16,fd00:1::/112".parse().unwrap(),
            ..Default::default()
        },
        ..Options::default()
    };
    let server = testing::server_with_options(MemoryStore::default(), options).await;
    let created = wants("a", "PreferDualStack");
    let created = create(&server, "services", "default", created).await;
    assert_eq!(created["spec"]["ipFamilies"], json!(["IPv4", "IPv6"]));
    let ip = |created: &Value, idx: usize| {
        created["spec"]["clusterIPs"][idx].as_str().unwrap().to_owned()
    };
    assert!(ip(&created, 0).starts_with("10.96.") && ip(&created, 1).starts_with("fd00:1::"));
    assert_eq!(created["spec"]["clusterIP"], ip(&created, 0).as_str());
    let claims = |n| assert_eq!(server.store().snapshot().count(CLUSTER_IP_CLAIMS), n);
    claims(2);
    // The second address is released, and allocated again.
    let a = object("services", "default", "a");
    let single = json!({"spec": {"ipFamilyPolicy": "SingleStack"}});
    let single = merge(&server, &a, single).await;
    assert_eq!(single["spec"]["clusterIPs"], json!([ip(&created, 0)]));
    claims(1);
    let both = json!({"spec": {"ipFamilyPolicy": "RequireDualStack"}});
    let both = merge(&server, &a, both).await;
    assert_eq!(ip(&both, 0), ip(&created, 0));
    claims(2);
    let only = service("b", json!({"ipFamilies": ["IPv6"]}));
    let only = create(&server, "services", "default", only).await;
    assert!(ip(&only, 0).starts_with("fd00:1::"));
    for taken in [ip(&only, 0), ip(&only, 0).to_uppercase()] {
        let requested = service("c", json!({"clusterIP": taken}));
        let error = post(&server, &target, requested).await.unwrap_err().message;
        let detail = "provided IP is already allocated";
        assert!(error.contains(detail), "{error}");
    }
}

const CIDRS: &str = "servicecidrs.networking.k8s.io";

/// Marks a ServiceCIDR as ready, as its controller would.
async fn make_ready(server: &ApiServer, name: &str) {
    let ready = json!({"type": "Ready", "status": "True", "reason": "", "message": "",
        "lastTransitionTime": "2027-01-01T00:00:00Z"});
    let status = object(CIDRS, "", name).with(Subresource::Status);
    let ready = json!({"status": {"conditions": [ready]}});
    merge(server, &status, ready).await;
}

#[tokio::test]
async fn ready_service_cidr_adds_addresses() {
    let server = testing::server().await;
    let requested = service("a", json!({"clusterIP": "10.200.0.9"}));
    let target = collection("services", "default");
    assert!(post(&server, &target, requested.clone()).await.is_err());
    let more = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.200.0.0/24"]}});
    create(&server, CIDRS, "", more).await;
    assert!(post(&server, &target, requested.clone()).await.is_err());
    make_ready(&server, "more").await;
    post(&server, &target, requested).await.unwrap();

    // A ServiceCIDR cannot add an IP family that the cluster is not configured for.
    let other = json!({"metadata": {"name": "other"}, "spec": {"cidrs": ["fd00::/112"]}});
    create(&server, CIDRS, "", other).await;
    make_ready(&server, "other").await;
    let both = service("b", json!({"ipFamilyPolicy": "PreferDualStack"}));
    let created = create(&server, "services", "default", both).await;
    assert_eq!(created["spec"]["ipFamilies"], json!(["IPv4"]));
}

#[tokio::test]
async fn ip_address_object_reserves_address() {
    let server = testing::server().await;
    let target = collection("services", "default");
    for (ip, manager, is_reserved) in
        [("10.96.1.1", "somebody.example.com", true), ("10.96.1.2", "ipallocator.k8s.io", false)]
    {
        let address = json!({
            "metadata": {"name": ip, "labels": {"ipaddress.kubernetes.io/managed-by": manager}},
            "spec": {"parentRef": {"resource": "services", "namespace": "default", "name": "a"}},
        });
        create(&server, "ipaddresses.networking.k8s.io", "", address).await;
        let requested = post(&server, &target, service("a", json!({"clusterIP": ip})));
        assert_eq!(requested.await.is_err(), is_reserved, "{manager}");
    }
}

#[tokio::test]
async fn requested_node_ports_must_be_possible_and_free() {
    let server = testing::server().await;
    let with_port =
        |port: i64| json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]});
    for port in [70_000, -1] {
        let status =
            create_error(&server, "services", "default", service("a", with_port(port))).await;
        assert_contains(
            &status,
            &format!("nodePort: Invalid value: {port}: provided port is not in the valid range"),
        );
    }
    let named_only = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false,
        "ports": [{"port": 80, "nodePort": 30_001}]});
    create(&server, "services", "default", service("a", named_only)).await;
    let target = object("services", "default", "a");
    for allocates in [true, false] {
        let patch = json!({"spec": {"allocateLoadBalancerNodePorts": allocates}});
        assert_eq!(merge(&server, &target, patch).await["spec"]["ports"][0]["nodePort"], 30_001);
    }
    let health_check = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30_001});
    for spec in [with_port(30_001), health_check] {
        let status = create_error(&server, "services", "default", service("b", spec)).await;
        assert_contains(&status, "30001: provided port is already allocated");
    }
}
