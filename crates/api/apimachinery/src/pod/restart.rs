//! Decides whether a container restarts. Agents act on this decision, and the API server uses the
//! same rules to validate the pod statuses that agents report.

use k8s_openapi::api::core::v1::Container;

/// The reason of the `Ready` condition while all containers of a pod wait for a user to start them.
/// Such a pod is not an endpoint of any Service, even with `publishNotReadyAddresses`.
pub const CONTAINERS_STOPPED: &str = "ContainersStopped";

/// Whether a container restarts after `exit_code`, according to its restart rules, its own policy,
/// or else the pod's.
pub fn should_restart(container: &Container, pod_policy: &str, exit_code: i32) -> bool {
    let matches_rule = container
        .restart_policy_rules
        .iter()
        .flatten()
        .filter_map(|rule| rule.exit_codes.as_ref())
        .any(|codes| {
            codes.values.iter().flatten().any(|value| *value == exit_code)
                == (codes.operator == "In")
        });
    matches_rule
        || match container.restart_policy.as_deref().unwrap_or(pod_policy) {
            "Never" => false,
            "OnFailure" => exit_code != 0,
            _ => true,
        }
}
