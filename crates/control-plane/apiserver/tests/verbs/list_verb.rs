//! Tests of list: selectors, consistent pagination and resource versions.

use std::sync::Arc;
use std::time::Duration;

use kontiki_apiserver::testing::{self, admin, collection, create, object, pod};
use kontiki_apiserver::{ApiServer, ListOptions, Page, RevisionMatch};
use kontiki_base::limits::CONTINUE_TTL;
use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_base::resources::SECRETS;
use kontiki_base::status::{Reason, Status};
use serde_json::json;

use super::{assert_contains, create_empty, merge, remove};

async fn list(server: &ApiServer, resource: &str, options: ListOptions) -> Result<Page, Status> {
    server.list(&admin(), &collection(resource, "default"), &options).await
}

fn names(page: &Page) -> Vec<&str> {
    page.items.iter().map(|object| &*object.key.name).collect()
}

async fn create_five_config_maps(server: &ApiServer) {
    for name in ["a", "b", "c", "d", "e"] {
        create_empty(server, "configmaps", "default", name).await;
    }
}

#[tokio::test]
async fn page_is_limited_by_bytes() {
    let server = testing::server().await;
    create_five_config_maps(&server).await;
    let options = ListOptions { max_bytes: 1, ..ListOptions::default() };
    let page = list(&server, "configmaps", options).await.unwrap();
    assert_eq!((names(&page), page.remaining), (vec!["a"], Some(4)));
    assert!(!page.continue_.is_empty());
}

#[tokio::test]
async fn pages_are_consistent_despite_writes() {
    let server = testing::server().await;
    create_five_config_maps(&server).await;
    let options =
        |continue_: Option<String>| ListOptions { limit: 2, continue_, ..ListOptions::default() };
    let first = list(&server, "configmaps", options(None)).await.unwrap();
    assert_eq!((names(&first), first.remaining), (vec!["a", "b"], Some(3)));
    remove(&server, "configmaps", "default", "d").await;
    create_empty(&server, "configmaps", "default", "bb").await;
    let e = object("configmaps", "default", "e");
    merge(&server, &e, json!({"data": {"new": "x"}})).await;
    let second = list(&server, "configmaps", options(Some(first.continue_.clone()))).await.unwrap();
    assert_eq!((names(&second), second.remaining), (vec!["c", "d"], Some(1)));
    assert_eq!(second.revision, first.revision);
    let last = list(&server, "configmaps", options(Some(second.continue_))).await.unwrap();
    assert_eq!((names(&last), last.continue_.as_str(), last.remaining), (vec!["e"], "", None));
    assert!(last.items[0].value().get("data").is_none(), "as it was at the first page");
}

#[tokio::test]
async fn rejects_continue_token_of_another_list() {
    let server = testing::server().await;
    create_five_config_maps(&server).await;
    let page =
        list(&server, "configmaps", ListOptions { limit: 1, ..ListOptions::default() }).await;
    let continue_ = Some(page.unwrap().continue_);
    for (resource, token) in [("pods", continue_), ("configmaps", Some("x".into()))] {
        let options = ListOptions { continue_: token, ..ListOptions::default() };
        let status = list(&server, resource, options).await.unwrap_err();
        assert_eq!(status.reason, Reason::BadRequest);
    }
}

#[tokio::test]
async fn expired_token_continues_at_later_revision() {
    let (server, clock) = testing::server_timed().await;
    create_five_config_maps(&server).await;
    let options =
        |continue_: Option<String>| ListOptions { limit: 2, continue_, ..ListOptions::default() };
    let first = list(&server, "configmaps", options(None)).await.unwrap();
    clock.advance(CONTINUE_TTL - Duration::from_millis(1));
    let token = || options(Some(first.continue_.clone()));
    let second = list(&server, "configmaps", token()).await.unwrap();
    assert_eq!(second.revision, first.revision);
    clock.advance(Duration::from_millis(1));
    let status = list(&server, "configmaps", token()).await.unwrap_err();
    assert_eq!(status.reason, Reason::Expired);
    // Each token expires by its own age, so a client that keeps paging keeps the list's revision.
    let third = list(&server, "configmaps", options(Some(second.continue_)));
    let third = third.await.unwrap();
    assert_eq!((names(&third), third.revision), (vec!["e"], first.revision));

    let restart = status.details.unwrap().continue_;
    let rest = list(&server, "configmaps", options(Some(restart))).await;
    let rest = rest.unwrap();
    assert_eq!((names(&rest), rest.remaining), (vec!["c", "d"], Some(1)));
    // The revision advances even without writes.
    assert!(rest.revision > first.revision);
    let end = list(&server, "configmaps", options(Some(rest.continue_))).await;
    let end = end.unwrap();
    assert_eq!((names(&end), end.revision), (vec!["e"], rest.revision));
}

#[tokio::test]
async fn exact_revision_is_reconstructed_from_history() {
    let server = testing::server().await;
    create_five_config_maps(&server).await;
    let then = server.store().revision();
    remove(&server, "configmaps", "default", "a").await;
    create_empty(&server, "configmaps", "default", "z").await;
    let at = |matching: RevisionMatch, revision: u64| ListOptions {
        resource_version: Some(revision.to_string()),
        resource_version_match: Some(matching),
        ..ListOptions::default()
    };
    let exact = list(&server, "configmaps", at(RevisionMatch::Exact, then)).await.unwrap();
    assert_eq!((names(&exact), exact.revision), (vec!["a", "b", "c", "d", "e"], then));
    let newer = list(&server, "configmaps", at(RevisionMatch::NotOlderThan, then)).await.unwrap();
    assert_eq!(names(&newer), ["b", "c", "d", "e", "z"]);
    let status =
        list(&server, "configmaps", at(RevisionMatch::NotOlderThan, 1_000)).await.unwrap_err();
    assert_eq!(status.reason, Reason::Timeout);
    assert!(status.message.starts_with("Timeout: Too large resource version: 1000, current: "));
    assert_eq!(status.details.unwrap().causes[0].reason, "ResourceVersionTooLarge");
}

#[tokio::test]
async fn selectors_select_by_labels_and_fields() {
    let server = testing::server().await;
    for (name, node) in [("a", "n1"), ("b", "n2"), ("c", "n1")] {
        let mut pod = pod(name);
        pod["spec"]["nodeName"] = json!(node);
        create(&server, "pods", "default", pod).await;
    }
    let cases = [
        (Some("app in (a,b)"), None, vec!["a", "b"]),
        (None, Some("spec.nodeName=n1"), vec!["a", "c"]),
        (Some("app!=a"), Some("spec.nodeName=n1,status.phase=Pending"), vec!["c"]),
        (None, Some("metadata.name=b"), vec!["b"]),
        (None, Some("metadata.name!=b"), vec!["a", "c"]),
    ];
    for (labels, fields, expected) in cases {
        let options = ListOptions {
            label_selector: labels.map(str::to_owned),
            field_selector: fields.map(str::to_owned),
            ..ListOptions::default()
        };
        assert_eq!(
            names(&list(&server, "pods", options).await.unwrap()),
            expected,
            "{labels:?} {fields:?}"
        );
    }
}

#[tokio::test]
async fn label_index_serves_pages_across_namespaces_and_at_past_revisions() {
    let server = testing::server().await;
    let label = |app: &str| json!({"metadata": {"labels": {"app": app}}});
    let objects = [("default", "b", "web"), ("default", "c", "db"), ("other", "a", "web")];
    create_empty(&server, "namespaces", "", "other").await;
    for (namespace, name, app) in objects {
        create_empty(&server, "configmaps", namespace, name).await;
        merge(&server, &object("configmaps", namespace, name), label(app)).await;
    }
    let then = server.store().revision();
    merge(&server, &object("configmaps", "default", "b"), label("db")).await;
    merge(&server, &object("configmaps", "default", "c"), label("web")).await;
    for (revision, expected) in [(None, "c"), (Some(then.to_string()), "b")] {
        let page = async |resource_version, continue_| {
            let label_selector = Some("app=web".to_owned());
            let options = ListOptions { limit: 1, label_selector, ..ListOptions::default() };
            let options = ListOptions { resource_version, continue_, ..options };
            server.list(&admin(), &collection("configmaps", ""), &options).await.unwrap()
        };
        let first = page(revision, None).await;
        assert_eq!(names(&first), [expected]);
        let second = page(None, Some(first.continue_)).await;
        assert_eq!((names(&second), second.continue_.as_str()), (vec!["a"], ""));
    }
}

#[tokio::test]
async fn first_page_keeps_no_objects_of_other_kinds() {
    let server = testing::server().await;
    server.store().set_event_budget(0);
    create_five_config_maps(&server).await;
    create_empty(&server, "secrets", "default", "other").await;
    let secret =
        Arc::downgrade(&server.store().snapshot().find(SECRETS, "default", "other").unwrap());
    let options = ListOptions { limit: 1, ..ListOptions::default() };
    assert!(!list(&server, "configmaps", options).await.unwrap().continue_.is_empty());
    remove(&server, "secrets", "default", "other").await;
    assert_eq!(secret.strong_count(), 0);
}

#[tokio::test]
async fn lists_expire_when_their_replaced_objects_exceed_the_budget() {
    const MIB: usize = 1 << 20;
    let server = testing::server().await;
    server.store().set_event_budget(2 * MIB);
    create_five_config_maps(&server).await;
    let random = SeededRandom::new(1);
    let rewrite = async |name: &str| {
        let digits = (0..MIB / 32).map(|_| format!("{:016x}", random.bits()));
        let content = json!({"data": {"x": String::from_iter(digits)}});
        merge(&server, &object("configmaps", "default", name), content).await;
    };
    let page = async |continue_: Option<&str>| {
        let continue_ = continue_.map(str::to_owned);
        list(&server, "configmaps", ListOptions { limit: 1, continue_, ..ListOptions::default() })
            .await
    };
    let of_small_objects = page(None).await.unwrap().continue_;
    for name in ["a", "b"] {
        rewrite(name).await;
    }
    let of_large_objects = page(None).await.unwrap().continue_;
    for name in ["a", "b"] {
        rewrite(name).await;
    }
    // The watch history still has the same objects.
    server.trim_watch_history();
    assert!(page(Some(&of_large_objects)).await.is_ok());
    for _ in 0..5 {
        rewrite("a").await;
    }
    server.trim_watch_history();
    assert_eq!(page(Some(&of_large_objects)).await.unwrap_err().reason, Reason::Expired);
    assert!(page(Some(&of_small_objects)).await.is_ok());
}

#[tokio::test]
async fn option_errors_match_upstream() {
    let server = testing::server().await;
    let none = ListOptions::default;
    let cases = [
        (
            ListOptions { field_selector: Some("spec.x=1".into()), ..none() },
            "field label not supported: spec.x",
        ),
        (ListOptions { resource_version: Some("x".into()), ..none() }, "invalid resource version"),
        (
            ListOptions { label_selector: Some("a in".into()), ..none() },
            "unable to parse requirement",
        ),
    ];
    for (options, message) in cases {
        let status = list(&server, "pods", options).await.unwrap_err();
        assert_contains(&status, message);
    }
}
