//! Flow control as clients observe it: classification headers, waiting, rejections, and exempt
//! requests.

use kontiki_apiserver::testing::MemoryStore;
use kontiki_apiserver::{Options, Seat};
use kontiki_base::resources::ResourceId;

use super::*;

/// A server with two seats. jane's lists and watches go to a level with a queue, her other requests
/// to one without.
async fn small_server() -> (Client, kontiki_apiserver::ApiServer) {
    let options = Options { requests_in_flight: 2, ..Options::default() };
    let server = testing::server_with_options(MemoryStore::default(), options).await;
    let level = |name: &str, response: serde_json::Value| {
        json!({"metadata": {"name": name}, "spec": {"type": "Limited", "limited": {
            "nominalConcurrencyShares": 1, "lendablePercent": 0, "borrowingLimitPercent": 0,
            "limitResponse": response}}})
    };
    let queue =
        json!({"type": "Queue", "queuing": {"queues": 1, "handSize": 1, "queueLengthLimit": 1}});
    let levels = "prioritylevelconfigurations.flowcontrol.apiserver.k8s.io";
    for (name, response) in [("rejecting", json!({"type": "Reject"})), ("queuing", queue)] {
        testing::create(&server, levels, "", level(name, response)).await;
    }
    let schema = |name: &str, verbs: serde_json::Value, precedence: i32| {
        json!({"metadata": {"name": name}, "spec": {
            "priorityLevelConfiguration": {"name": name}, "matchingPrecedence": precedence,
            "distinguisherMethod": {"type": "ByUser"},
            "rules": [{"subjects": [{"kind": "User", "user": {"name": "jane"}}],
                "resourceRules": [{"verbs": verbs, "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]}]}]}})
    };
    let schemas = "flowschemas.flowcontrol.apiserver.k8s.io";
    let queuing = schema("queuing", json!(["list", "watch"]), 100);
    testing::create(&server, schemas, "", queuing).await;
    testing::create(&server, schemas, "", schema("rejecting", json!(["*"]), 200)).await;
    let client = Client(router(server.clone(), RestOptions::default()));
    (client, server)
}

/// Occupies the only seat that jane can get for a verb.
async fn seat(server: &kontiki_apiserver::ApiServer, verb: &str) -> Seat {
    let target = testing::collection("pods", "default");
    let (_, seat) = server.acquire_seat(&testing::jane(), verb, PODS, Some(&target), None).await;
    seat.unwrap().unwrap()
}

#[tokio::test]
async fn responses_name_the_flow_schema_and_priority_level() {
    let (client, server) = small_server().await;
    let response = client.call(as_jane("GET", PODS)).await;
    let uid = |resource: &str| {
        let snapshot = server.store().snapshot();
        let resource = format!("{resource}.flowcontrol.apiserver.k8s.io");
        let object = snapshot.find(&ResourceId::new(&resource), "", "queuing").unwrap();
        object.header.uid.to_string()
    };
    assert_eq!(response.code, 403);
    for (header, resource) in [
        ("x-kubernetes-pf-flowschema-uid", "flowschemas"),
        ("x-kubernetes-pf-prioritylevel-uid", "prioritylevelconfigurations"),
    ] {
        assert_eq!(response.header(header), uid(resource));
    }
}

#[tokio::test]
async fn full_priority_level_rejects_without_affecting_others() {
    let (client, server) = small_server().await;
    let held = seat(&server, "get").await;
    let path = format!("{PODS}/x");
    let rejected = client.call(as_jane("GET", &path)).await;
    rejected.assert_error(429, "too many requests, please try again later");
    assert_eq!(rejected.header("retry-after"), "1");
    assert_ne!(rejected.header("x-kubernetes-pf-flowschema-uid"), "");
    // `system:masters` and health checks are exempt, and the other level has its own seat.
    assert_eq!(client.get(&path, "*/*").await.code, 404);
    assert_eq!(client.get("/readyz", "*/*").await.code, 200);
    assert_eq!(client.call(as_jane("GET", PODS)).await.code, 403);
    drop(held);
    assert_eq!(client.call(as_jane("GET", &path)).await.code, 403);
    let metrics = client.get("/metrics", "*/*").await;
    let metrics = String::from_utf8_lossy(&metrics.body).into_owned();
    for line in [
        "apiserver_flowcontrol_rejected_requests_total{priority_level=\"rejecting\",flow_schema=\"rejecting\",\
         reason=\"concurrency-limit\"}",
        "apiserver_flowcontrol_nominal_limit_seats{priority_level=\"queuing\"}",
        "apiserver_flowcontrol_request_wait_duration_seconds_count{priority_level=\"queuing\",flow_schema=\"queuing\",\
         execute=\"true\"}",
        "apiserver_flowcontrol_dispatched_requests_total{priority_level=\"exempt\",flow_schema=\"exempt\"}",
    ] {
        assert!(metrics.contains(line), "{line}");
    }
}

#[tokio::test]
async fn queued_request_waits_for_a_seat() {
    let (client, server) = small_server().await;
    let held = seat(&server, "list").await;
    let mut waiting = Box::pin(client.call(as_jane("GET", PODS)));
    assert!(waiting.as_mut().now_or_never().is_none());
    let rejected = client.call(as_jane("GET", PODS)).await;
    assert_eq!(rejected.code, 429, "the queue is full");
    drop(held);
    assert_eq!(waiting.await.code, 403);
}

#[tokio::test]
async fn established_watches_hold_no_seat() {
    let (client, server) = small_server().await;
    let watch = as_admin("GET", &format!("{PODS}?watch=1"));
    let watch = client.response(watch.body(Body::empty()).unwrap()).await;
    assert_eq!(watch.status(), StatusCode::OK);
    let rejected = client.call(as_jane("GET", &format!("{PODS}?watch=1"))).await;
    assert_eq!(rejected.code, 403);
    drop(seat(&server, "list").await);
}
