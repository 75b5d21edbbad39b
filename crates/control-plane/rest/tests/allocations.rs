//! Checks that reading an object allocates its bytes once, and nothing else that grows with its size. Decoding it would fail
//! this.

use allocation_counter::{AllocationInfo, measure};
use axum::Router;
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use kontiki_apiserver::testing::{self, ADMIN_TOKEN};
use kontiki_rest::{RestOptions, router};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tower::ServiceExt as _;

const SMALL_ITEMS: usize = 10;
const LARGE_ITEMS: usize = 10_000;
/// How much two requests may differ for unrelated reasons, such as a buffer or a hash table that grows.
const SLACK: u64 = 16;
const SLACK_BYTES: u64 = 4096;

fn config_map(name: &str, n_items: usize) -> Value {
    let data: serde_json::Map<String, Value> = (0..n_items)
        .map(|idx| (format!("key-{idx:06}"), json!("value")))
        .collect();
    json!({"metadata": {"name": name}, "data": data})
}

/// Reads a ConfigMap. Returns the length of the response, and the allocations on this thread.
fn read(runtime: &Runtime, router: &Router, name: &str) -> (u64, AllocationInfo) {
    let request = || {
        Request::get(format!("/api/v1/namespaces/default/configmaps/{name}"))
            .header("authorization", format!("Bearer {ADMIN_TOKEN}"))
            .header("accept", "application/json")
            .body(Body::empty())
            .expect("the request is valid")
    };
    let fetch = |request: Request<Body>| async {
        let response = router.clone().oneshot(request).await;
        let response = response.expect("the router is infallible");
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
    let (request, mut n_bytes) = (request(), 0);
    let info = measure(|| n_bytes = runtime.block_on(fetch(request)));
    (n_bytes, info)
}

#[test]
fn reading_an_object_allocates_its_bytes_once() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let router = runtime.block_on(async {
        let server = testing::server().await;
        for (name, n_items) in [("small", SMALL_ITEMS), ("large", LARGE_ITEMS)] {
            testing::create(&server, "configmaps", "default", config_map(name, n_items)).await;
        }
        router(server, RestOptions::default())
    });
    let (small_bytes, small) = read(&runtime, &router, "small");
    let (large_bytes, large) = read(&runtime, &router, "large");
    assert!(
        large_bytes > 100 * small_bytes,
        "{small_bytes} and {large_bytes}"
    );
    let is_constant = large.count_total <= small.count_total + SLACK;
    assert!(is_constant, "{small:?}, then {large:?}");
    let grown = large.bytes_total.saturating_sub(small.bytes_total);
    assert!(
        grown <= large_bytes - small_bytes + SLACK_BYTES,
        "{grown} bytes allocated for {} more bytes of response",
        large_bytes - small_bytes
    );
}
