//! Checks that the memory of a write grows linearly with its size, and that a small request never
//! needs much. Allocations stand in for time, which a test cannot measure reliably.

use allocation_counter::{AllocationInfo, measure};
use axum::Router;
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use kontiki_apiserver::ApiServer;
use kontiki_apiserver::testing::{self, ADMIN_TOKEN, MemoryStore};
use kontiki_rest::{RestOptions, router};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tower::ServiceExt as _;

const MIB: u64 = 1 << 20;
/// The peak memory allowed for a request that would expand beyond the limits.
const MAX_PEAK_BYTES: u64 = 64 * MIB;
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const THINGS: &str = "/apis/example.com/v1/namespaces/default/things";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const MERGE: &str = "merge-patch+json";
const STRATEGIC: &str = "strategic-merge-patch+json";
const APPLY: &str = "apply-patch+yaml";

struct Server {
    runtime: Runtime,
    memory: MemoryStore,
    api: ApiServer,
    router: Router,
}

struct TestResponse {
    code: u16,
    text: String,
    allocated: AllocationInfo,
}

impl TestResponse {
    #[track_caller]
    fn expect(self, code: u16, fragment: &str) -> Self {
        let start = &self.text[..self.text.floor_char_boundary(500)];
        let is_expected = self.code == code && self.text.contains(fragment);
        assert!(is_expected, "{}: {start}", self.code);
        self
    }

    #[track_caller]
    fn expect_cheap(self, code: u16, fragment: &str) {
        let response = self.expect(code, fragment);
        let peak = response.allocated.bytes_max;
        assert!(peak < MAX_PEAK_BYTES, "{fragment}: {} MiB", peak / MIB);
        let n_bytes = response.text.len();
        assert!(n_bytes < 3 * MIB as usize, "{fragment}: {n_bytes} bytes");
    }
}

impl Server {
    fn new() -> Self {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().expect("a runtime");
        let memory = MemoryStore::default();
        let api = runtime.block_on(testing::server_over(memory.clone()));
        let router = runtime.block_on(async { router(api.clone(), RestOptions::default()) });
        Self { runtime, memory, api, router }
    }

    /// A server with the custom kind `Thing`, whose spec has this schema.
    fn with_things(spec: Value) -> Self {
        let server = Self::new();
        (server.runtime).block_on(testing::define(&server.api, definition(spec)));
        server
    }

    fn send(&self, method: &str, path: &str, format: &str, body: String) -> TestResponse {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("authorization", format!("Bearer {ADMIN_TOKEN}"))
            .header("content-type", format!("application/{format}"))
            .body(Body::from(body))
            .expect("a valid request");
        let mut code = 0;
        let mut text = String::new();
        let allocated = measure(|| {
            self.runtime.block_on(async {
                let response = self.router.clone().oneshot(request).await;
                let (parts, body) = response.expect("the router is infallible").into_parts();
                let body = body.collect().await.expect("the body is in memory");
                code = parts.status.as_u16();
                text = String::from_utf8_lossy(&body.to_bytes()).into_owned();
            });
        });
        TestResponse { code, text, allocated }
    }

    fn post(&self, path: &str, body: &Value) -> TestResponse {
        self.send("POST", path, "json", body.to_string())
    }

    fn patch(&self, path: &str, format: &str, body: &Value) -> TestResponse {
        self.send("PATCH", path, format, body.to_string())
    }

    fn call(&self, method: &str, path: &str) -> TestResponse {
        self.send(method, path, "json", String::new())
    }
}

fn definition(spec: Value) -> Value {
    json!({
        "metadata": {"name": "things.example.com"},
        "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": "things", "kind": "Thing"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {
                "openAPIV3Schema": {"type": "object", "properties": {"spec": spec}},
            }}],
        },
    })
}

fn named(spec: Value) -> Value {
    json!({"metadata": {"name": "a"}, "spec": spec})
}

fn many(n_items: usize, item: impl Fn(usize) -> Value) -> Value {
    (0..n_items).map(item).collect()
}

/// The schema of a list of objects with a single field `a`.
fn list_of(field: Value) -> Value {
    json!({"type": "array", "items": {"type": "object", "properties": {"a": field}}})
}

#[track_caller]
fn assert_linear(requests: impl Fn(usize) -> Vec<TestResponse>) {
    for (idx, (small, large)) in requests(200).iter().zip(requests(2_000)).enumerate() {
        let small = small.allocated.bytes_total;
        let large = large.allocated.bytes_total;
        assert!(large < 15 * small, "request {idx}: {small} bytes, then {large}");
    }
}

/// Creates an object, then changes it with each of the other verbs. `object(1)` and `object(2)`
/// must differ from `object(0)`.
fn all_verbs(server: &Server, path: &str, object: impl Fn(usize) -> Value) -> Vec<TestResponse> {
    let object_path = format!("{path}/a");
    let created = server.post(path, &object(0)).expect(201, "");
    let mut update = object(1);
    let stored: Value = serde_json::from_str(&created.text).expect("the response is JSON");
    update["metadata"] = stored["metadata"].clone();
    let apply_path = format!("{object_path}?fieldManager=m&force=true");
    let responses = [
        server.send("PUT", &object_path, "json", update.to_string()),
        server.patch(&object_path, MERGE, &object(2)),
        server.patch(&apply_path, APPLY, &object(1)),
        server.patch(&apply_path, APPLY, &object(0)),
    ];
    let updates = responses.map(|response| response.expect(200, ""));
    [created].into_iter().chain(updates).collect()
}

#[test]
fn writes_of_built_in_kinds_are_linear() {
    assert_linear(|n| {
        let template = |round: usize| {
            let variable = |idx| json!({"name": format!("V{idx}"), "value": round.to_string()});
            let container = json!({"name": "c", "image": "i", "env": many(n, variable)});
            json!({"metadata": {"name": "a"}, "template": {"spec": {"containers": [container]}}})
        };
        let server = Server::new();
        let path = "/api/v1/namespaces/default/podtemplates";
        let mut responses = all_verbs(&server, path, template);
        let patched = server.patch(&format!("{path}/a"), STRATEGIC, &template(2));
        responses.push(patched.expect(200, ""));
        responses
    });
}

#[test]
fn writes_of_custom_kinds_are_linear() {
    assert_linear(|n| {
        let list = json!({
            "type": "array", "maxItems": 5_000,
            "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            "items": {
                "type": "object", "required": ["name"],
                "properties": {"name": {"type": "string"}, "n": {"type": "integer", "default": 0}},
                "x-kubernetes-validations": [{"rule": "self.n >= 0 && oldSelf.n >= 0"}],
            },
        });
        let map = json!({"type": "object", "maxProperties": 1, "additionalProperties": list});
        // The key is a part of the path of every item.
        all_verbs(&Server::with_things(map), THINGS, |round| {
            let items = many(n, |idx| json!({"name": idx.to_string(), "n": round}));
            named(json!({"k".repeat(10 * n): items}))
        })
    });
}

#[test]
fn pods_with_long_lists_are_linear() {
    assert_linear(|n| {
        let sidecar = |idx: usize| {
            json!({"name": format!("c{idx}"), "image": "i", "restartPolicy": "Always",
                "resources": {"limits": {format!("example.com/r{idx}"): "1"}}})
        };
        let pod = named(json!({
            "containers": [{"name": "main", "image": "i"}],
            "initContainers": many(n / 2, sidecar),
            "resources": {"limits": {"cpu": "1"}},
            "tolerations": many(n, |idx| json!({"key": format!("k{idx}"), "operator": "Exists"})),
        }));
        let server = Server::new();
        let label = json!({"metadata": {"labels": {"a": "b"}}});
        let created = server.post(PODS, &pod).expect(201, "");
        let patched = server.patch(&format!("{PODS}/a"), MERGE, &label);
        vec![created, patched.expect(200, "")]
    });
}

#[test]
fn apply_that_drops_no_field_allocates_less_than_two_creates() {
    const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
    let deployment = |name: &str, build: &str| {
        let variable = |idx| json!({"name": format!("V{idx}"), "value": "v"});
        let container = json!({"name": "c", "image": "i", "env": many(500, variable)});
        let labels = json!({"app": "a"});
        json!({"metadata": {"name": name, "labels": {"build": build}}, "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
        }})
    };
    let server = Server::new();
    let apply = |name: &str, build: &str| {
        let path = format!("{DEPLOYMENTS}/{name}?fieldManager=m");
        server.patch(&path, APPLY, &deployment(name, build))
    };
    // The first request compiles the schema.
    apply("first", "1").expect(201, "");
    let created = apply("a", "1").expect(201, "").allocated.count_total;
    let changed = apply("a", "2").expect(200, "").allocated.count_total;
    assert!(changed < 2 * created, "{created} allocations, then {changed}");
}

#[test]
fn oversized_defaults_are_rejected_before_they_are_built() {
    let field = json!({"type": "string", "default": "x".repeat(10_000)});
    let server = Server::with_things(list_of(field));
    let thing = named(many(30_000, |_| json!({})));
    server.post(THINGS, &thing).expect_cheap(413, "the defaults");
    let apply_path = format!("{THINGS}/a?fieldManager=m");
    server.patch(&apply_path, APPLY, &thing).expect_cheap(413, "the defaults");

    let create_pod = |n| server.post(PODS, &named(json!({"containers": many(n, |_| json!({}))})));
    create_pod(100_000).expect_cheap(413, "too many items");
    create_pod(30_000).expect_cheap(413, "defaults");

    let defaults: Value = (0..2_000).map(|idx| (format!("example.com/r{idx}"), "1")).collect();
    let range = named(json!({"limits": [{"type": "Container", "default": defaults}]}));
    let path = "/api/v1/namespaces/default/limitranges";
    server.post(path, &range).expect(201, "");
    create_pod(2_000).expect_cheap(413, "the defaults");
}

#[test]
fn stored_object_stays_usable_after_an_oversized_default_is_added() {
    let server = Server::with_things(list_of(json!({"type": "string"})));
    let mut thing = named(many(30_000, |_| json!({})));
    thing["metadata"]["finalizers"] = json!(["example.com/keep"]);
    server.post(THINGS, &thing).expect(201, "");
    let field = json!({"type": "string", "default": "x".repeat(10_000)});
    let changed = definition(list_of(field));
    let path = format!("{DEFINITIONS}/things.example.com");
    server.patch(&path, MERGE, &changed).expect(200, "");

    let object_path = format!("{THINGS}/a");
    server.call("GET", &object_path).expect_cheap(200, "[{},{}");
    server.call("GET", THINGS).expect_cheap(200, "[{},{}");
    server.call("DELETE", &object_path).expect_cheap(200, "deletionTimestamp");
    let released = json!({"metadata": {"finalizers": null}});
    server.patch(&object_path, MERGE, &released).expect_cheap(200, "");
    server.call("GET", &object_path).expect(404, "");
}

#[test]
fn a_stored_object_with_too_many_items_can_be_changed_and_deleted() {
    let server = Server::new();
    let mut policy =
        named(json!({"policyTypes": ["Ingress"], "ingress": many(100_000, |_| json!({}))}));
    let path = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies";
    server.post(path, &policy).expect(413, "too many items");

    policy["metadata"]["finalizers"] = json!(["example.com/keep"]);
    let stored = testing::creation("networkpolicies.networking.k8s.io", "default", policy);
    server.memory.lag_behind(kontiki_state::Proposal::batch(vec![stored]));
    let object_path = format!("{path}/a");
    server.call("GET", &object_path).expect(200, "");
    let released = json!({"metadata": {"finalizers": null}});
    server.patch(&object_path, MERGE, &released).expect(200, "");
    server.call("DELETE", &object_path).expect(200, "");
    server.call("GET", &object_path).expect(404, "");
}

#[test]
fn errors_that_quote_the_request_stay_small() {
    let server = Server::with_things(
        json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
    );
    let owner = |idx: usize| json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": idx.to_string(), "controller": true});
    let owned = json!({"metadata": {"name": "a", "ownerReferences": many(3_000, owner)}});
    server.post(CONFIG_MAPS, &owned).expect_cheap(422, "Only one reference");

    let thing = |value: u8| {
        let fields: Value = (0..5_000).map(|idx| (idx.to_string(), value)).collect();
        named(json!({"k".repeat(200_000): fields}))
    };
    server.post(THINGS, &thing(1)).expect(201, "");
    let applied = server.patch(&format!("{THINGS}/a?fieldManager=m"), APPLY, &thing(2));
    applied.expect_cheap(409, "5000 conflicts");
}

#[test]
fn repeated_items_in_a_strategic_merge_patch_are_limited() {
    let server = Server::new();
    let mut pod = testing::pod("a");
    pod["spec"]["containers"][0]["env"] = many(2_000, |idx| json!({"name": format!("V{idx}")}));
    server.post(PODS, &pod).expect(201, "");
    let item = json!({"name": "app", "env": [{"name": "V0"}]});
    let patch = |n| {
        let patch = json!({"spec": {"containers": many(n, |_| item.clone())}});
        server.patch(&format!("{PODS}/a"), STRATEGIC, &patch)
    };
    patch(2).expect(200, "");
    patch(5_000).expect_cheap(413, "merges repeatedly");
}

#[test]
fn yaml_aliases_multiply_neither_size_nor_depth() {
    let server = Server::new();
    let create = |yaml: String| server.send("POST", CONFIG_MAPS, "yaml", yaml);
    let ten = |name: &str| vec![format!("*{name}"); 10].join(",");
    let text = "x".repeat(500_000);
    let a = ten("a");
    let b = ten("b");
    let c = ten("c");
    let yaml = format!("a: &a {text}\nb: &b [{a}]\nc: &c [{b}]\nd: [{c}]\n");
    create(yaml).expect_cheap(400, "YAML");

    let open = "[".repeat(90);
    let close = "]".repeat(90);
    let levels: String =
        (1..12).map(|n| format!("a{n}: &a{n} {open}*a{}{close}\n", n - 1)).collect();
    create(format!("a0: &a0 1\n{levels}")).expect_cheap(400, "YAML");
}

#[test]
fn crds_are_rejected_at_their_limits() {
    let server = Server::new();
    let define = |spec: Value| server.post(&format!("{DEFINITIONS}?dryRun=All"), &definition(spec));
    let with_patterns = |n: usize, pattern: &str| {
        let field = json!({"type": "string", "pattern": pattern});
        let properties: Value = (0..n).map(|idx| (format!("p{idx}"), field.clone())).collect();
        json!({"type": "object", "properties": properties})
    };
    define(with_patterns(100, r"\pL{100}")).expect_cheap(422, "regular expressions of this object");
    // CRDs that embed pod templates have a thousand copies of this pattern for quantities.
    let amount = r"^[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+))?$";
    define(with_patterns(5_000, amount)).expect(201, "");

    let long = json!({"type": "object", "properties": {"k".repeat(5_000): {"type": "string"}}});
    define(long).expect_cheap(422, "longer than 4096 bytes");
    let mut nested = json!({"type": "string", "default": "x"});
    for _ in 0..12 {
        nested = list_of(nested);
        nested["default"] = many(10, |_| json!({}));
    }
    define(nested).expect_cheap(422, "the defaults inside of the defaults");
}
