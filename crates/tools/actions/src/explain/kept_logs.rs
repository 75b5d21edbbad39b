//! Adds the logs of ended pods to the explanation of why an object is unhealthy. A node keeps the
//! end of a pod's logs after the pod has ended. These "kept logs" show why a pod failed, even if
//! the pod or its containers no longer exist.

use std::time::Duration;

use anyhow::{Context as _, Result};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::pod::{HasPhase as _, PodPhase};
use kontiki_apimachinery::time::{self, human_since};
use kontiki_client::history::ObjectRef;
use kontiki_client::objects::ObjectClient;
use kontiki_client::typed::{Decode as _, name_of, namespace_of, unix_ms};
use kontiki_findings::cron_job::{failed_job, failed_run};
use kontiki_kept_logs::{ANY_POD, KeptLogList, KeptPod};
use serde_json::Value;
use url::form_urlencoded::Serializer;

use super::reader::{LOG_LINES, Reader, core, shorten};
use super::{Cause, Explanation};
use crate::apply::target::escape;

const WORKLOADS: [&str; 6] =
    ["CronJob", "DaemonSet", "Deployment", "Job", "ReplicaSet", "StatefulSet"];
/// Failures older than this are ignored, because they say little about a workload that keeps
/// replacing its pods.
const RECENT_MS: u64 = 24 * 3_600_000;
/// The timeout for reading kept logs. The API server gives up on an unresponsive node sooner, so
/// this timeout only expires if the API server itself does not respond.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The criteria for finding an ended pod whose kept logs could explain the state of an object.
#[derive(Default)]
struct Search {
    pod: Option<String>,
    /// As `Kind/NAME`.
    workload: Option<String>,
    /// Pods that were created before this time are ignored. They belong to an earlier run, or to an
    /// earlier object of the same name.
    min_created_ms: u64,
    min_ended_ms: u64,
    /// Whether to also accept a pod that did not fail, but was stopped because it was deleted. That
    /// happens when a Job exceeds its deadline.
    takes_stopped: bool,
}

impl Search {
    fn of_workload(kind: &str, name: &str, min_created_ms: u64) -> Self {
        Self { workload: Some(format!("{kind}/{name}")), min_created_ms, ..Self::default() }
    }

    fn of_failed_job(job: &Job) -> Self {
        let created_ms = unix_ms(job.metadata.creation_timestamp.as_ref()).unwrap_or(0);
        Self { takes_stopped: true, ..Self::of_workload("Job", name_of(job), created_ms) }
    }

    fn accepts(&self, pod: &KeptPod) -> bool {
        (pod.has_failed || self.takes_stopped)
            && pod.created_unix_ms >= self.min_created_ms
            && pod.ended_unix_ms >= self.min_ended_ms
    }
}

/// Adds a cause with the kept log of the object's last failed pod to `explanation`. Does nothing if
/// the explanation already shows a log.
pub async fn add_cause(
    objects: &ObjectClient,
    reader: &Reader<'_>,
    kind: &str,
    object: &Value,
    explanation: &mut Explanation,
) -> Result<()> {
    if explanation.causes.iter().any(|cause| !cause.log.is_empty()) {
        return Ok(());
    }
    let meta = Meta::new(object);
    let has_causes = !explanation.causes.is_empty();
    let created_ms = time::parse(meta.creation_timestamp()).unwrap_or(0);
    let shown = explanation.pod.as_ref();
    let search = match kind {
        "Pod" => shown.filter(|pod| pod.phase() == PodPhase::Failed).map(|pod| Search {
            pod: Some(name_of(pod).to_owned()),
            min_created_ms: created_ms,
            ..Search::default()
        }),
        "CronJob" => last_run(reader, &CronJob::decode(object)?).await,
        "Job" if has_causes && failed_job(&Job::decode(object)?, kind).is_some() => {
            Some(Search::of_failed_job(&Job::decode(object)?))
        }
        _ if has_causes && WORKLOADS.contains(&kind) => Some(Search {
            min_ended_ms: reader.now_ms.saturating_sub(RECENT_MS),
            ..Search::of_workload(kind, meta.name(), created_ms)
        }),
        _ => None,
    };
    let Some(search) = search else {
        return Ok(());
    };
    let Some(pod) = find(objects, reader, meta.namespace(), &search).await else {
        return Ok(());
    };
    let cause = describe(meta.namespace(), &pod, reader.now_ms);
    let is_shown = shown.is_some_and(|it| it.metadata.uid.or_empty() == pod.uid);
    if !is_shown || !cause.log.is_empty() {
        explanation.causes.push(cause);
    }
    Ok(())
}

/// Explains a pod or a workload that no longer exists; `None` if no log of it is found.
pub async fn explain_deleted(
    objects: &ObjectClient,
    object_ref: &ObjectRef,
    now_ms: u64,
) -> Option<Explanation> {
    let ObjectRef { resource, namespace, name } = object_ref;
    let search = match resource.kind.as_str() {
        "Pod" => Search { pod: Some(name.clone()), ..Search::default() },
        kind if WORKLOADS.contains(&kind) => Search::of_workload(kind, name, 0),
        _ => return None,
    };
    let search = Search { takes_stopped: true, ..search };
    let reader = Reader::new(objects, now_ms);
    let pod = find(objects, &reader, namespace, &search).await?;
    let state = format!("{}/{name} no longer exists", resource.plural);
    let explanation = Explanation::of_state(state, vec![describe(namespace, &pod, now_ms)]);
    Some(Explanation { notes: reader.into_notes(), ..explanation })
}

/// Returns the search for the last run of a CronJob, if that run has failed.
async fn last_run(reader: &Reader<'_>, cron_job: &CronJob) -> Option<Search> {
    let path = format!("/apis/batch/v1/namespaces/{}/jobs", namespace_of(cron_job));
    let jobs = reader.list::<Job>(&path, "").await?;
    let uid = cron_job.metadata.uid.or_empty();
    let is_own =
        |job: &&Job| job.metadata.owner_references.or_empty().iter().any(|it| it.uid == uid);
    let created_ms = |job: &&Job| unix_ms(job.metadata.creation_timestamp.as_ref());
    let mut jobs = Vec::from_iter(jobs.iter().filter(is_own));
    jobs.sort_by_key(created_ms);
    if let Some((job, _)) = failed_run(cron_job, &jobs) {
        return Some(Search::of_failed_job(job));
    }
    // No failed Job was found, but the CronJob's history limit or `ttlSecondsAfterFinished` may
    // have deleted that Job. Search for the pods of the last scheduled run, unless that run is
    // active, has succeeded, or still has its Job.
    let status = cron_job.status.as_ref()?;
    let scheduled_ms = unix_ms(status.last_schedule_time.as_ref())?;
    let last_other_ms = jobs.last().and_then(created_ms);
    let superseded_ms = unix_ms(status.last_successful_time.as_ref()).max(last_other_ms);
    (status.active.or_empty().is_empty() && superseded_ms < Some(scheduled_ms))
        .then(|| Search::of_workload("CronJob", name_of(cron_job), scheduled_ms))
}

/// Returns the pod that best fits the search, with its logs. A failed read adds a note to `reader`.
async fn find(
    objects: &ObjectClient,
    reader: &Reader<'_>,
    namespace: &str,
    search: &Search,
) -> Option<KeptPod> {
    let found = async {
        let workload = Vec::from_iter(search.workload.as_deref().map(|it| ("workload", it)));
        let name = search.pod.as_deref().unwrap_or(ANY_POD);
        let list = request(objects, namespace, name, &workload).await?;
        let mut accepted = list.items.iter().filter(|pod| search.accepts(pod));
        // A search for a workload takes its last failed pod. A search for a pod takes the last pod
        // with that name.
        let best = match search.pod {
            Some(_) => accepted.max_by_key(|pod| pod.ended_unix_ms),
            None => accepted.next(),
        };
        let Some(pod) = best else {
            if list.missing_nodes > 0 {
                let n_nodes = list.missing_nodes;
                reader.add_note(format!(
                    "the logs of ended pods could not be read from {n_nodes} of the nodes"
                ));
            }
            return Ok(None);
        };
        let one = [("uid", pod.uid.as_str()), ("node", pod.node.as_str())];
        anyhow::Ok(request(objects, namespace, &pod.name, &one).await?.items.pop())
    };
    found.await.unwrap_or_else(|error| {
        reader.add_note(format!("failed to read the kept logs: {error:#}"));
        None
    })
}

async fn request(
    objects: &ObjectClient,
    namespace: &str,
    pod: &str,
    parameters: &[(&str, &str)],
) -> Result<KeptLogList> {
    let query = Serializer::new(String::new()).extend_pairs(parameters).finish();
    let path = format!("{}/{}/log?kept=true&{query}", core(namespace, "pods"), escape(pod));
    let list = tokio::time::timeout(TIMEOUT, objects.get(&path)).await;
    // A control-plane replica of an older release ignores `kept=true`, and responds with 404.
    match list.context("the API server did not respond")?? {
        Some(list) => Ok(kontiki_base::json::from_value(&list)?),
        None => Ok(KeptLogList::default()),
    }
}

fn describe(namespace: &str, pod: &KeptPod, now_ms: u64) -> Cause {
    let name = &pod.name;
    let node = &pod.node;
    let age = human_since(pod.ended_unix_ms, now_ms);
    let Some(run) = pod.runs.first() else {
        return Cause::new(format!("Pod {name} ended {age} ago on {node}."));
    };
    let container = &run.container;
    let code = run.exit_code;
    let outcome = match (pod.reason.as_str(), run.has_failed) {
        ("", true) if run.is_out_of_memory => "ran out of memory".to_owned(),
        ("", false) if code != 0 => format!("exited with code {code} when the pod was stopped"),
        ("", _) => format!("exited with code {code}"),
        (reason, _) => format!("was ended by its node: {reason}"),
    };
    let lines = Vec::from_iter(run.log.as_deref().unwrap_or_default().lines());
    let last_lines = lines[lines.len().saturating_sub(LOG_LINES)..].iter();
    let pods = core(namespace, "pods");
    let uid = &pod.uid;
    let cause = Cause::new(format!("Container {container} of pod {name} {outcome}."))
        .detail(format!("The pod ended {age} ago on {node}, which has kept the end of its logs."))
        .remedy(format!(
            "See `kubectl get --raw '{pods}/{name}/log?kept=true&container={container}&uid={uid}'`."
        ));
    Cause { log: last_lines.map(|line| shorten(line)).collect(), ..cause }
}
