//! Authentication and authorization: anonymous requests, non-resource paths, the token issuer, reviews and impersonation.

use std::convert::Infallible;

use axum::body::Body;
use bytes::Bytes;
use http::{Request, Version};
use kontiki_apiserver::testing::{ADMIN_TOKEN, PLAIN_TOKEN};
use serde_json::{Value, json};

use super::{Client, PODS, as_admin};

impl Client {
    /// Replaces jane's rules in the namespace `default`.
    pub(super) async fn grant(&self, rules: Value) {
        let group = "rbac.authorization.k8s.io";
        let role = json!({"metadata": {"name": "janes"}, "rules": rules});
        let binding = json!({
            "metadata": {"name": "janes"},
            "roleRef": {"apiGroup": group, "kind": "Role", "name": "janes"},
            "subjects": [{"apiGroup": group, "kind": "User", "name": "jane"}],
        });
        for (resource, object) in [("roles", role), ("rolebindings", binding)] {
            let path = format!("/apis/{group}/v1/namespaces/default/{resource}/janes");
            let written = self
                .write("PUT", &path, "application/json", object.to_string())
                .await;
            assert!(written.code < 300, "{}", written.json());
        }
    }
}

#[tokio::test]
async fn anonymous_users_only_reach_health_endpoints() {
    let client = Client::new().await;
    let anonymous = |path: &str| Request::get(path).body(Body::empty()).unwrap();
    for path in [
        "/livez",
        "/readyz",
        "/healthz",
        "/livez/ping",
        "/readyz?verbose",
    ] {
        assert_eq!(client.send(anonymous(path)).await.code, 200, "{path}");
    }
    for path in [
        "/api",
        "/apis",
        "/metrics",
        "/version",
        "/openid/v1/jwks",
        PODS,
        "/nope",
        "/openapi/v3",
    ] {
        let response = client.send(anonymous(path)).await;
        assert_eq!(
            (response.code, response.message().as_str()),
            (401, "Unauthorized"),
            "{path}"
        );
    }
    let as_jane = |path: &str| {
        let request = Request::get(path).header("authorization", format!("Bearer {PLAIN_TOKEN}"));
        request.body(Body::empty()).unwrap()
    };
    let forbidden = client.send(as_jane(PODS)).await;
    assert_eq!(forbidden.code, 403);
    assert!(
        forbidden
            .message()
            .contains("User \"jane\" cannot list resource \"pods\"")
    );
    for path in ["/metrics", "/version", "/apis", "/nope", "/openid/v1/jwks"] {
        let message = format!("forbidden: User \"jane\" cannot get path \"{path}\"");
        let response = client.send(as_jane(path)).await;
        assert_eq!((response.code, response.message()), (403, message));
    }
    let metrics = client.get("/metrics", "*/*").await;
    let metrics = String::from_utf8_lossy(&metrics.body);
    for (name, kind, _) in kontiki_base::metrics::CATALOG {
        let line = format!("# TYPE kontiki_{name} {kind}\n");
        assert!(metrics.contains(&line), "{name}");
    }
    let verbose = client.send(anonymous("/livez?verbose=true")).await;
    assert_eq!(verbose.body, "[+]ping ok\nlivez check passed\n");
}

#[tokio::test]
async fn unknown_resources_are_only_revealed_to_authorized_users() {
    let client = Client::new().await;
    for (path, message) in [
        (
            "/api/v1/foos",
            "foos is forbidden: User \"jane\" cannot list resource \"foos\" in API group \"\" at the cluster scope",
        ),
        (
            "/api/v1/namespaces/a/pods/x/nonsense",
            "pods \"x\" is forbidden: User \"jane\" cannot get resource \"pods/nonsense\" in API group \"\" in the \
             namespace \"a\"",
        ),
        (
            "/apis/apps/v9/foos?watch=1",
            "foos.apps is forbidden: User \"jane\" cannot watch resource \"foos\" in API group \"apps\" at the \
             cluster scope",
        ),
        (
            "/apis/nobody.io/v1/foos",
            "foos.nobody.io is forbidden: User \"jane\" cannot list resource \"foos\" in API group \"nobody.io\" at \
             the cluster scope",
        ),
    ] {
        let as_jane = Request::get(path).header("authorization", format!("Bearer {PLAIN_TOKEN}"));
        let rejected = client.send(as_jane.body(Body::empty()).unwrap()).await;
        assert_eq!((rejected.code, rejected.message().as_str()), (403, message));
        assert_eq!(client.get(path, "*/*").await.code, 404, "{path}");
    }
    // The same holds for unsupported methods.
    let message = "pods is forbidden: User \"jane\" cannot update resource \"pods\" in API group \"\" in the namespace \
                \"default\"";
    let as_jane = Request::put(PODS).header("authorization", format!("Bearer {PLAIN_TOKEN}"));
    let rejected = client.send(as_jane.body(Body::empty()).unwrap()).await;
    assert_eq!((rejected.code, rejected.message().as_str()), (403, message));
    let allowed = client.write("PUT", PODS, "application/json", "{}").await;
    assert_eq!(allowed.code, 405);
}

#[tokio::test]
async fn authorization_precedes_request_validation() {
    let client = Client::new().await;
    let json = "application/json";
    for (method, path, accept, content_type, code) in [
        ("POST", "", "*/*", json, 400),
        ("POST", "", "*/*", "text/plain", 415),
        ("POST", "", "text/html", json, 406),
        ("POST", "?dryRun=x", "*/*", json, 422),
        ("PUT", "/a", "*/*", json, 400),
        ("PATCH", "/a", "*/*", json, 415),
        ("DELETE", "/a", "*/*", json, 400),
        ("DELETE", "", "*/*", json, 400),
        ("GET", "?limit=x", "*/*", json, 400),
        ("GET", "/a/log?tailLines=x", "*/*", json, 400),
    ] {
        let send = |token: &str, body: Body| {
            let request = Request::builder()
                .method(method)
                .uri(format!("{PODS}{path}"))
                // With HTTP/1, the server would drain the unread body.
                .version(Version::HTTP_2)
                .header("authorization", format!("Bearer {token}"))
                .header("accept", accept)
                .header("content-type", content_type);
            client.send(request.body(body).unwrap())
        };
        let unread = futures::stream::repeat_with(|| -> Result<Bytes, Infallible> {
            panic!("the body must not be read")
        });
        let rejected = send(PLAIN_TOKEN, Body::from_stream(unread)).await;
        assert_eq!(rejected.code, 403, "{method} {path}");
        let admin_response = send(ADMIN_TOKEN, "{".into()).await;
        assert_eq!(admin_response.code, code, "{method} {path}");
    }
}

#[tokio::test]
async fn apply_that_creates_needs_create_permission() {
    let client = Client::new().await;
    let rules =
        |verbs: &[&str]| json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": verbs}]);
    let apply = async || {
        let path = "/api/v1/namespaces/default/configmaps/a?fieldManager=jane";
        let request = Request::patch(path)
            .header("authorization", format!("Bearer {PLAIN_TOKEN}"))
            .header("content-type", "application/apply-patch+yaml");
        let config = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
        client
            .send(request.body(config.to_string().into()).unwrap())
            .await
    };
    client.grant(rules(&["patch"])).await;
    let rejected = apply().await;
    assert_eq!(rejected.code, 403);
    let cannot = "cannot create resource \"configmaps\"";
    assert!(
        rejected.message().contains(cannot),
        "{}",
        rejected.message()
    );
    client.grant(rules(&["create", "patch"])).await;
    assert_eq!(apply().await.code, 201);
}

#[tokio::test]
async fn service_account_keys_are_published() {
    let client = Client::new().await;
    let keys = client.get("/openid/v1/jwks", "*/*").await;
    assert_eq!(keys.header("content-type"), "application/jwk-set+json");
    assert_eq!(keys.json()["keys"][0]["alg"], "ES256");
    let path = "/.well-known/openid-configuration";
    let configuration = client.get(path, "*/*").await;
    assert_eq!(
        configuration.header("cache-control"),
        "public, max-age=3600"
    );
    let issuer = "https://kubernetes.default.svc.cluster.local";
    let configuration = configuration.json();
    assert_eq!(configuration["issuer"], issuer);
    assert_eq!(
        configuration["jwks_uri"],
        format!("{issuer}/openid/v1/jwks")
    );
}

#[tokio::test]
async fn reviews_are_create_only_and_honor_impersonation() {
    let client = Client::new().await;
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let send = |name: &'static str, value: &'static str| {
        let request = as_admin("POST", path).header("content-type", "application/json");
        let request = request.header(name, value);
        client.send(request.body("{}".into()).unwrap())
    };
    let review = send("accept", "*/*").await;
    assert_eq!(
        (review.code, &review.json()["kind"]),
        (201, &json!("SelfSubjectReview"))
    );
    let table = send("accept", "application/json;as=Table;v=v1;g=meta.k8s.io").await;
    assert_eq!(table.code, 406, "{}", table.json());
    let user = review.json()["status"]["userInfo"].clone();
    assert_eq!(user["username"], "kubernetes-admin");
    let impersonating = send("impersonate-user", "system:serviceaccount:default:web").await;
    let message = "selfsubjectreviews.authentication.k8s.io is forbidden: User \
                   \"system:serviceaccount:default:web\" cannot create resource \"selfsubjectreviews\" in API group \
                   \"authentication.k8s.io\" at the cluster scope";
    assert_eq!(
        (impersonating.code, impersonating.message().as_str()),
        (403, message)
    );
    assert_eq!(send("impersonate-group", "x").await.code, 400);
    for (method, path) in [
        ("GET", path.to_owned()),
        ("GET", format!("{path}/x")),
        ("DELETE", path.to_owned()),
    ] {
        assert_eq!(
            client
                .write(method, &path, "application/json", "")
                .await
                .code,
            405,
            "{path}"
        );
    }
    let as_jane = Request::post("/api/v1/namespaces/default/pods")
        .header("authorization", format!("Bearer {PLAIN_TOKEN}"))
        .header("impersonate-user", "kubernetes-admin")
        .header("impersonate-group", "system:masters");
    let rejected = client.send(as_jane.body(Body::empty()).unwrap()).await;
    let message = "users \"kubernetes-admin\" is forbidden: User \"jane\" cannot impersonate resource \"users\" in \
                   API group \"\" at the cluster scope";
    assert_eq!((rejected.code, rejected.message().as_str()), (403, message));
}
