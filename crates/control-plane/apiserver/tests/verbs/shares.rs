//! Tests that one namespace cannot use up what all namespaces share: Service addresses, ports, and
//! the store snapshots that paginated lists keep.

use kontiki_apiserver::Options;
use kontiki_apiserver::testing::{self, MemoryStore, jane};
use kontiki_registry::ServiceRanges;

use super::*;

/// A server with the namespaces `red` and `blue`.
async fn server_with(service_ranges: ServiceRanges) -> ApiServer {
    let options =
        Options { service_ranges, allow_service_external_ips: true, ..Options::default() };
    let server = testing::server_with_options(MemoryStore::default(), options).await;
    for name in ["red", "blue"] {
        create_empty(&server, "namespaces", "", name).await;
    }
    server
}

fn service(name: &str, spec: &Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

/// Creates the Services `s0`, `s1`, ... until one is refused. Returns their number and the refusal.
async fn fill(server: &ApiServer, namespace: &str, spec: &Value) -> (usize, Status) {
    let target = collection("services", namespace);
    for idx in 0..100 {
        if let Err(refusal) = post(server, &target, service(&format!("s{idx}"), spec)).await {
            return (idx, refusal);
        }
    }
    panic!("no Service was refused");
}

#[tokio::test]
async fn namespace_leaves_cluster_ips_and_node_ports_to_another() {
    let few_ips = ServiceRanges { network: "10.96.0.0/26".parse().unwrap(), ..Default::default() };
    let few_ports = ServiceRanges { node_ports: 30000..=30061, ..Default::default() };
    let spec = json!({"type": "NodePort", "ports": [{"port": 80}]});
    for (ranges, cause) in [(few_ips, "IPv4 cluster IPs"), (few_ports, "NodePorts")] {
        let server = server_with(ranges).await;
        let (n_created, refusal) = fill(&server, "red", &spec).await;
        assert_eq!((n_created, refusal.reason), (54, Reason::Forbidden));
        assert_contains(&refusal, &format!("red would have more than its share of the {cause}"));
        // The remaining addresses or ports are so few that the second namespace may use all of
        // them.
        let (n_created, refusal) = fill(&server, "blue", &spec).await;
        assert_eq!(n_created, 8);
        assert_contains(&refusal, "range is full");
    }
}

#[tokio::test]
async fn administrator_restores_services_beyond_the_share_and_they_can_be_updated() {
    let server =
        server_with(ServiceRanges { node_ports: 30000..=30031, ..Default::default() }).await;
    let group = "rbac.authorization.k8s.io";
    let rules = json!([{"apiGroups": [""], "resources": ["services"], "verbs": ["create"]}]);
    let role = json!({"metadata": {"name": "services"}, "rules": rules});
    let binding = json!({"metadata": {"name": "services"},
        "roleRef": {"apiGroup": group, "kind": "Role", "name": "services"},
        "subjects": [{"apiGroup": group, "kind": "User", "name": "jane"}]});
    create(&server, &format!("roles.{group}"), "red", role).await;
    create(&server, &format!("rolebindings.{group}"), "red", binding).await;

    let port =
        |number: u16| json!({"name": format!("p{number}"), "port": number, "nodePort": number});
    let spec = json!({"type": "NodePort", "ports": Vec::from_iter((30000..=30030).map(port))});
    let services = collection("services", "red");
    let restored = service("all", &spec);
    let refusal = create_as(&server, &jane(), &services, restored.clone()).await.unwrap_err();
    assert_contains(&refusal, "share of the NodePorts");
    create(&server, "services", "red", restored).await;

    // The last port gets a new NodePort. This is allowed, because the update releases as many
    // NodePorts as it takes.
    let mut ports = Vec::from_iter((30000..30030).map(port));
    ports.push(json!({"name": "new", "port": 80}));
    let all = object("services", "red", "all");
    let updated = merge(&server, &all, json!({"spec": {"ports": ports}})).await;
    assert_eq!(updated["spec"]["ports"][30]["nodePort"], 30031);
}

#[tokio::test]
async fn large_services_of_one_namespace_leave_room_on_the_nodes_for_another() {
    let server = server_with(ServiceRanges::default()).await;
    let port = |number: u16| json!({"name": format!("p{number}"), "port": number});
    let addresses = Vec::from_iter((1..250).map(|host| format!("192.0.2.{host}")));
    let spec = json!({"ports": Vec::from_iter((1..=80).map(port)), "externalIPs": addresses});
    let (n_created, refusal) = fill(&server, "red", &spec).await;
    assert_eq!((n_created, refusal.reason), (45, Reason::Forbidden));
    assert_contains(&refusal, "pairs of a Service's port and address");
    create(&server, "services", "blue", service("large", &spec)).await;
}

#[tokio::test]
async fn abandoned_lists_of_one_namespace_do_not_expire_a_list_of_another() {
    let server = server_with(ServiceRanges::default()).await;
    // Turn off the history of recent changes. A paginated list can then only continue from a
    // snapshot that the server has kept for it.
    server.store().set_event_budget(0);
    let page = async |namespace: &str, continue_: Option<String>| {
        let options = ListOptions { limit: 1, continue_, ..ListOptions::default() };
        server.list(&admin(), &collection("configmaps", namespace), &options).await
    };
    for (namespace, name) in [("blue", "a"), ("blue", "b"), ("red", "a"), ("red", "b")] {
        create_empty(&server, "configmaps", namespace, name).await;
    }
    let of_blue = page("blue", None).await.unwrap();
    let mut tokens = Vec::new();
    for idx in 0..100 {
        create_empty(&server, "configmaps", "red", &format!("c{idx}")).await;
        tokens.push(page("red", None).await.unwrap().continue_);
    }
    let oldest = page("red", Some(tokens.remove(0))).await;
    assert_eq!(oldest.err().unwrap().reason, Reason::Expired);
    let next = page("blue", Some(of_blue.continue_)).await.unwrap();
    assert_eq!(next.revision, of_blue.revision);
}
