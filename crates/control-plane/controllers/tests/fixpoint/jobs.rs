//! Jobs and CronJobs.

use kontiki_apimachinery::time::rfc3339;
use kontiki_kinds::batch::cron_job::RESCHEDULED_ANNOTATION;
use serde_json::{Value, json};

use crate::world::{World, template};
use crate::{large_annotation, with_node};

fn indexed(completions: i32, extra: Value) -> Value {
    let mut template = template("sum", "v1");
    template["spec"]["restartPolicy"] = json!("Never");
    let mut spec = json!({"completions": completions, "parallelism": completions,
        "completionMode": "Indexed", "template": template,
        "selector": {"matchLabels": {"app": "sum"}}});
    let extra = extra.as_object().unwrap().clone();
    spec.as_object_mut().unwrap().extend(extra);
    json!({"metadata": {"name": "sum", "namespace": "default"}, "spec": spec})
}

/// Finishes the running pod of an index with the given phase.
fn finish_index(world: &mut World, index: i32, phase: &str) {
    let annotation = "batch.kubernetes.io/job-completion-index";
    let index = index.to_string();
    let ended = rfc3339(world.now_ms);
    for pod in world.list("pods", "default") {
        let running = pod["status"]["phase"] == "Running";
        if running && pod["metadata"]["annotations"][annotation] == *index {
            let name = pod["metadata"]["name"].as_str().unwrap();
            world.edit("pods", "default", name, |pod| {
                pod["status"]["phase"] = json!(phase);
                pod["status"]["conditions"] = json!([]);
                pod["status"]["containerStatuses"] = json!([{
                    "name": "c", "image": "v1", "imageID": "", "ready": false, "restartCount": 0,
                    "state": {"terminated": {"exitCode": 1, "finishedAt": ended}},
                }]);
            });
        }
    }
    world.settle();
}

fn status(world: &World) -> Value {
    world.get("jobs.batch", "default", "sum").unwrap()["status"].take()
}

fn last_condition(world: &World) -> (String, String) {
    let status = status(world);
    let last = status["conditions"].as_array().unwrap().last().unwrap();
    let text = |field: &str| last[field].as_str().unwrap().to_owned();
    (text("type"), text("reason"))
}

/// Creates a CronJob that runs every minute. Returns the spec of its Jobs.
fn every_minute(world: &mut World, policy: &str) -> Value {
    let mut template = template("sum", "v1");
    template["spec"]["restartPolicy"] = json!("Never");
    let job = json!({ "template": template });
    let spec = json!({"schedule": "* * * * *", "concurrencyPolicy": policy,
        "jobTemplate": {"spec": job}});
    let metadata = json!({"name": "sum", "namespace": "default"});
    world.create("cronjobs.batch", json!({"metadata": metadata, "spec": spec}));
    world.settle();
    job
}

#[test]
fn concurrency_policy_ignores_manual_jobs() {
    for (policy, is_replaced) in [("Forbid", false), ("Replace", true)] {
        let mut world = with_node();
        let spec = every_minute(&mut world, policy);
        let cron = world.get("cronjobs.batch", "default", "sum").unwrap();
        let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "sum",
            "uid": cron["metadata"]["uid"], "controller": true});
        let metadata =
            json!({"name": "by-hand", "namespace": "default", "ownerReferences": [owner]});
        world.create_and_settle("jobs.batch", json!({"metadata": metadata, "spec": spec}));
        let mut runs = Vec::new();
        for _ in 0..2 {
            world.advance(60_100);
            let cron = world.get("cronjobs.batch", "default", "sum").unwrap();
            let active = cron["status"]["active"].as_array().unwrap().clone();
            assert_eq!(active.len(), 1, "{policy}");
            runs.push(active[0]["name"].clone());
            assert_eq!(world.list("jobs.batch", "default").len(), 2, "{policy}");
        }
        assert!(world.get("jobs.batch", "default", "by-hand").is_some());
        assert_eq!(runs[0] != runs[1], is_replaced, "{policy}");
    }
}

#[test]
fn changed_schedule_does_not_run_past_times() {
    const HOUR_MS: u64 = 3_600_000;
    let mut world = with_node();
    every_minute(&mut world, "Allow");
    let num_runs = |world: &World| world.list("jobs.batch", "default").len();
    let reschedule = |world: &mut World, schedule: &str| {
        let now = rfc3339(world.now_ms);
        world.edit_and_settle("cronjobs.batch", "default", "sum", |cron| {
            cron["spec"]["schedule"] = json!(schedule);
            // The API server sets this annotation when the schedule changes.
            cron["metadata"]["annotations"] = json!({ RESCHEDULED_ANNOTATION: now });
        });
    };
    reschedule(&mut world, "0 0 1 1 *");
    world.advance(2 * HOUR_MS);
    // It is now 05:00, so today's 04:00 has passed.
    reschedule(&mut world, "0 4 * * *");
    assert_eq!(num_runs(&world), 0);
    world.advance(23 * HOUR_MS + 100);
    assert_eq!(num_runs(&world), 1);
}

#[test]
fn every_schedule_is_not_shifted_by_a_relist() {
    const HALF_AN_HOUR_MS: u64 = 1_800_000;
    let mut world = with_node();
    every_minute(&mut world, "Allow");
    world.edit("cronjobs.batch", "default", "sum", |cron| {
        cron["spec"]["schedule"] = json!("@every 1h");
    });
    world.now_ms += HALF_AN_HOUR_MS;
    world.restart_manager();
    world.settle();
    assert!(world.list("jobs.batch", "default").is_empty());
    world.advance(HALF_AN_HOUR_MS + 100);
    assert_eq!(world.list("jobs.batch", "default").len(), 1);
}

#[test]
fn rejected_scheduled_job_is_retried() {
    let mut world = with_node();
    every_minute(&mut world, "Allow");
    world.rejects = Some("jobs.batch");
    world.advance(60_100);
    let last = |world: &World| {
        let cron = world.get("cronjobs.batch", "default", "sum").unwrap();
        cron["status"]["lastScheduleTime"].clone()
    };
    assert_eq!(last(&world), Value::Null);
    world.rejects = None;
    world.settle();
    assert_eq!(world.list("jobs.batch", "default").len(), 1);
    assert!(last(&world).is_string());
}

#[test]
fn tracking_finalizer_of_another_controller_is_kept() {
    let mut world = with_node();
    let mut pod = template("sum", "v1");
    let held = json!(["batch.kubernetes.io/job-tracking"]);
    let owner = json!({"apiVersion": "batch.example.com/v1", "kind": "Job", "name": "sum",
        "uid": "u", "controller": true});
    pod["metadata"] = json!({"name": "sum", "namespace": "default", "finalizers": held,
        "ownerReferences": [owner]});
    world.create_and_settle("pods", pod);
    world.end_pods("Succeeded");
    world.settle();
    let pod = world.get("pods", "default", "sum").unwrap();
    assert_eq!(pod["metadata"]["finalizers"], held);
}

#[test]
fn indexes_fail_independently() {
    let mut world = with_node();
    let extra = json!({"backoffLimitPerIndex": 1, "backoffLimit": 100});
    world.create_and_settle("jobs.batch", indexed(2, extra));
    finish_index(&mut world, 0, "Failed");
    assert_eq!(status(&world)["failedIndexes"], "");
    assert_eq!(status(&world)["active"], 1, "index 0 is in backoff");
    world.advance(10_000);
    assert_eq!(status(&world)["active"], 2);
    assert_eq!(status(&world)["failed"], 1);
    let count = "batch.kubernetes.io/job-index-failure-count";
    let pods = world.list("pods", "default");
    let mut counts = pods.iter().map(|pod| &pod["metadata"]["annotations"][count]);
    assert!(counts.any(|count| count == "1"));
    finish_index(&mut world, 0, "Failed");
    assert_eq!(status(&world)["failedIndexes"], "0");
    finish_index(&mut world, 1, "Succeeded");
    assert_eq!(status(&world)["completedIndexes"], "1");
    assert_eq!(status(&world)["failed"], 2);
    let ended = ("Failed".to_owned(), "FailedIndexes".to_owned());
    assert_eq!(last_condition(&world), ended);
    let pods = world.list("pods", "default");
    let held = pods.iter().filter(|pod| !pod["metadata"]["finalizers"].is_null());
    assert_eq!(held.count(), 0);
}

#[test]
fn index_is_not_replaced_while_its_pod_terminates() {
    let mut world = with_node();
    let extra = json!({"podReplacementPolicy": "Failed", "backoffLimit": 100});
    world.create_and_settle("jobs.batch", indexed(3, extra));
    let num_pods = |world: &World, index: &str| {
        let pods = world.list("pods", "default").into_iter();
        let names: Vec<String> = pods
            .map(|pod| pod["metadata"]["name"].as_str().unwrap().to_owned())
            .filter(|name| name.starts_with(index))
            .collect();
        (names.len(), names[0].clone())
    };
    world.kubelet = false;
    let terminating = num_pods(&world, "sum-0-").1;
    world.delete("pods", "default", &terminating);
    finish_index(&mut world, 1, "Failed");
    world.advance(10_000);
    let counts = ["sum-0-", "sum-1-", "sum-2-"].map(|index| num_pods(&world, index).0);
    assert_eq!(counts, [1, 2, 1]);
}

#[test]
fn active_pods_of_a_failed_job_count_as_failed_at_once() {
    let mut world = with_node();
    let extra = json!({"podReplacementPolicy": "Failed", "backoffLimit": 0});
    world.create_and_settle("jobs.batch", indexed(3, extra));
    world.kubelet = false;
    finish_index(&mut world, 0, "Failed");
    assert_eq!(status(&world)["failed"], 3);
    let reason = "BackoffLimitExceeded".to_owned();
    let interim = ("FailureTarget".to_owned(), reason.clone());
    assert_eq!(last_condition(&world), interim);
    world.kubelet = true;
    world.settle();
    assert_eq!(last_condition(&world), ("Failed".to_owned(), reason));
    assert_eq!(status(&world)["failed"], 3, "each pod is counted once");
}

#[test]
fn large_pods_are_counted_once_across_proposals() {
    let mut world = with_node();
    let extra = json!({"activeDeadlineSeconds": 100});
    let mut job = indexed(20, extra);
    job["spec"]["template"]["metadata"]["annotations"] = large_annotation();
    world.create_and_settle("jobs.batch", job);
    assert_eq!(status(&world)["active"], 20);
    world.advance(101_000);
    assert_eq!(status(&world)["failed"], 20);
    let ended = ("Failed".to_owned(), "DeadlineExceeded".to_owned());
    assert_eq!(last_condition(&world), ended);
}

#[test]
fn max_failed_indexes_fails_the_job() {
    let mut world = with_node();
    let extra = json!({"backoffLimitPerIndex": 0, "maxFailedIndexes": 1, "backoffLimit": 100});
    world.create_and_settle("jobs.batch", indexed(4, extra));
    finish_index(&mut world, 0, "Failed");
    assert_eq!(status(&world)["active"], 3);
    finish_index(&mut world, 2, "Failed");
    let ended = ("Failed".to_owned(), "MaxFailedIndexesExceeded".to_owned());
    assert_eq!(last_condition(&world), ended);
    // The remaining pods count as failed with the Job, but their indexes do not.
    assert_eq!(status(&world)["failedIndexes"], "0,2");
    assert_eq!(status(&world)["failed"], 4);
}

#[test]
fn success_policy_completes_the_job_early() {
    let mut world = with_node();
    let extra = json!({"successPolicy": {"rules": [{"succeededIndexes": "1"}]}});
    world.create_and_settle("jobs.batch", indexed(3, extra));
    finish_index(&mut world, 0, "Succeeded");
    assert_eq!(status(&world)["active"], 2);
    finish_index(&mut world, 1, "Succeeded");
    let ended = ("Complete".to_owned(), "SuccessPolicy".to_owned());
    assert_eq!(last_condition(&world), ended);
    let pods = world.list("pods", "default");
    assert!(pods.iter().all(|pod| pod["status"]["phase"] != "Running"));
    assert_eq!(status(&world)["failed"], Value::Null);
}

#[test]
fn failure_takes_precedence_over_the_success_policy() {
    let mut world = with_node();
    let extra = json!({"backoffLimitPerIndex": 0, "backoffLimit": 100,
        "successPolicy": {"rules": [{"succeededIndexes": "1"}]}});
    world.create_and_settle("jobs.batch", indexed(2, extra));
    finish_index(&mut world, 0, "Failed");
    finish_index(&mut world, 1, "Succeeded");
    let ended = ("Failed".to_owned(), "FailedIndexes".to_owned());
    assert_eq!(last_condition(&world), ended);
}

#[test]
fn pod_rejected_by_its_node_is_replaced() {
    let mut world = with_node();
    world.create_and_settle("jobs.batch", indexed(1, json!({})));
    // The pod has no container statuses with a finish time.
    world.end_pods("Failed");
    world.settle();
    assert_eq!(status(&world)["failed"], 1);
    assert_eq!(status(&world)["active"], Value::Null);
    world.advance(10_000);
    assert_eq!(status(&world)["active"], 1);
}

#[test]
fn indexed_pods_have_the_index_in_name_and_hostname() {
    let mut world = with_node();
    let mut job = indexed(2, json!({}));
    let name = "sum".repeat(20);
    job["metadata"]["name"] = json!(name);
    job["spec"]["template"]["spec"]["hostname"] = json!("other");
    world.create_and_settle("jobs.batch", job);
    for pod in world.list("pods", "default") {
        let index = &pod["metadata"]["labels"]["batch.kubernetes.io/job-completion-index"];
        let index = index.as_str().unwrap();
        assert_eq!(pod["spec"]["hostname"], format!("{name}-{index}"));
        let stem = pod["metadata"]["generateName"].as_str().unwrap();
        assert!(stem.ends_with(&format!("-{index}-")), "{stem}");
    }
}

#[test]
fn fail_index_action_stops_retries() {
    let mut world = with_node();
    let extra = json!({"backoffLimitPerIndex": 5, "backoffLimit": 100, "podFailurePolicy": {"rules": [
        {"action": "FailIndex", "onPodConditions": [{"type": "ConfigIssue", "status": "True"}]},
    ]}});
    world.create_and_settle("jobs.batch", indexed(2, extra));
    for pod in world.list("pods", "default") {
        let name = pod["metadata"]["name"].as_str().unwrap();
        if name.contains("sum-0") {
            world.edit("pods", "default", name, |pod| {
                pod["status"]["phase"] = json!("Failed");
                pod["status"]["conditions"] = json!([{"type": "ConfigIssue", "status": "True"}]);
            });
        }
    }
    world.settle();
    assert_eq!(status(&world)["failedIndexes"], "0");
    assert_eq!(status(&world)["active"], 1);
}
