//! Tests of watch: initial events, selector changes, bookmarks and expired revisions.

use std::time::Duration;

use futures::StreamExt;
use kontiki_apiserver::PatchType::Merge;
use kontiki_apiserver::testing::{self, admin, collection, create, object, pod};
use kontiki_apiserver::{ApiServer, WatchEvent, WatchOptions, WatchStream};
use kontiki_base::resources::CONFIG_MAPS;
use kontiki_base::status::{Reason, Status};
use kontiki_state::Command;
use serde_json::json;

use super::{create_empty, merge, patch, remove, revision};

async fn watch(server: &ApiServer, options: WatchOptions) -> Result<WatchStream, Status> {
    server.watch(&admin(), &collection("pods", "default"), &options).await
}

/// Abbreviates an event: `+name@revision` for added, `~` for modified, `-` for deleted, and
/// `=revision` for a bookmark.
fn short(event: WatchEvent) -> String {
    let (sign, object) = match event {
        WatchEvent::Added(object) => ('+', object),
        WatchEvent::Modified(object) => ('~', object),
        WatchEvent::Deleted(object) => ('-', object),
        WatchEvent::Bookmark { initial_end: true, .. } => return "=initial".into(),
        WatchEvent::Bookmark { revision, .. } => return format!("={revision}"),
    };
    format!("{sign}{}@{}", object.key.name, object.revision)
}

async fn next(stream: &mut WatchStream) -> String {
    short(stream.next().await.expect("an event").expect("no failure"))
}

fn from(resource_version: &str) -> WatchOptions {
    let resource_version = Some(resource_version.to_owned());
    WatchOptions { resource_version, ..WatchOptions::default() }
}

#[tokio::test]
async fn watch_without_revision_sends_existing_objects() {
    let server = testing::server().await;
    let a = create(&server, "pods", "default", pod("a")).await;
    let mut stream = watch(&server, WatchOptions::default()).await.unwrap();
    assert_eq!(next(&mut stream).await, format!("+a@{}", revision(&a)));
    let b = create(&server, "pods", "default", pod("b")).await;
    assert_eq!(next(&mut stream).await, format!("+b@{}", revision(&b)));
    remove(&server, "pods", "default", "a").await;
    assert_eq!(next(&mut stream).await, format!("-a@{}", server.store().revision()));
}

#[tokio::test]
async fn watch_from_revision_replays_later_events() {
    let server = testing::server().await;
    let a = create(&server, "pods", "default", pod("a")).await;
    let start = revision(&a).to_string();
    let labelled = json!({"metadata": {"labels": {"app": "x"}}});
    patch(&server, &object("pods", "default", "a"), Merge, labelled).await.unwrap();
    create_empty(&server, "configmaps", "default", "other").await;
    create(&server, "pods", "default", pod("b")).await;
    let mut stream = watch(&server, from(&start)).await.unwrap();
    assert!(next(&mut stream).await.starts_with("~a@"));
    assert!(next(&mut stream).await.starts_with("+b@"));
}

#[tokio::test]
async fn objects_enter_and_leave_a_selection() {
    let server = testing::server().await;
    let start = server.store().revision().to_string();
    let options = WatchOptions { label_selector: Some("app=x".into()), ..from(&start) };
    let mut stream = watch(&server, options).await.unwrap();
    create(&server, "pods", "default", pod("a")).await;
    let a = object("pods", "default", "a");
    let label = |value: &str| json!({"metadata": {"labels": {"app": value}}});
    let mut revisions = Vec::new();
    for value in ["x", "y"] {
        revisions.push(revision(&merge(&server, &a, label(value)).await));
    }
    assert_eq!(next(&mut stream).await, format!("+a@{}", revisions[0]));
    let left = stream.next().await.unwrap().unwrap();
    let WatchEvent::Deleted(object) = left else { panic!("{left:?}") };
    assert_eq!(object.revision, revisions[1]);
    assert_eq!(
        object.value()["metadata"]["labels"]["app"],
        "x",
        "the last state that was selected"
    );
}

#[tokio::test]
async fn watch_by_name_ignores_other_objects() {
    let server = testing::server().await;
    let start = server.store().revision().to_string();
    let mut stream =
        server.watch(&admin(), &object("pods", "default", "b"), &from(&start)).await.unwrap();
    create(&server, "pods", "default", pod("a")).await;
    let b = create(&server, "pods", "default", pod("b")).await;
    assert_eq!(next(&mut stream).await, format!("+b@{}", revision(&b)));
}

#[tokio::test]
async fn initial_events_end_with_their_bookmark() {
    let server = testing::server().await;
    create(&server, "pods", "default", pod("a")).await;
    let options = WatchOptions {
        send_initial_events: Some(true),
        bookmarks: true,
        ..WatchOptions::default()
    };
    let mut stream = watch(&server, options).await.unwrap();
    assert!(next(&mut stream).await.starts_with("+a@"));
    assert_eq!(next(&mut stream).await, "=initial");
    let unmarked = WatchOptions { send_initial_events: Some(true), ..WatchOptions::default() };
    let mut stream = watch(&server, unmarked).await.unwrap();
    assert!(next(&mut stream).await.starts_with("+a@"));
    create(&server, "pods", "default", pod("b")).await;
    assert!(next(&mut stream).await.starts_with("+b@"));
}

#[tokio::test(start_paused = true)]
async fn idle_watch_gets_bookmarks_and_times_out() {
    let server = testing::server().await;
    create(&server, "pods", "default", pod("a")).await;
    let start = server.store().revision().to_string();
    let timeout = Some(Duration::from_secs(70));
    let options = WatchOptions { bookmarks: true, timeout, ..from(&start) };
    let mut stream = watch(&server, options).await.unwrap();
    for name in ["x", "y", "z"] {
        create_empty(&server, "configmaps", "default", name).await;
        tokio::time::advance(Duration::from_secs(6)).await;
        assert!(futures::poll!(stream.next()).is_pending());
    }
    let moved = next(&mut stream).await;
    let marked: u64 = moved.strip_prefix('=').expect("a bookmark").parse().unwrap();
    assert!(marked > start.parse().unwrap(), "other kinds' events move the cursor");
    assert!(next(&mut stream).await.starts_with('='), "one at the end");
    assert!(stream.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn busy_watch_times_out() {
    let server = testing::server().await;
    let options = WatchOptions {
        timeout: Some(Duration::from_secs(5)),
        ..from(&server.store().revision().to_string())
    };
    let mut stream = watch(&server, options).await.unwrap();
    for n in 0..10 {
        create(&server, "pods", "default", pod(&format!("p{n}"))).await;
        if stream.next().await.is_none() {
            return;
        }
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    panic!("the watch is still open after twice its timeout");
}

#[tokio::test]
async fn idle_watch_survives_ring_overflow() {
    const SIZE: usize = 900 * 1024;
    const BUDGET: usize = 4 << 20;
    let server = testing::server().await;
    server.store().set_event_budget(BUDGET);
    let start = server.store().revision();
    let quiet = object("configmaps", "default", "quiet");
    let options = from(&start.to_string());
    let watched = server.watch(&admin(), &quiet, &options).await;
    let mut stream = watched.unwrap();
    assert!(futures::poll!(stream.next()).is_pending());
    let busy = object("configmaps", "default", "busy");
    let name = json!({"metadata": {"name": "busy"}});
    create(&server, "configmaps", "default", name).await;
    for n in 0..BUDGET / SIZE + 3 {
        let content = json!({"data": {"x": "x".repeat(SIZE + n)}});
        merge(&server, &busy, content).await;
    }
    let past = server.store().events_since(CONFIG_MAPS, start, 1);
    assert!(past.is_err(), "the ring has passed where the watch began");
    let name = json!({"metadata": {"name": "quiet"}});
    let created = create(&server, "configmaps", "default", name).await;
    let expected = format!("+quiet@{}", revision(&created));
    assert_eq!(next(&mut stream).await, expected);
}

#[tokio::test]
async fn many_identical_watches_miss_no_events() {
    let server = testing::server().await;
    let start = server.store().revision().to_string();
    let mut streams = Vec::new();
    for _ in 0..300 {
        let mut stream = watch(&server, from(&start)).await.unwrap();
        assert!(futures::poll!(stream.next()).is_pending());
        streams.push(stream);
    }
    for names in [["a", "b"], ["c", "d"]] {
        for name in names {
            create(&server, "pods", "default", pod(name)).await;
        }
        for stream in &mut streams {
            for name in names {
                let event = next(stream).await;
                assert!(event.starts_with(&format!("+{name}@")), "{event}");
            }
        }
    }
}

#[tokio::test]
async fn compacted_revision_returns_410() {
    let server = testing::server().await;
    create(&server, "pods", "default", pod("a")).await;
    let mut late = watch(&server, from("1")).await.unwrap();
    create(&server, "pods", "default", pod("b")).await;
    let below = server.store().revision() + 1;
    let index = server.store().snapshot().index() + 1;
    server.store().apply(index, 1, &Command::Compact { below });
    let status = watch(&server, from("1")).await.err().unwrap();
    assert_eq!(status.reason, Reason::Expired);
    assert!(status.message.starts_with("too old resource version: 1 ("), "{}", status.message);
    let status = late.next().await.unwrap().unwrap_err();
    assert_eq!(status.reason, Reason::Expired);
    assert!(late.next().await.is_none());
    let status = watch(&server, from("9999")).await.err().unwrap();
    assert_eq!(status.reason, Reason::Timeout);
}
