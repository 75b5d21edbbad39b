//! Waits for services, and tells users why one does not start.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::{ContainerStatus, Event, Pod};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::Meta;
use kontiki_client::json::{text, true_condition};
use kontiki_client::pod_problems::{self, why_unscheduled};
use kontiki_client::typed::{container_statuses, last_terminated, running, terminated};
use kontiki_io::output::Progress;
use kontiki_runtime::compose::DIFFERENCE;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::names::{NAME, PART_OF, label_of};
use crate::service::Condition;

pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Problems of pods are reported once in this many polls, so that transient ones are not reported.
const POLLS_PER_REPORT: usize = 15;

/// Waits until a workload has met a condition, and reports problems of its pods in the meantime.
pub async fn wait(
    cluster: &Cluster,
    progress: &mut Progress,
    (name, workload): (&str, &Value),
    condition: Condition,
    timeout: Duration,
) -> Result<()> {
    let mut reported = BTreeSet::new();
    let reached = async {
        for n_polls in 1.. {
            let (object, pods) = observe(cluster, name, workload).await?;
            if condition != Condition::Started && true_condition(&object, "Failed").is_some() {
                bail!("{name} has failed: see `kontiki compose logs {name}`");
            }
            if has_reached(&object, &pods, condition) {
                break;
            }
            if n_polls % POLLS_PER_REPORT == 0 {
                let new = obstacles(cluster, &object, &pods)
                    .await
                    .into_iter()
                    .filter(|it| reported.insert(it.clone()));
                new.for_each(|line| progress.note(&line));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    match tokio::time::timeout(timeout, reached).await {
        Ok(reached) => reached,
        Err(_) => bail!(
            "{name} is not {} after {} s: see `kubectl describe pods -n {} -l {NAME}={},{PART_OF}={}`",
            match condition {
                Condition::Started => "running",
                Condition::Healthy => "ready",
                Condition::Completed => "complete",
            },
            timeout.as_secs(),
            cluster.namespace,
            label_of(workload, NAME),
            label_of(workload, PART_OF),
        ),
    }
}

/// Waits until a workload's containers have started, as Compose does, but not for an obstacle to go
/// away. Returns warnings: the obstacle, or why a container has failed at once, and how the
/// container differs from what Compose would run.
pub async fn start(
    cluster: &Cluster,
    (name, workload): (&str, &Value),
    timeout: Duration,
) -> Result<BTreeSet<String>> {
    let started = async {
        let (mut n_polls, mut was_blocked) = (0, false);
        loop {
            let (object, pods) = observe(cluster, name, workload).await?;
            if has_reached(&object, &pods, Condition::Started) {
                let mut lines = differences(cluster, &pods).await;
                lines.extend(pods.iter().flat_map(|pod| problems(pod, &[])));
                return Ok(lines.iter().map(|it| format!("{name}: {it}")).collect());
            }
            n_polls += 1;
            if n_polls % POLLS_PER_REPORT == 0 {
                let lines = obstacles(cluster, &object, &pods).await;
                if was_blocked && !lines.is_empty() {
                    let line = |it| format!("{name} has not started yet: {it}");
                    return Ok(lines.iter().map(line).collect());
                }
                was_blocked = !lines.is_empty();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let seconds = timeout.as_secs();
    let late = format!("{name} has not started within {seconds} s; see `kontiki compose ps`");
    tokio::time::timeout(timeout, started).await.unwrap_or_else(|_| Ok([late].into()))
}

/// A workload as it is now, and those of its pods that are not being deleted.
async fn observe(cluster: &Cluster, name: &str, workload: &Value) -> Result<(Value, Vec<Pod>)> {
    let Some(object) = cluster.objects.get(&cluster.path(workload)?).await? else {
        bail!("{name} was deleted while waiting for it");
    };
    let mut pods = cluster.pods(workload).await?;
    pods.retain(|pod| pod.metadata.deletion_timestamp.is_none());
    Ok((object, pods))
}

async fn differences(cluster: &Cluster, pods: &[Pod]) -> Vec<String> {
    let mut lines = Vec::new();
    for pod in pods {
        let events = cluster.warnings(pod.metadata.uid.or_empty()).await;
        let found = events.iter().filter(|it| it.reason.or_empty() == DIFFERENCE);
        lines.extend(found.map(|it| it.message.or_empty().to_owned()));
    }
    lines
}

/// Why a workload has no pods, or what keeps them from running.
async fn obstacles(cluster: &Cluster, workload: &Value, pods: &[Pod]) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(refusal) = true_condition(workload, "ReplicaFailure") {
        lines.push(text(&refusal["message"]).to_owned());
    } else if pods.is_empty() {
        let newest = cluster.warnings(Meta::new(workload).uid()).await.pop();
        lines.extend(newest.map(|it| it.message.or_empty().to_owned()));
    }
    for pod in pods {
        let mut events = cluster.warnings(pod.metadata.uid.or_empty()).await;
        events.retain(|it| it.reason.or_empty() != DIFFERENCE);
        lines.extend(problems(pod, &events));
    }
    lines
}

fn problems(pod: &Pod, events: &[Event]) -> Vec<String> {
    let mut lines = pod_problems::describe(pod, events);
    lines.retain(|line| !line.ends_with(pod_problems::NOT_READY));
    lines.extend(why_unscheduled(pod).map(|why| format!("no node can run it: {why}")));
    lines
}

fn has_started(pod: &Pod) -> bool {
    let statuses = container_statuses(pod);
    let has_run = |it: &ContainerStatus| {
        running(it).is_some() || terminated(it).is_some() || last_terminated(it).is_some()
    };
    !statuses.is_empty() && statuses.iter().all(has_run)
}

fn has_reached(object: &Value, pods: &[Pod], condition: Condition) -> bool {
    let status = &object["status"];
    let number = |field: &str| status[field].as_u64().unwrap_or(0);
    let started = pods.iter().filter(|pod| has_started(pod)).count() as u64;
    if object["kind"] == "Job" {
        let desired = object["spec"]["completions"].as_u64().unwrap_or(1);
        return match condition {
            Condition::Started => started >= desired || true_condition(object, "Failed").is_some(),
            Condition::Healthy => number("ready") + number("succeeded") >= desired,
            Condition::Completed => true_condition(object, "Complete").is_some(),
        };
    }
    let (all, updated, available, desired) = match object["kind"].as_str() {
        Some("DaemonSet") => (
            number("currentNumberScheduled"),
            number("updatedNumberScheduled"),
            number("numberAvailable"),
            number("desiredNumberScheduled"),
        ),
        _ => (
            number("replicas"),
            number("updatedReplicas"),
            number("availableReplicas"),
            object["spec"]["replicas"].as_u64().unwrap_or(1),
        ),
    };
    let is_observed = status["observedGeneration"] == object["metadata"]["generation"];
    let reached = if condition == Condition::Started { started } else { available };
    // While old pods remain, they may be the ones that run.
    is_observed && all == updated && updated.min(reached) >= desired
}

#[cfg(test)]
mod tests {
    use kontiki_client::typed::Decode as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_deployment_meets_conditions_with_its_new_pods() {
        let pod = |state: &str| {
            let status = json!({"containerStatuses": [{"state": {state: {}}}]});
            [Pod::decode(&json!({"status": status})).unwrap()]
        };
        let (running, pulling) = (pod("running"), pod("waiting"));
        for (all, available, pods, expected) in [
            (2, 1, &running, [false, false]),
            (1, 0, &pulling, [false, false]),
            (1, 0, &running, [true, false]),
            (1, 1, &running, [true, true]),
        ] {
            let found = json!({"kind": "Deployment", "metadata": {"generation": 2}, "spec": {"replicas": 1},
                "status": {"observedGeneration": 2, "replicas": all, "updatedReplicas": 1, "availableReplicas": available}});
            let reached =
                [Condition::Started, Condition::Healthy].map(|it| has_reached(&found, pods, it));
            assert_eq!(reached, expected, "{found}");
        }
    }
}
