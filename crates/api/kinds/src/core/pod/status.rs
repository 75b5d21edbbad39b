//! Validates the status of a pod, which nodes report.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ContainerStatus, PodStatus};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Given, Path};
use kontiki_apimachinery::json::{list, text, typed};
use kontiki_apimachinery::names;
use serde_json::{Value, json};

use super::update::fixed_annotations;

/// The restart policy of a container by its name.
type Policy<'a> = dyn Fn(&str) -> &'a str + 'a;

const STATUS: Path<'_> = Path::root("status");

/// Rules of a status update. Of the spec, which is long, a few words are read in place.
pub fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let status: PodStatus = typed(new.get("status"));
    let old_status: PodStatus = typed(old.get("status"));
    fixed_annotations(&mut errors, new, old);
    conditions(&mut errors, &status);
    nominated_node(&mut errors, &status, &old_status, old);
    not_negative(&mut errors, &STATUS, status.observed_generation);
    errors.immutable(
        STATUS.child("qosClass"),
        &status.qos_class,
        &old_status.qos_class,
    );
    container_states(&mut errors, &status, &old_status, old);
    addresses(&mut errors, &status);
    errors.0
}

fn conditions(errors: &mut Errors, status: &PodStatus) {
    let conditions_at = STATUS.child("conditions");
    for (i, condition) in status.conditions.given().iter().enumerate() {
        let kind = condition.type_.as_str();
        let item = conditions_at.index(i);
        not_negative(errors, &item, condition.observed_generation);
        errors.invalid_each(item.child("Type"), kind, names::qualified_name(kind));
    }
}

/// The node on which the scheduler makes room for the pod. Only a pod without a node can have a new one.
fn nominated_node(errors: &mut Errors, new: &PodStatus, old: &PodStatus, old_pod: &Value) {
    let nominated = new.nominated_node_name.given();
    if nominated.is_empty() || nominated == old.nominated_node_name.given() {
        return;
    }
    let at = STATUS.child("nominatedNodeName");
    errors.invalid_each(at, nominated, names::dns1123_subdomain(nominated));
    if !text(old_pod, "/spec/nodeName").is_empty() {
        let detail = "may not be set on pods that are already bound to a node";
        errors.forbidden(at, detail);
    }
}

/// Containers that are not to restart stay terminated.
fn container_states(errors: &mut Errors, new: &PodStatus, old: &PodStatus, old_pod: &Value) {
    let of_pod = text(old_pod, "/spec/restartPolicy");
    let policy = |_: &str| of_pod;
    let sidecars: BTreeSet<&str> = (list(old_pod, "/spec/initContainers").iter())
        .filter(|container| container["restartPolicy"] == "Always")
        .map(|container| text(container, "/name"))
        .collect();
    let init_policy = |name: &str| {
        if sidecars.contains(name) {
            "Always"
        } else {
            of_pod
        }
    };
    let never = |_: &str| "Never";
    let policies: [(_, _, _, &Policy<'_>); 3] = [
        (
            "containerStatuses",
            &new.container_statuses,
            &old.container_statuses,
            &policy,
        ),
        (
            "initContainerStatuses",
            &new.init_container_statuses,
            &old.init_container_statuses,
            &init_policy,
        ),
        (
            "ephemeralContainerStatuses",
            &new.ephemeral_container_statuses,
            &old.ephemeral_container_statuses,
            &never,
        ),
    ];
    for (field, new, old, policy) in policies {
        let at = STATUS.child(field);
        state_transitions(errors, &at, new.given(), old.given(), policy);
    }
}

/// The addresses of the pod and of its node.
fn addresses(errors: &mut Errors, status: &PodStatus) {
    let of_pod = status.pod_ips.given().iter().map(|it| it.ip.as_str());
    let of_pod: Vec<&str> = of_pod.collect();
    one_of_each_family(errors, &STATUS.child("podIPs"), &of_pod);
    let of_host = status.host_ips.given().iter().map(|it| it.ip.as_str());
    let of_host: Vec<&str> = of_host.collect();
    let list = STATUS.child("hostIPs");
    let first = of_host.first();
    if let Some(first) = first.filter(|first| **first != status.host_ip.given()) {
        let item = list.index(0);
        errors.invalid(item.child("ip"), *first, "must be equal to `hostIP`");
    }
    one_of_each_family(errors, &list, &of_host);
}

fn not_negative(errors: &mut Errors, at: &Path<'_>, generation: Option<i64>) {
    if let Some(generation) = generation.filter(|generation| *generation < 0) {
        let at = at.child("observedGeneration");
        errors.invalid(at, generation, "must be a non-negative integer");
    }
}

/// At most one address of each family.
fn one_of_each_family(errors: &mut Errors, list: &Path<'_>, addresses: &[&str]) {
    for (i, address) in addresses.iter().enumerate() {
        names::ip(errors, list.index(i), address);
    }
    let n_of_six = addresses.iter().filter(|it| it.contains(':')).count();
    if n_of_six > 1 || addresses.len() - n_of_six > 1 {
        let detail = "may specify no more than one IP for each IP family";
        let value: Vec<_> = addresses.iter().map(|ip| json!({"ip": ip})).collect();
        errors.invalid(*list, value, detail);
    }
}

/// Refuses that containers run again which have terminated, and are not restarted by their policy.
fn state_transitions(
    errors: &mut Errors,
    at: &Path<'_>,
    new: &[ContainerStatus],
    old: &[ContainerStatus],
    policy: &Policy<'_>,
) {
    let not_terminated: BTreeSet<&str> = (new.iter())
        .filter(|status| (status.state.as_ref()).is_none_or(|state| state.terminated.is_none()))
        .map(|status| status.name.as_str())
        .collect();
    for (i, old) in old.iter().enumerate() {
        let Some(end) = old
            .state
            .as_ref()
            .and_then(|state| state.terminated.as_ref())
        else {
            continue;
        };
        let policy = policy(&old.name);
        if policy == "Always" || (policy == "OnFailure" && end.exit_code != 0) {
            continue;
        }
        if not_terminated.contains(old.name.as_str()) {
            let detail = "may not be transitioned to non-terminated state";
            errors.forbidden(at.index(i).child("state"), detail);
        }
    }
}
