//! Checks that reading an object allocates its bytes once, and nothing else that grows with its
//! size. Decoding it would fail this. Protobuf needs a few more buffers, but no allocation per
//! field.

use allocation_counter::{AllocationInfo, measure};
use axum::Router;
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use kontiki_apimachinery::protobuf;
use kontiki_apiserver::testing::{self, ADMIN_TOKEN};
use kontiki_rest::{RestOptions, router};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tower::ServiceExt as _;

const SMALL_ITEMS: usize = 10;
const LARGE_ITEMS: usize = 10_000;
/// How much two requests may differ for unrelated reasons, such as a buffer or a hash table that
/// grows.
const SLACK: u64 = 16;
const SLACK_BYTES: u64 = 4096;

fn config_map(name: &str, n_items: usize) -> Value {
    let data: serde_json::Map<String, Value> =
        (0..n_items).map(|idx| (format!("key-{idx:06}"), json!("value"))).collect();
    json!({"metadata": {"name": name}, "data": data})
}

fn pod(name: &str, n_items: usize) -> Value {
    let mut pod = testing::pod(name);
    let variables = (0..n_items).map(|idx| json!({"name": format!("V{idx}"), "value": "v"}));
    pod["spec"]["containers"][0]["env"] = variables.collect();
    pod
}

/// Reads a path in the default namespace. Returns the length of the response, and the allocations
/// on this thread.
fn read(runtime: &Runtime, router: &Router, path: &str, accept: &str) -> (u64, AllocationInfo) {
    let request = || {
        Request::get(format!("/api/v1/namespaces/default/{path}"))
            .header("authorization", format!("Bearer {ADMIN_TOKEN}"))
            .header("accept", accept)
            .body(Body::empty())
            .expect("the request is valid")
    };
    let fetch = |request: Request<Body>| async {
        let response = router.clone().oneshot(request).await.expect("the router is infallible");
        assert_eq!(response.status(), 200);
        let mut body = response.into_body();
        let mut n_bytes = 0;
        while let Some(frame) = body.frame().await {
            let frame = frame.expect("the body is in memory");
            n_bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
        }
        n_bytes
    };
    // Warm up the caches.
    runtime.block_on(fetch(request()));
    let request = request();
    let mut n_bytes = 0;
    let info = measure(|| n_bytes = runtime.block_on(fetch(request)));
    (n_bytes, info)
}

/// A server with the objects `small` and `large` of one resource.
fn serve(resource: &str, object: fn(&str, usize) -> Value) -> (Runtime, Router) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime can be built");
    let router = runtime.block_on(async {
        let server = testing::server().await;
        for (name, n_items) in [("small", SMALL_ITEMS), ("large", LARGE_ITEMS)] {
            testing::create(&server, resource, "default", object(name, n_items)).await;
        }
        router(server, RestOptions::default())
    });
    (runtime, router)
}

#[test]
fn protobuf_responses_allocate_nothing_per_field() {
    let (runtime, router) = serve("configmaps", config_map);
    for prefix in ["configmaps/", "configmaps?fieldSelector=metadata.name%3D"] {
        let [(small_bytes, small), (large_bytes, large)] = ["small", "large"]
            .map(|name| read(&runtime, &router, &format!("{prefix}{name}"), protobuf::MEDIA_TYPE));
        assert!(large_bytes > 100 * small_bytes, "{small_bytes} and {large_bytes}");
        // Growing buffers and streaming take a few allocations.
        let allowed = small.count_total + LARGE_ITEMS as u64 / 100;
        assert!(large.count_total <= allowed, "{small:?}, then {large:?}");
    }
}

#[test]
fn reading_an_object_allocates_its_bytes_once() {
    let (runtime, router) = serve("configmaps", config_map);
    let (small_bytes, small) = read(&runtime, &router, "configmaps/small", "application/json");
    let (large_bytes, large) = read(&runtime, &router, "configmaps/large", "application/json");
    assert!(large_bytes > 100 * small_bytes, "{small_bytes} and {large_bytes}");
    let is_constant = large.count_total <= small.count_total + SLACK;
    assert!(is_constant, "{small:?}, then {large:?}");
    let grown = large.bytes_total.saturating_sub(small.bytes_total);
    assert!(
        grown <= large_bytes - small_bytes + SLACK_BYTES,
        "{grown} bytes allocated for {} more bytes of response",
        large_bytes - small_bytes
    );
}

#[test]
fn tables_allocate_nothing_for_fields_that_they_do_not_show() {
    let (runtime, router) = serve("pods", pod);
    let accept = "application/json;as=Table;v=v1;g=meta.k8s.io";
    for prefix in ["pods/", "pods?fieldSelector=metadata.name%3D"] {
        let [(small_bytes, small), (large_bytes, large)] = ["small", "large"]
            .map(|name| read(&runtime, &router, &format!("{prefix}{name}"), accept));
        // A row includes the metadata, and so the managed fields.
        assert!(large_bytes > 10 * small_bytes, "{small_bytes} and {large_bytes}");
        assert!(large.count_total <= small.count_total + SLACK, "{small:?}, then {large:?}");
    }
}
