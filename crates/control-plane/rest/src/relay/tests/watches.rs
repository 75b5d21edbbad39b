//! Watches through a gateway: begun by a replica, continued from a shared ring, and unaffected by
//! replica failures.

use std::time::Duration;

use kontiki_apiserver::{Body, DeleteOptions, PatchType, WriteOptions};
use kontiki_scheme::kind::Subresource;

use super::*;

/// Reads the events of a JSON watch.
struct Watch {
    body: axum::body::BodyDataStream,
    buffer: Vec<u8>,
}

impl Watch {
    async fn open(gateway: &Gateway, path: &str, accept: &str) -> Self {
        let response = gateway.get(path, accept).await;
        let code = response.status();
        if code != StatusCode::OK {
            panic!("{code}: {:?}", bytes(response).await);
        }
        assert!(!response.headers().contains_key(crate::encoding::watch::RESUME_FROM));
        Self { body: response.into_body().into_data_stream(), buffer: Vec::new() }
    }

    async fn next(&mut self) -> Value {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                return serde_json::from_slice(&line).unwrap();
            }
            let chunk = tokio::time::timeout(Duration::from_secs(60), self.body.next())
                .await
                .unwrap()
                .expect("the watch is still open");
            self.buffer.extend_from_slice(&chunk.unwrap());
        }
    }

    async fn next_type_and_name(&mut self) -> (String, String) {
        let event = self.next().await;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        (text(&event["type"]), text(&event["object"]["metadata"]["name"]))
    }
}

fn event_of(kind: &str, name: &str) -> (String, String) {
    (kind.to_owned(), name.to_owned())
}

async fn create(gateway: &Gateway, name: &str) -> Value {
    testing::create(&gateway.replicas.api, "pods", "default", testing::pod(name)).await
}

async fn label(gateway: &Gateway, name: &str, value: Value) {
    let patch = Body::from(json!({"metadata": {"labels": {"app": value}}}));
    let target = testing::object("pods", "default", name);
    let options = WriteOptions::default();
    let api = &gateway.replicas.api;
    let admin = testing::admin();
    api.patch(&admin, &target, PatchType::Merge, patch, &options).await.unwrap();
}

async fn delete(gateway: &Gateway, name: &str) {
    let target = testing::object("pods", "default", name);
    let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    let api = &gateway.replicas.api;
    let admin = testing::admin();
    api.delete(&admin, &target, &options).await.unwrap();
}

#[tokio::test]
async fn watches_share_one_feed_and_get_all_events() {
    let gateway = Gateway::new().await;
    create(&gateway, "a").await;
    let mut all = Watch::open(&gateway, "/api/v1/pods?watch=1", "*/*").await;
    let mut others = Vec::new();
    for _ in 0..50 {
        others.push(Watch::open(&gateway, &format!("{PODS}?watch=1"), "*/*").await);
    }
    let selected = format!("{PODS}?watch=1&labelSelector=app%3Da");
    let mut selected = Watch::open(&gateway, &selected, "*/*").await;
    let one = format!("{PODS}?watch=1&fieldSelector=metadata.name%3Db");
    let mut one = Watch::open(&gateway, &one, "*/*").await;
    create(&gateway, "b").await;
    label(&gateway, "a", json!("z")).await;
    delete(&gateway, "b").await;
    let expected = [
        event_of("ADDED", "a"),
        event_of("ADDED", "b"),
        event_of("MODIFIED", "a"),
        event_of("DELETED", "b"),
    ];
    for watch in others.iter_mut().chain([&mut all]) {
        for event in &expected {
            assert_eq!(&watch.next_type_and_name().await, event);
        }
    }
    assert_eq!(selected.next_type_and_name().await, event_of("ADDED", "a"));
    let left = selected.next().await;
    assert_eq!(left["type"], "DELETED");
    assert_eq!(left["object"]["metadata"]["labels"]["app"], "a");
    assert_eq!(one.next_type_and_name().await, event_of("ADDED", "b"));
    assert_eq!(one.next_type_and_name().await, event_of("DELETED", "b"));
    assert_eq!(gateway.replicas.n_feeds.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn watch_resumes_from_a_revision_older_than_its_ring() {
    let gateway = Gateway::new().await;
    let first = create(&gateway, "a").await;
    create(&gateway, "b").await;
    let from = first["metadata"]["resourceVersion"].as_str().unwrap();
    let path = format!("{PODS}?watch=1&resourceVersion={from}");
    let mut watch = Watch::open(&gateway, &path, "*/*").await;
    assert_eq!(watch.next_type_and_name().await, event_of("ADDED", "b"));
    let path = "/api/v1/pods?watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan\
                &allowWatchBookmarks=true";
    let mut list = Watch::open(&gateway, path, TABLE).await;
    for name in ["a", "b"] {
        let event = list.next().await;
        let row = &event["object"]["rows"][0];
        assert_eq!(row["object"]["metadata"]["name"], name, "{event}");
    }
    assert_eq!(list.next_type_and_name().await.0, "BOOKMARK");
    create(&gateway, "c").await;
    let event = list.next().await;
    assert_eq!(event["object"]["kind"], "Table");
    assert_eq!(event["object"]["rows"][0]["cells"][0], "c");
}

#[tokio::test]
async fn replica_serves_a_watch_whose_events_the_gateway_has_dropped() {
    const SIZE: usize = 64 << 10;
    let gateway = Gateway::new().await;
    let api = &gateway.replicas.api;
    let path = "/api/v1/secrets?watch=1";
    let from = api.store().revision();
    let mut current = Watch::open(&gateway, path, "*/*").await;
    let names: Vec<_> = (0..2 * HISTORY_BYTES / SIZE).map(|n| format!("s{n}")).collect();
    for name in &names {
        let secret = json!({"metadata": {"name": name}, "data": {"x": "eHh4".repeat(SIZE / 4)}});
        testing::create(api, "secrets", "default", secret).await;
        assert_eq!(current.next_type_and_name().await, event_of("ADDED", name));
    }
    let path = format!("{path}&resourceVersion={from}");
    let mut late = Watch::open(&gateway, &path, "*/*").await;
    for name in &names {
        assert_eq!(late.next_type_and_name().await, event_of("ADDED", name));
    }
}

#[tokio::test]
async fn watches_survive_replica_failures() {
    let gateway = Gateway::new().await;
    let mut watch = Watch::open(&gateway, "/api/v1/pods?watch=1", "*/*").await;
    for round in 0..5 {
        let name = format!("pod-{round}");
        gateway.replicas.is_down.store(true, Ordering::SeqCst);
        gateway.replicas.crash();
        create(&gateway, &name).await;
        gateway.replicas.is_down.store(false, Ordering::SeqCst);
        assert_eq!(watch.next_type_and_name().await, event_of("ADDED", &name));
    }
    assert!(gateway.replicas.n_feeds.load(Ordering::SeqCst) > 1);
}

#[tokio::test]
async fn custom_resources_are_watched_in_the_requested_version() {
    let gateway = Gateway::new().await;
    gateway.ready().await;
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "crontabs.stable.example.com"},
        "spec": {"group": "stable.example.com", "scope": "Namespaced",
            "names": {"plural": "crontabs", "kind": "CronTab"},
            "versions": [
                {"name": "v1", "served": true, "storage": true,
                    "schema": {"openAPIV3Schema": {"type": "object",
                        "x-kubernetes-preserve-unknown-fields": true}}},
                {"name": "v2", "served": true, "storage": false,
                    "schema": {"openAPIV3Schema": {"type": "object",
                        "x-kubernetes-preserve-unknown-fields": true}}}]},
    });
    testing::define(&gateway.replicas.api, definition).await;
    let path = "/apis/stable.example.com/v2/crontabs?watch=1";
    // A replica serves the watch while the gateway does not know the kind.
    let mut early = Watch::open(&gateway, path, "*/*").await;
    let crontab = json!({"apiVersion": "stable.example.com/v1", "kind": "CronTab",
        "metadata": {"name": "c"}, "spec": {"cron": "*"}});
    let created = gateway
        .send(request(
            "POST",
            "/apis/stable.example.com/v1/namespaces/default/crontabs",
            "*/*",
            ADMIN_TOKEN,
            &crontab.to_string(),
        ))
        .await;
    assert_eq!(created.status(), StatusCode::CREATED);
    let mut late = Watch::open(&gateway, path, "*/*").await;
    for watch in [&mut early, &mut late] {
        let event = watch.next().await;
        assert_eq!(event["object"]["apiVersion"], "stable.example.com/v2");
        assert_eq!(event["object"]["metadata"]["name"], "c");
    }
    let crd =
        testing::object(kontiki_scheme::custom::CRD_RESOURCE, "", "crontabs.stable.example.com");
    let change = json!({"spec": {"names": {"shortNames": ["ct"]}}}).into();
    let admin = testing::admin();
    let merge = kontiki_apiserver::PatchType::Merge;
    gateway.replicas.api.patch(&admin, &crd, merge, change, &Default::default()).await.unwrap();
    for mut watch in [early, late] {
        assert!(watch.body.next().await.is_none(), "a changed definition ends its watches");
    }
}

#[tokio::test]
async fn protobuf_watches_are_framed_and_subresources_ignore_watch() {
    let gateway = Gateway::new().await;
    let pod = create(&gateway, "a").await;
    let target = testing::object("pods", "default", "a").with(Subresource::Status);
    let response = gateway
        .get("/api/v1/pods?watch=1", "application/vnd.kubernetes.protobuf;stream=watch")
        .await;
    assert_eq!(
        response.headers()["content-type"],
        "application/vnd.kubernetes.protobuf;stream=watch"
    );
    let mut body = response.into_body().into_data_stream();
    let mut read = Vec::new();
    let mut n_frames = 0;
    let mut status = pod.clone();
    status["status"]["phase"] = json!("Running");
    let options = WriteOptions::default();
    let api = &gateway.replicas.api;
    let admin = testing::admin();
    api.update(&admin, &target, Body::from(status), &options).await.unwrap();
    while n_frames < 2 {
        read.extend_from_slice(&body.next().await.unwrap().unwrap());
        while read.len() >= 4 {
            let length = u32::from_be_bytes(read[..4].try_into().unwrap()) as usize;
            if read.len() < 4 + length {
                break;
            }
            read.drain(..4 + length);
            n_frames += 1;
        }
    }
    assert!(read.is_empty());
    let path = format!("{PODS}/a/status?watch=1");
    let got = gateway.get(&path, "*/*").await;
    let object: Value = serde_json::from_slice(&bytes(got).await).unwrap();
    assert_eq!(object["status"]["phase"], "Running");
}
