//! CronJobs and autoscalers.

use serde_json::{Value, json};

use super::{FORBIDDEN, ago, explain, named, summaries};

#[tokio::test]
async fn cron_job_says_why_it_does_not_run() {
    let cron_job = |mut spec: Value| {
        spec["jobTemplate"] = json!({});
        let status = json!({"lastScheduleTime": ago(600)});
        let object = json!({"metadata": {"uid": "u"}, "spec": spec, "status": status});
        ("cronjobs/report", named("report", object))
    };
    let jobs = |conditions: Value| {
        let owner =
            json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "report", "uid": "u"});
        let job = json!({"metadata": {"ownerReferences": [owner], "creationTimestamp": ago(600)},
            "spec": {"selector": {"matchLabels": {"job": "1"}}, "template": {}},
            "status": {"conditions": conditions}});
        ("/jobs", json!([named("report-1", job)]))
    };
    let failed = json!([{"type": "Failed", "status": "True", "reason": "DeadlineExceeded"}]);
    for (spec, conditions, expected) in [
        (json!({"schedule": "* * * * *", "suspend": true}), json!([]), "CronJob is suspended."),
        (json!({"schedule": "0 0 30 2 *"}), json!([]), "is never due."),
        (json!({"schedule": "@daily", "timeZone": "Mars"}), json!([]), "unknown time zone Mars"),
        (json!({"schedule": "* * * * *"}), json!([]), "was not started."),
        (
            json!({"schedule": "* * * * *", "concurrencyPolicy": "Forbid"}),
            json!([]),
            "is blocked by Job report-1",
        ),
        (json!({"schedule": "@yearly"}), failed, "report-1, has failed: DeadlineExceeded"),
    ] {
        let found = summaries(&[cron_job(spec), jobs(conditions)]).await;
        assert!(found.len() == 1 && found[0].contains(expected), "{expected}: {found:?}");
    }
    assert!(summaries(&[cron_job(json!({"schedule": "@yearly"}))]).await.is_empty());

    let exclusive = cron_job(json!({"schedule": "* * * * *", "concurrencyPolicy": "Forbid"}));
    let explanation = explain(&[exclusive, ("/jobs", FORBIDDEN)]).await;
    let remedy = explanation.causes[0].remedy.as_deref().unwrap();
    assert!(remedy.contains("the right to list Jobs"), "{remedy}");
}

#[tokio::test]
async fn autoscaler_says_why_it_does_not_scale() {
    let autoscaler = |name: &str, metric: &Value, conditions: Value| {
        let target = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "web"});
        let spec = json!({"scaleTargetRef": target, "maxReplicas": 3, "metrics": [metric]});
        named(name, json!({"spec": spec, "status": {"conditions": conditions}}))
    };
    let target = |requests: Value| {
        let container = json!({"name": "app", "resources": {"requests": requests}});
        ("statefulsets/web", json!({"spec": {"template": {"spec": {"containers": [container]}}}}))
    };
    let cpu = json!({"type": "Resource", "resource": {"name": "cpu",
        "target": {"type": "Utilization", "averageUtilization": 50}}});
    let limited =
        json!([{"type": "ScalingLimited", "status": "True", "reason": "TooManyReplicas"}]);
    let own =
        |metric: &Value| ("horizontalpodautoscalers/a", autoscaler("a", metric, limited.clone()));
    let sized = || target(json!({"cpu": "1"}));
    let rivals = ("/horizontalpodautoscalers", json!([autoscaler("b", &cpu, json!([]))]));
    for (responses, expected) in [
        (vec![own(&cpu)], "StatefulSet web, does not exist."),
        (vec![own(&cpu), target(json!({}))], "Container app requests no cpu"),
        (vec![own(&cpu), sized(), rivals], "has further autoscalers: b."),
        (vec![own(&json!({"type": "External"})), sized()], "external.metrics.k8s.io"),
        (vec![own(&cpu), sized()], "The autoscaler is at its `maxReplicas` of 3."),
    ] {
        let found = summaries(&responses).await;
        assert!(found.len() == 1 && found[0].contains(expected), "{expected}: {found:?}");
    }
}
