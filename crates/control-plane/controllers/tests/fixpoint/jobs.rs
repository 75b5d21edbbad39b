//! Indexed jobs whose indexes fail or suffice by themselves.

use kontiki_apimachinery::time::rfc3339;
use kontiki_controllers::Propagation;
use kontiki_kinds::batch::cron_job::RESCHEDULED;
use serde_json::{Value, json};

use crate::world::{World, template};
use crate::{long_note, with_node};

fn indexed(completions: i32, more: Value) -> Value {
    let mut template = template("sum", "v1");
    template["spec"]["restartPolicy"] = json!("Never");
    let mut spec = json!({"completions": completions, "parallelism": completions,
        "completionMode": "Indexed", "template": template,
        "selector": {"matchLabels": {"app": "sum"}}});
    let more = more.as_object().unwrap().clone();
    spec.as_object_mut().unwrap().extend(more);
    json!({"metadata": {"name": "sum", "namespace": "default"}, "spec": spec})
}

/// Ends the running pod of an index.
fn end(world: &mut World, index: i32, phase: &str) {
    let at = "batch.kubernetes.io/job-completion-index";
    let index = index.to_string();
    let ended = rfc3339(world.now_ms);
    for pod in world.list("pods", "default") {
        let running = pod["status"]["phase"] == "Running";
        if running && pod["metadata"]["annotations"][at] == *index {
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

/// Creates a CronJob of every minute. Returns the specification of its jobs.
fn every_minute(world: &mut World, policy: &str) -> Value {
    let mut template = template("sum", "v1");
    template["spec"]["restartPolicy"] = json!("Never");
    let job = json!({ "template": template });
    let spec = json!({"schedule": "* * * * *", "concurrencyPolicy": policy,
        "jobTemplate": {"spec": job}});
    let metadata = json!({"name": "sum", "namespace": "default"});
    world.create(
        "cronjobs.batch",
        json!({"metadata": metadata, "spec": spec}),
    );
    world.settle();
    job
}

#[test]
fn a_job_made_by_hand_neither_holds_up_a_run_nor_goes_for_one() {
    for (policy, is_replaced) in [("Forbid", false), ("Replace", true)] {
        let mut world = with_node();
        let spec = every_minute(&mut world, policy);
        let cron = world.get("cronjobs.batch", "default", "sum").unwrap();
        let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "sum",
            "uid": cron["metadata"]["uid"], "controller": true});
        let metadata =
            json!({"name": "by-hand", "namespace": "default", "ownerReferences": [owner]});
        world.create("jobs.batch", json!({"metadata": metadata, "spec": spec}));
        world.settle();
        let mut runs = Vec::new();
        for _ in 0..2 {
            world.now_ms += 60_100;
            world.settle();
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
fn a_new_schedule_makes_up_for_nothing_that_it_would_have_had() {
    const HOUR_MS: u64 = 3_600_000;
    let mut world = with_node();
    every_minute(&mut world, "Allow");
    let n_runs = |world: &World| world.list("jobs.batch", "default").len();
    let reschedule = |world: &mut World, schedule: &str| {
        let now = rfc3339(world.now_ms);
        world.edit("cronjobs.batch", "default", "sum", |cron| {
            cron["spec"]["schedule"] = json!(schedule);
            // As the API notes it.
            cron["metadata"]["annotations"] = json!({ RESCHEDULED: now });
        });
        world.settle();
    };
    reschedule(&mut world, "0 0 1 1 *");
    world.now_ms += 2 * HOUR_MS;
    world.settle();
    // It is five o'clock.
    reschedule(&mut world, "0 4 * * *");
    assert_eq!(n_runs(&world), 0);
    world.now_ms += 23 * HOUR_MS + 100;
    world.settle();
    assert_eq!(n_runs(&world), 1);
}

#[test]
fn a_period_keeps_its_beat_whoever_looks_in_between() {
    const HALF_AN_HOUR_MS: u64 = 1_800_000;
    let mut world = with_node();
    every_minute(&mut world, "Allow");
    world.edit("cronjobs.batch", "default", "sum", |cron| {
        cron["spec"]["schedule"] = json!("@every 1h");
    });
    world.now_ms += HALF_AN_HOUR_MS;
    world.start_over();
    world.settle();
    assert!(world.list("jobs.batch", "default").is_empty());
    world.now_ms += HALF_AN_HOUR_MS + 100;
    world.settle();
    assert_eq!(world.list("jobs.batch", "default").len(), 1);
}

#[test]
fn a_run_whose_job_is_refused_is_made_up_for() {
    let mut world = with_node();
    every_minute(&mut world, "Allow");
    world.refuses = Some("jobs.batch");
    world.now_ms += 60_100;
    world.settle();
    let last = |world: &World| {
        let cron = world.get("cronjobs.batch", "default", "sum").unwrap();
        cron["status"]["lastScheduleTime"].clone()
    };
    assert_eq!(last(&world), Value::Null);
    world.refuses = None;
    world.settle();
    assert_eq!(world.list("jobs.batch", "default").len(), 1);
    assert!(last(&world).is_string());
}

#[test]
fn pods_that_another_controller_counts_are_left_to_it() {
    let mut world = with_node();
    let mut pod = template("sum", "v1");
    let held = json!(["batch.kubernetes.io/job-tracking"]);
    let owner = json!({"apiVersion": "batch.example.com/v1", "kind": "Job", "name": "sum",
        "uid": "u", "controller": true});
    pod["metadata"] = json!({"name": "sum", "namespace": "default", "finalizers": held,
        "ownerReferences": [owner]});
    world.create("pods", pod);
    world.settle();
    world.end_pods("Succeeded");
    world.settle();
    let pod = world.get("pods", "default", "sum").unwrap();
    assert_eq!(pod["metadata"]["finalizers"], held);
}

#[test]
fn an_index_fails_by_itself_and_the_job_when_all_are_done() {
    let mut world = with_node();
    let more = json!({"backoffLimitPerIndex": 1, "backoffLimit": 100});
    world.create("jobs.batch", indexed(2, more));
    world.settle();
    end(&mut world, 0, "Failed");
    assert_eq!(status(&world)["failedIndexes"], "");
    assert_eq!(
        status(&world)["active"],
        1,
        "it waits before it is tried again"
    );
    world.now_ms += 10_000;
    world.settle();
    assert_eq!(status(&world)["active"], 2);
    assert_eq!(status(&world)["failed"], 1);
    let count = "batch.kubernetes.io/job-index-failure-count";
    let pods = world.list("pods", "default");
    let mut counts = pods
        .iter()
        .map(|pod| &pod["metadata"]["annotations"][count]);
    assert!(counts.any(|count| count == "1"));
    end(&mut world, 0, "Failed");
    assert_eq!(status(&world)["failedIndexes"], "0");
    end(&mut world, 1, "Succeeded");
    assert_eq!(status(&world)["completedIndexes"], "1");
    assert_eq!(status(&world)["failed"], 2);
    let ended = ("Failed".to_owned(), "FailedIndexes".to_owned());
    assert_eq!(last_condition(&world), ended);
    let pods = world.list("pods", "default");
    let held = pods
        .iter()
        .filter(|pod| !pod["metadata"]["finalizers"].is_null());
    assert_eq!(held.count(), 0);
}

#[test]
fn an_index_does_not_run_twice_while_its_pod_ends() {
    let mut world = with_node();
    let more = json!({"podReplacementPolicy": "Failed", "backoffLimit": 100});
    world.create("jobs.batch", indexed(3, more));
    world.settle();
    let n_pods = |world: &World, index: &str| {
        let pods = world.list("pods", "default").into_iter();
        let names = pods.map(|pod| pod["metadata"]["name"].as_str().unwrap().to_owned());
        let names: Vec<String> = names.filter(|name| name.starts_with(index)).collect();
        (names.len(), names[0].clone())
    };
    world.kubelet = false;
    let going = n_pods(&world, "sum-0-").1;
    world.delete("pods", "default", &going, Propagation::Background);
    end(&mut world, 1, "Failed");
    world.now_ms += 10_000;
    world.settle();
    let counts = ["sum-0-", "sum-1-", "sum-2-"].map(|index| n_pods(&world, index).0);
    assert_eq!(counts, [1, 2, 1]);
}

#[test]
fn what_still_runs_has_failed_with_its_job_before_it_has_ended() {
    let mut world = with_node();
    let more = json!({"podReplacementPolicy": "Failed", "backoffLimit": 0});
    world.create("jobs.batch", indexed(3, more));
    world.settle();
    world.kubelet = false;
    end(&mut world, 0, "Failed");
    assert_eq!(status(&world)["failed"], 3);
    let reason = "BackoffLimitExceeded".to_owned();
    let under_way = ("FailureTarget".to_owned(), reason.clone());
    assert_eq!(last_condition(&world), under_way);
    world.kubelet = true;
    world.settle();
    assert_eq!(last_condition(&world), ("Failed".to_owned(), reason));
    assert_eq!(status(&world)["failed"], 3, "each once");
}

#[test]
fn pods_that_fill_several_proposals_are_each_counted_once() {
    let mut world = with_node();
    let more = json!({"activeDeadlineSeconds": 100});
    let mut job = indexed(20, more);
    job["spec"]["template"]["metadata"]["annotations"] = long_note();
    world.create("jobs.batch", job);
    world.settle();
    assert_eq!(status(&world)["active"], 20);
    world.now_ms += 101_000;
    world.settle();
    assert_eq!(status(&world)["failed"], 20);
    let ended = ("Failed".to_owned(), "DeadlineExceeded".to_owned());
    assert_eq!(last_condition(&world), ended);
}

#[test]
fn too_many_failed_indexes_end_the_job() {
    let mut world = with_node();
    let more = json!({"backoffLimitPerIndex": 0, "maxFailedIndexes": 1, "backoffLimit": 100});
    world.create("jobs.batch", indexed(4, more));
    world.settle();
    end(&mut world, 0, "Failed");
    assert_eq!(status(&world)["active"], 3);
    end(&mut world, 2, "Failed");
    let ended = ("Failed".to_owned(), "MaxFailedIndexesExceeded".to_owned());
    assert_eq!(last_condition(&world), ended);
    // The others end with the job: their pods have failed, their indexes have not.
    assert_eq!(status(&world)["failedIndexes"], "0,2");
    assert_eq!(status(&world)["failed"], 4);
}

#[test]
fn a_rule_of_success_ends_the_job_before_all_have_succeeded() {
    let mut world = with_node();
    let more = json!({"successPolicy": {"rules": [{"succeededIndexes": "1"}]}});
    world.create("jobs.batch", indexed(3, more));
    world.settle();
    end(&mut world, 0, "Succeeded");
    assert_eq!(status(&world)["active"], 2);
    end(&mut world, 1, "Succeeded");
    let ended = ("Complete".to_owned(), "SuccessPolicy".to_owned());
    assert_eq!(last_condition(&world), ended);
    let pods = world.list("pods", "default");
    assert!(pods.iter().all(|pod| pod["status"]["phase"] != "Running"));
    assert_eq!(status(&world)["failed"], Value::Null, "nobody needed it");
}

#[test]
fn who_fails_by_one_rule_does_not_succeed_by_another() {
    let mut world = with_node();
    let more = json!({"backoffLimitPerIndex": 0, "backoffLimit": 100,
        "successPolicy": {"rules": [{"succeededIndexes": "1"}]}});
    world.create("jobs.batch", indexed(2, more));
    world.settle();
    end(&mut world, 0, "Failed");
    end(&mut world, 1, "Succeeded");
    let ended = ("Failed".to_owned(), "FailedIndexes".to_owned());
    assert_eq!(last_condition(&world), ended);
}

#[test]
fn a_pod_that_its_node_refuses_is_made_up_for() {
    let mut world = with_node();
    world.create("jobs.batch", indexed(1, json!({})));
    world.settle();
    // It has no containers that could tell when it ended.
    world.end_pods("Failed");
    world.settle();
    assert_eq!(status(&world)["failed"], 1);
    assert_eq!(status(&world)["active"], Value::Null);
    world.now_ms += 10_000;
    world.settle();
    assert_eq!(status(&world)["active"], 1);
}

#[test]
fn pods_are_named_after_their_indexes_whatever_the_template_says() {
    let mut world = with_node();
    let mut job = indexed(2, json!({}));
    let name = "sum".repeat(20);
    job["metadata"]["name"] = json!(name);
    job["spec"]["template"]["spec"]["hostname"] = json!("other");
    world.create("jobs.batch", job);
    world.settle();
    for pod in world.list("pods", "default") {
        let index = &pod["metadata"]["labels"]["batch.kubernetes.io/job-completion-index"];
        let index = index.as_str().unwrap();
        assert_eq!(pod["spec"]["hostname"], format!("{name}-{index}"));
        let stem = pod["metadata"]["generateName"].as_str().unwrap();
        assert!(stem.ends_with(&format!("-{index}-")), "{stem}");
    }
}

#[test]
fn an_index_that_the_policy_fails_is_not_tried_again() {
    let mut world = with_node();
    let more = json!({"backoffLimitPerIndex": 5, "backoffLimit": 100, "podFailurePolicy": {"rules": [
        {"action": "FailIndex", "onPodConditions": [{"type": "ConfigIssue", "status": "True"}]},
    ]}});
    world.create("jobs.batch", indexed(2, more));
    world.settle();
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
