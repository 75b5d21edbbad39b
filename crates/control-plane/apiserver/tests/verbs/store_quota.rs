//! What clients can still do when the store is full.

use kontiki_apiserver::testing::{deployment, server};
use kontiki_state::quota::Limit;

use super::*;

#[tokio::test]
async fn full_store_refuses_growth_and_serves_everything_that_makes_room() {
    let server = server().await;
    create_empty(&server, "namespaces", "", "kube-system").await;
    let text = "x".repeat(100_000);
    let large = json!({"metadata": {"name": "large", "finalizers": ["example.com/keep"]},
        "data": {"a": text, "b": text}});
    create(&server, "configmaps", "default", large).await;
    create(&server, "deployments.apps", "default", deployment("web", 9)).await;
    let size_bytes = server.store().snapshot().usage().object_bytes;
    let replica = "small".into();
    server.store().quota().set_limit(Limit { size_bytes, replica });

    let new = json!({"metadata": {"name": "new"}});
    let large = object("configmaps", "default", "large");
    let growth = json!({"data": {"c": text}});
    for refusal in [
        create_error(&server, "configmaps", "default", new.clone()).await,
        patch(&server, &large, PatchType::Merge, growth).await.unwrap_err(),
    ] {
        assert_eq!(refusal.reason, Reason::Forbidden);
        assert_contains(&refusal, "store is full");
        assert_contains(&refusal, "replica small");
        assert_eq!(refusal.details.unwrap().causes[0].reason, "StoreQuotaExceeded");
    }

    create(&server, "secrets", "kube-system", new.clone()).await;
    let web = object("deployments.apps", "default", "web");
    let scaled = json!({"metadata": {"annotations": {"why": "full"}}, "spec": {"replicas": 0}});
    merge(&server, &web, scaled).await;
    remove(&server, "configmaps", "default", "large").await;
    merge(&server, &large, json!({"metadata": {"finalizers": null}})).await;
    assert!(!exists(&server, "configmaps", "default", "large").await);
    create(&server, "configmaps", "default", new).await;
}
