//! Finds the pods of Deployments, Jobs, Services and all other kinds that select pods, since these determine their health.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use kontiki_apimachinery::pod::{HasPhase as _, PodPhase};
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::status::Reason;
use kontiki_client::error::with_reason;
use kontiki_client::history::ObjectRef;
use kontiki_client::json::{items, text};
use kontiki_client::objects::ObjectClient;
use kontiki_client::pod_problems::is_ready;
use serde::Deserialize as _;
use serde_json::Value;

/// Conditions that indicate a problem, by type and status.
const FAILURE_CONDITIONS: [(&str, &str); 3] = [
    ("ReplicaFailure", "True"),
    ("Progressing", "False"),
    ("Failed", "True"),
];

/// The problems of a workload, and its first pod that is not ready.
pub async fn describe(
    objects: &ObjectClient,
    object_ref: &ObjectRef,
) -> Result<(Vec<String>, Option<Value>)> {
    let (kind, name) = (&object_ref.resource.plural, &object_ref.name);
    let found = objects.get(&object_ref.path()).await?;
    let found =
        found.ok_or_else(|| with_reason(Reason::NotFound, format!("there is no {kind}/{name}")))?;
    let selector = selector(&found["spec"]["selector"]);
    let selector = selector.with_context(|| {
        format!("{kind} have no pods; specify a pod, or an object that selects pods, such as a deployment")
    })?;
    let selector = selector.to_string();
    let query: String = url::form_urlencoded::byte_serialize(selector.as_bytes()).collect();
    let namespace = &object_ref.namespace;
    let path = format!("/api/v1/namespaces/{namespace}/pods?labelSelector={query}");
    let list = objects.get(&path).await?.unwrap_or_default();
    let mut pods = items(&list["items"]).to_vec();
    // Completed and terminating pods do not count.
    pods.retain(|pod| {
        pod.phase() != PodPhase::Succeeded && pod["metadata"]["deletionTimestamp"].is_null()
    });
    let n_ready = pods.iter().filter(|pod| is_ready(pod)).count();
    let n_desired = found["spec"]["replicas"].as_u64();
    let n_desired = n_desired.unwrap_or(pods.len() as u64);
    let mut lines = vec![format!(
        "{kind}/{name}: {n_ready} of {n_desired} pods ready"
    )];
    lines.extend(failure_conditions(&found).map(|line| format!("  {line}")));
    Ok((lines, pods.into_iter().find(|pod| !is_ready(pod))))
}

fn failure_conditions(object: &Value) -> impl Iterator<Item = String> {
    let is_failure =
        |it: &&Value| FAILURE_CONDITIONS.contains(&(text(&it["type"]), text(&it["status"])));
    items(&object["status"]["conditions"])
        .iter()
        .filter(is_failure)
        .map(|it| format!("{}: {}", text(&it["reason"]), text(&it["message"])))
}

/// Reads a selector of either format; `None` if there is none.
fn selector(selector: &Value) -> Option<LabelSelector> {
    let fields = selector.as_object().filter(|fields| !fields.is_empty())?;
    // Services and ReplicationControllers have a plain map of labels.
    if fields.values().all(Value::is_string) {
        let labels = BTreeMap::deserialize(selector).ok()?;
        return Some(LabelSelector::from_map(&labels));
    }
    LabelSelector::from_value(selector).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_plain_and_set_based_selectors() {
        let whole = json!({"matchLabels": {"app": "web"}, "matchExpressions": [
            {"key": "tier", "operator": "In", "values": ["a", "b"]},
            {"key": "old", "operator": "DoesNotExist"},
        ]});
        for (given, expected) in [
            (json!({"app": "web"}), Some("app=web")),
            (whole, Some("app=web,tier in (a,b),!old")),
            (json!({}), None),
            (json!(null), None),
        ] {
            let expected = expected.map(|text| LabelSelector::parse(text).unwrap());
            assert_eq!(selector(&given), expected);
        }
    }

    #[test]
    fn failure_conditions_are_reported() {
        let object = json!({"status": {"conditions": [
            {"type": "Available", "status": "False", "reason": "Few", "message": "m"},
            {"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "exceeded quota"},
        ]}});
        let lines: Vec<String> = failure_conditions(&object).collect();
        assert_eq!(lines, ["FailedCreate: exceeded quota"]);
    }
}
