//! Tests of the events that are kept for slow lists and watches, and of the bookmarks that let
//! quiet watches resume.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kontiki_apiserver::testing::{self, admin, collection, create, object};
use kontiki_apiserver::{ApiServer, ListOptions, Page, WatchEvent, WatchOptions, WatchStream};
use kontiki_base::clock::ManualClock;
use kontiki_base::limits::{CONTINUE_TTL, WATCH_BATCH};
use kontiki_base::status::{Reason, Status};
use kontiki_state::{Revision, WATCH_HISTORY};
use serde_json::json;

use super::{create_empty, merge, remove};

/// This many changes of `LARGE_BYTES` exceed the reserve that a ring keeps regardless of age.
const LARGE_CHANGES: usize = 7;
const LARGE_BYTES: usize = 900 * 1024;

/// A server with the ConfigMaps `a`, `b` and `c`.
async fn server() -> (ApiServer, Arc<ManualClock>) {
    let (server, clock) = testing::server_timed().await;
    for name in ["a", "b", "c"] {
        create_empty(&server, "configmaps", "default", name).await;
    }
    (server, clock)
}

async fn make_large_changes(server: &ApiServer) {
    for n in 0..LARGE_CHANGES {
        let content = json!({"data": {"x": "x".repeat(LARGE_BYTES + n)}});
        merge(server, &object("configmaps", "default", "c"), content).await;
    }
}

/// Lets time pass, with a trim before and after.
fn pass(server: &ApiServer, clock: &ManualClock, time: Duration) {
    server.trim_watch_history();
    clock.advance(time);
    server.trim_watch_history();
}

async fn list(server: &ApiServer, limit: u64, previous: Option<&str>) -> Page {
    let options =
        ListOptions { limit, continue_: previous.map(str::to_owned), ..ListOptions::default() };
    let target = collection("configmaps", "default");
    server.list(&admin(), &target, &options).await.unwrap()
}

async fn watch(
    server: &ApiServer,
    name: &str,
    from: Option<Revision>,
) -> Result<WatchStream, Status> {
    let options = WatchOptions {
        resource_version: from.map(|revision| revision.to_string()),
        bookmarks: true,
        ..WatchOptions::default()
    };
    let target = object("configmaps", "default", name);
    server.watch(&admin(), &target, &options).await
}

async fn expect_large_changes(mut stream: WatchStream) {
    for _ in 0..LARGE_CHANGES {
        let event = stream.next().await.unwrap().unwrap();
        assert!(matches!(event, WatchEvent::Modified(_)), "{event:?}");
    }
}

async fn expect_expired(server: &ApiServer, from: Revision) {
    let status = watch(server, "c", Some(from)).await.err().unwrap();
    assert_eq!(status.reason, Reason::Expired);
}

#[tokio::test]
async fn slow_list_is_followed_by_a_watch_without_a_relist() {
    let (server, clock) = server().await;
    let page = list(&server, 0, None).await;
    let revision = page.revision;
    let items = page.items.iter_lazy();
    drop(page);
    make_large_changes(&server).await;
    pass(&server, &clock, 4 * WATCH_HISTORY);
    assert_eq!(items.count(), 3);
    pass(&server, &clock, WATCH_HISTORY / 2);
    expect_large_changes(watch(&server, "c", Some(revision)).await.unwrap()).await;

    pass(&server, &clock, WATCH_HISTORY);
    expect_expired(&server, revision).await;
}

#[tokio::test]
async fn events_are_held_between_pages_and_released_after_the_last() {
    let (server, clock) = server().await;
    let Page { revision, continue_: mut token, .. } = list(&server, 1, None).await;
    make_large_changes(&server).await;
    while !token.is_empty() {
        pass(&server, &clock, CONTINUE_TTL - Duration::from_secs(1));
        token = list(&server, 1, Some(&token)).await.continue_;
    }
    expect_large_changes(watch(&server, "c", Some(revision)).await.unwrap()).await;

    pass(&server, &clock, WATCH_HISTORY);
    expect_expired(&server, revision).await;
}

#[tokio::test]
async fn abandoned_list_releases_its_events_after_its_token_expires() {
    let (server, clock) = server().await;
    let revision = list(&server, 1, None).await.revision;
    make_large_changes(&server).await;
    pass(&server, &clock, CONTINUE_TTL);
    pass(&server, &clock, WATCH_HISTORY);
    expect_expired(&server, revision).await;
}

#[tokio::test]
async fn watch_holds_its_events_while_it_sends_the_initial_ones() {
    let (server, clock) = server().await;
    let mut stream = watch(&server, "c", None).await.unwrap();
    let first = stream.next().await.unwrap().unwrap();
    assert!(matches!(first, WatchEvent::Added(_)), "{first:?}");
    make_large_changes(&server).await;
    pass(&server, &clock, 4 * WATCH_HISTORY);
    expect_large_changes(stream).await;
}

#[tokio::test(start_paused = true)]
async fn quiet_watch_gets_a_bookmark_when_other_objects_fill_the_ring() {
    let (server, clock) = server().await;
    let start = server.store().revision();
    let mut stream = watch(&server, "a", Some(start)).await.unwrap();
    assert!(futures::poll!(stream.next()).is_pending());
    make_large_changes(&server).await;
    // The timeout runs on the paused clock, and ends long before the periodic bookmark.
    let next = tokio::time::timeout(Duration::from_secs(10), stream.next());
    let event = next.await.unwrap().unwrap().unwrap();
    let WatchEvent::Bookmark { revision, .. } = event else { panic!("{event:?}") };
    pass(&server, &clock, 2 * WATCH_HISTORY);
    expect_expired(&server, start).await;
    assert!(watch(&server, "a", Some(revision)).await.is_ok());
}

#[tokio::test]
async fn pages_and_watches_reach_back_over_several_batches() {
    let (server, _) = server().await;
    let start = server.store().revision();
    for n in 0..=WATCH_BATCH {
        let other = json!({"metadata": {"name": format!("other-{n}")}});
        create(&server, "configmaps", "default", other).await;
    }
    for name in ["a", "c"] {
        remove(&server, "configmaps", "default", name).await;
    }
    let options = ListOptions {
        limit: 2,
        resource_version: Some(start.to_string()),
        ..ListOptions::default()
    };
    let target = collection("configmaps", "default");
    let first = server.list(&admin(), &target, &options).await.unwrap();
    let second = list(&server, 2, Some(&first.continue_)).await;
    let items = first.items.iter().chain(second.items.iter());
    let names: Vec<&str> = items.map(|object| &*object.key.name).collect();
    assert_eq!((names, second.revision), (vec!["a", "b", "c"], start));

    let mut stream = watch(&server, "c", Some(start)).await.unwrap();
    let event = stream.next().await.unwrap().unwrap();
    assert!(matches!(event, WatchEvent::Deleted(_)), "{event:?}");
}
