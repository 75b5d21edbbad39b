//! Properties of pods that several controllers need: whether a pod is ready or available,
//! and the order in which pods are deleted.

use std::cmp::Reverse;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::pod::sidecars::is_sidecar;
use kontiki_apimachinery::pod::{HasPhase, PodPhase, node_name};
use kontiki_apimachinery::time::unix_ms;
use kontiki_registry::pod_header::constraints_digest;
use kontiki_state::Object;
use serde::Deserialize;
use serde_json::json;

use crate::Error;
use crate::framework::plan::{Plan, array_mut, to_value};
use crate::framework::summary::Expiry;
use crate::framework::view::{Stored, View, created_ms};

/// The maximum length of a `generateName` prefix, which leaves room for the suffix.
const PREFIX_CHARS: usize = 58;

/// The maximum total size of the pods that one reconcile creates.
const BURST_BYTES: usize = 8 << 20;

/// The number of pods that one reconcile may create from the template in `owner`: `limit`, or fewer
/// if the template is large. Each pod is a copy of the template, and stays in memory until the plan
/// is committed.
pub fn burst(owner: &Object, limit: usize) -> usize {
    (BURST_BYTES / owner.size_bytes().max(1)).clamp(1, limit)
}

/// The phase of a stored pod, read from its header without decoding it.
pub fn header_phase(pod: &Object) -> PodPhase {
    PodPhase::parse(pod.header.field("status.phase"))
}

/// The node of a stored pod, read from its header without decoding it.
pub fn header_node_name(pod: &Object) -> Option<&str> {
    pod.header.field("spec.nodeName").filter(|name| !name.is_empty())
}

/// Whether a stored pod may refer to PersistentVolumeClaims or, in its spec, to ResourceClaims.
/// Only reads the header.
pub fn may_have_claims(pod: &Object) -> bool {
    constraints_digest(&pod.header).is_none()
}

/// Whether a stored pod may have an IP address. Only reads the header.
pub fn may_have_address(pod: &Object) -> bool {
    pod.header.field("status.podIP") != Some("")
}

/// Whether a word occurs anywhere in a stored pod, which is much faster than decoding the pod. The
/// word must have no characters that JSON escapes.
pub fn mentions(pod: &Object, word: &str) -> bool {
    str::from_utf8(&pod.bytes()).is_ok_and(|json| json.contains(word))
}

pub fn is_finished(pod: &Pod) -> bool {
    pod.phase().is_terminal()
}

pub fn is_deleting(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

pub fn is_bound(pod: &Pod) -> bool {
    node_name(pod).is_some()
}

pub fn condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == type_)
}

pub fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|ready| ready.status == "True")
}

pub fn ready_since_ms(pod: &Pod) -> Option<u64> {
    Readiness::of(pod).since_ms
}

/// A pod's `Ready` condition.
#[derive(Debug, Clone, Copy)]
pub struct Readiness {
    /// `None` if the pod is not ready.
    pub since_ms: Option<u64>,
}

impl Readiness {
    pub fn of(pod: &Pod) -> Self {
        Self::from_condition(condition(pod, "Ready"))
    }

    /// Decodes only the conditions of a stored pod, and keeps only the result.
    pub fn of_stored(pod: &Object) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Parts {
            status: Option<StatusParts>,
        }
        #[derive(Deserialize)]
        struct StatusParts {
            conditions: Option<Vec<PodCondition>>,
        }
        let decode = |pod: &Object| -> Result<Self, Error> {
            let parts: Parts = kontiki_base::json::from_slice(&pod.bytes())
                .map_err(|error| Error::Undecodable(format!("{pod:?}: {error}")))?;
            let mut conditions = parts.status.iter().flat_map(|it| &it.conditions).flatten();
            Ok(Self::from_condition(conditions.find(|it| it.type_ == "Ready")))
        };
        pod.project(decode).map(|readiness| *readiness)
    }

    fn from_condition(ready: Option<&PodCondition>) -> Self {
        let since_ms = ready
            .filter(|ready| ready.status == "True")
            .map(|ready| ready.last_transition_time.as_ref().map_or(0, unix_ms));
        Self { since_ms }
    }

    /// The time until a ready pod is available: `Some(0)` if it already is, and `None` if it is not
    /// ready.
    fn available_in_ms(self, min_ready_seconds: i32, now_ms: u64) -> Option<u64> {
        let since = self.since_ms?;
        let min_ready_ms = u64::try_from(min_ready_seconds).unwrap_or(0) * 1000;
        if min_ready_ms == 0 {
            // The node's clock, which `since` is from, may be ahead of ours.
            return Some(0);
        }
        Some((since + min_ready_ms).saturating_sub(now_ms))
    }

    /// Whether the pod has been ready for `min_ready_seconds`. If it is still waiting for that,
    /// also returns when the wait ends.
    pub fn availability(self, min_ready_seconds: i32, now_ms: u64) -> (bool, Expiry) {
        match self.available_in_ms(min_ready_seconds, now_ms) {
            None => (false, None),
            Some(0) => (true, None),
            Some(wait_ms) => (false, Some(now_ms + wait_ms)),
        }
    }
}

/// The time when a pod finished, as far as it is known (upstream's `getFinishedTime`): the end of
/// its last container or sidecar, or when it was no longer ready, or when it was deleted. For a pod
/// that its node refused, it is the creation time.
pub fn finished_ms(pod: &Pod) -> u64 {
    let ends = regular_statuses(pod).chain(sidecar_statuses(pod)).map(|container| {
        container.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref().map(unix_ms)
    });
    let last_end = || ends.collect::<Option<Vec<u64>>>()?.into_iter().max();
    let unready_since = || {
        let ready = condition(pod, "Ready").filter(|ready| ready.status == "False")?;
        ready.last_transition_time.as_ref().map(unix_ms)
    };
    let deleted = || {
        let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
        let gone = pod.metadata.deletion_timestamp.as_ref().map(unix_ms)?;
        Some(gone.saturating_sub(grace.unsigned_abs() * 1000))
    };
    let created = || created_ms(&pod.metadata);
    let finished = last_end().or_else(unready_since).or_else(deleted);
    finished.unwrap_or_else(created)
}

fn regular_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten())
}

fn sidecar_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let statuses = pod.status.iter().flat_map(|it| it.init_container_statuses.iter().flatten());
    statuses.filter(move |status| {
        let mut inits = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
        inits.any(|container| container.name == status.name && is_sidecar(container))
    })
}

/// The highest restart count among the regular containers and, to break ties, among the sidecars.
fn restarts(pod: &Pod) -> (i32, i32) {
    (
        regular_statuses(pod).map(|status| status.restart_count).max().unwrap_or(0),
        sidecar_statuses(pod).map(|status| status.restart_count).max().unwrap_or(0),
    )
}

/// `controller.kubernetes.io/pod-deletion-cost`.
fn deletion_cost(pod: &Pod) -> i32 {
    let cost = annotation(&pod.metadata, "controller.kubernetes.io/pod-deletion-cost");
    cost.and_then(|cost| cost.parse().ok()).unwrap_or(0)
}

/// The properties of a pod that decide how early it is deleted when its owner has too many.
#[derive(Debug, Clone)]
pub struct DeletionOrder {
    is_bound: bool,
    phase: PodPhase,
    ready_since_ms: Option<u64>,
    cost: i32,
    restarts: (i32, i32),
    created_ms: Option<u64>,
    uid: Arc<str>,
}

impl DeletionOrder {
    pub fn of(pod: &Pod) -> Self {
        Self {
            is_bound: is_bound(pod),
            phase: pod.phase(),
            ready_since_ms: ready_since_ms(pod),
            cost: deletion_cost(pod),
            restarts: restarts(pod),
            created_ms: pod.metadata.creation_timestamp.as_ref().map(unix_ms),
            uid: pod.metadata.uid.as_deref().unwrap_or_default().into(),
        }
    }

    /// Upstream's `ActivePodsWithRanks`: the smallest is deleted first. `n_related` is the number
    /// of related pods on the node.
    pub fn rank(&self, n_related: usize, now_ms: u64) -> impl Ord + use<> {
        let phase = match self.phase {
            PodPhase::Pending => 0,
            PodPhase::Unknown => 1,
            _ => 2,
        };
        let newest_first = |since: Option<u64>| {
            // Ages are compared on a logarithmic scale, as upstream does since
            // LogarithmicScaleDown.
            since.map_or(0, |since| {
                let seconds = now_ms.saturating_sub(since) / 1000;
                if seconds == 0 { 0 } else { 64 - seconds.leading_zeros() }
            })
        };
        (
            self.is_bound,
            phase,
            self.ready_since_ms.is_some(),
            self.cost,
            Reverse(n_related),
            newest_first(self.ready_since_ms),
            Reverse(self.restarts),
            newest_first(self.created_ms),
            Arc::clone(&self.uid),
        )
    }
}

/// A pod from a template. The write path completes its `generateName`.
pub fn from_template(
    template: &PodTemplateSpec,
    namespace: &str,
    generate_name: &str,
    owner: OwnerReference,
) -> Pod {
    let from = template.metadata.clone().unwrap_or_default();
    Pod {
        metadata: ObjectMeta {
            namespace: Some(namespace.into()),
            generate_name: Some(generate_name.into()),
            labels: from.labels,
            annotations: from.annotations,
            finalizers: from.finalizers,
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}

/// A controller reference to `owner`.
pub fn controller_ref<T: k8s_openapi::Resource>(owner: &Stored<T>) -> OwnerReference {
    OwnerReference {
        api_version: T::API_VERSION.into(),
        kind: T::KIND.into(),
        name: owner.name().into(),
        uid: owner.uid().into(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

/// The `generateName` prefix for an owner, truncated so that the generated name is valid.
pub fn name_prefix(owner: &str) -> String {
    name_prefix_with(owner, "-")
}

/// Like `name_prefix`, with a suffix that is never truncated.
pub fn name_prefix_with(owner: &str, end: &str) -> String {
    let room = PREFIX_CHARS.saturating_sub(end.len());
    let mut prefix: String = owner.chars().take(room).collect();
    prefix.push_str(end);
    prefix
}

/// Sets a pod's `DisruptionTarget` condition, which reports why it is about to be deleted.
pub fn mark_disrupted(
    view: &View<'_>,
    pod: &Stored<Pod>,
    reason: &str,
    message: &str,
    plan: &mut Plan,
) {
    let condition = json!({
        "type": "DisruptionTarget",
        "status": "True",
        "reason": reason,
        "message": message,
        "lastTransitionTime": to_value(&view.now()),
    });
    plan.edit_status(&pod.object, |value| {
        let conditions = array_mut(&mut value["status"]["conditions"]);
        conditions.retain(|old| old["type"] != "DisruptionTarget");
        conditions.push(condition);
    });
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn availability_ignores_clock_skew_without_min_ready_seconds() {
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-02T03:00:00Z"});
        let pod: Pod = serde_json::from_value(json!({"status": {"conditions": [ready]}})).unwrap();
        let since = ready_since_ms(&pod).unwrap();
        let hour_before = since - 3_600_000;
        assert_eq!(Readiness::of(&pod).available_in_ms(0, hour_before), Some(0));
        assert_eq!(Readiness::of(&pod).available_in_ms(5, since + 1000), Some(4000));
        assert_eq!(Readiness::of(&pod).available_in_ms(5, since + 6000), Some(0));
    }

    /// A pod whose init container, sidecar and regular container have these restart counts. The
    /// sidecar has ended last, after 30 s.
    fn pod_with_sidecar(uid: &str, [init, sidecar, regular]: [i32; 3]) -> Pod {
        let status = |name: &str, restarts: i32, second: u8| {
            let ended = format!("1970-01-01T00:00:{second}Z");
            json!({"name": name, "image": "", "imageID": "", "ready": false,
                "restartCount": restarts,
                "state": {"terminated": {"exitCode": 1, "finishedAt": ended}}})
        };
        let pod = json!({
            "metadata": {"uid": uid},
            "spec": {
                "initContainers": [{"name": "i"}, {"name": "s", "restartPolicy": "Always"}],
                "containers": [{"name": "c"}],
            },
            "status": {
                "initContainerStatuses": [status("i", init, 10), status("s", sidecar, 30)],
                "containerStatuses": [status("c", regular, 20)],
            },
        });
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn pod_finishes_with_its_last_sidecar() {
        assert_eq!(finished_ms(&pod_with_sidecar("a", [0, 0, 0])), 30_000);
    }

    #[test]
    fn restarts_of_sidecars_break_ties_in_the_order_of_deletion() {
        let rank = |uid, restarts| DeletionOrder::of(&pod_with_sidecar(uid, restarts)).rank(0, 0);
        assert!(rank("b", [0, 1, 0]) < rank("a", [5, 0, 0]));
        assert!(rank("b", [0, 0, 1]) < rank("a", [0, 5, 0]));
    }
}
