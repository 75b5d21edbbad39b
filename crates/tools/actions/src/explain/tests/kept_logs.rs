//! Tests of explanations that show the logs which nodes keep after a pod has been deleted.

use kontiki_client::history::ObjectRef;
use serde_json::{Value, json};

use super::{Explanation, FORBIDDEN, NOW_MS, ago, client, explain, named};

/// Returns the fake API responses with the kept logs of a failed pod that was created `age_s`
/// seconds ago.
fn kept(age_s: u64) -> [(&'static str, Value); 2] {
    let log: String = (1..=20).map(|idx| format!("line {idx}\n")).collect();
    let run = json!({"container": "main", "exitCode": 3, "hasFailed": true, "log": log});
    let created_ms = NOW_MS - age_s * 1000;
    let list = json!({"items": [{"uid": "p", "name": "dump-1-x", "node": "one", "hasFailed": true,
        "createdUnixMs": created_ms, "endedUnixMs": created_ms, "runs": [run]}]});
    [("pods/-/log", list.clone()), ("pods/dump-1-x/log", list)]
}

fn cron_job() -> (&'static str, Value) {
    let object = json!({"metadata": {"uid": "u"}, "status": {"lastScheduleTime": ago(600)},
        "spec": {"schedule": "@yearly", "jobTemplate": {}}});
    ("cronjobs/dump", named("dump", object))
}

fn jobs(condition: &str) -> (&'static str, Value) {
    let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "dump", "uid": "u"});
    let job = json!({"metadata": {"ownerReferences": [owner], "creationTimestamp": ago(600)},
        "spec": {"selector": {"matchLabels": {"job": "1"}}, "template": {}},
        "status": {"conditions": [{"type": condition, "status": "True"}]}});
    ("/jobs", json!([named("dump-1", job)]))
}

async fn last_line(responses: &[(&'static str, Value)], age_s: u64) -> Option<String> {
    let causes = explain(&[responses, &kept(age_s)].concat()).await.causes;
    causes.into_iter().find_map(|mut cause| cause.log.pop())
}

#[tokio::test]
async fn cron_job_shows_the_log_of_its_last_run_only_if_that_has_failed() {
    let expected = Some("line 20".to_owned());
    assert_eq!(last_line(&[cron_job(), jobs("Failed")], 500).await, expected);
    assert_eq!(last_line(&[cron_job()], 500).await, expected, "the Job is gone too");
    assert_eq!(last_line(&[cron_job(), jobs("Failed")], 700).await, None, "an earlier run");
    assert_eq!(last_line(&[cron_job(), jobs("Complete")], 500).await, None, "a retry succeeded");

    let explanation = explain(&[cron_job(), jobs("Failed"), ("pods/-/log", FORBIDDEN)]).await;
    assert!(explanation.causes[0].summary.contains("has failed"));
    assert!(explanation.notes[0].starts_with("failed to read the kept logs"));
}

#[tokio::test]
async fn troubled_workload_shows_a_recent_failure() {
    let spec = json!({"replicas": 0, "selector": {"matchLabels": {"app": "db"}}});
    let set = [("statefulsets/db", named("db", json!({"spec": spec})))];
    assert!(last_line(&set, 60).await.is_some());
    assert_eq!(last_line(&set, 2 * 86_400).await, None);
}

#[tokio::test]
async fn pod_that_is_gone_is_explained_by_its_kept_log() {
    let objects = client(&kept(60)).await;
    let explain = async |name| {
        Explanation::new(&objects, &ObjectRef::parse(&objects, name, None).unwrap(), NOW_MS).await
    };
    let explanation = explain("pods/dump-1-x").await.unwrap();
    let cause = &explanation.causes[0];
    assert_eq!(cause.summary, "Container main of pod dump-1-x exited with code 3.");
    assert_eq!((cause.log.len(), cause.log[0].as_str()), (10, "line 11"));
    assert_eq!(explanation.workload, ["pods/dump-1-x no longer exists"]);
    let error = explain("pods/other").await.err().unwrap();
    assert!(error.to_string().starts_with("there is no pod other"), "{error}");
}
