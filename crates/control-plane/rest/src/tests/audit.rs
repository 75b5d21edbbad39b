//! Records of the audit log for REST requests: successful, refused, impersonated and long-running
//! ones.

use kontiki_apiserver::audit::AuditReceiver;

use super::*;

async fn audited(rules: Value) -> (Client, AuditReceiver) {
    let (server, entries) = testing::server_audited(rules).await;
    (Client(router(server, RestOptions::default())), entries)
}

fn events(entries: &mut AuditReceiver) -> Vec<Value> {
    let lines = String::from_utf8(entries.ready_lines()).unwrap();
    let read = |line| serde_json::from_str(line).unwrap();
    lines.lines().map(read).collect()
}

/// Summarizes an audit event: user, verb, resource, stage, code, decision.
fn summarize(event: &Value) -> String {
    format!(
        "{} {} {} {} {} {}",
        event["user"]["username"].as_str().unwrap_or("nobody"),
        event["verb"].as_str().unwrap_or_default(),
        event["objectRef"]["resource"].as_str().unwrap_or("-"),
        event["stage"].as_str().unwrap_or_default(),
        event["responseStatus"]["code"],
        event["annotations"]["authorization.k8s.io/decision"].as_str().unwrap_or("-"),
    )
}

#[tokio::test]
async fn served_and_rejected_requests_are_audited() {
    let rules = json!([{"level": "Metadata", "omitStages": ["RequestReceived"]}]);
    let (client, mut entries) = audited(rules).await;
    client.create_pod("a").await;
    client.call(with_token("wrong", "GET", PODS)).await;
    client.call(as_jane("GET", PODS)).await;
    client.call(as_admin("GET", "/version")).await;
    client.call(as_admin("GET", &format!("{PODS}/none"))).await;
    let events = events(&mut entries);
    let all: Vec<String> = events.iter().map(summarize).collect();
    assert_eq!(
        all,
        [
            "kubernetes-admin create pods ResponseComplete 201 allow",
            "nobody list pods ResponseStarted 401 -",
            "jane list pods ResponseComplete 403 forbid",
            "kubernetes-admin get - ResponseComplete 200 allow",
            "kubernetes-admin get pods ResponseComplete 404 allow",
        ]
    );
    assert_eq!(events[4]["responseStatus"]["reason"], "NotFound");
    assert_eq!(events[4]["objectRef"]["name"], "none");
    assert_eq!(events[0]["requestURI"], PODS);
    let reason = &events[0]["annotations"]["authorization.k8s.io/reason"];
    assert_eq!(reason, "");
}

#[tokio::test]
async fn client_audit_id_is_echoed_and_recorded() {
    let (client, mut entries) = audited(json!([{"level": "Metadata"}])).await;
    let request = as_admin("GET", PODS).header("audit-id", "mine");
    let response = client.call(request).await;
    assert_eq!(response.header("audit-id"), "mine");
    let response = client.get(PODS, "*/*").await;
    let generated = response.header("audit-id").to_owned();
    let ids: Vec<Value> =
        events(&mut entries).iter().map(|event| event["auditID"].clone()).collect();
    assert_eq!(ids, ["mine", "mine", &generated, &generated]);
}

#[tokio::test]
async fn impersonation_records_both_users() {
    let rules = json!([{"level": "Metadata", "omitStages": ["RequestReceived"]}]);
    let (client, mut entries) = audited(rules).await;
    let request = as_admin("GET", PODS).header("impersonate-user", "jane");
    client.call(request).await;
    let rejected = as_jane("GET", PODS).header("impersonate-user", "bob");
    client.call(rejected).await;
    let events = events(&mut entries);
    let expected = "kubernetes-admin list pods ResponseComplete 403 forbid";
    assert_eq!(summarize(&events[0]), expected);
    assert_eq!(events[0]["impersonatedUser"]["username"], "jane");
    let expected = "jane list pods ResponseComplete 403 -";
    assert_eq!(summarize(&events[1]), expected);
    assert_eq!(events[1].get("impersonatedUser"), None);
}

#[tokio::test]
async fn bodies_are_recorded_according_to_the_policy() {
    let rules = json!([
        {"level": "Metadata", "resources": [{"group": "", "resources": ["secrets"]}]},
        {"level": "RequestResponse", "omitStages": ["RequestReceived"]},
    ]);
    let (client, mut entries) = audited(rules).await;
    client.create_pod("a").await;
    client.get(PODS, "*/*").await;
    let secret = json!({"metadata": {"name": "s"}, "stringData": {"key": "hidden"}}).to_string();
    let secrets = "/api/v1/namespaces/default/secrets";
    client.write("POST", secrets, JSON, secret).await;
    client.get(&format!("{secrets}/s"), "*/*").await;
    let path = format!("{PODS}/a");
    let patch = json!({"metadata": {"labels": {"a": "b"}}}).to_string();
    client.write("PATCH", &path, MERGE_PATCH, patch).await;
    let delete = json!({"kind": "DeleteOptions", "apiVersion": "v1", "gracePeriodSeconds": 0});
    client.write("DELETE", &path, JSON, delete.to_string()).await;
    let events = events(&mut entries);
    assert!(!json!(events).to_string().contains("hidden"));
    let complete: Vec<&Value> =
        events.iter().filter(|event| event["stage"] == "ResponseComplete").collect();
    let created = complete[0];
    let listed = complete[1];
    let deleted = complete[5];
    assert_eq!(created["requestObject"]["metadata"]["name"], "a");
    assert_eq!(created["responseObject"]["kind"], "Pod");
    assert_eq!(listed["responseObject"]["kind"], "PodList");
    let items = &listed["responseObject"]["items"];
    assert_eq!(items[0]["metadata"]["name"], "a");
    assert_eq!(complete[4]["requestObject"]["metadata"]["labels"]["a"], "b");
    assert_eq!(deleted["requestObject"]["gracePeriodSeconds"], 0);
    assert_eq!(deleted["verb"], "delete");
}

#[tokio::test]
async fn watches_are_audited_at_start_and_end() {
    let rules = json!([{"level": "Metadata", "omitStages": ["RequestReceived"]}]);
    let (client, mut entries) = audited(rules).await;
    let start_watch = |query: &str| {
        let request = as_admin("GET", &format!("{PODS}?watch=1{query}"));
        client.response(request.body(Body::empty()).unwrap())
    };
    let mut summaries = || Vec::from_iter(events(&mut entries).iter().map(summarize));
    let response = start_watch("").await;
    let expected = "kubernetes-admin watch pods ResponseStarted 200 allow";
    assert_eq!(summaries(), [expected]);
    drop(response);
    let expected = "kubernetes-admin watch pods ResponseComplete 200 allow";
    assert_eq!(summaries(), [expected]);

    // A watch that the server ends is recorded too.
    let response = start_watch("&timeoutSeconds=0&resourceVersion=99999999").await;
    drop(response.into_body().collect().await);
    assert!(!events(&mut entries).is_empty());
}
