//! Tests of the faults that the proxies have seen.

use std::time::Duration;

use kontiki_apimachinery::time::rfc3339;
use kontiki_findings::{Cause, ObjectRef, Severity};
use kontiki_routes::failures::{Failure, Stage, Success};

use super::routes::{deployment, pod, site, slice, web};
use super::*;
use crate::facts::Sites;

fn failure(stage: Stage, n_failed: u64) -> Failure {
    Failure {
        kind: "Ingress".into(),
        namespace: "shop".into(),
        name: "site".into(),
        sites: vec!["shop.test".into()],
        stage,
        error: "it fails".into(),
        age_s: 50,
        span_s: 50,
        n_failed,
        has_worked: true,
        ..Failure::default()
    }
}

/// The facts if each of `nodes` reports the failure, out of the two nodes `a` and `b`.
fn seen(nodes: &[&str], failure: &Failure) -> Sites {
    let mut sites = Sites { probing_nodes: vec!["a".into(), "b".into()], ..Sites::default() };
    nodes.iter().for_each(|node| sites.add(&(*node).into(), NOW_MS, failure));
    sites
}

fn diagnosed(mut sites: Sites, cause: Cause) -> Sites {
    let object = sites.failures.keys().next().unwrap().clone();
    sites.diagnoses.insert(object, cause);
    sites
}

fn check(mut objects: Vec<Value>, sites: Sites, earlier: Vec<Finding>) -> Option<Finding> {
    objects.extend([site(), web()]);
    let facts = Facts { sites, ..Facts::default() };
    run_with(Check::ROUTES, objects, &facts, earlier).pop()
}

fn with_ready_pod(sites: Sites) -> Option<Finding> {
    check(vec![deployment(1), pod(), slice("shop", true)], sites, Vec::new())
}

fn earlier(check: Check, object: ObjectRef) -> Finding {
    kontiki_findings::testing::finding(check, object, Severity::Error, "Any", "", "")
}

fn slow_workload() -> Finding {
    let object = ObjectRef::new("deployments.apps", "Deployment", "shop", "app");
    earlier(Check::WORKLOADS, object).with_hold(Duration::from_mins(10))
}

#[test]
fn errors_of_a_node_without_visitors_end_with_a_later_success_elsewhere() {
    let is_down = |stage, idle_s: u64, host: &str, success_age_s| {
        let failure = Failure { age_s: 50 + idle_s, is_broad: true, ..failure(stage, 3) };
        let mut sites = seen(&["a"], &failure);
        let Failure { kind, namespace, name, .. } = failure;
        let success =
            Success { kind, namespace, name, sites: vec![host.into()], age_s: success_age_s };
        sites.remove_disproved(NOW_MS, &success);
        with_ready_pod(sites).is_some()
    };
    assert!(!is_down(Stage::Response, 60, "shop.test", 0));
    assert!(is_down(Stage::Response, 5, "shop.test", 0), "the node's visitors still get errors");
    assert!(is_down(Stage::Response, 60, "shop.test", 70), "the success was earlier");
    assert!(is_down(Stage::Response, 60, "blog.test", 0), "another site works");
    assert!(is_down(Stage::Connection, 60, "shop.test", 0), "the node cannot reach the pods");
}

#[test]
fn site_that_no_proxy_reaches_is_down_with_the_diagnosis() {
    let cause = Cause::new("It listens on 8081.").remedy("Set `targetPort` to 8081.");
    let sites = diagnosed(seen(&["a", "b"], &failure(Stage::Connection, 4)), cause);
    let found = with_ready_pod(sites).unwrap();
    assert_eq!((found.reason.as_str(), &found.sites[..]), ("SiteDown", &["shop.test".into()][..]));
    assert_eq!(
        found.cause,
        "Ingress shop/site for \"shop.test\": the last 8 requests have failed: it fails. It \
         listens on 8081."
    );
    assert_eq!(found.remedy.text, "Set `targetPort` to 8081.");
    assert_eq!((found.since_unix_ms, found.hold_seconds), (NOW_MS - 50_000, 60));
}

#[test]
fn hold_of_a_restored_site_begins_at_its_creation() {
    let since_ms = |created_ms: u64| {
        let mut restored = site();
        restored["metadata"]["creationTimestamp"] = json!(rfc3339(created_ms));
        let objects = vec![restored, web(), deployment(1), pod(), slice("shop", true)];
        let sites = seen(&["a", "b"], &Failure { age_s: 90, ..failure(Stage::Connection, 4) });
        let facts = Facts { sites, ..Facts::default() };
        run_with(Check::ROUTES, objects, &facts, Vec::new()).pop().unwrap().since_unix_ms
    };
    assert_eq!(since_ms(NOW_MS - 10_000), NOW_MS - 10_000);
    assert_eq!(since_ms(NOW_MS - 200_000), NOW_MS - 90_000);
    assert_eq!(since_ms(NOW_MS + 200_000), NOW_MS - 90_000, "the clock was ahead");
}

#[test]
fn site_that_some_proxies_reach_is_degraded() {
    let found = with_ready_pod(seen(&["b"], &failure(Stage::Connection, 0))).unwrap();
    assert_eq!(found.reason.as_str(), "SiteDegraded");
    assert!(found.cause.ends_with("the visitors who arrive at b."), "{}", found.cause);
}

#[test]
fn error_responses_count_if_they_are_many_and_last_or_are_confirmed() {
    let errors = |n_failed, is_broad, span_s| {
        seen(&["a"], &Failure { is_broad, span_s, ..failure(Stage::Response, n_failed) })
    };
    assert_eq!(with_ready_pod(errors(5, false, 50)), None);
    assert_eq!(with_ready_pod(errors(500, true, 5)), None);
    assert!(with_ready_pod(errors(3, true, 50)).is_some());
    assert!(with_ready_pod(diagnosed(errors(1, false, 3), Cause::new("It hangs."))).is_some());
    let found = with_ready_pod(errors(10, false, 50)).unwrap();
    assert_eq!(found.reason.as_str(), "SiteDown");
    assert!(found.remedy.text.contains("`kubectl rollout undo -n shop deployment/app`"));
    assert_eq!(found.log_source, Some(("web-1".into(), "main".into())));
}

#[test]
fn program_that_does_not_listen_yet_is_waited_for_unless_visitors_suffer() {
    let starting = Cause { since_ms: NOW_MS - 50_000, allowance_ms: 300_000, ..Cause::new("") };
    for (n_failed, hold_seconds) in [(0, 300), (1, 60)] {
        let sites = seen(&["a", "b"], &failure(Stage::Connection, n_failed));
        let found = with_ready_pod(diagnosed(sites, starting.clone())).unwrap();
        assert_eq!(found.hold_seconds, hold_seconds);
    }
}

#[test]
fn site_that_is_scaled_to_zero_is_down_once_a_visitor_notices() {
    let summary = |sites| {
        let found = check(vec![deployment(0)], sites, Vec::new()).unwrap();
        assert_eq!(found.reason.as_str(), "ScaledToZero");
        (found.severity, found.hold_seconds, found.sites.len())
    };
    assert_eq!(summary(Sites::default()), (Severity::Warning, 900, 0));
    assert_eq!(summary(seen(&["a"], &failure(Stage::Endpoints, 1))), (Severity::Error, 60, 1));
}

#[test]
fn slow_start_is_only_urgent_for_the_visitors_of_a_site_that_has_worked() {
    let visited =
        |has_worked| seen(&["a"], &Failure { has_worked, ..failure(Stage::Endpoints, 9) });
    let hold = |sites, earlier| Some(check(vec![deployment(1)], sites, earlier)?.hold_seconds);
    assert_eq!(hold(visited(false), Vec::new()), None);
    assert_eq!(hold(visited(true), Vec::new()), Some(60));
    assert_eq!(hold(Sites::default(), vec![slow_workload()]), Some(600));
    assert_eq!(hold(visited(false), vec![slow_workload()]), Some(600));
    assert_eq!(hold(visited(true), vec![slow_workload()]), Some(60));
    assert_eq!(with_ready_pod(visited(true)), None, "the pods have become ready since");
}

#[test]
fn site_that_waits_for_a_node_does_not_inherit_any_hold() {
    let node = earlier(Check::NODES, ObjectRef::node("a")).with_hold(Duration::from_mins(30));
    let workload = Finding { caused_by: Some(node.object.clone()), ..slow_workload() };
    let found = check(vec![deployment(1)], Sites::default(), vec![node, workload]).unwrap();
    assert_eq!((found.hold_seconds, found.sites), (60, vec!["shop.test".to_owned()]));
}

#[test]
fn broken_pod_network_explains_a_site_that_cannot_be_reached() {
    let network = earlier(Check::NODES, ObjectRef::cluster());
    let sites = seen(&["b"], &failure(Stage::Connection, 0));
    let found = check(vec![pod(), slice("shop", true)], sites, vec![network]).unwrap();
    assert_eq!(found.caused_by, Some(ObjectRef::cluster()));
}

#[test]
fn only_an_error_of_the_workload_explains_failing_requests() {
    for (severity, is_effect) in [(Severity::Warning, false), (Severity::Error, true)] {
        let objects = vec![deployment(1), pod(), slice("shop", true)];
        let sites = seen(&["a", "b"], &failure(Stage::Connection, 0));
        let found = check(objects, sites, vec![slow_workload().with_severity(severity)]).unwrap();
        assert_eq!(found.caused_by.is_some(), is_effect);
    }
}

#[test]
fn remedy_for_error_responses_names_an_egress_policy_of_the_pods() {
    let is_named = |app: &str, type_: &str| {
        let spec = json!({"podSelector": {"matchLabels": {"app": app}}, "policyTypes": [type_]});
        let policy =
            object("networking.k8s.io/v1", "NetworkPolicy", "shop/tight", json!({"spec": spec}));
        let objects = vec![deployment(1), pod(), slice("shop", true), policy];
        let found = check(objects, seen(&["a"], &failure(Stage::Response, 10)), Vec::new());
        found.unwrap().remedy.text.contains("NetworkPolicy tight")
    };
    assert!(is_named("web", "Egress"));
    assert!(!is_named("web", "Ingress"));
    assert!(!is_named("other", "Egress"));
}
