//! How many pods a budget expects, according to the scale of the workloads that own them, and how
//! many of them have to be healthy.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::policy::v1::PodDisruptionBudgetSpec;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_scheme::kind::Subresource;

use super::Budget;
use super::summary::{BudgetPods, Workload};
use crate::framework::prelude::*;

/// The expected and the required number of pods of a budget.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Expected {
    pub(super) pods: i32,
    pub(super) desired_healthy: i32,
    /// Whether the budget depends on the controllers' scale, and a pod has no controller.
    pub(super) has_unmanaged: bool,
}

/// Computes the expected pods. The inner error is the message for the `SyncFailed` condition.
pub(super) fn count(
    view: &View<'_>,
    budget: &Budget,
    pods: &BudgetPods,
) -> Result<Result<Expected, String>, Error> {
    let none = PodDisruptionBudgetSpec::default();
    let spec = budget.spec.as_ref().unwrap_or(&none);
    let (amount, is_maximum) = match (&spec.max_unavailable, &spec.min_available) {
        (Some(amount), _) => (amount, true),
        (None, Some(IntOrString::Int(number))) => {
            return Ok(Ok(Expected {
                pods: i32::try_from(pods.by_name.len()).unwrap_or(i32::MAX),
                desired_healthy: *number,
                has_unmanaged: false,
            }));
        }
        (None, Some(amount)) => (amount, false),
        (None, None) => return Ok(Ok(Expected::default())),
    };
    let mut expected = match scale(view, budget.namespace(), pods)? {
        Ok(expected) => expected,
        Err(message) => return Ok(Err(message)),
    };
    let Some(amount) = rounded_up(amount, expected.pods) else {
        return Ok(Err("invalid value for IntOrString".to_owned()));
    };
    expected.desired_healthy = if is_maximum { (expected.pods - amount).max(0) } else { amount };
    Ok(Ok(expected))
}

fn rounded_up(amount: &IntOrString, total: i32) -> Option<i32> {
    match amount {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(text) => {
            let percent: i64 = text.strip_suffix('%')?.parse().ok()?;
            let scaled = (percent * i64::from(total) + 99).div_euclid(100);
            i32::try_from(scaled).ok()
        }
    }
}

/// Sums the scales of the pods' controllers.
fn scale(
    view: &View<'_>,
    namespace: &str,
    pods: &BudgetPods,
) -> Result<Result<Expected, String>, Error> {
    let mut expected = Expected { has_unmanaged: pods.n_unmanaged > 0, ..Expected::default() };
    let mut scales: BTreeMap<String, i32> = BTreeMap::new();
    for (owner, names) in &pods.by_workload {
        // The scales of a Deployment's ReplicaSets change during a rollout, so the Deployment's own
        // one counts.
        let deployment = deployment_of(view, namespace, owner)?;
        let owner = deployment.as_ref().unwrap_or(owner);
        if scales.contains_key(&owner.uid) {
            continue;
        }
        match scale_of(view, namespace, owner) {
            Ok(Some(scale)) => scales.insert(owner.uid.clone(), scale),
            Ok(None) => {
                let pod = names.first().cloned().unwrap_or_default();
                return Ok(Err(format!("found no controllers for pod {pod:?}")));
            }
            Err(message) => return Ok(Err(message)),
        };
    }
    expected.pods = scales.values().sum();
    Ok(Ok(expected))
}

fn deployment_of(
    view: &View<'_>,
    namespace: &str,
    owner: &Workload,
) -> Result<Option<Workload>, Error> {
    if owner.kind != "ReplicaSet" || !owner.api_version.starts_with("apps/") {
        return Ok(None);
    }
    let set = view.get::<ReplicaSet>(namespace, &owner.name)?.filter(|set| set.uid() == owner.uid);
    let of_set = set.and_then(|set| Workload::controlling(&set.metadata));
    Ok(of_set.filter(|owner| owner.kind == "Deployment"))
}

/// The `spec.replicas` of an owner's scale. `None` if the owner is gone, and an error if its kind
/// has no scale subresource.
fn scale_of(view: &View<'_>, namespace: &str, owner: &Workload) -> Result<Option<i32>, String> {
    let Some(kind) = view.kinds.by_gvk(&owner.api_version, &owner.kind) else {
        return Ok(None);
    };
    if !kind.subresources().contains(&Subresource::Scale) {
        let resource = kind.resource();
        return Err(format!("{resource} does not implement the scale subresource"));
    }
    let found = view
        .snapshot
        .find(kind.resource(), namespace, &owner.name)
        .filter(|object| *object.header.uid == *owner.uid);
    Ok(found.map(|object| {
        let scale = kind.scale_of(&object.value()).unwrap_or_default();
        scale["spec"]["replicas"].as_i64().and_then(|it| i32::try_from(it).ok()).unwrap_or(0)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_are_rounded_up() {
        let percent = |text: &str| IntOrString::String(text.to_owned());
        for (amount, total, expected) in [
            (IntOrString::Int(3), 10, Some(3)),
            (percent("50%"), 5, Some(3)),
            (percent("0%"), 5, Some(0)),
            (percent("100%"), 5, Some(5)),
            (percent("half"), 5, None),
        ] {
            assert_eq!(rounded_up(&amount, total), expected);
        }
    }
}
