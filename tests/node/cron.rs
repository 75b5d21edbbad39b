//! A CronJob runs a Job to completion when its time has come.

use kontiki_tests::{LocalCluster, eventually};

const CRON_JOB: &str = r#"
apiVersion: batch/v1
kind: CronJob
metadata: {name: tick}
spec:
  schedule: "@every 2s"
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{name: once, image: "kontiki-sample:v1", args: ["--once"]}]
"#;

#[tokio::test(flavor = "multi_thread")]
async fn cron_job_runs_on_schedule() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    kubectl.apply(CRON_JOB).await.unwrap();
    let job = eventually("a job completes", || async {
        let jobs = kubectl.api_get("/apis/batch/v1/namespaces/default/jobs").await.ok()?;
        let jobs = jobs["items"].as_array()?.clone();
        jobs.into_iter().find(|job| job["status"]["succeeded"] == 1)
    })
    .await;
    assert_eq!(job["metadata"]["ownerReferences"][0]["name"], "tick");
}
