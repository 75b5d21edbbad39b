//! Explains why the rollout of a release has failed, as lines of text.

use anyhow::Result;
use k8s_openapi::api::core::v1::Pod;
use kontiki_base::clock::SystemClock;
use kontiki_client::objects::ObjectClient;
use kontiki_client::typed::{container_statuses, name_of};
use kontiki_findings::container::CONFIGURATION_MISSING;
use kontiki_findings::pod::{self as findings, Related};
use serde_json::Value;

use super::reader::{Lookup, Reader};
use super::{Cause, Explanation, pod};

/// Whether a pod waits for a missing ConfigMap or Secret. This reads the pod's events, because the
/// status does not show a missing volume source.
pub(crate) async fn lacks_configuration(objects: &ObjectClient, pod: &Pod) -> bool {
    let now_ms = SystemClock::shared().unix_ms();
    let events = Reader::new(objects, now_ms).events(&pod.metadata).await;
    let related = Related { node: Lookup::Unknown, events: &events, claims: Vec::new() };
    let causes = findings::causes(pod, related, now_ms);
    causes.iter().any(|it| it.is(CONFIGURATION_MISSING))
}

/// Explains a failed rollout. `suspect` is the new pod that is most likely at fault. If `suspect`
/// is `None`, the workload itself is explained.
pub(crate) async fn failed_rollout(
    objects: &ObjectClient,
    workload: &Value,
    suspect: Option<&Pod>,
) -> Vec<String> {
    let reader = Reader::new(objects, SystemClock::shared().unix_ms());
    let causes = match suspect {
        Some(pod) => Ok(pod_causes(&reader, pod).await),
        None => workload_causes(objects, workload, reader.now_ms).await,
    };
    let causes = causes.unwrap_or_else(|error| vec![Cause::new(format!("{error:#}"))]);
    let mut lines = Vec::new();
    // The remedies are left out, because they refer to pods that the rollback deletes.
    for cause in causes {
        lines.push(format!("  {}", cause.summary));
        lines.extend(cause.details.iter().flat_map(|it| it.lines()).map(|it| format!("    {it}")));
        if !cause.log.is_empty() {
            lines.push("    Its log ends with:".to_owned());
        }
        lines.extend(cause.log.iter().map(|it| format!("      | {}", it.replace('\t', "    "))));
    }
    lines.extend(reader.into_notes().iter().map(|it| format!("  {it}")));
    lines
}

async fn pod_causes(reader: &Reader<'_>, pod: &Pod) -> Vec<Cause> {
    let mut causes = pod::causes(reader, pod).await;
    if causes.iter().any(|it| !it.log.is_empty()) {
        return causes;
    }
    // None of the causes includes a log. The container may not have logged anything yet, or its log
    // may be gone. Show the log of the least healthy container instead.
    let started = container_statuses(pod).iter().filter(|it| it.container_id.is_some());
    if let Some(status) = started.max_by_key(|it| (!it.ready, it.restart_count)) {
        let mut log = reader.log(pod, &status.name, false).await;
        if log.is_empty() && status.restart_count > 0 {
            log = reader.log(pod, &status.name, true).await;
        }
        match causes.first_mut() {
            Some(cause) => cause.log = log,
            None => {
                let summary =
                    format!("Container {} of pod {} is not stable.", status.name, name_of(pod));
                causes.push(Cause { log, ..Cause::new(summary) });
            }
        }
    }
    causes
}

/// Explains a workload that has no pod to blame. Either its pods were never created, or they have
/// been deleted. A node may still have the logs of a deleted pod.
async fn workload_causes(
    objects: &ObjectClient,
    workload: &Value,
    now_ms: u64,
) -> Result<Vec<Cause>> {
    let resource = objects.resource_of(workload)?;
    let explanation = Explanation::of_object(objects, &resource, workload, None, None, now_ms);
    Ok(Box::pin(explanation).await?.causes)
}
