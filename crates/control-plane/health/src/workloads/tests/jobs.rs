//! Tests of the findings about Jobs and CronJobs.

use kontiki_findings::Severity;

use super::*;

/// A Job that is `age_s` old. It is active if `outcome` is empty. Otherwise it got the condition
/// `outcome` ten seconds after it began.
fn job(name: &str, age_s: u64, outcome: &str) -> Value {
    let fields = json!({"metadata": {"creationTimestamp": ago(age_s)}, "spec": {"template": {}}});
    let mut job = object("batch/v1", "Job", &format!("shop/{name}"), fields);
    if outcome.is_empty() {
        job["status"] = json!({"active": 1});
        return job;
    }
    with_condition(job, outcome, "True", "", age_s - 10)
}

/// A CronJob that last started a Job `last_s` ago, followed by its Jobs.
fn cron_job(mut spec: Value, last_s: u64, jobs: impl IntoIterator<Item = Value>) -> Vec<Value> {
    spec["jobTemplate"] = json!({});
    let fields = json!({"spec": spec, "status": {"lastScheduleTime": ago(last_s)}});
    let cron_job = object("batch/v1", "CronJob", "shop/dump", fields);
    let jobs = Vec::from_iter(jobs.into_iter().map(|job| owned_by(&cron_job, job)));
    [vec![cron_job], jobs].concat()
}

fn failed_pod(job: &Value) -> Value {
    let mut pod = owned_by(job, pod("p", 100, json!({"state": exit("Error", 2, 90)})));
    pod["spec"]["restartPolicy"] = json!("Never");
    pod["status"]["phase"] = json!("Failed");
    pod
}

#[test]
fn failed_job_is_sent_at_once_with_the_exit_of_its_pod() {
    let job = job("migrate", 10, "Failed");
    let finding = only([failed_pod(&job), job]);
    assert_eq!(
        (finding.id().as_str(), finding.reason.as_str()),
        ("jobs:job/shop/migrate", "JobFailed")
    );
    assert!(finding.severity == Severity::Error && is_sent(&finding, 0));
    assert!(finding.cause.contains("Pod p: Container app exited with code 1."), "{finding:?}");
    assert_eq!(finding.log_source, Some(("p".into(), "app".into())));
    assert_eq!(finding.remedy.command.as_deref(), Some("kubectl delete job -n shop migrate"));
}

#[test]
fn retries_and_waiting_for_a_turn_send_nothing() {
    let active = job("j", 2000, "");
    let mut between_tries = job("j", 2000, "");
    between_tries["status"] = json!({"failed": 1});
    let own = |pod| owned_by(&active, pod);
    for (job, pods) in [
        (&between_tries, vec![failed_pod(&active)]),
        (&active, vec![failed_pod(&active), own(healthy("q"))]),
        (&active, vec![own(pod("p", 2000, crash_loop("Error")))]),
        (&active, vec![own(pod("p", 2000, running(2000, false)))]),
        (&active, vec![own(unscheduled("p", 300, "1 Insufficient cpu"))]),
        (&active, vec![own(healthy("p")), own(unscheduled("q", 2000, "1 Insufficient cpu"))]),
        (&job("j", 2000, "Complete"), vec![failed_pod(&active)]),
    ] {
        assert_silent(pods.into_iter().chain([job.clone()]));
    }
}

#[test]
fn job_that_cannot_start_is_found_although_it_never_fails() {
    let active = job("dump-1", 100, "");
    let stuck = owned_by(&active, pod("p", 100, waiting("ImagePullBackOff", "")));
    let exclusive = json!({"schedule": "@every 30s", "concurrencyPolicy": "Forbid"});
    let finding = only([cron_job(exclusive, 100, [active.clone()]), vec![stuck]].concat());
    assert_eq!(
        (finding.id().as_str(), finding.reason.as_str()),
        ("jobs:cronjob/shop/dump", "ImageUnavailable")
    );
    assert!(is_sent(&finding, 60));

    let mut idle = active;
    idle["status"] = json!({});
    let finding = only([event(&idle, "FailedCreate", "exceeded quota", 100), idle]);
    assert!(finding.reason.as_str() == "PodsNotCreated" && is_sent(&finding, 0), "{finding:?}");
}

#[test]
fn failure_of_a_cron_job_lasts_until_a_later_run_succeeds() {
    let daily = |jobs: Vec<Value>| cron_job(json!({"schedule": "@every 24h"}), 100, jobs);
    let failed = || job("by-hand", 300, "Failed");
    for jobs in [
        vec![failed()],
        vec![job("0", 400, "Complete"), failed()],
        vec![failed(), job("2", 100, "")],
    ] {
        let finding = only(daily(jobs));
        assert_eq!(
            (finding.id().as_str(), finding.reason.as_str()),
            ("jobs:cronjob/shop/dump", "JobFailed")
        );
        assert!(finding.cause.contains("by-hand") && is_sent(&finding, 0), "{finding:?}");
    }
    assert_eq!(findings(daily(vec![failed(), job("2", 100, "Complete")])), []);
    assert_eq!(findings(daily(vec![])), []);
    let mut without_history = daily(vec![failed()]);
    without_history[0]["status"]["lastSuccessfulTime"] = json!(ago(90));
    assert_eq!(findings(without_history), []);
}

#[test]
fn missed_run_is_sent_unless_it_is_only_late() {
    let every_minute = || json!({"schedule": "@every 1m"});
    let exclusive = || json!({"schedule": "@every 1m", "concurrencyPolicy": "Forbid"});
    for (objects, reason) in [
        (cron_job(every_minute(), 120, []), "ScheduleMissed"),
        (cron_job(exclusive(), 120, [job("1", 120, "")]), "ScheduleMissed"),
        (cron_job(json!({"schedule": "0 0 30 2 *"}), 120, []), "ScheduleInvalid"),
    ] {
        let finding = only(objects);
        assert!(finding.reason.as_str() == reason && is_sent(&finding, 60), "{finding:?}");
    }

    let mut slow = job("0", 500, "Complete");
    slow["status"]["completionTime"] = json!(ago(300));
    let mut rescheduled = cron_job(every_minute(), 9000, []);
    rescheduled[0]["metadata"]["annotations"] = json!({"cronjob.kontiki.io/rescheduled": ago(30)});
    for objects in [
        cron_job(every_minute(), 70, []),
        cron_job(exclusive(), 110, [job("1", 110, "")]),
        cron_job(exclusive(), 300, [slow, job("1", 300, "")]),
        cron_job(json!({"schedule": "@every 1m", "suspend": true}), 9000, []),
        rescheduled,
    ] {
        assert_silent(objects);
    }
}
