//! Addresses of Services: chosen, asked for, taken, given back.

use kontiki_apiserver::PatchType::Merge;
use kontiki_apiserver::testing::{self, Memory, collection, create, object};
use kontiki_apiserver::{ApiServer, Options};
use kontiki_base::status::Reason;
use kontiki_scheme::kind::Subresource;
use kontiki_state::{Key, Op, Precondition, Proposal};
use serde_json::{Value, json};

use super::{delete, get, patch, post, put};

fn service(name: &str, spec: Value) -> Value {
    let mut service = json!({"metadata": {"name": name},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
    for (field, value) in spec.as_object().unwrap() {
        service["spec"][field] = value.clone();
    }
    service
}

#[tokio::test]
async fn a_cluster_ip_is_chosen_kept_and_unique() {
    let server = testing::server().await;
    let made = create(&server, "services", "default", service("a", json!({}))).await;
    let ip = made["spec"]["clusterIP"].as_str().unwrap();
    assert!(ip.starts_with("10.96."), "{ip}");
    assert_eq!(made["spec"]["clusterIPs"], json!([ip]));
    let again = put(
        &server,
        &object("services", "default", "a"),
        service("a", json!({})),
    )
    .await
    .unwrap();
    assert_eq!(
        again["spec"]["clusterIP"], ip,
        "an update that leaves it out keeps it"
    );
    let asked = service("b", json!({"clusterIP": ip}));
    let status = post(&server, &collection("services", "default"), asked.clone())
        .await
        .unwrap_err();
    assert_eq!(status.reason, Reason::Invalid);
    assert!(
        status.message.contains("provided IP is already allocated"),
        "{}",
        status.message
    );
    delete(&server, &object("services", "default", "a"))
        .await
        .unwrap();
    post(&server, &collection("services", "default"), asked)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_last_status_whose_addresses_are_gone_already_is_a_conflict() {
    let memory = Memory::default();
    let server = testing::server_over(memory.clone()).await;
    let web = object("services", "default", "web");
    let mut made = service("web", json!({}));
    made["metadata"]["finalizers"] = json!(["example.com/balancer"]);
    let made = create(&server, "services", "default", made).await;
    delete(&server, &web).await.unwrap();
    let mut going = get(&server, &web).await.unwrap();
    going["metadata"]["finalizers"] = json!([]);
    let ip = made["spec"]["clusterIP"].as_str().unwrap();
    memory.overtake_next(Proposal::batch(vec![Op::Delete {
        key: Key::new("clusterips.internal", "", ip),
        pre: Precondition::NONE,
    }]));
    let status = web.clone().with(Subresource::Status);
    let lost = put(&server, &status, going).await.unwrap_err();
    assert_eq!(lost.reason, Reason::Conflict);
    let there = get(&server, &web).await.unwrap();
    assert_eq!(there["spec"]["clusterIP"], ip);
}

#[tokio::test]
async fn headless_and_external_services_have_no_address() {
    let server = testing::server().await;
    let headless = service("a", json!({"clusterIP": "None"}));
    let headless = create(&server, "services", "default", headless).await;
    assert_eq!(headless["spec"]["clusterIPs"], json!(["None"]));
    let external = service(
        "b",
        json!({"type": "ExternalName", "externalName": "example.com"}),
    );
    let external = create(&server, "services", "default", external).await;
    assert!(external["spec"].get("clusterIP").is_none(), "{external}");
    assert_eq!(server.store().snapshot().count("clusterips.internal"), 0);
}

#[tokio::test]
async fn node_ports_follow_the_type() {
    let server = testing::server().await;
    let ports = json!([{"name": "a", "port": 80}, {"name": "b", "port": 53, "protocol": "UDP"},
        {"name": "c", "port": 53}]);
    let made = service("a", json!({"type": "NodePort", "ports": ports}));
    let made = create(&server, "services", "default", made).await;
    let port = |at: usize| made["spec"]["ports"][at]["nodePort"].as_u64().unwrap();
    assert!((30000..=32767).contains(&port(0)));
    assert_ne!(port(0), port(1));
    assert_eq!(port(1), port(2), "UDP and TCP of one port share");
    assert_eq!(server.store().snapshot().count("nodeports.internal"), 2);
    let taken = service(
        "b",
        json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": port(0)}]}),
    );
    let status = post(&server, &collection("services", "default"), taken)
        .await
        .unwrap_err();
    assert!(
        status
            .message
            .contains("spec.ports[0].nodePort: Invalid value"),
        "{}",
        status.message
    );
    assert!(
        status
            .message
            .contains("provided port is already allocated")
    );
    let a = object("services", "default", "a");
    let plain = patch(&server, &a, Merge, json!({"spec": {"type": "ClusterIP"}}))
        .await
        .unwrap();
    assert!(plain["spec"]["ports"][0].get("nodePort").is_none());
    assert_eq!(server.store().snapshot().count("nodeports.internal"), 0);
    assert_eq!(server.store().snapshot().count("clusterips.internal"), 1);
}

#[tokio::test]
async fn addresses_that_do_not_fit_are_refused() {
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
        let status = post(&server, &target, service("a", spec))
            .await
            .unwrap_err();
        assert_eq!(status.reason, Reason::Invalid);
        assert!(status.message.contains(message), "{}", status.message);
    }
}

#[tokio::test]
async fn services_have_both_families_where_they_ask_and_the_cluster_has_them() {
    let target = collection("services", "default");
    let wants = |name: &str, policy: &str| service(name, json!({"ipFamilyPolicy": policy}));
    let server = testing::server().await;
    let made = wants("a", "PreferDualStack");
    let made = create(&server, "services", "default", made).await;
    assert_eq!(made["spec"]["ipFamilies"], json!(["IPv4"]));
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
        (
            json!({"ipFamilies": ["ipv4"]}),
            "spec.ipFamilies[0]: Unsupported value: \"ipv4\"",
        ),
    ] {
        let refused = post(&server, &target, service("b", spec)).await;
        let message_of = refused.unwrap_err().message;
        assert!(message_of.contains(message), "{message_of}");
    }

    let options = Options {
        service_ranges: kontiki_registry::ServiceRanges {
            ipv6: Some("fd00:1::/112".parse().unwrap()),
            ..Default::default()
        },
        ..Options::default()
    };
    let server = testing::server_with_options(Memory::default(), options).await;
    let made = wants("a", "PreferDualStack");
    let made = create(&server, "services", "default", made).await;
    assert_eq!(made["spec"]["ipFamilies"], json!(["IPv4", "IPv6"]));
    let ip = |made: &Value, at: usize| made["spec"]["clusterIPs"][at].as_str().unwrap().to_owned();
    assert!(ip(&made, 0).starts_with("10.96.") && ip(&made, 1).starts_with("fd00:1::"));
    assert_eq!(made["spec"]["clusterIP"], ip(&made, 0).as_str());
    let claims = |n| assert_eq!(server.store().snapshot().count("clusterips.internal"), n);
    claims(2);
    // One is given back, and comes again.
    let a = object("services", "default", "a");
    let single = json!({"spec": {"ipFamilyPolicy": "SingleStack"}});
    let single = patch(&server, &a, Merge, single).await.unwrap();
    assert_eq!(single["spec"]["clusterIPs"], json!([ip(&made, 0)]));
    claims(1);
    let both = json!({"spec": {"ipFamilyPolicy": "RequireDualStack"}});
    let both = patch(&server, &a, Merge, both).await.unwrap();
    assert_eq!(ip(&both, 0), ip(&made, 0));
    claims(2);
    let only = service("b", json!({"ipFamilies": ["IPv6"]}));
    let only = create(&server, "services", "default", only).await;
    assert!(ip(&only, 0).starts_with("fd00:1::"));
    for taken in [ip(&only, 0), ip(&only, 0).to_uppercase()] {
        let asked = service("c", json!({"clusterIP": taken}));
        let refused = post(&server, &target, asked).await.unwrap_err().message;
        let why = "provided IP is already allocated";
        assert!(refused.contains(why), "{refused}");
    }
}

const CIDRS: &str = "servicecidrs.networking.k8s.io";

/// Lets Services have addresses of a ServiceCIDR, as its controller would.
async fn make_ready(server: &ApiServer, name: &str) {
    let ready = json!({"type": "Ready", "status": "True", "reason": "", "message": "",
        "lastTransitionTime": "2027-01-01T00:00:00Z"});
    let status = object(CIDRS, "", name).with(Subresource::Status);
    let ready = json!({"status": {"conditions": [ready]}});
    patch(server, &status, Merge, ready).await.unwrap();
}

#[tokio::test]
async fn a_service_cidr_that_is_ready_has_addresses_too() {
    let server = testing::server().await;
    let asked = service("a", json!({"clusterIP": "10.200.0.9"}));
    let target = collection("services", "default");
    assert!(post(&server, &target, asked.clone()).await.is_err());
    let more = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.200.0.0/24"]}});
    create(&server, CIDRS, "", more).await;
    assert!(post(&server, &target, asked.clone()).await.is_err());
    make_ready(&server, "more").await;
    post(&server, &target, asked).await.unwrap();

    // Nodes serve no family that the cluster's settings lack.
    let other = json!({"metadata": {"name": "other"}, "spec": {"cidrs": ["fd00::/112"]}});
    create(&server, CIDRS, "", other).await;
    make_ready(&server, "other").await;
    let both = service("b", json!({"ipFamilyPolicy": "PreferDualStack"}));
    let made = create(&server, "services", "default", both).await;
    assert_eq!(made["spec"]["ipFamilies"], json!(["IPv4"]));
}

#[tokio::test]
async fn an_address_that_somebody_keeps_is_given_to_no_service() {
    let server = testing::server().await;
    let target = collection("services", "default");
    for (ip, manager, is_kept) in [
        ("10.96.1.1", "somebody.example.com", true),
        ("10.96.1.2", "ipallocator.k8s.io", false),
    ] {
        let address = json!({
            "metadata": {"name": ip, "labels": {"ipaddress.kubernetes.io/managed-by": manager}},
            "spec": {"parentRef": {"resource": "services", "namespace": "default", "name": "a"}},
        });
        create(&server, "ipaddresses.networking.k8s.io", "", address).await;
        let asked = post(&server, &target, service("a", json!({"clusterIP": ip})));
        assert_eq!(asked.await.is_err(), is_kept, "{manager}");
    }
}
