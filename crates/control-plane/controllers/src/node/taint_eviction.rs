//! Deletes pods from nodes with NoExecute taints after their toleration has expired.

use k8s_openapi::api::core::v1::{Node, Pod, Taint, Toleration};
use kontiki_apimachinery::scheduling::tolerates;
use kontiki_base::resources::{NODES, PODS};

use super::lifecycle::grace_ms;
use crate::framework::nodes::taints_of;
use crate::framework::pods::{condition, header_node_name, is_finished};
use crate::framework::prelude::*;

/// How long pods tolerate a not-ready or unreachable node by default (admission's
/// `DefaultTolerationSeconds`).
const DEFAULT_SECONDS: i64 = 300;
/// The taints that follow a node's `Ready` condition.
const READINESS_TAINTS: [&str; 2] =
    ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

pub struct TaintEviction;

impl Controller for TaintEviction {
    fn name(&self) -> &'static str {
        "taint-eviction-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![NODES => pods_of, PODS => if_tainted]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(pod) = view.get::<Pod>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        let Some(node) = node.map(|name| view.get::<Node>("", name)).transpose()?.flatten() else {
            return Ok(plan);
        };
        let taints = no_execute(&node);
        if taints.is_empty() || pod.metadata.deletion_timestamp.is_some() || is_finished(&pod) {
            return Ok(plan);
        }
        match deadline_ms(&pod, &taints, view.leader_since_ms + grace_ms(view)) {
            None => {}
            Some(due) if due > view.now_ms => plan.requeue_after_ms(due - view.now_ms),
            Some(_) => evict(view, &pod, &mut plan),
        }
        Ok(plan)
    }
}

fn no_execute(node: &Node) -> Vec<Taint> {
    taints_of(node).iter().filter(|taint| taint.effect == "NoExecute").cloned().collect()
}

fn pods_of(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let tainted = object.typed::<Node>().is_ok_and(|node| !no_execute(&node).is_empty());
    if !tainted {
        return Vec::new();
    }
    let pods = view.snapshot.by_field(PODS, "spec.nodeName", &object.key.name);
    pods.iter().map(|pod| WorkKey::for_object(pod)).collect()
}

fn if_tainted(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let Some(name) = header_node_name(object) else {
        return Vec::new();
    };
    let node = view.get::<Node>("", name).ok().flatten();
    let tainted = node.is_some_and(|node| !no_execute(&node).is_empty());
    tainted.then(|| WorkKey::for_object(object)).into_iter().collect()
}

/// When the pod must be evicted. `None` if it tolerates all taints forever.
///
/// A node cannot report its recovery while there is no leader, so the taints for its readiness
/// evict nothing before `reported_ms`, when it has had the time to do so.
fn deadline_ms(pod: &Pod, taints: &[Taint], reported_ms: u64) -> Option<u64> {
    let spec = pod.spec.as_ref();
    let tolerations = spec.and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
    let bound = condition(pod, "PodScheduled").and_then(|it| it.last_transition_time.as_ref());
    let bound_ms = bound.map_or(0, unix_ms);
    let deadlines = taints.iter().filter_map(|taint| match seconds(tolerations, taint) {
        Tolerated::Forever => None,
        Tolerated::Seconds(seconds) => {
            // The node controller adds a missing `timeAdded`, which triggers another reconcile.
            let since_ms = unix_ms(taint.time_added.as_ref()?).max(bound_ms);
            let tolerated_ms = u64::try_from(seconds).unwrap_or(0).saturating_mul(1000);
            let is_readiness = READINESS_TAINTS.contains(&taint.key.as_str());
            let earliest_ms = if is_readiness { reported_ms } else { 0 };
            Some(since_ms.saturating_add(tolerated_ms).max(earliest_ms))
        }
        Tolerated::No => Some(0),
    });
    deadlines.min()
}

enum Tolerated {
    Forever,
    Seconds(i64),
    No,
}

fn seconds(tolerations: &[Toleration], taint: &Taint) -> Tolerated {
    match tolerations.iter().find(|toleration| tolerates(toleration, taint)) {
        Some(toleration) => match toleration.toleration_seconds {
            Some(seconds) => Tolerated::Seconds(seconds),
            None => Tolerated::Forever,
        },
        None if READINESS_TAINTS.contains(&taint.key.as_str()) => {
            Tolerated::Seconds(DEFAULT_SECONDS)
        }
        None => Tolerated::No,
    }
}

/// Sets the `DisruptionTarget` condition, and deletes the pod in the next reconcile.
fn evict(view: &View<'_>, pod: &Stored<Pod>, plan: &mut Plan) {
    if condition(pod, "DisruptionTarget").is_some_and(|target| target.status == "True") {
        plan.delete(&pod.object);
        let message = format!("Marking for deletion Pod {}/{}", pod.namespace(), pod.name());
        plan.event(pod, "TaintManagerEviction", message);
        return;
    }
    let message = "Taint manager: deleting due to NoExecute taint";
    crate::framework::pods::mark_disrupted(view, pod, "DeletionByTaintManager", message, plan);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tolerations_determine_the_eviction_deadline() {
        let taints: Vec<Taint> = serde_json::from_value(json!([{
            "key": "node.kubernetes.io/unreachable", "effect": "NoExecute",
            "timeAdded": "1970-01-01T00:01:40Z",
        }]))
        .unwrap();
        let pod = |tolerations: serde_json::Value| -> Pod {
            let spec = json!({"containers": [], "tolerations": tolerations});
            serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap()
        };
        let key = "node.kubernetes.io/unreachable";
        assert_eq!(
            deadline_ms(&pod(json!([])), &taints, 0),
            Some(400_000),
            "five minutes by default"
        );
        let forever = json!([{"key": key, "operator": "Exists"}]);
        assert_eq!(deadline_ms(&pod(forever), &taints, 0), None);
        let short = json!([{"key": key, "operator": "Exists", "tolerationSeconds": 10}]);
        assert_eq!(deadline_ms(&pod(short.clone()), &taints, 0), Some(110_000));
        let after_outage = deadline_ms(&pod(short.clone()), &taints, 900_000);
        assert_eq!(after_outage, Some(900_000), "the node may have recovered without a leader");
        let mut late = pod(short.clone());
        let bound = json!({"conditions": [{"type": "PodScheduled", "status": "True",
            "lastTransitionTime": "1970-01-01T01:00:00Z"}]});
        late.status = serde_json::from_value(bound).unwrap();
        assert_eq!(
            deadline_ms(&late, &taints, 0),
            Some(3_610_000),
            "the pod was scheduled after the taint was added"
        );
        let mut undated = taints.clone();
        undated[0].time_added = None;
        assert_eq!(deadline_ms(&pod(short), &undated, 0), None);
        let other: Vec<Taint> =
            serde_json::from_value(json!([{"key": "maintenance", "effect": "NoExecute"}])).unwrap();
        assert_eq!(
            deadline_ms(&pod(json!([])), &other, 0),
            Some(0),
            "an untolerated taint evicts at once"
        );
    }
}
