//! Tests of ServiceAccount tokens: issuing, authenticating, and invalidation with their bound
//! objects.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use kontiki_apiserver::authn::Credentials;
use kontiki_apiserver::testing::{self, admin, create, object, pod};
use kontiki_apiserver::{ApiServer, Body, DeleteOptions, User};
use kontiki_base::status::{Reason, Status};
use kontiki_scheme::kind::Subresource;
use serde_json::{Value, json};

use super::{assert_contains, create_as, create_empty, merge, remove};

async fn request(server: &ApiServer, spec: Value) -> Result<Value, Status> {
    let target = object("serviceaccounts", "default", "web").with(Subresource::Token);
    let body = Body::from(json!({"spec": spec}));
    let written = create_as(server, &admin(), &target, body).await?;
    Ok(written.object.value())
}

async fn token(server: &ApiServer, spec: Value) -> String {
    let answer = request(server, spec).await.unwrap();
    answer["status"]["token"].as_str().unwrap().to_owned()
}

fn user(server: &ApiServer, token: &str) -> Option<User> {
    let credentials = Credentials { cert: None, bearer: Some(token) };
    server.authenticate(credentials).ok()
}

async fn setup() -> ApiServer {
    let server = testing::server().await;
    create_empty(&server, "serviceaccounts", "default", "web").await;
    server
}

#[tokio::test]
async fn token_is_valid_until_account_is_deleted() {
    let server = setup().await;
    let answer = request(&server, json!({"expirationSeconds": 600})).await.unwrap();
    assert_eq!(answer["kind"], "TokenRequest");
    let unset = json!({"audiences": null, "expirationSeconds": null, "boundObjectRef": null});
    let answer_to_unset = request(&server, unset).await.unwrap();
    assert_eq!(answer_to_unset["spec"]["expirationSeconds"], 3600);
    assert_eq!(answer["status"]["expirationTimestamp"], "2026-01-01T00:10:00Z");
    let token = answer["status"]["token"].as_str().unwrap();
    let found = user(&server, token).unwrap();
    assert_eq!(found.name, "system:serviceaccount:default:web");
    assert_eq!(
        found.groups,
        ["system:serviceaccounts", "system:serviceaccounts:default", "system:authenticated"]
    );
    assert!(found.extra["authentication.kubernetes.io/credential-id"][0].starts_with("JTI="));
    assert!(user(&testing::server().await, token).is_none(), "another cluster's key");
    remove(&server, "serviceaccounts", "default", "web").await;
    assert!(user(&server, token).is_none());
    create_empty(&server, "serviceaccounts", "default", "web").await;
    assert!(user(&server, token).is_none(), "a recreated account has another uid");
}

#[tokio::test]
async fn bound_token_is_valid_until_pod_is_deleted() {
    let server = setup().await;
    create_empty(&server, "nodes", "", "n1").await;
    let mut web = pod("web");
    web["spec"]["serviceAccountName"] = "web".into();
    web["spec"]["nodeName"] = "n1".into();
    let created = create(&server, "pods", "default", web).await;
    let bound = json!({"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "web",
        "uid": created["metadata"]["uid"]}});
    let token = token(&server, bound).await;
    let found = user(&server, &token).unwrap();
    let extra = |key: &str| found.extra[&format!("authentication.kubernetes.io/{key}")][0].clone();
    assert_eq!((extra("pod-name"), extra("node-name")), ("web".into(), "n1".into()));
    let now = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    server.delete(&admin(), &object("pods", "default", "web"), &now).await.unwrap();
    assert!(user(&server, &token).is_none());
}

#[tokio::test]
async fn legacy_token_is_valid_until_secret_is_deleted() {
    let server = setup().await;
    let secret = json!({"metadata": {"name": "old", "annotations": {"kubernetes.io/service-account.name": "web"}},
        "type": "kubernetes.io/service-account-token"});
    let created = create(&server, "secrets", "default", secret).await;
    assert!(created["metadata"]["annotations"]["kubernetes.io/service-account.uid"].is_string());
    let token = STANDARD.decode(created["data"]["token"].as_str().unwrap()).unwrap();
    let token = String::from_utf8(token).unwrap();
    assert_eq!(user(&server, &token).unwrap().name, "system:serviceaccount:default:web");
    remove(&server, "secrets", "default", "old").await;
    assert!(user(&server, &token).is_none());
}

#[tokio::test]
async fn rejects_invalid_requests_and_foreign_audiences() {
    let server = setup().await;
    for (spec, reason, text) in [
        (
            json!({"expirationSeconds": 599}),
            Reason::Invalid,
            "may not specify a duration less than 10 minutes",
        ),
        (
            json!({"expirationSeconds": 5_000_000_000_i64}),
            Reason::Invalid,
            "may not specify a duration larger than 2^32 seconds",
        ),
        (
            json!({"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "nope"}}),
            Reason::NotFound,
            "pods \"nope\" not found",
        ),
        (
            json!({"boundObjectRef": {"apiVersion": "v1", "kind": "ConfigMap", "name": "x"}}),
            Reason::BadRequest,
            "cannot bind token for serviceaccount to object of type v1, Kind=ConfigMap",
        ),
        (json!("much"), Reason::BadRequest, "cannot be handled as a TokenRequest: spec:"),
        (
            json!({"expirationSeconds": "600"}),
            Reason::BadRequest,
            "cannot be handled as a TokenRequest: spec:",
        ),
    ] {
        let error = request(&server, spec).await.unwrap_err();
        assert_eq!(error.reason, reason);
        assert_contains(&error, text);
    }
    let vault = token(&server, json!({"audiences": ["vault"]})).await;
    assert!(user(&server, &vault).is_none(), "it is not for this API");
}

#[tokio::test]
async fn tokens_of_earlier_issuers_stay_valid() {
    const BUILT_IN: &str = "https://kubernetes.default.svc.cluster.local";
    let server = setup().await;
    create_empty(&server, "namespaces", "", "kube-system").await;
    create_empty(&server, "configmaps", "kube-system", "kontiki-settings").await;
    let settings = object("configmaps", "kube-system", "kontiki-settings");
    let mut tokens = vec![token(&server, json!({})).await];
    for (issuer, configured_uri, jwks_uri) in [
        ("https://a.example/", "", "https://a.example/openid/v1/jwks"),
        ("https://b.example/x", "https://c.example/keys", "https://c.example/keys"),
    ] {
        let data =
            json!({"service-account-issuer": issuer, "service-account-jwks-uri": configured_uri});
        merge(&server, &settings, json!({"data": data})).await;
        let discovery = server.openid_configuration();
        assert_eq!(discovery["issuer"], issuer);
        assert_eq!(discovery["jwks_uri"], jwks_uri);
        let issued = token(&server, json!({})).await;
        let payload = URL_SAFE_NO_PAD.decode(issued.split('.').nth(1).unwrap()).unwrap();
        let claims: Value = serde_json::from_slice(&payload).unwrap();
        assert_eq!(claims["iss"], issuer);
        assert_eq!(claims["aud"], json!([issuer, BUILT_IN]));
        tokens.push(issued);
        assert!(tokens.iter().all(|token| user(&server, token).is_some()), "{issuer}");
    }
    let for_a_cloud = token(&server, json!({"audiences": ["sts.example"]})).await;
    assert!(user(&server, &for_a_cloud).is_none());
}
