//! End-to-end tests of sessions: they send an agent's messages, and check the store and the
//! responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::{StreamExt, stream};
use kontiki_apiserver::{LogRequest, NodeLiveness, NodeTunnel};
use kontiki_base::limits::OBJECT_BYTES;
use kontiki_base::resources::{EVENTS, PODS};
use kontiki_base::status::Status;
use kontiki_internal_proto::node::session_request::Message as ToServer;
use kontiki_internal_proto::node::session_response::Message as ToAgent;
use kontiki_proto::node::tunnel_request::Message as ToTunnel;
use kontiki_proto::node::{
    Heartbeat, PodStatusUpdate, StatusBatch, TunnelEnd, TunnelHello, TunnelRequest,
};
use kontiki_registry::testing::update_op;
use kontiki_registry::{Admission, Attributes, LazyObject};
use kontiki_replication::ProposeError;
use kontiki_state::Op;
use serde_json::{Value, json};
use tonic::Code;

use crate::heartbeats::report_to;
use crate::status::writer::kind;
use crate::testing::{Agent, TestCluster, names, node_status};

fn status(name: &str, phase: &str, terminated: bool) -> StatusBatch {
    let status = json!({"phase": phase, "conditions": [{"type": "Ready", "status": "True"}]});
    let update = PodStatusUpdate {
        namespace: "default".into(),
        name: name.into(),
        uid: format!("uid-of-{name}"),
        status_json: Bytes::from(status.to_string()),
        terminated,
    };
    StatusBatch { pods: vec![update], ..StatusBatch::default() }
}

fn pod_on(node: &str, config_map: &str) -> Value {
    let volumes = json!([{"name": "v", "configMap": {"name": config_map}}]);
    let spec = json!({"nodeName": node, "containers": [{"name": "c"}], "volumes": volumes});
    json!({"spec": spec, "status": {"phase": "Pending", "qosClass": "BestEffort"}})
}

async fn next_ack(agent: &mut Agent) -> u64 {
    loop {
        match agent.next().await.unwrap() {
            ToAgent::StatusAck(ack) => return ack.n_batches,
            ToAgent::Assignment(_) => {}
            other => panic!("{other:?}"),
        }
    }
}

/// A cluster with one replica, and the open session of the node `n1`.
async fn start() -> (Arc<TestCluster>, Agent) {
    let cluster = TestCluster::new();
    let (agent, _) = Agent::start(&cluster.replica(1), "n1").await;
    (cluster, agent)
}

#[tokio::test]
async fn first_session_creates_the_node_and_later_ones_keep_its_spec() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    let (_agent, complete) = Agent::start(&dispatcher, "n1").await;
    assert_eq!(names(&complete), ["nodes.own/n1", "nodes/n1"]);
    let node = cluster.get("nodes", "", "n1").unwrap().value();
    let not_ready = json!({"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"});
    assert_eq!(node["spec"], json!({"taints": [not_ready]}), "only admission sets the spec");
    assert_eq!(node["metadata"]["labels"], json!({"zone": "a"}));
    assert_eq!(node["status"]["addresses"], json!([{"type": "InternalIP", "address": "10.0.0.7"}]));
    assert!(node["status"]["conditions"][0]["lastTransitionTime"].is_string());
    let spec = json!({"spec": {"podCIDR": "10.244.1.0/24"}});
    cluster.put("nodes", "", "n1", spec);
    let revision = cluster.store.revision();
    let (_again, complete) = Agent::start(&dispatcher, "n1").await;
    assert_eq!(cluster.store.revision(), revision, "nothing has changed");
    let route: Value =
        serde_json::from_slice(&complete.changes[1].object().unwrap().object_json).unwrap();
    assert_eq!(route["spec"]["podCIDR"], "10.244.1.0/24");
    assert!(route["status"].get("conditions").is_none(), "routes need no conditions");
}

#[tokio::test]
async fn node_labels_and_taints_are_sent_before_a_pod() {
    let (cluster, mut agent) = start().await;
    let taints = json!([{"key": "k", "effect": "NoExecute"}]);
    let node = json!({"metadata": {"labels": {"disk": "ssd"}}, "spec": {"taints": taints}});
    cluster.put("nodes", "", "n1", node.clone());
    cluster.put("pods", "default", "web", pod_on("n1", "conf"));
    let first = loop {
        let assignment = agent.assignment().await;
        if names(&assignment).contains(&"pods/web".to_owned()) {
            break assignment;
        }
    };
    assert_eq!(names(&first), ["nodes.own/n1", "namespaces/default", "pods/web"]);
    let received: Value =
        serde_json::from_slice(&first.changes[0].object().unwrap().object_json).unwrap();
    assert_eq!(received, node);
}

#[tokio::test]
async fn pod_lifecycle_from_binding_to_removal() {
    let (cluster, mut agent) = start().await;
    cluster.put("pods", "default", "web", pod_on("n1", "conf"));
    let first = agent.assignment().await;
    assert_eq!((first.sequence, first.complete), (2, false));
    assert_eq!(names(&first), ["namespaces/default", "pods/web"]);
    cluster.put("pods", "default", "elsewhere", pod_on("n2", "conf"));
    cluster.put("configmaps", "default", "other", json!({"data": {}}));
    cluster.put("configmaps", "default", "conf", json!({"data": {"a": "1"}}));
    assert_eq!(names(&agent.assignment().await), ["configmaps/conf"]);

    agent.report(status("web", "Running", false)).await;
    assert_eq!(next_ack(&mut agent).await, 1);
    let pod = cluster.pod("web");
    assert_eq!(pod.header.field("status.phase"), Some("Running"));
    assert_eq!(pod.value()["status"]["qosClass"], "BestEffort", "is kept");

    let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    cluster.put("pods", "default", "web", deleted);
    agent.report(status("web", "Succeeded", true)).await;
    assert_eq!(next_ack(&mut agent).await, 2);
    assert!(cluster.get("pods", "default", "web").is_none());
    agent.expect(&["-pods/web", "-configmaps/conf", "-namespaces/default"]).await;
}

#[tokio::test]
async fn updated_pod_gets_exactly_the_objects_that_it_refers_to() {
    let (cluster, mut agent) = start().await;
    for name in ["old", "new"] {
        cluster.put("configmaps", "default", name, json!({"data": {}}));
    }
    cluster.put("pods", "default", "web", pod_on("n1", "old"));
    agent.expect(&["configmaps/old", "pods/web"]).await;
    cluster.put("pods", "default", "web", pod_on("n1", "new"));
    assert_eq!(names(&agent.assignment().await), ["-configmaps/old", "configmaps/new", "pods/web"]);
}

#[tokio::test]
async fn reported_fields_are_managed_by_kubelet() {
    let owned = |object: &Value, subresource: &str| {
        let mut entries = object["metadata"]["managedFields"]
            .as_array()
            .cloned()
            .unwrap_or_default()
            .into_iter()
            .filter(|entry| {
                entry["manager"] == "kubelet"
                    && entry["subresource"].as_str().unwrap_or_default() == subresource
            });
        entries.next().unwrap_or_default()["fieldsV1"].take()
    };
    let (cluster, mut agent) = start().await;
    let node = cluster.get("nodes", "", "n1").unwrap().value();
    assert_eq!(
        owned(&node, ""),
        json!({"f:metadata": {"f:labels": {".": {}, "f:zone": {}}}}),
        "as upstream, the initial status has no manager"
    );
    let creator = json!([{"manager": "kube-controller-manager", "operation": "Update",
        "apiVersion": "v1", "fieldsType": "FieldsV1", "time": "2026-01-01T00:00:00Z",
        "fieldsV1": {"f:spec": {"f:nodeName": {}}}}]);
    let mut pod = pod_on("n1", "c");
    cluster.put("pods", "default", "untracked", pod.clone());
    pod["metadata"] = json!({"managedFields": creator});
    cluster.put("pods", "default", "web", pod);
    for name in ["web", "untracked"] {
        agent.report(status(name, "Running", false)).await;
    }
    while next_ack(&mut agent).await < 2 {}
    let web = cluster.pod("web").value();
    assert_eq!(web["metadata"]["managedFields"][0], creator[0]);
    let ready = &owned(&web, "status")["f:status"]["f:conditions"]["k:{\"type\":\"Ready\"}"];
    assert_eq!(
        ready,
        &json!({".": {}, "f:lastProbeTime": {}, "f:lastTransitionTime": {}, "f:status": {}, "f:type": {}})
    );
    assert_eq!(owned(&web, "status")["f:status"]["f:phase"], json!({}));
    let untracked = cluster.pod("untracked").value();
    assert_eq!(untracked["status"]["phase"], "Running");
    assert!(untracked["metadata"].get("managedFields").is_none());
    let revision = cluster.store.revision();
    agent.report(status("web", "Running", false)).await;
    while next_ack(&mut agent).await < 3 {}
    assert_eq!(cluster.store.revision(), revision, "nothing has changed");
}

#[tokio::test]
async fn terminated_pod_is_kept_until_deleted_and_finalized() {
    let (cluster, mut agent) = start().await;
    cluster.put("pods", "default", "job", pod_on("n1", "c"));
    agent.report(status("job", "Succeeded", true)).await;
    assert_eq!(next_ack(&mut agent).await, 1);
    let job = cluster.pod("job");
    assert_eq!(job.header.field("status.phase"), Some("Succeeded"));
    agent.report(status("job", "Running", false)).await;
    assert_eq!(next_ack(&mut agent).await, 2);
    let same = cluster.pod("job");
    assert_eq!(same.revision, job.revision, "a terminal phase is final");
    let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z",
        "deletionGracePeriodSeconds": 30, "finalizers": ["example.com/f"]}});
    cluster.put("pods", "default", "job", deleted);
    agent.report(status("job", "Succeeded", true)).await;
    assert_eq!(next_ack(&mut agent).await, 3);
    let held = cluster.pod("job").value();
    assert_eq!(held["metadata"]["deletionGracePeriodSeconds"], 0);
}

#[tokio::test]
async fn statuses_are_retried_but_never_applied_to_other_pods() {
    let (cluster, mut agent) = start().await;
    cluster.put("pods", "default", "web", pod_on("n1", "c"));
    cluster.put("pods", "default", "foreign", pod_on("n2", "c"));
    let pod = cluster.pod("web");
    let mut labelled = pod.value();
    labelled["metadata"]["labels"] = json!({"by": "someone"});
    *cluster.conflicting_op.lock() = Some(update_op(kind(PODS), pod.revision, labelled));
    cluster.errors.lock().push_back(ProposeError::NoLeader);
    agent.report(status("web", "Running", false)).await;
    assert_eq!(next_ack(&mut agent).await, 1);
    let pod = cluster.pod("web");
    assert_eq!(pod.header.field("status.phase"), Some("Running"));
    assert_eq!(pod.header.label("by"), Some("someone"), "is kept");

    let revision = cluster.store.revision();
    let mut recreated = status("web", "Failed", true);
    recreated.pods[0].uid = "another".into();
    agent.report(recreated).await;
    agent.report(status("foreign", "Failed", true)).await;
    agent.report(status("gone", "Failed", true)).await;
    while next_ack(&mut agent).await < 4 {}
    assert_eq!(cluster.store.revision(), revision);
}

#[tokio::test]
async fn oversized_status_does_not_block_other_pods() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    let (mut agent, _) = Agent::start(&dispatcher, "n1").await;
    let mut full = pod_on("n1", "c");
    full["metadata"] = json!({"annotations": {"a": "x".repeat(OBJECT_BYTES)}});
    cluster.put("pods", "default", "full", full);
    cluster.put("pods", "default", "web", pod_on("n1", "c"));
    let mut batch = status("full", "Running", false);
    batch.pods.extend(status("web", "Running", false).pods);
    agent.report(batch).await;
    assert_eq!(next_ack(&mut agent).await, 1);
    let web = cluster.pod("web");
    assert_eq!(web.header.field("status.phase"), Some("Running"));
    dispatcher.flush_events().await;
    let snapshot = cluster.store.snapshot();
    let event = snapshot.list(EVENTS, None, None).next().unwrap().value();
    assert_eq!(event["reason"], "FailedStatusUpdate");
    assert_eq!(event["involvedObject"]["name"], "full");
}

#[tokio::test]
async fn node_cannot_change_the_resource_claims_of_its_pods() {
    let (cluster, mut agent) = start().await;
    let claims = |name: &str| json!([{"name": "gpu", "resourceClaimName": name}]);
    let mut pod = pod_on("n1", "c");
    pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "t"}]);
    cluster.put("pods", "default", "new", pod.clone());
    pod["status"]["resourceClaimStatuses"] = claims("own");
    cluster.put("pods", "default", "old", pod);
    for (name, expected) in [("new", Value::Null), ("old", claims("own"))] {
        let mut batch = status(name, "Running", false);
        let reported = json!({"phase": "Running", "resourceClaimStatuses": claims("other")});
        batch.pods[0].status_json = reported.to_string().into();
        agent.report(batch).await;
        next_ack(&mut agent).await;
        let stored = cluster.pod(name).value()["status"].take();
        assert_eq!(stored["phase"], "Running");
        assert_eq!(stored["resourceClaimStatuses"], expected);
    }
}

/// Rejects the first write of an object named `web`.
#[derive(Default)]
struct RejectOnce(AtomicBool);

impl Admission for RejectOnce {
    fn handles(&self, _: &Attributes<'_>) -> bool {
        true
    }

    fn mutate<'a>(
        &'a self,
        _: &'a Attributes<'a>,
        _: &'a mut LazyObject,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(ready(Ok(())))
    }

    fn validate<'a>(
        &'a self,
        _: &'a Attributes<'a>,
        new: Option<&'a mut LazyObject>,
        _: &'a mut Vec<Op>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        let is_target = new.is_some_and(|new| new["metadata"]["name"] == "web");
        if is_target && !self.0.swap(true, Ordering::Relaxed) {
            return Box::pin(ready(Err(Status::bad_request("denied by a webhook"))));
        }
        Box::pin(ready(Ok(())))
    }
}

#[tokio::test]
async fn rejected_node_does_not_turn_away_other_agents() {
    let dispatcher = TestCluster::new().replica(1);
    let admission = Arc::new(RejectOnce::default());
    let mut rejected = Agent::connect(&dispatcher, "web", "web", "", admission).await;
    let mut other = Agent::hello(&dispatcher, "n2", "n2").await;
    let error = rejected.next().await.unwrap_err();
    assert_eq!(error.code(), Code::FailedPrecondition);
    assert!(matches!(other.next().await, Ok(ToAgent::Welcome(_))));
}

#[tokio::test]
async fn rejected_status_does_not_block_other_pods_and_is_retried_on_heartbeat() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    let mut agent =
        Agent::connect(&dispatcher, "n1", "n1", "", Arc::new(RejectOnce::default())).await;
    assert!(matches!(agent.next().await, Ok(ToAgent::Welcome(_))));
    cluster.put("pods", "default", "web", pod_on("n1", "c"));
    cluster.put("pods", "default", "worker", pod_on("n1", "c"));
    let phase = |name| cluster.pod(name).value()["status"]["phase"].take();

    let mut batch = status("web", "Running", false);
    batch.pods.extend(status("worker", "Running", false).pods);
    agent.report(batch).await;
    assert_eq!(next_ack(&mut agent).await, 1);
    assert_eq!([phase("web"), phase("worker")], ["Pending", "Running"]);

    // A retry is not acknowledged, so wait for the assignment that carries the stored status.
    agent.send(ToServer::Heartbeat(Heartbeat::default())).await;
    while phase("web") != "Running" {
        agent.assignment().await;
    }
}

#[tokio::test]
async fn shared_objects_are_broadcast_without_node_conditions() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    let (mut one, _) = Agent::start(&dispatcher, "n1").await;
    let (mut two, complete) = Agent::start(&dispatcher, "n2").await;
    assert_eq!(names(&complete), ["nodes.own/n2", "nodes/n1", "nodes/n2"]);
    one.expect(&["nodes/n2"]).await;
    let lost = json!([{"type": "Ready", "status": "Unknown"}]);
    let addresses = json!([{"type": "InternalIP", "address": "10.0.0.7"}]);
    let status = json!({"conditions": lost, "addresses": addresses});
    cluster.put("nodes", "", "n1", json!({"status": status}));
    cluster.put("services", "default", "web", json!({"spec": {}}));
    assert_eq!(names(&one.assignment().await), ["services/web"]);
    assert_eq!(names(&two.assignment().await), ["services/web"]);
    cluster.delete("services", "default", "web");
    assert_eq!(names(&one.assignment().await), ["-services/web"]);
}

#[tokio::test]
async fn heartbeat_restores_the_status_of_a_lost_node() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    let (mut agent, _) = Agent::start(&dispatcher, "n1").await;
    assert!(dispatcher.last_heartbeat_unix_ms("n1").is_some());
    let mut lost = cluster.get("nodes", "", "n1").unwrap().value()["status"].clone();
    lost["conditions"][0]["status"] = "Unknown".into();
    cluster.put("nodes", "", "n1", json!({"status": lost}));
    agent.send(ToServer::Heartbeat(Heartbeat::default())).await;
    // The ack of a later batch shows that what came before it is committed.
    agent.report(StatusBatch::default()).await;
    assert_eq!(next_ack(&mut agent).await, 1);
    let node = cluster.get("nodes", "", "n1").unwrap().value();
    assert_eq!(node["status"]["conditions"][0]["status"], "True");
    let node_status_json = Some(Bytes::from(node_status("False").to_string()));
    let batch = StatusBatch { node_status_json, ..StatusBatch::default() };
    agent.report(batch).await;
    assert_eq!(next_ack(&mut agent).await, 2);
    let node = cluster.get("nodes", "", "n1").unwrap().value();
    assert_eq!(node["status"]["conditions"][0]["status"], "False");
}

#[tokio::test]
async fn events_are_stored_in_the_involved_objects_namespace() {
    let (cluster, mut agent) = start().await;
    let event = |namespace: &str| {
        let involved = json!({"kind": "Pod", "name": "web", "namespace": namespace});
        let event = json!({"involvedObject": involved, "reason": "Started", "metadata": {}});
        Bytes::from(event.to_string())
    };
    let events_json = vec![event("default"), event("missing"), Bytes::from("garbage")];
    let batch = StatusBatch { events_json, ..StatusBatch::default() };
    agent.report(batch).await;
    assert_eq!(next_ack(&mut agent).await, 1);
    // The acknowledgement does not wait for events.
    let written = async {
        while cluster.store.snapshot().count(EVENTS) == 0 {
            tokio::task::yield_now().await;
        }
    };
    let written = tokio::time::timeout(std::time::Duration::from_secs(60), written);
    written.await.expect("the event is written");
    let snapshot = cluster.store.snapshot();
    let events: Vec<_> = snapshot.list(EVENTS, None, None).collect();
    assert_eq!(events.len(), 1);
    assert!(events[0].key.name.starts_with("web."));
    assert_eq!(events[0].value()["source"]["host"], "n1");
}

#[tokio::test]
async fn sessions_are_authorized_replaced_and_redirected() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    let mut impostor = Agent::hello(&dispatcher, "n1", "n2").await;
    let error = impostor.next().await.unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied);
    let (mut first, _) = Agent::start(&dispatcher, "n1").await;
    let (mut second, _) = Agent::start(&dispatcher, "n1").await;
    assert_eq!(first.next().await.unwrap_err().code(), Code::Aborted);
    assert_eq!(dispatcher.n_sessions(), 1);
    dispatcher.shutdown();
    assert!(matches!(second.next().await, Ok(ToAgent::Redirect(_))));
    let mut late = Agent::hello(&dispatcher, "n1", "n1").await;
    assert_eq!(late.next().await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test]
async fn followers_report_heartbeats_to_the_leader() {
    let cluster = TestCluster::new();
    let leader = cluster.replica(1);
    let follower = cluster.replica(2);
    let (_agent, _) = Agent::start(&follower, "n1").await;
    assert_eq!(leader.last_heartbeat_unix_ms("n1"), None);
    report_to(&follower.replica, 1).await;
    assert!(leader.last_heartbeat_unix_ms("n1").is_some());
}

#[tokio::test(start_paused = true)]
async fn follower_reads_the_heartbeats_of_the_leader() {
    let cluster = TestCluster::new();
    let leader = cluster.replica(1);
    let follower = cluster.replica(2);
    let (_agent, _) = Agent::start(&leader, "n1").await;
    assert!(follower.heartbeats_of_leader().await.contains_key("n1"));
    assert_eq!(follower.last_heartbeat_unix_ms("n1"), None);
}

#[tokio::test(start_paused = true)]
async fn queued_node_counts_as_alive() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    cluster.errors.lock().resize(1000, ProposeError::NoLeader);
    let _agent = Agent::hello(&dispatcher, "n1", "n1").await;
    let period = Duration::from_millis(dispatcher.replica.heartbeat_period_ms().into());
    tokio::time::sleep(period / 2).await;
    assert_eq!(dispatcher.last_heartbeat_unix_ms("n1"), None);
    tokio::time::sleep(period).await;
    assert_eq!(dispatcher.n_sessions(), 0);
    assert!(dispatcher.last_heartbeat_unix_ms("n1").is_some());
}

#[tokio::test]
async fn follower_has_no_heartbeat_time_without_a_session() {
    let follower = TestCluster::new().replica(2);
    let (mut agent, _) = Agent::start(&follower, "n1").await;
    assert!(follower.last_heartbeat_unix_ms("n1").is_some());
    follower.shutdown();
    assert!(matches!(agent.next().await, Ok(ToAgent::Redirect(_))));
    while follower.n_sessions() > 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(follower.last_heartbeat_unix_ms("n1"), None);
}

#[tokio::test]
async fn logs_work_when_the_session_is_on_another_replica() {
    let cluster = TestCluster::new();
    let local = cluster.replica(1);
    let remote = cluster.replica(2);
    let (mut agent, _) = Agent::start(&remote, "n1").await;
    let request = LogRequest { pod_uid: "u".into(), ..LogRequest::default() };
    let reader = kontiki_base::task::spawn(
        kontiki_base::task::TaskKind::Request,
        local.logs("n1", None, request),
    );
    let ToAgent::OpenTunnel(open) = agent.next().await.unwrap() else { panic!("no tunnel") };
    let end = TunnelEnd { error: "container is gone".into(), code: 404 };
    let messages = [ToTunnel::Data(Bytes::from_static(b"hello\n")), ToTunnel::End(end)];
    let request = |message| Ok(TunnelRequest { message: Some(message) });
    let incoming = stream::iter(messages.map(request)).boxed();
    let hello = TunnelHello { tunnel_id: open.tunnel_id, node_name: "n1".into() };
    assert_eq!(open.server_endpoint, "s1:6443", "the requesting replica");
    let mut to_agent = local.replica.tunnels.accept(&hello, incoming).unwrap();
    let mut log = reader.await.unwrap().unwrap();
    assert_eq!(log.next().await.unwrap().unwrap(), "hello\n");
    let error = log.next().await.unwrap().unwrap_err();
    assert_eq!(error.message, "container is gone");
    drop(log);
    assert!(to_agent.recv().await.is_none(), "the tunnel closes when the reader is dropped");
    let nowhere = local.logs("n9", None, LogRequest::default()).await;
    assert!(nowhere.err().unwrap().message.contains("no session"));
}

#[tokio::test(start_paused = true)]
async fn tunnel_waits_for_a_node_that_is_between_sessions() {
    let cluster = TestCluster::new();
    let replicas = [1, 2].map(|id| cluster.replica(id));
    drop(Agent::start(&replicas[1], "n1").await);
    while replicas[1].n_sessions() > 0 {
        tokio::task::yield_now().await;
    }
    let logs = || replicas[0].logs("n1", None, LogRequest::default());
    assert!(logs().await.err().unwrap().message.contains("no session"));

    let mut waiting = logs();
    assert!(futures::FutureExt::now_or_never(&mut waiting).is_none());
    let (mut agent, _) = Agent::start(&replicas[1], "n1").await;
    tokio::select! {
        ended = waiting => panic!("{:?}", ended.err()),
        message = agent.next() => assert!(matches!(message, Ok(ToAgent::OpenTunnel(_)))),
    }
}

#[tokio::test]
async fn abandoned_session_is_not_opened() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    drop(Agent::hello(&dispatcher, "n1", "n1").await);
    let _agent = Agent::start(&dispatcher, "n2").await;
    assert!(cluster.get("nodes", "", "n1").is_none());
    assert_eq!(dispatcher.n_sessions(), 1);
}
