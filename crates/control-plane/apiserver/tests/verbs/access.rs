//! Tests of authentication, authorization errors, consensus errors, lanes and node heartbeats.

use std::time::Duration;

use kontiki_apiserver::authn::Credentials;
use kontiki_apiserver::testing::{
    self, ADMIN_TOKEN, MemoryStore, PLAIN_TOKEN, admin, collection, create, jane, object,
    server_with,
};
use kontiki_apiserver::{Body, Context};
use kontiki_base::status::Reason;
use kontiki_replication::{Lane, ProposeError};
use serde_json::json;

use super::{assert_status, create_as, exists, fetch, get, get_as, list_as, post};

#[tokio::test]
async fn bearer_tokens_authenticate_and_others_get_401() {
    let server = testing::server().await;
    let user = |bearer| server.authenticate(Credentials { cert: None, bearer });
    assert!(user(Some(ADMIN_TOKEN)).unwrap().groups.contains(&"system:masters".to_owned()));
    assert_eq!(user(Some(PLAIN_TOKEN)).unwrap().groups, ["system:authenticated"]);
    for bearer in [None, Some("wrong"), Some("")] {
        let status = user(bearer).unwrap_err();
        assert_status(&status, Reason::Unauthorized, "Unauthorized");
    }
}

#[tokio::test]
async fn forbidden_errors_match_upstream() {
    let server = testing::server().await;
    let pods = collection("pods", "default");
    let status = list_as(&server, &jane(), &pods).await.unwrap_err();
    assert_eq!(status.reason, Reason::Forbidden);
    assert_eq!(
        status.message,
        "pods is forbidden: User \"jane\" cannot list resource \"pods\" in API group \"\" in the namespace \"default\""
    );
    let node = object("nodes", "", "n1");
    let status = get_as(&server, &jane(), &node).await.unwrap_err();
    assert_eq!(
        status.message,
        "nodes \"n1\" is forbidden: User \"jane\" cannot get resource \"nodes\" in API group \"\" at the cluster scope"
    );
    assert_eq!(status.details.unwrap().name, "n1");
}

#[tokio::test]
async fn node_can_only_read_its_own_object() {
    let server = testing::server().await;
    let mut agent = jane();
    agent.user.name = "system:node:n1".into();
    agent.user.groups.push("system:nodes".into());
    let read = async |name: &str| {
        let status = get_as(&server, &agent, &object("nodes", "", name)).await;
        status.unwrap_err().reason
    };
    assert_eq!(read("n1").await, Reason::NotFound);
    assert_eq!(read("n2").await, Reason::Forbidden);
}

#[tokio::test]
async fn no_leader_is_retried_and_other_propose_errors_are_returned() {
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    let maps = collection("configmaps", "default");
    memory.fail_next(ProposeError::NoLeader);
    post(&server, &maps, json!({"metadata": {"name": "a"}})).await.unwrap();
    let cases = [
        (ProposeError::Unknown, Reason::Timeout, 0),
        (
            ProposeError::LaneFull { retry_after: Duration::from_millis(1500) },
            Reason::TooManyRequests,
            2,
        ),
        (ProposeError::TooLarge, Reason::RequestEntityTooLarge, 0),
        (ProposeError::Stopping, Reason::ServiceUnavailable, 1),
    ];
    for (error, reason, seconds) in cases {
        memory.fail_next(error);
        let status = post(&server, &maps, json!({"metadata": {"name": "b"}})).await.unwrap_err();
        assert_eq!(status.reason, reason);
        let after = status.details.map_or(0, |details| details.retry_after_seconds);
        assert_eq!(after, seconds, "{reason:?}");
    }
    assert!(!exists(&server, "configmaps", "default", "b").await);
}

#[tokio::test]
async fn events_and_system_users_use_separate_lanes() {
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"kind": "Pod", "namespace": "default"}});
    post(&server, &collection("events", "default"), event).await.unwrap();
    let mut system: Context = admin();
    system.user.name = "system:kontiki".into();
    let body = Body::from(json!({"metadata": {"name": "a"}}));
    let target = collection("configmaps", "default");
    create_as(&server, &system, &target, body).await.unwrap();
    let lanes = memory.lanes();
    assert_eq!(lanes[lanes.len() - 2..], [Lane::Events, Lane::System]);
    assert_eq!(lanes[0], Lane::User);
}

/// Reports a fixed heartbeat time for every node.
struct FixedHeartbeat(u64);

impl kontiki_apiserver::NodeLiveness for FixedHeartbeat {
    fn last_heartbeat_unix_ms(&self, _: &str) -> Option<u64> {
        Some(self.0)
    }
}

#[tokio::test]
async fn node_lease_and_heartbeat_come_from_memory() {
    let liveness = std::sync::Arc::new(FixedHeartbeat(4_000_000_000_000));
    let server = server_with(MemoryStore::default(), liveness).await;
    let node = json!({"metadata": {"name": "n"}, "status": {"conditions": [{"type": "Ready",
        "status": "True", "lastHeartbeatTime": "2026-01-01T00:00:00Z"}]}});
    let node = create(&server, "nodes", "", node).await;
    let got = fetch(&server, "nodes", "", "n").await;
    assert_eq!(got["status"]["conditions"][0]["lastHeartbeatTime"], "2096-10-02T07:06:40Z");
    let leases = "leases.coordination.k8s.io";
    let lease = fetch(&server, leases, "kube-node-lease", "n").await;
    assert_eq!(lease["spec"]["renewTime"], "2096-10-02T07:06:40.000000Z");
    assert_eq!(lease["metadata"]["ownerReferences"][0]["uid"], node["metadata"]["uid"]);
    let other = get(&server, &object(leases, "default", "n")).await;
    assert_eq!(other.unwrap_err().reason, Reason::NotFound);
    for (namespace, n_leases) in [("kube-node-lease", 1), ("", 1), ("default", 0)] {
        let target = collection(leases, namespace);
        let page = list_as(&server, &admin(), &target).await;
        assert_eq!(page.unwrap().items.len(), n_leases, "{namespace}");
    }
}

#[tokio::test]
async fn reviewed_token_may_end_with_a_line_break() {
    let server = testing::server().await;
    let reviews = collection("tokenreviews.authentication.k8s.io", "");
    let review = json!({"spec": {"token": format!("{PLAIN_TOKEN}\r\n")}});
    let reviewed = post(&server, &reviews, review).await.unwrap();
    assert_eq!(reviewed.object.value()["status"]["user"]["username"], "jane");
}

#[tokio::test]
async fn access_review_reads_a_raw_field_selector() {
    let server = testing::server().await;
    let reviews = collection("subjectaccessreviews.authorization.k8s.io", "");
    for (selector, expected) in [("spec.nodeName=n1", true), ("spec.nodeName=n2", false)] {
        let attributes =
            json!({"verb": "list", "resource": "pods", "fieldSelector": {"rawSelector": selector}});
        let spec = json!({"user": "system:node:n1", "groups": ["system:nodes"],
            "resourceAttributes": attributes});
        let reviewed = post(&server, &reviews, json!({"spec": spec})).await.unwrap();
        assert_eq!(reviewed.object.value()["status"]["allowed"], expected, "{selector}");
    }
}
