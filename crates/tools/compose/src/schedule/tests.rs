//! Tests of `x-schedule`.

use kontiki_client::typed::Decode as _;

use super::*;
use crate::cluster::Existing;
use crate::tests::{converted, converted_in, refusal};

fn file(keys: &str) -> String {
    format!("services: {{report: {{image: a, environment: {{A: b}}, {keys}}}}}")
}

fn task(keys: &str) -> (Value, Vec<String>) {
    let (project, notes) = converted(&file(keys));
    (project.services[0].workload.to_json(), notes)
}

#[test]
fn task_is_a_cron_job_that_does_not_overlap_itself() {
    let (object, notes) =
        task("x-schedule: {cron: '0 3 * * *', timezone: Europe/Berlin, timeout: 1h}");
    assert_eq!(notes, [""; 0]);
    assert_eq!(object["kind"], "CronJob");
    let spec = &object["spec"];
    let found = ["schedule", "timeZone", "concurrencyPolicy", "suspend"].map(|it| &spec[it]);
    assert_eq!(json!(found), json!(["0 3 * * *", "Europe/Berlin", "Forbid", false]));
    let job = &spec["jobTemplate"]["spec"];
    assert_eq!(job["activeDeadlineSeconds"], 3600);
    assert_eq!(job["backoffLimit"], 0);
    assert_eq!(job["podFailurePolicy"]["rules"][0]["action"], "Ignore");
    assert_eq!(job["template"]["spec"]["restartPolicy"], "Never");
    let workload = Workload::decode(&object).unwrap();
    assert_eq!(json!(workload.containers()[0].env), json!([{"name": "A", "value": "b"}]));
    assert_eq!(workload.to_json(), object);
}

#[test]
fn restart_policy_and_scale_apply_to_each_run() {
    let (object, notes) = task("x-schedule: '@daily', restart: always");
    assert_eq!(object["spec"]["timeZone"], "UTC");
    assert_eq!(object["spec"]["jobTemplate"]["spec"]["backoffLimit"], 0);
    assert!(notes[0].starts_with("services.report.restart: "), "{notes:?}");
    let (object, _) = task("x-schedule: '@daily', restart: 'on-failure:3'");
    assert_eq!(object["spec"]["jobTemplate"]["spec"]["backoffLimit"], 3);
    let (object, notes) = task("x-schedule: '@daily', scale: 0");
    assert_eq!(object["spec"]["suspend"], true);
    assert!(notes[0].contains("never runs"), "{notes:?}");
}

#[test]
fn mistakes_are_named() {
    for (keys, expected) in [
        ("x-schedule: '0 3 * *'", "expected exactly 5 fields"),
        ("x-schedule: '${UNSET}'", "invalid schedule \"\""),
        ("x-schedule: '0 0 30 2 *'", "does not exist"),
        ("x-schedule: 'CRON_TZ=UTC 0 3 * * *'", "timezone: ZONE"),
        ("x-schedule: ['@daily']", "expected a scalar"),
        ("x-schedule: {cron: '@daily', timezone: Berlin}", "unknown time zone"),
        ("x-schedule: {cron: '@daily', time_zone: UTC}", "expected cron, timezone or timeout"),
        ("x-schedule: {cron: '@daily', timeout: 0s}", "must be positive"),
        ("x-schedule: '@daily', deploy: {mode: global}", "on every node"),
        ("x-schedule: '@daily', x-domain: a.io", "cannot have a domain"),
    ] {
        let error = refusal(&file(keys));
        assert!(error.starts_with("services.report.") && error.contains(expected), "{error}");
    }
    let task = "image: a, x-schedule: '@daily'";
    for (services, expected) in [
        (format!("a: {{{task}}}, b: {{image: a, depends_on: [a]}}"), "a is a scheduled task"),
        (format!("a: {{image: a}}, b: {{{task}, network_mode: 'service:a'}}"), "pod of a"),
        (format!("{}: {{{task}}}", "a".repeat(MAX_NAME_BYTES + 1)), "at most 52 characters"),
    ] {
        let error = refusal(&format!("services: {{{services}}}"));
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn stored_task_is_a_workload_of_its_project_and_is_never_recreated() {
    let file = file("x-schedule: '@daily'");
    let objects = Vec::from_iter(converted(&file).0.objects());
    let existing = Existing::new("shop", "shop", objects.clone()).unwrap();
    assert!(existing.workloads[0].is_scheduled());
    let (mut other, _) = converted_in("blog", &file, objects);
    assert_eq!(other.services[0].workload.name(), "blog-report");
    other.recreate(&[]);
    assert!(!other.services[0].is_recreated);
}

#[test]
fn description_has_the_next_run_and_the_last_outcome() {
    let describe_with = |status: Value| {
        let mut object = task("x-schedule: {cron: '0 3 * * *', timezone: Europe/Berlin}").0;
        object["status"] = status;
        let Kind::CronJob(spec, status) = Workload::decode(&object).unwrap().kind else { panic!() };
        describe(&spec, &status, kontiki_apimachinery::time::parse("2026-01-02T12:00:00Z").unwrap())
    };
    let next = "Scheduled at 0 3 * * * (Europe/Berlin), next run in 14h";
    assert_eq!(describe_with(json!({})), next);
    for (success, outcome) in [("01", "failed"), ("02", "succeeded")] {
        let status = json!({"lastScheduleTime": "2026-01-02T02:00:00Z",
            "lastSuccessfulTime": format!("2026-01-{success}T02:01:00Z")});
        assert_eq!(describe_with(status), format!("{next}, last run {outcome} 10h ago"));
    }
}
