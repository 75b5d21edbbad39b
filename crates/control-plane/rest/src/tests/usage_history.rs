//! `?usage=true` on an object: who gets it, and what it says without a node that answers.

use super::*;

#[tokio::test]
async fn usage_history_needs_the_right_to_get_the_object() {
    let client = Client::new().await;
    let mut pod = testing::pod("web");
    pod["spec"]["nodeName"] = "n1".into();
    assert_eq!(client.post_json(PODS, &pod).await.code, 201);

    let path = format!("{PODS}/web?usage=true");
    let usage = client.get_json(&path).await;
    assert_eq!(usage["kind"], "UsageHistory");
    assert_eq!(usage["missingNodes"], 1);
    assert_eq!(usage["series"]["cpu"].as_array().unwrap(), &vec![Value::Null; 240]);
    assert!(usage["series"]["requests"].is_null());

    assert_eq!(client.call(as_jane("GET", &path)).await.code, 403);
    assert_eq!(client.get(&format!("{PODS}/other?usage=true"), JSON).await.code, 404);
    let status = client.get(&format!("{PODS}/web/status?usage=true"), JSON).await;
    status.assert_error_contains(400, "have a usage history");
}
