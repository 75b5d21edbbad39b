//! Validates the status of a pod, which nodes report.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ContainerStatus, PodSpec, PodStatus};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{decode, list, text};
use kontiki_apimachinery::names;
use kontiki_apimachinery::pod::restart::should_restart;
use kontiki_declared_features::may_restart_all_containers;
use serde_json::{Value, json};

use super::update::validate_immutable_annotations;
use crate::addresses;
use crate::validation::{decode_new, decode_old};

const STATUS: Path<'_> = Path::root("status");

/// Validates a status update. The spec is large, so the few fields needed are read from the JSON
/// without decoding it.
pub fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_immutable_annotations(&mut errors, new, old);
    let Some(status) = decode_new::<PodStatus>(&mut errors, new, Some(old), "/status") else {
        return errors.0;
    };
    // If the old status does not decode, there is no transition to check.
    let old_status: PodStatus = decode_old(old, "/status").unwrap_or_else(|| status.clone());
    validate_conditions(&mut errors, &status);
    validate_nominated_node(&mut errors, &status, &old_status, old);
    validate_observed_generation(&mut errors, &STATUS, status.observed_generation);
    let path = STATUS.child("qosClass");
    errors.immutable(path, &status.qos_class, &old_status.qos_class);
    validate_container_states(&mut errors, &status, &old_status, old);
    validate_claims(&mut errors, &status, old);
    validate_addresses(&mut errors, &status);
    validate_users(&mut errors, &status, text(old, "/spec/os/name"));
    errors.0
}

fn validate_conditions(errors: &mut Errors, status: &PodStatus) {
    for (path, condition) in STATUS.child("conditions").items(status.conditions.or_empty()) {
        validate_observed_generation(errors, &path, condition.observed_generation);
        errors.check(path.child("Type"), &condition.type_, names::qualified_name);
    }
}

/// `nominatedNodeName` may only change while the pod is not bound to a node.
fn validate_nominated_node(errors: &mut Errors, new: &PodStatus, old: &PodStatus, old_pod: &Value) {
    let nominated = new.nominated_node_name.or_empty();
    if nominated.is_empty() || nominated == old.nominated_node_name.or_empty() {
        return;
    }
    let path = STATUS.child("nominatedNodeName");
    errors.check(path, nominated, names::dns1123_subdomain);
    if !text(old_pod, "/spec/nodeName").is_empty() {
        let detail = "may not be set on pods that are already bound to a node";
        errors.forbidden(path, detail);
    }
}

/// A terminated container must stay terminated unless its restart policy restarts it.
fn validate_container_states(
    errors: &mut Errors,
    new: &PodStatus,
    old: &PodStatus,
    old_pod: &Value,
) {
    for (statuses, specs, new, old) in [
        ("containerStatuses", "/spec/containers", &new.container_statuses, &old.container_statuses),
        (
            "initContainerStatuses",
            "/spec/initContainers",
            &new.init_container_statuses,
            &old.init_container_statuses,
        ),
        (
            "ephemeralContainerStatuses",
            "/spec/ephemeralContainers",
            &new.ephemeral_container_statuses,
            &old.ephemeral_container_statuses,
        ),
    ] {
        let pod_policy = match (statuses, text(old_pod, "/spec/restartPolicy")) {
            ("ephemeralContainerStatuses", _) | (_, "") => "Never",
            (_, policy) => policy,
        };
        let specs: BTreeMap<&str, &Value> =
            list(old_pod, specs).iter().map(|spec| (text(spec, "/name"), spec)).collect();
        // A stored container that does not decode must not keep its pod from getting statuses.
        let may_restart = |name: &str, exit_code| {
            decode(specs.get(name).copied())
                .map_or(true, |spec| should_restart(&spec, pod_policy, exit_code))
                || (statuses != "ephemeralContainerStatuses" && restarts_all_containers(old_pod))
        };
        let path = STATUS.child(statuses);
        validate_state_transitions(errors, &path, new.or_empty(), old.or_empty(), may_restart);
    }
}

fn restarts_all_containers(pod: &Value) -> bool {
    decode::<PodSpec>(pod.get("spec")).is_ok_and(|spec| may_restart_all_containers(&spec))
}

/// Each claim status must name a different entry of `spec.resourceClaims`.
fn validate_claims(errors: &mut Errors, status: &PodStatus, pod: &Value) {
    let claims: BTreeSet<&str> =
        list(pod, "/spec/resourceClaims").iter().map(|claim| text(claim, "/name")).collect();
    let mut seen = BTreeSet::new();
    let statuses = status.resource_claim_statuses.or_empty();
    for (path, status) in STATUS.child("resourceClaimStatuses").items(statuses) {
        let name = status.name.as_str();
        if !claims.contains(name) {
            let detail = "must match the name of an entry in `spec.resourceClaims`";
            errors.invalid(path.child("name"), name, detail);
        }
        if !seen.insert(name) {
            errors.duplicate(path.child("name"), name);
        }
        if let Some(claim) = &status.resource_claim_name {
            errors.check(path.child("resourceClaimName"), claim, names::dns1123_subdomain);
        }
    }
}

/// Validates the users that the containers run as.
fn validate_users(errors: &mut Errors, status: &PodStatus, os: &str) {
    for (field, statuses) in [
        ("containerStatuses", &status.container_statuses),
        ("initContainerStatuses", &status.init_container_statuses),
        ("ephemeralContainerStatuses", &status.ephemeral_container_statuses),
    ] {
        for (path, status) in STATUS.child(field).items(statuses.or_empty()) {
            let Some(user) = status.user.as_ref().and_then(|user| user.linux.as_ref()) else {
                continue;
            };
            let path = path.child("user.linux");
            if os == "windows" {
                errors.forbidden(path, "cannot be set for a windows pod");
                continue;
            }
            validate_reported_id(errors, path.child("uid"), user.uid);
            validate_reported_id(errors, path.child("gid"), user.gid);
            for (path, id) in
                path.child("supplementalGroups").items(user.supplemental_groups.or_empty())
            {
                validate_reported_id(errors, path, *id);
            }
        }
    }
}

/// An image can name any ID that Linux has, although a pod's spec is limited to 31 bits.
fn validate_reported_id(errors: &mut Errors, path: Path<'_>, id: i64) {
    if u32::try_from(id).is_err() {
        errors.invalid(path, id, format!("must be between 0 and {}, inclusive", u32::MAX));
    }
}

/// Validates `podIPs` and `hostIPs`.
fn validate_addresses(errors: &mut Errors, status: &PodStatus) {
    let pod_ips: Vec<&str> =
        status.pod_ips.or_empty().iter().map(|entry| entry.ip.as_str()).collect();
    validate_one_ip_per_family(errors, &STATUS.child("podIPs"), &pod_ips);
    let node_ips: Vec<&str> =
        status.host_ips.or_empty().iter().map(|entry| entry.ip.as_str()).collect();
    let list_path = STATUS.child("hostIPs");
    let first = node_ips.first();
    if let Some(first) = first.filter(|first| **first != status.host_ip.or_empty()) {
        let item = list_path.index(0);
        errors.invalid(item.child("ip"), *first, "must be equal to `hostIP`");
    }
    validate_one_ip_per_family(errors, &list_path, &node_ips);
}

fn validate_observed_generation(errors: &mut Errors, path: &Path<'_>, generation: Option<i64>) {
    if let Some(generation) = generation.filter(|generation| *generation < 0) {
        let path = path.child("observedGeneration");
        errors.invalid(path, generation, "must be a non-negative integer");
    }
}

fn validate_one_ip_per_family(errors: &mut Errors, list: &Path<'_>, addresses: &[&str]) {
    for (i, address) in addresses.iter().enumerate() {
        addresses::validate_ip(errors, list.index(i), address);
    }
    let ipv6_count = addresses.iter().filter(|ip| ip.contains(':')).count();
    if ipv6_count > 1 || addresses.len() - ipv6_count > 1 {
        let detail = "may specify no more than one IP for each IP family";
        let value: Vec<_> = addresses.iter().map(|ip| json!({"ip": ip})).collect();
        errors.invalid(*list, value, detail);
    }
}

fn validate_state_transitions(
    errors: &mut Errors,
    path: &Path<'_>,
    new: &[ContainerStatus],
    old: &[ContainerStatus],
    may_restart: impl Fn(&str, i32) -> bool,
) {
    let exit_code =
        |status: &ContainerStatus| Some(status.state.as_ref()?.terminated.as_ref()?.exit_code);
    let not_terminated: BTreeSet<&str> = new
        .iter()
        .filter(|status| exit_code(status).is_none())
        .map(|status| status.name.as_str())
        .collect();
    for (path, old) in path.items(old) {
        if not_terminated.contains(old.name.as_str())
            && exit_code(old).is_some_and(|code| !may_restart(&old.name, code))
        {
            let detail = "may not be transitioned to non-terminated state";
            errors.forbidden(path.child("state"), detail);
        }
    }
}
