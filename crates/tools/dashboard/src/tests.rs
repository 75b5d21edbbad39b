//! The dashboard of a replica and of a gateway, on top of the REST API with a store in memory.

use axum::Router;
use axum::body::{Body, to_bytes};
use http::{HeaderMap, Request};
use kontiki_apiserver::testing::{self, ADMIN_TOKEN, PLAIN_TOKEN};
use kontiki_rest::RestOptions;
use serde_json::{Value, json};
use tower::ServiceExt as _;

use crate::{mount_on_gateway, replica};

const RBAC: &str = "rbac.authorization.k8s.io";

struct Page(Router);

impl Page {
    async fn new(is_enabled: bool) -> Self {
        let rest = kontiki_rest::router(testing::server().await, RestOptions::default());
        Self(replica::mount(rest, Router::new(), is_enabled))
    }

    async fn send(&self, request: http::request::Builder, body: String) -> (u16, HeaderMap, Value) {
        let request = request.body(Body::from(body)).unwrap();
        let (parts, body) = self.0.clone().oneshot(request).await.unwrap().into_parts();
        let body = to_bytes(body, usize::MAX).await.unwrap();
        let body =
            serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).into());
        (parts.status.as_u16(), parts.headers, body)
    }

    /// Calls an endpoint: with GET if the body is null, and otherwise with POST.
    async fn call(&self, token: &str, endpoint: &str, body: Value) -> (u16, Value) {
        let request = Request::builder()
            .method(if body.is_null() { "GET" } else { "POST" })
            .uri(format!("/dashboard/api/{endpoint}"))
            .header("authorization", format!("Bearer {token}"))
            .header("content-type", "application/json");
        let (code, _, answer) = self.send(request, body.to_string()).await;
        (code, answer)
    }

    async fn ok(&self, token: &str, endpoint: &str, body: Value) -> Value {
        let (code, answer) = self.call(token, endpoint, body).await;
        assert_eq!(code, 200, "{endpoint}: {answer}");
        answer
    }

    /// Plans and applies an object as the administrator, and returns the plan.
    async fn apply(&self, object: &Value) -> Value {
        let text = object.to_string();
        let plan = self.ok(ADMIN_TOKEN, "plan", json!({"text": text})).await;
        let request = json!({"text": text, "index": plan["index"]});
        let applied = self.ok(ADMIN_TOKEN, "apply", request).await;
        assert_eq!(applied["error"], Value::Null);
        plan
    }

    /// Lets the user without rights do what every user of a real cluster may, and read and write
    /// pods in `default`.
    async fn grant_pods(&self) {
        let basics = json!([
            {"nonResourceURLs": ["/api", "/apis"], "verbs": ["get"]},
            {"apiGroups": ["authentication.k8s.io"], "resources": ["selfsubjectreviews"], "verbs": ["create"]},
        ]);
        let pods = json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["*"]}]);
        for (kind, rules) in [("ClusterRole", basics), ("Role", pods)] {
            let version = format!("{RBAC}/v1");
            let metadata = json!({"name": "jane"});
            let role =
                json!({"apiVersion": version, "kind": kind, "metadata": metadata, "rules": rules});
            let binding = json!({"apiVersion": version, "kind": format!("{kind}Binding"), "metadata": metadata,
                "roleRef": {"apiGroup": RBAC, "kind": kind, "name": "jane"},
                "subjects": [{"apiGroup": RBAC, "kind": "User", "name": "jane"}]});
            self.apply(&role).await;
            self.apply(&binding).await;
        }
    }
}

fn with_data(kind: &str, field: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "a"}, field: {"key": value}})
}

fn pod() -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"},
        "spec": {"containers": [{"name": "web", "image": "web"}]}})
}

#[tokio::test]
async fn assets_have_a_strict_policy_and_an_etag() {
    for page in [Page::new(true).await, Page(mount_on_gateway(Router::new(), true))] {
        let get = |path| Request::get(path);
        let (code, headers, body) = page.send(get("/dashboard/"), String::new()).await;
        assert_eq!(code, 200);
        assert_eq!(body, include_str!("../assets/index.html"));
        assert_eq!(headers["content-type"], "text/html; charset=utf-8");
        assert_eq!(headers["x-content-type-options"], "nosniff");
        let policy = headers["content-security-policy"].to_str().unwrap();
        for directive in
            ["default-src 'none'", "frame-ancestors 'none'", "require-trusted-types-for 'script'"]
        {
            assert!(policy.contains(directive), "{policy}");
        }
        assert!(!policy.contains("unsafe"), "{policy}");

        let again = get("/dashboard/index.html").header("if-none-match", &headers["etag"]);
        assert_eq!(page.send(again, String::new()).await.0, 304);
        let (_, headers, _) = page.send(get("/dashboard"), String::new()).await;
        assert_eq!(headers["location"], "/dashboard/");
        assert_eq!(page.send(get("/dashboard/../Cargo.toml"), String::new()).await.0, 404);
    }
}

#[tokio::test]
async fn manual_is_served_without_a_login_and_with_the_policy_of_the_assets() {
    for page in [Page::new(true).await, Page(mount_on_gateway(Router::new(), true))] {
        let get = |path| page.send(Request::get(path), String::new());
        let (_, asset_headers, _) = get("/dashboard/").await;
        for (path, expected) in [
            ("/dashboard/manual/", r#"href="/dashboard/manual/reference/findings""#),
            ("/dashboard/manual/reference/findings", r#"<h2 id="reasons">"#),
        ] {
            let (code, headers, body) = get(path).await;
            assert_eq!(code, 200, "{path}");
            assert!(body.as_str().unwrap().contains(expected), "{path}");
            for name in ["content-type", "content-security-policy"] {
                assert_eq!(headers[name], asset_headers[name], "{path}");
            }
        }
        for path in ["/dashboard/manual/design/health", "/dashboard/manual/../index.html"] {
            assert_eq!(get(path).await.0, 404, "{path}");
        }
    }
}

#[tokio::test]
async fn dashboard_can_be_turned_off() {
    let relay = Router::new().fallback_service(Page::new(true).await.0);
    let gateway = Page(mount_on_gateway(relay, false));
    for page in [Page::new(false).await, gateway] {
        for path in ["/dashboard/", "/dashboard/api/session"] {
            let (code, _, status) = page.send(Request::get(path), String::new()).await;
            assert_eq!(code, 404);
            assert!(status["message"].as_str().unwrap().contains("turned off"));
        }
        assert_eq!(page.send(Request::get("/livez"), String::new()).await.0, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoints_have_only_the_viewers_rights() {
    let page = Page::new(true).await;
    page.grant_pods().await;
    let settings = with_data("ConfigMap", "data", "one");
    page.apply(&settings).await;
    page.apply(&pod()).await;

    let session = |token| page.ok(token, "session", Value::Null);
    assert_eq!(session("wrong").await["user"], Value::Null);
    assert_eq!(session(ADMIN_TOKEN).await["user"]["isAdmin"], true);
    assert_eq!(session(PLAIN_TOKEN).await["user"]["isAdmin"], false);
    for (endpoint, body) in [
        ("history?kind=cm&name=a", Value::Null),
        ("diff?kind=cm&name=a", Value::Null),
        ("explain?kind=deploy&name=a", Value::Null),
        ("undo", json!({"kind": "cm", "name": "a"})),
        ("plan", json!({"text": settings.to_string()})),
    ] {
        assert_eq!(page.call("wrong", endpoint, body.clone()).await.0, 401, "{endpoint}");
        assert_eq!(page.call(PLAIN_TOKEN, endpoint, body).await.0, 403, "{endpoint}");
    }
    let request = json!({"text": settings.to_string(), "index": ""});
    let refused = page.ok(PLAIN_TOKEN, "apply", request).await;
    assert!(refused["error"].as_str().unwrap().contains("forbidden"));

    let explained = page.ok(PLAIN_TOKEN, "explain?kind=pod&name=web", Value::Null).await;
    assert_eq!(explained["summary"], "default/web is waiting for a node.");
    assert!(explained["notes"].to_string().contains("needed to predict scheduling"));
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_with_a_node_is_explained_without_listing_the_cluster() {
    let page = Page::new(true).await;
    page.grant_pods().await;
    let mut placed = pod();
    placed["spec"]["nodeName"] = json!("one");
    page.apply(&placed).await;
    let explained = page.ok(PLAIN_TOKEN, "explain?kind=pod&name=web", Value::Null).await;
    assert_eq!(explained["summary"], "default/web is on one.");
    // This user may not list nodes, so an attempt would leave a note.
    assert_eq!(explained["notes"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_plans_and_undos_change_nothing() {
    let page = Page::new(true).await;
    let settings = |value| with_data("ConfigMap", "data", value);
    let stale = page.apply(&settings("one")).await;
    page.apply(&settings("two")).await;
    let request = json!({"text": settings("three").to_string(), "index": stale["index"]});
    assert_eq!(page.call(ADMIN_TOKEN, "apply", request).await.0, 409);

    let history = page.ok(ADMIN_TOKEN, "history?kind=cm&name=a", Value::Null).await;
    let [first, second] = &history["versions"].as_array().unwrap()[..] else {
        panic!("{history}");
    };
    assert_eq!(second["differences"], json!([{"path": "data.key", "old": "one", "new": "two"}]));
    let undo = |seen: &Value| json!({"kind": "cm", "name": "a", "current": seen["revision"]});
    assert_eq!(page.call(ADMIN_TOKEN, "undo", undo(first)).await.0, 409);
    let undone = page.ok(ADMIN_TOKEN, "undo", undo(second)).await;
    assert_eq!(undone["from"], first["revision"]);
    let diff = page.ok(ADMIN_TOKEN, "diff?kind=cm&name=a", Value::Null).await;
    assert_eq!(diff["differences"][0]["new"], "one");
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_never_shows_secret_values() {
    let page = Page::new(true).await;
    let mut answers = Vec::new();
    for value in ["canary-1", "canary-2"] {
        answers.push(page.apply(&with_data("Secret", "stringData", value)).await);
    }
    for endpoint in ["history", "diff"] {
        let endpoint = format!("{endpoint}?kind=secret&name=a");
        answers.push(page.ok(ADMIN_TOKEN, &endpoint, Value::Null).await);
    }
    // A new object is shown with the field names of its manifest.
    assert!(answers[0].to_string().contains("stringData.key"));
    assert!(answers[1..].iter().all(|it| it.to_string().contains("data.key")));
    for text in [
        with_data("Secret", "data", "canary-3").to_string(),
        "kind: Secret\ndata: {key: canary-4".to_owned(),
    ] {
        answers.push(page.call(ADMIN_TOKEN, "plan", json!({"text": text})).await.1);
    }
    let shown = json!(answers).to_string();
    // `Y2FuYXJ5` is `canary` in base64.
    assert!(!shown.contains("canary") && !shown.contains("Y2FuYXJ5"), "{shown}");
}

/// The definition of a kind in `example.com/v1` that may have any fields.
fn definition(kind: &str) -> Value {
    let plural = kind.to_lowercase() + "s";
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.example.com")},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]}})
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_of_odd_or_huge_workloads_ends_with_an_answer() {
    let page = Page::new(true).await;
    let plan = |object: Value| page.ok(ADMIN_TOKEN, "plan", json!({"text": object.to_string()}));
    let odd = json!({"apiVersion": "example.com/v1", "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "later"}, "spec": {"template": "text"}});
    let list =
        json!({"apiVersion": "v1", "kind": "List", "items": [definition("Deployment"), odd]});
    assert_eq!(plan(list).await["pods"], json!([]));

    let mut huge = testing::deployment("web", 10_000);
    (huge["apiVersion"], huge["kind"]) = (json!("apps/v1"), json!("Deployment"));
    huge["spec"]["template"]["metadata"]["annotations"] = json!({"large": "x".repeat(100_000)});
    let answer = plan(huge).await;
    assert_eq!(answer["changes"][0]["action"], "create");
    assert!(answer["notes"].to_string().contains("too many new pods"));
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_expects_the_service_account_that_it_creates() {
    let page = Page::new(true).await;
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "web"}});
    let mut web = testing::deployment("web", 1);
    (web["apiVersion"], web["kind"]) = (json!("apps/v1"), json!("Deployment"));
    web["spec"]["template"]["spec"]["serviceAccountName"] = json!("web");
    let request = json!({"text": format!("{account}\n---\n{web}")});
    let plan = page.ok(ADMIN_TOKEN, "plan", request).await;
    assert_eq!(plan["changes"][1]["action"], "create");
    assert_eq!(plan["quota"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_requests_are_refused() {
    let page = Page::new(true).await;
    for (endpoint, expected) in [
        ("history?kind=cm", 400),
        ("history?kind=cm&name=a&revision=1", 400),
        ("history?kind=cm&name=a%26watch%3D1", 400),
        ("explain?kind=pod&name=web&namespace=a/b", 400),
        ("explain?kind=unknown&name=web", 400),
        ("explain?kind=pod&name=web", 404),
        ("unknown", 404),
        ("undo", 405),
    ] {
        let (code, status) = page.call(ADMIN_TOKEN, endpoint, Value::Null).await;
        assert_eq!(code, expected, "{endpoint}: {status}");
    }
    let mut misspelled = pod();
    misspelled["spec"]["container"] = json!([]);
    let request = json!({"text": misspelled.to_string()});
    assert_eq!(page.call(ADMIN_TOKEN, "plan", request).await.0, 422);
    // This is all that a form on another site can send.
    let form = Request::post("/dashboard/api/plan")
        .header("authorization", format!("Bearer {ADMIN_TOKEN}"))
        .header("content-type", "text/plain");
    let body = json!({"text": pod().to_string()}).to_string();
    assert_eq!(page.send(form, body).await.0, 415);
}
