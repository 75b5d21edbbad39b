//! Tests of `pods/log?kept=true`, which returns the logs that nodes have kept of failed and deleted
//! pods. The tests cover authorization, and the response if no node answers.

use super::*;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";

/// Allows the user `jane` to get a resource in the namespace `default`.
async fn grant(client: &Client, name: &str, resource: &str, names: &[&str]) {
    let rule = json!({"verbs": ["get"], "apiGroups": [""], "resources": [resource],
        "resourceNames": names});
    let role = json!({"metadata": {"name": name}, "rules": [rule]});
    let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "Role", "name": name},
        "subjects": [{"kind": "User", "name": "jane"}]});
    assert_eq!(client.post_json(&format!("{RBAC}/roles"), &role).await.code, 201);
    assert_eq!(client.post_json(&format!("{RBAC}/rolebindings"), &binding).await.code, 201);
}

#[tokio::test]
async fn kept_logs_need_the_right_to_the_logs_of_those_pods() {
    let client = Client::new().await;
    let codes = async || {
        let mut codes = Vec::new();
        for pod in ["default/pods/web", "default/pods/db", "default/pods/-", "other/pods/-"] {
            let path = format!("/api/v1/namespaces/{pod}/log?kept=true");
            codes.push(client.call(as_jane("GET", &path)).await.code);
        }
        codes
    };
    grant(&client, "pods", "pods", &[]).await;
    assert_eq!(codes().await, [403; 4]);
    grant(&client, "some", "pods/log", &["web", "-"]).await;
    assert_eq!(codes().await, [200, 403, 403, 403]);
    grant(&client, "all", "pods/log", &[]).await;
    assert_eq!(codes().await, [200, 200, 200, 403]);
}

#[tokio::test]
async fn kept_logs_report_silent_nodes_and_refuse_other_options() {
    let client = Client::new().await;
    let node = json!({"metadata": {"name": "n1"}});
    assert_eq!(client.post_json("/api/v1/nodes", &node).await.code, 201);
    let get = async |query: &str| client.get(&format!("{PODS}/web/log?{query}"), JSON).await;
    assert_eq!(
        get("kept=true").await.json(),
        json!({"items": [], "omitted": 0, "missingNodes": 1})
    );
    get("kept=true&container=app").await.assert_error_contains(404, "1 did not");
    get("kept=true&follow=true").await.assert_error_contains(400, "only the parameters");
    get("kept=true&workload=web").await.assert_error_contains(400, "Job/NAME");
    get("").await.assert_error(404, "pods \"web\" not found");
}
