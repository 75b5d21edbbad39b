//! exec, attach, port-forward and proxy without a node: authorization, errors, and that an error
//! closes the connection.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::*;

impl Client {
    /// Sends a WebSocket upgrade request.
    async fn websocket(&self, token: &str, path: &str) -> TestResponse {
        let request = with_token(token, "GET", path)
            .header("connection", "Upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-version", "13")
            .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==")
            .header("sec-websocket-protocol", "v5.channel.k8s.io");
        self.send(request.body(Body::empty()).unwrap()).await
    }

    /// Creates pod `a`, bound to a node whose agent is not connected.
    async fn with_pod() -> Self {
        let client = Self::new().await;
        assert_eq!(client.create_pod("a").await.code, 201);
        let binding = json!({
            "apiVersion": "v1", "kind": "Binding",
            "metadata": {"name": "a"}, "target": {"kind": "Node", "name": "n1"},
        });
        let path = format!("{PODS}/a/binding");
        let bound = client.post_json(&path, &binding).await;
        assert_eq!(bound.code, 201, "{}", bound.json());
        client
    }
}

#[tokio::test]
async fn exec_attach_and_port_forward_need_create_permission() {
    let client = Client::with_pod().await;
    let subresources = ["pods/exec", "pods/attach", "pods/portforward"];
    let rules =
        |verbs: &[&str]| json!([{"apiGroups": [""], "resources": subresources, "verbs": verbs}]);
    client.grant(rules(&["get"])).await;
    for name in ["exec", "attach", "portforward"] {
        let path = format!("{PODS}/a/{name}?command=x&stdout=1&ports=80");
        let rejected = client.websocket(PLAIN_TOKEN, &path).await;
        rejected.assert_error_contains(403, &format!("cannot create resource \"pods/{name}\""));
        assert_eq!(rejected.header("connection"), "close");
    }
    client.grant(rules(&["get", "create"])).await;
    let path = format!("{PODS}/a/exec?command=x&stdout=1");
    let allowed = client.websocket(PLAIN_TOKEN, &path).await;
    assert_ne!(allowed.code, 403, "{}", allowed.message());
}

#[tokio::test]
async fn websocket_subprotocol_token_authenticates() {
    let client = Client::new().await;
    for (token, code) in [(ADMIN_TOKEN, 200), ("wrong", 401)] {
        let token = URL_SAFE_NO_PAD.encode(token);
        let offered = format!("base64url.bearer.authorization.k8s.io.{token}, binary.k8s.io");
        let request = Request::get(PODS).header("sec-websocket-protocol", offered);
        let response = client.call(request).await;
        assert_eq!(response.code, code);
    }
}

#[tokio::test]
async fn rejected_stream_requests_close_the_connection() {
    let client = Client::with_pod().await;
    client.create_pod("nowhere").await;
    for (path, code, message) in [
        ("a/exec?command=x&stdout=1", 400, "Upgrade request required"),
        ("a/attach?stdout=1", 400, "Upgrade request required"),
        ("a/portforward", 400, "Upgrade request required"),
        ("none/exec", 404, "pods \"none\" not found"),
        ("a/exec?container=b", 400, "container b is not valid for pod a"),
        ("nowhere/exec", 400, "pod nowhere does not have a host assigned"),
        ("none/proxy/", 404, "pods \"none\" not found"),
        ("a:x:y:z/proxy/", 400, "invalid pod request \"a:x:y:z\""),
        ("a:0/proxy/", 400, "invalid pod request \"a:0\""),
        ("a:80/proxy/", 400, "address not allowed"),
    ] {
        let rejected = client.get(&format!("{PODS}/{path}"), "*/*").await;
        rejected.assert_error(code, message);
        assert_eq!(rejected.header("connection"), "close", "{path}");
    }
    let no_streams = client.websocket(ADMIN_TOKEN, &format!("{PODS}/a/exec?command=x")).await;
    assert_eq!(no_streams.code, 400);
    assert_eq!(no_streams.body, "you must specify at least 1 of stdin, stdout, stderr\n");
    let put = client.write("PUT", &format!("{PODS}/a/exec"), JSON, "{}").await;
    assert_eq!(put.code, 405);
    for path in ["?watch=1", "/a/log", "/a/exec"] {
        let rejected = client.websocket(PLAIN_TOKEN, &format!("{PODS}{path}")).await;
        let outcome = (rejected.code, rejected.header("connection"));
        assert_eq!(outcome, (403, "close"), "{path}");
    }
}

#[tokio::test]
async fn proxy_to_a_service_without_endpoints_returns_503() {
    let client = Client::new().await;
    let services = "/api/v1/namespaces/default/services";
    let service = json!({
        "metadata": {"name": "web"}, "spec": {"ports": [{"name": "http", "port": 80}]},
    });
    let created = client.post_json(services, &service).await;
    assert_eq!(created.code, 201, "{}", created.json());
    for (name, message) in [
        ("web:http", "no endpoints available for service \"web\""),
        ("web:80", "no endpoints available for service \"web\""),
        ("web:81", "no service port 81 found for service \"web\""),
    ] {
        let rejected = client.get(&format!("{services}/{name}/proxy/x"), "*/*").await;
        rejected.assert_error(503, message);
    }
}

#[tokio::test]
async fn responses_to_browsers_are_sandboxed_unless_a_proxy_is_between() {
    let client = Client::new().await;
    let path = format!("{PODS}/none/proxy/");
    let browser = || as_admin("GET", &path).header("sec-fetch-dest", "document");
    let direct = client.call(browser()).await;
    let policy = direct.header("content-security-policy");
    assert!(policy.starts_with("sandbox") && !policy.contains("allow-same-origin"));
    let proxied = browser().header("x-forwarded-for", "127.0.0.1");
    for request in [proxied, as_admin("GET", &path)] {
        let response = client.call(request).await;
        assert_eq!(response.header("content-security-policy"), "");
    }
}
