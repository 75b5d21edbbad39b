//! Applies a project to the cluster service by service, and waits for the conditions of `depends_on` in between.

use std::time::Duration;

use anyhow::{Result, bail};
use kontiki_client::json::{items, text, true_condition};
use kontiki_client::objects::ObjectClient;
use kontiki_io::output::Progress;
use serde_json::Value;

use super::names::{MANAGED_BY, MANAGER, PART_OF};
use super::progress::{self, ReportedProblems};
use super::project::Project;
use super::service::{Condition, Service};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Pods are checked for problems once in this many polls of the workload.
const POLLS_PER_POD_CHECK: usize = 10;
/// The resources of a project's objects. PersistentVolumeClaims hold data, so they are only deleted with `--volumes`.
const KINDS: [&str; 6] = [
    "deployments.apps",
    "daemonsets.apps",
    "jobs.batch",
    "services",
    "configmaps",
    "secrets",
];

/// Applies all objects. If `wait_for_all` is set, also waits until every service is ready or has completed.
pub async fn up(
    objects: &ObjectClient,
    project: &Project,
    namespace: &str,
    wait_for_all: bool,
    timeout: Duration,
) -> Result<()> {
    let mut progress = Progress::default();
    let target = Target {
        objects,
        namespace,
        timeout,
    };
    for object in &project.shared {
        target.apply(object).await?;
    }
    for service in &project.services {
        progress.begin(&service.name);
        for (other, condition) in &service.after {
            let other = project.services.iter().find(|it| it.name == *other);
            if let Some(other) = other {
                target.wait(&mut progress, other, *condition).await?;
            }
        }
        for object in &service.objects {
            target.apply(object).await?;
        }
        progress.end("applied");
    }
    if wait_for_all {
        for service in &project.services {
            progress.begin(&service.name);
            let (condition, outcome) = match service.objects[0]["kind"].as_str() {
                Some("Job") => (Condition::Completed, "completed"),
                _ => (Condition::Healthy, "is ready"),
            };
            target.wait(&mut progress, service, condition).await?;
            progress.end(outcome);
        }
    }
    for service in &project.services {
        // The Service with published ports comes last, if there is one.
        let last = service.objects.last();
        let Some(last) = last.filter(|it| it["spec"]["type"] == "LoadBalancer") else {
            continue;
        };
        let addresses = progress::published(objects, last, namespace).await;
        if !addresses.is_empty() {
            println!("{} is published at {}", service.name, addresses.join(", "));
        }
    }
    Ok(())
}

/// Deletes a project's objects. Returns how many there were.
pub async fn down(
    objects: &ObjectClient,
    project: &str,
    namespace: &str,
    with_volumes: bool,
) -> Result<usize> {
    let mut n_deleted = 0;
    let claims = with_volumes.then_some("persistentvolumeclaims");
    for kind in KINDS.into_iter().chain(claims) {
        let resource = objects.resource_named(kind)?;
        let path = resource.path(namespace, "");
        let selector = format!("{PART_OF}={project},{MANAGED_BY}={MANAGER}");
        let path = format!("{path}?labelSelector={selector}");
        let list = objects.send("GET", &path, None).await?.json()?;
        for item in items(&list["items"]) {
            let name = text(&item["metadata"]["name"]);
            let path = resource.path(namespace, name) + "?propagationPolicy=Background";
            let response = objects.send("DELETE", &path, None).await?;
            if response.code != 404 {
                response.check()?;
                println!("  {}/{name} deleted", resource.plural);
                n_deleted += 1;
            }
        }
    }
    Ok(n_deleted)
}

/// Where a project is applied, and how long each step may take.
#[derive(Clone, Copy)]
struct Target<'a> {
    objects: &'a ObjectClient,
    namespace: &'a str,
    timeout: Duration,
}

impl Target<'_> {
    /// Applies an object, unless one with the same name exists that does not belong to the project.
    async fn apply(self, object: &Value) -> Result<()> {
        let (objects, namespace) = (self.objects, self.namespace);
        let path = objects.path_of(object, namespace)?;
        if let Some(found) = objects.get(&path).await? {
            if !is_in_same_project(&found, object) {
                bail!(
                    "{path} already exists and does not belong to this project; delete it, or choose another --namespace"
                );
            }
            if object["kind"] == "Job" {
                // A Job is recreated, because it has to run again and its template is immutable.
                self.remove(&path).await?;
            }
        }
        objects.apply(object, namespace).await.map(drop)
    }

    async fn remove(self, path: &str) -> Result<()> {
        let (objects, timeout) = (self.objects, self.timeout);
        let query = format!("{path}?propagationPolicy=Background");
        let response = objects.send("DELETE", &query, None).await?;
        if response.code == 404 {
            return Ok(());
        }
        response.check()?;
        let gone = async {
            while objects.get(path).await?.is_some() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        match tokio::time::timeout(timeout, gone).await {
            Ok(done) => done,
            Err(_) => bail!("{path} was not deleted within {} s", timeout.as_secs()),
        }
    }

    /// Waits until a service has reached the required state, and reports problems of its pods in the meantime.
    async fn wait(
        self,
        progress: &mut Progress,
        service: &Service,
        condition: Condition,
    ) -> Result<()> {
        let (objects, namespace, timeout) = (self.objects, self.namespace, self.timeout);
        let (name, workload) = (&service.name, &service.objects[0]);
        let path = objects.path_of(workload, namespace)?;
        let workload_name = text(&workload["metadata"]["name"]);
        let mut problems = ReportedProblems::default();
        let reached = async {
            for n_polls in 1.. {
                let Some(object) = objects.get(&path).await? else {
                    bail!("{name} was deleted while waiting for it");
                };
                if object["kind"] == "Job" && true_condition(&object, "Failed").is_some() {
                    bail!(
                        "{name} has failed: see `kubectl logs -n {namespace} job/{workload_name}`"
                    );
                }
                if has_reached(&object, condition) {
                    break;
                }
                if n_polls % POLLS_PER_POD_CHECK == 0 {
                    let new_problems = problems.new_problems(objects, workload, namespace).await;
                    new_problems.iter().for_each(|line| progress.note(line));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        match tokio::time::timeout(timeout, reached).await {
            Ok(reached) => reached,
            Err(_) => bail!(
                "{name} is not {} after {} s: see `kubectl describe pods -n {namespace} -l app.kubernetes.io/name={workload_name}`",
                match condition {
                    Condition::Started => "running",
                    Condition::Healthy => "ready",
                    Condition::Completed => "complete",
                },
                timeout.as_secs()
            ),
        }
    }
}

fn is_in_same_project(found: &Value, object: &Value) -> bool {
    let (found, labels) = (&found["metadata"]["labels"], &object["metadata"]["labels"]);
    found[PART_OF] == labels[PART_OF] && found[MANAGED_BY] == labels[MANAGED_BY]
}

fn has_reached(object: &Value, condition: Condition) -> bool {
    let status = &object["status"];
    let number = |field: &str| status[field].as_i64().unwrap_or(0);
    if object["kind"] == "Job" {
        return match condition {
            Condition::Completed => true_condition(object, "Complete").is_some(),
            _ => number("active") + number("succeeded") > 0,
        };
    }
    let is_observed = status["observedGeneration"] == object["metadata"]["generation"];
    let (scheduled, ready, desired) = match object["kind"].as_str() {
        Some("DaemonSet") => (
            number("currentNumberScheduled"),
            number("numberAvailable").min(number("updatedNumberScheduled")),
            number("desiredNumberScheduled"),
        ),
        _ => (
            number("replicas"),
            // While old pods remain, they may be the available ones.
            if number("replicas") > number("updatedReplicas") {
                0
            } else {
                number("availableReplicas")
            },
            object["spec"]["replicas"].as_i64().unwrap_or(1),
        ),
    };
    is_observed
        && match condition {
            Condition::Started => scheduled >= desired,
            _ => ready >= desired,
        }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_deployment_is_ready_once_its_old_pods_are_gone() {
        let deployment = |all: u32, updated: u32, available: u32| {
            json!({"kind": "Deployment", "metadata": {"generation": 2}, "spec": {"replicas": 1},
                "status": {"observedGeneration": 2, "replicas": all, "updatedReplicas": updated,
                    "availableReplicas": available}})
        };
        for (all, updated, available, is_ready) in
            [(2, 1, 1, false), (1, 1, 0, false), (1, 1, 1, true)]
        {
            let found = deployment(all, updated, available);
            assert_eq!(has_reached(&found, Condition::Healthy), is_ready, "{found}");
        }
    }

    #[test]
    fn project_owns_only_objects_with_both_labels() {
        let object = |labels: Value| json!({"metadata": {"name": "migrate", "labels": labels}});
        let own = object(json!({PART_OF: "shop", MANAGED_BY: MANAGER}));
        assert!(is_in_same_project(&own, &own));
        for other in [
            json!({PART_OF: "shop"}),
            json!({PART_OF: "shop", MANAGED_BY: "Helm"}),
            json!({PART_OF: "blog", MANAGED_BY: MANAGER}),
            json!(null),
        ] {
            assert!(!is_in_same_project(&object(other), &own));
        }
    }
}
