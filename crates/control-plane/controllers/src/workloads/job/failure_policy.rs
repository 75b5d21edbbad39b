//! `podFailurePolicy`: how a failed pod affects its job. The first matching rule decides.

use k8s_openapi::api::batch::v1::{PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement};
use k8s_openapi::api::core::v1::Pod;

/// What to do about a failed pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Fail the Job with this message.
    FailJob(String),
    /// Fail the pod's index without further retries.
    FailIndex,
    /// Do not count the failure.
    Ignore,
    /// Count the failure, as without a policy.
    Count,
}

/// The action of the first matching rule.
pub fn match_policy(policy: &PodFailurePolicy, pod: &Pod) -> Option<Action> {
    for (idx, rule) in policy.rules.iter().enumerate() {
        let exit =
            rule.on_exit_codes.as_ref().and_then(|requirement| matching_exit(requirement, pod));
        let condition = rule.on_pod_conditions.iter().flatten().find(|pattern| {
            crate::framework::pods::condition(pod, &pattern.type_)
                .is_some_and(|found| found.status == pattern.status.as_deref().unwrap_or("True"))
        });
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let action = &rule.action;
        let message = match (exit, condition) {
            (Some((container, code)), _) => format!(
                "Container {container} for pod {namespace}/{name} failed with exit code {code} \
                 matching {action} rule at index {idx}"
            ),
            (None, Some(pattern)) => format!(
                "Pod {namespace}/{name} has condition {} matching {action} rule at index {idx}",
                pattern.type_
            ),
            (None, None) => continue,
        };
        return Some(match action.as_str() {
            "FailJob" => Action::FailJob(message),
            "FailIndex" => Action::FailIndex,
            "Ignore" => Action::Ignore,
            _ => Action::Count,
        });
    }
    None
}

fn matching_exit(
    requirement: &PodFailurePolicyOnExitCodesRequirement,
    pod: &Pod,
) -> Option<(String, i32)> {
    let status = pod.status.as_ref()?;
    let inits = status.init_container_statuses.iter().flatten();
    // Regular containers come first, because sidecars often fail only as a result of being stopped.
    let mut containers = status.container_statuses.iter().flatten().chain(inits);
    containers.find_map(|container| {
        let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
        let named = requirement.container_name.as_ref().is_none_or(|name| *name == container.name);
        let listed = requirement.values.contains(&code);
        let matches = if requirement.operator == "In" { listed } else { !listed };
        (named && code != 0 && matches).then(|| (container.name.clone(), code))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn exit_of_a_regular_container_is_reported_before_that_of_a_sidecar() {
        let exited = |name: &str, code: i32| {
            json!([{"name": name, "image": "", "imageID": "", "ready": false, "restartCount": 0,
                "state": {"terminated": {"exitCode": code}}}])
        };
        let requirement = PodFailurePolicyOnExitCodesRequirement {
            container_name: None,
            operator: "NotIn".into(),
            values: vec![42],
        };
        for (code, expected) in [(1, ("main", 1)), (42, ("sidecar", 143))] {
            let status = json!({"initContainerStatuses": exited("sidecar", 143),
                "containerStatuses": exited("main", code)});
            let pod: Pod = serde_json::from_value(json!({"status": status})).unwrap();
            let (name, found) = matching_exit(&requirement, &pod).unwrap();
            assert_eq!((name.as_str(), found), expected);
        }
    }
}
