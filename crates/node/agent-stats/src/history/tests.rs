//! Tests of the usage history, with invented samples.

use kontiki_base::metrics::{FAMILIES, METRICS};

use super::recorder::{RequestCounters, workloads};
use super::*;

const START: u32 = 1_000_000;

fn web(namespace: &str) -> Subject {
    Subject::new("Deployment", namespace, "web")
}

/// A sample of pods of the Deployment `web`, given by uid and namespace, that use one core each.
fn pods(pods: &[(&str, &str)]) -> Sample {
    let measure = |(uid, namespace): &(&str, &str)| {
        ((*uid).to_owned(), Measurement { subjects: vec![web(namespace)], values: [1.0, 64.0] })
    };
    Sample { pods: pods.iter().map(measure).collect(), ..Sample::default() }
}

fn last(history: &UsageHistory, subject: &Subject, series: &str, n_points: usize) -> Value {
    let report = history.report(subject);
    let points = report["series"][series].as_array().unwrap();
    assert_eq!(points.len(), N_SLOTS as usize);
    points[points.len() - n_points..].to_vec().into()
}

#[test]
fn workload_sums_its_past_and_present_pods_and_no_other_namespace() {
    let mut history = UsageHistory::default();
    history.push(START, pods(&[("old", "shop"), ("foreign", "bank")]));
    history.push(START + 1, pods(&[("old", "shop"), ("new", "shop")]));
    history.push(START + 3, pods(&[("new", "shop")]));
    assert_eq!(last(&history, &web("shop"), "cpu", 5), json!([null, 1.0, 2.0, null, 1.0]));
    assert_eq!(last(&history, &web("bank"), "memory", 4), json!([64.0, null, null, null]));
    assert_eq!(Subject::from_query("kind=Deployment&namespace=shop&name=web"), web("shop"));
}

#[test]
fn history_is_bounded_in_time_and_in_pods() {
    let mut history = UsageHistory::default();
    for step in 0..2 * N_SLOTS {
        let jobs: Vec<String> = (0..10).map(|job| format!("{step}-{job}")).collect();
        let mut running: Vec<_> = jobs.iter().map(|uid| (uid.as_str(), "jobs")).collect();
        running.push(("0", "shop"));
        history.push(START + step, pods(&running));
    }
    assert_eq!(history.pods.len(), MAX_SERIES);
    assert_eq!(history.pods["0"].points.len(), N_SLOTS as usize);
    assert_eq!(last(&history, &web("jobs"), "cpu", 1), json!([10.0]));

    history.push(START + 4 * N_SLOTS, Sample::default());
    assert!(history.pods.is_empty());
}

#[test]
fn history_starts_again_when_the_clock_is_set_back() {
    let mut history = UsageHistory::default();
    history.push(START, pods(&[("a", "shop")]));
    history.push(START - 1, pods(&[("a", "shop")]));
    history.push(START - 1, pods(&[("a", "shop")]));
    assert_eq!(last(&history, &web("shop"), "cpu", 2), json!([null, 1.0]));
}

#[test]
fn rates_follow_the_proxys_counters_across_a_restart() {
    let route = Subject::new("Ingress", "usage-history", "shop");
    let counter =
        |code| FAMILIES.proxy_requests.with_labels(&["Ingress", "usage-history", "shop", code]);
    let ok = counter("200");
    let failed = counter("503");
    let mut history = UsageHistory::default();
    let mut counters = RequestCounters::default();
    let mut slot = START;
    let mut sample = |metrics: &str| {
        slot += 1;
        let routes = counters.rates(metrics, u64::from(slot) * STEP_MS);
        history.push(slot, Sample { routes, ..Sample::default() });
    };
    ok.add(1000);
    let after_restart = METRICS.render().replace("} 1000\n", "} 15\n");
    sample(&METRICS.render());
    ok.add(30);
    failed.add(15);
    sample(&METRICS.render());
    sample(&METRICS.render());
    sample(&after_restart);
    assert_eq!(last(&history, &route, "requests", 4), json!([null, 3.0, 0.0, 1.0]));
    assert_eq!(last(&history, &route, "errors", 4), json!([null, 1.0, 0.0, 0.0]));
}

#[test]
fn pods_belong_to_their_controller_and_its_owner() {
    for (kind, name, expected) in [
        ("ReplicaSet", "my-web-5d4f", &["ReplicaSet/my-web-5d4f", "Deployment/my-web"][..]),
        ("ReplicaSet", "my-web", &["ReplicaSet/my-web"][..]),
        ("Job", "report-29000000", &["Job/report-29000000", "CronJob/report"][..]),
        ("Job", "migrate-2", &["Job/migrate-2"][..]),
    ] {
        let owner =
            json!({"apiVersion": "v1", "kind": kind, "name": name, "uid": "u", "controller": true});
        let metadata = json!({"labels": {"pod-template-hash": "5d4f"}, "ownerReferences": [owner]});
        let pod = kontiki_base::json::from_value(&json!({"metadata": metadata})).unwrap();
        let found: Vec<String> =
            workloads(&pod).iter().map(|it| format!("{}/{}", it.kind, it.name)).collect();
        assert_eq!(found, expected);
    }
}

#[test]
fn namespace_with_many_pods_displaces_only_its_own_history() {
    let mut history = UsageHistory::default();
    history.push(START, pods(&[("ended", "blue")]));
    let uids: Vec<String> = (0..2 * MAX_SERIES).map(|n| n.to_string()).collect();
    let many: Vec<_> = uids.iter().map(|uid| (uid.as_str(), "red")).collect();
    history.push(START + 1, pods(&many));
    assert_eq!(history.pods.len(), MAX_SERIES);
    assert_eq!(last(&history, &web("blue"), "cpu", 2), json!([1.0, null]));
}
