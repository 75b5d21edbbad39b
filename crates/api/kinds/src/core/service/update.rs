//! Validates updates of a Service: addresses, families and the load balancer class cannot be
//! changed once they are set.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{int, list, text};
use serde_json::Value;

use super::{is_headless, needs_health_check_node_port};
use crate::validation::SPEC;

const IMMUTABLE_ONCE_SET: &str = "may not change once set";

pub fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let external = |service: &Value| text(service, "/spec/type") == "ExternalName";
    if !external(new) && !external(old) {
        if !(is_headless(new) && is_headless(old)) {
            validate_dual_stack_list(&mut errors, new, old, "clusterIPs", "clusterIP");
        }
        if !is_headless(new) && !is_headless(old) {
            validate_dual_stack_list(&mut errors, new, old, "ipFamilies", "ipFamily");
        }
    }
    let is_load_balancer = |service: &Value| text(service, "/spec/type") == "LoadBalancer";
    let class = |service: &Value| service["spec"]["loadBalancerClass"].clone();
    if is_load_balancer(new) && is_load_balancer(old) && class(new) != class(old) {
        let path = SPEC.child("loadBalancerClass");
        errors.invalid(path, class(new), IMMUTABLE_ONCE_SET);
    }
    let port = |service: &Value| int(service, "/spec/healthCheckNodePort");
    if needs_health_check_node_port(new)
        && needs_health_check_node_port(old)
        && port(new) != port(old)
    {
        errors.forbidden(SPEC.child("healthCheckNodePort"), "field is immutable");
    }
    errors.0
}

/// The primary item is immutable. A secondary one may be added, and removed if the policy is
/// `SingleStack`.
fn validate_dual_stack_list(
    errors: &mut Errors,
    new: &Value,
    old: &Value,
    field: &str,
    singular: &str,
) {
    let pointer = format!("/spec/{field}");
    let current = list(new, &pointer);
    let previous = list(old, &pointer);
    let path = SPEC.child(field);
    let changed = |errors: &mut Errors, i: usize| {
        errors.invalid(path.index(i), current, IMMUTABLE_ONCE_SET);
    };
    if current.len() == previous.len() {
        for i in (0..current.len()).filter(|&i| current[i] != previous[i]) {
            changed(errors, i);
        }
        return;
    }
    if let (Some(current), Some(previous)) = (current.first(), previous.first())
        && current != previous
    {
        changed(errors, 0);
    }
    if current.len() > previous.len() {
        return;
    }
    if current.is_empty() {
        let detail = format!("primary {singular} can not be unset");
        errors.invalid(path.index(0), current, detail);
    }
    let policy = text(new, "/spec/ipFamilyPolicy");
    if current.len() == 1 && policy != "SingleStack" {
        let detail =
            format!("must be set to 'SingleStack' when releasing the secondary {singular}");
        errors.invalid(Path::root("spec.ipFamilyPolicy"), policy, detail);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cluster_ip_is_immutable() {
        let service =
            |ip: &str| json!({"spec": {"type": "ClusterIP", "clusterIP": ip, "clusterIPs": [ip]}});
        let errors = validate(&service("10.96.0.8"), &service("10.96.0.7"));
        assert_eq!(
            errors[0].to_string(),
            "spec.clusterIPs[0]: Invalid value: [\"10.96.0.8\"]: may not change once set"
        );
        let mut external = service("10.96.0.8");
        external["spec"]["type"] = json!("ExternalName");
        assert_eq!(validate(&external, &service("10.96.0.7")), []);
    }
}
