//! Applies a project to the cluster service by service, and waits for the conditions of `depends_on` in between.

use std::time::Duration;

use anyhow::{Result, bail};
use serde_json::Value;

use super::names::{MANAGED_BY, MANAGER, PART_OF};
use super::progress::{self, Troubles};
use super::project::Project;
use super::service::{Condition, Service};
use crate::objects::Objects;
use crate::output::Steps;

/// Between two looks at something that is waited for.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// The number of checks of the service between two checks of its pods.
const PODS_EVERY: usize = 10;
/// Kinds of a project's objects; claims hold data and go only when asked to.
const KINDS: [&str; 6] = [
    "deployments.apps",
    "daemonsets.apps",
    "jobs.batch",
    "services",
    "configmaps",
    "secrets",
];

/// Applies everything.
pub async fn up(
    objects: &mut Objects,
    project: &Project,
    namespace: &str,
    waits: bool,
    timeout: Duration,
) -> Result<()> {
    let mut steps = Steps::default();
    for object in &project.shared {
        apply(objects, object, namespace, timeout).await?;
    }
    for service in &project.services {
        steps.begin(&service.name);
        for (other, condition) in &service.after {
            let other = project.services.iter().find(|it| it.name == *other);
            if let Some(other) = other {
                wait(objects, &mut steps, other, *condition, namespace, timeout).await?;
            }
        }
        for object in &service.objects {
            apply(objects, object, namespace, timeout).await?;
        }
        steps.end("applied");
    }
    if waits {
        for service in &project.services {
            steps.begin(&service.name);
            let ends = service.objects[0]["kind"] == "Job";
            let condition = if ends {
                Condition::Completed
            } else {
                Condition::Healthy
            };
            wait(objects, &mut steps, service, condition, namespace, timeout).await?;
            steps.end(if ends { "has ended well" } else { "is ready" });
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
            println!("{} is at {}", service.name, addresses.join(", "));
        }
    }
    Ok(())
}

/// Deletes a project's objects. Returns how many there were.
pub async fn down(
    objects: &mut Objects,
    project: &str,
    namespace: &str,
    with_volumes: bool,
) -> Result<usize> {
    let mut n_deleted = 0;
    let claims = with_volumes.then_some("persistentvolumeclaims");
    for kind in KINDS.into_iter().chain(claims) {
        let resource = objects.called(kind)?;
        let path = resource.path(namespace, "");
        let selector = format!("{PART_OF}={project},{MANAGED_BY}={MANAGER}");
        let path = format!("{path}?labelSelector={selector}");
        let list = objects.send("GET", &path, None).await?.json()?;
        for item in list["items"].as_array().into_iter().flatten() {
            let name = item["metadata"]["name"].as_str().unwrap_or_default();
            let path = resource.path(namespace, name) + "?propagationPolicy=Background";
            let answer = objects.send("DELETE", &path, None).await?;
            if answer.code != 404 {
                answer.check()?;
                println!("  {}/{name} deleted", resource.plural);
                n_deleted += 1;
            }
        }
    }
    Ok(n_deleted)
}

/// Applies an object, unless there is one of this name that is not the project's.
async fn apply(
    objects: &mut Objects,
    object: &Value,
    namespace: &str,
    timeout: Duration,
) -> Result<()> {
    let path = objects.path_of(object, namespace)?;
    if let Some(found) = objects.get(&path).await? {
        if !is_of_same_project(&found, object) {
            bail!(
                "{path} is there and not of this project; delete it, or give the project another --namespace"
            );
        }
        if object["kind"] == "Job" {
            // What ran once runs once more, and a Job's template cannot be changed.
            remove(objects, &path, timeout).await?;
        }
    }
    objects.apply(object, namespace).await.map(drop)
}

fn is_of_same_project(found: &Value, object: &Value) -> bool {
    let label = |object: &Value, name: &str| object["metadata"]["labels"][name].clone();
    [PART_OF, MANAGED_BY]
        .into_iter()
        .all(|name| label(found, name) == label(object, name))
}

async fn remove(objects: &mut Objects, path: &str, timeout: Duration) -> Result<()> {
    let answer = objects
        .send(
            "DELETE",
            &format!("{path}?propagationPolicy=Background"),
            None,
        )
        .await?;
    if answer.code == 404 {
        return Ok(());
    }
    answer.check()?;
    let gone = async {
        while objects.get(path).await?.is_some() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    };
    match tokio::time::timeout(timeout, gone).await {
        Ok(done) => done,
        Err(_) => bail!("{path} is still there after {} s", timeout.as_secs()),
    }
}

/// Waits until a service has reached the required state, and reports problems of its pods in the meantime.
async fn wait(
    objects: &mut Objects,
    steps: &mut Steps,
    service: &Service,
    condition: Condition,
    namespace: &str,
    timeout: Duration,
) -> Result<()> {
    let path = objects.path_of(&service.objects[0], namespace)?;
    let name = &service.name;
    let own = service.objects[0]["metadata"]["name"].as_str();
    let own = own.unwrap_or_default();
    let mut troubles = Troubles::default();
    let reached = async {
        for n_looks in 1.. {
            let Some(object) = objects.get(&path).await? else {
                bail!("{name} was deleted meanwhile");
            };
            if has_failed(&object) {
                bail!("{name} has failed: see `kubectl logs -n {namespace} job/{own}`");
            }
            if is(&object, condition) {
                break;
            }
            if n_looks % PODS_EVERY == 0 {
                let news = troubles.news(objects, &service.objects[0], namespace).await;
                news.iter().for_each(|line| steps.note(line));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    };
    match tokio::time::timeout(timeout, reached).await {
        Ok(reached) => reached,
        Err(_) => bail!(
            "{name} is not {} after {} s: see `kubectl describe pods -n {namespace} -l app.kubernetes.io/name={own}`",
            match condition {
                Condition::Started => "running",
                Condition::Healthy => "ready",
                Condition::Completed => "at its end",
            },
            timeout.as_secs()
        ),
    }
}

fn has_condition(object: &Value, type_: &str) -> bool {
    let conditions = object["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    conditions
        .into_iter()
        .any(|it| it["type"] == type_ && it["status"] == "True")
}

fn has_failed(object: &Value) -> bool {
    object["kind"] == "Job" && has_condition(object, "Failed")
}

/// Whether a workload is as far as it should be.
fn is(object: &Value, condition: Condition) -> bool {
    let status = &object["status"];
    let number = |field: &str| status[field].as_i64().unwrap_or(0);
    if object["kind"] == "Job" {
        return match condition {
            Condition::Completed => has_condition(object, "Complete"),
            _ => number("active") + number("succeeded") > 0,
        };
    }
    let is_seen = status["observedGeneration"] == object["metadata"]["generation"];
    let (there, ready, wanted) = match object["kind"].as_str() {
        Some("DaemonSet") => (
            number("currentNumberScheduled"),
            number("numberAvailable").min(number("updatedNumberScheduled")),
            number("desiredNumberScheduled"),
        ),
        _ => (
            number("replicas"),
            // While old pods are left, they may be those that are available.
            if number("replicas") > number("updatedReplicas") {
                0
            } else {
                number("availableReplicas")
            },
            object["spec"]["replicas"].as_i64().unwrap_or(1),
        ),
    };
    is_seen
        && match condition {
            Condition::Started => there >= wanted,
            _ => ready >= wanted,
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
            assert_eq!(is(&found, Condition::Healthy), is_ready, "{found}");
        }
    }

    #[test]
    fn only_what_a_project_made_is_its_own() {
        let object = |labels: Value| json!({"metadata": {"name": "migrate", "labels": labels}});
        let own = object(json!({PART_OF: "shop", MANAGED_BY: MANAGER}));
        assert!(is_of_same_project(&own, &own));
        for other in [
            json!({PART_OF: "shop"}),
            json!({PART_OF: "shop", MANAGED_BY: "Helm"}),
            json!({PART_OF: "blog", MANAGED_BY: MANAGER}),
            json!(null),
        ] {
            assert!(!is_of_same_project(&object(other), &own));
        }
    }
}
