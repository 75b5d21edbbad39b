//! `PodSecurity`: enforces the security standard that a namespace's labels select for pods, and
//! warns about pod templates that violate it.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use kontiki_apimachinery::json::decode;
use kontiki_apimachinery::json::lenient::items;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::{self, ResourceId};
use kontiki_base::status::Status;
use kontiki_pod_options::exec;
use kontiki_policy::pod_security::{Level, PodView, Policy, Standard, Violations, evaluate};
use kontiki_scheme::kind::Subresource;
use kontiki_state::Snapshot;
use serde_json::Value;

use super::{Effects, Operation, Phase, Plugin, Request};
use crate::authz::rbac::aggregate_errors;

const PREFIX: &str = "pod-security.kubernetes.io/";
/// Maximum number of existing pods that are checked against a stricter standard (upstream's
/// `defaultNamespaceMaxPodsToCheck`).
const MAX_PODS_TO_CHECK: usize = 3000;

/// Resources with pod templates, and the JSON pointer to the template.
const TEMPLATES: [(&ResourceId, &str); 8] = [
    (resources::REPLICATION_CONTROLLERS, "/spec/template"),
    (resources::POD_TEMPLATES, "/template"),
    (resources::REPLICA_SETS, "/spec/template"),
    (resources::DEPLOYMENTS, "/spec/template"),
    (resources::STATEFUL_SETS, "/spec/template"),
    (resources::DAEMON_SETS, "/spec/template"),
    (resources::JOBS, "/spec/template"),
    (resources::CRON_JOBS, "/spec/jobTemplate/spec/template"),
];

pub(super) struct PodSecurity;

impl Plugin for PodSecurity {
    fn only_phase(&self) -> Option<Phase> {
        Some(Phase::Validating)
    }

    fn handles(&self, request: &Request<'_>, snapshot: &Snapshot) -> bool {
        if request.target.subresource == Some(Subresource::Exec) {
            return has_policy(request, snapshot);
        }
        if !matches!(request.operation, Operation::Create | Operation::Update) {
            return false;
        }
        let subresource = request.target.subresource;
        match request.target.kind.resource() {
            resources::NAMESPACES => subresource.is_none(),
            resources::PODS => !is_ignored(subresource) && has_policy(request, snapshot),
            resource => {
                subresource.is_none()
                    && template_pointer(resource).is_some()
                    && has_policy(request, snapshot)
            }
        }
    }

    fn validate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: Option<&'a Value>,
        effects: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        let Some(new) = new else {
            return Box::pin(std::future::ready(Ok(())));
        };
        let result = match request.target.kind.resource() {
            resources::NAMESPACES => namespace(request, new, effects),
            resources::PODS if request.target.subresource == Some(Subresource::Exec) => {
                exec(request, new, effects)
            }
            resources::PODS => pod(request, new, effects),
            resource => {
                template(request, resource, new, effects);
                Ok(())
            }
        };
        Box::pin(std::future::ready(result))
    }
}

fn template_pointer(resource: &ResourceId) -> Option<&'static str> {
    let (_, pointer) = TEMPLATES.iter().find(|(name, _)| *name == resource)?;
    Some(pointer)
}

/// Subresources that cannot change a pod's spec.
fn is_ignored(subresource: Option<Subresource>) -> bool {
    subresource.is_some_and(|part| {
        matches!(
            part.name(),
            "exec" | "attach" | "binding" | "eviction" | "log" | "portforward" | "proxy" | "status"
        )
    })
}

/// Only needs the labels in the stored header, so the namespace is not decoded.
fn has_policy(request: &Request<'_>, snapshot: &Snapshot) -> bool {
    let namespace = snapshot.find(resources::NAMESPACES, "", &request.target.namespace);
    namespace.is_some_and(|namespace| {
        namespace.header.labels.iter().any(|(key, _)| key.starts_with(PREFIX))
    })
}

fn policy_of_namespace(request: &Request<'_>, effects: &mut Effects) -> Option<Policy> {
    let snapshot = request.server.store().snapshot();
    let namespace = snapshot.find(resources::NAMESPACES, "", &request.target.namespace)?;
    let (policy, errors) = Policy::from_labels(&namespace.value());
    if !errors.is_empty() {
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        annotate(
            effects,
            "error",
            format!("Failed to parse policy: {}", aggregate_errors(&errors)),
        );
    } else if policy.is_privileged() {
        return None;
    }
    Some(policy)
}

fn annotate(effects: &mut Effects, key: &str, value: String) {
    effects.annotations.push((format!("{PREFIX}{key}"), value));
}

fn pod(request: &Request<'_>, new: &Value, effects: &mut Effects) -> Result<(), Status> {
    if request.old.is_some_and(|old| !is_significant(new, old)) {
        return Ok(());
    }
    let Some(policy) = policy_of_namespace(request, effects) else {
        return Ok(());
    };
    let decoded = DecodedPod::new(new)
        .map_err(|error| request.forbidden(new, &format!("failed to decode the pod: {error}")))?;
    annotate(effects, "enforce-policy", policy.enforce.to_string());
    let enforced = decoded.violations(policy.enforce);
    decoded.audit(policy.audit, effects);
    if let Some(violations) = enforced {
        let standard = policy.enforce;
        let details = violations.details();
        let message = format!("violates PodSecurity \"{standard}\": {details}");
        return Err(request.forbidden(new, &message));
    }
    decoded.warn(policy.warn, effects);
    Ok(())
}

/// At the level `restricted`, refuses an [`exec::Request`] that asks to run a command as root. The
/// agent's own check is not enough: it relies on `runAsNonRoot`, which a pod may lack if it is
/// older than the label of its namespace.
fn exec(request: &Request<'_>, options: &Value, effects: &mut Effects) -> Result<(), Status> {
    let words = items(&options["command"]).iter().filter_map(Value::as_str);
    let words: Vec<String> = words.map(str::to_owned).collect();
    if let Some(exec::Request::RunAs { user, .. }) = exec::Request::parse(&words)
        && !exec::is_non_root(user)
        && let Some(Policy { enforce, .. }) = policy_of_namespace(request, effects)
        && enforce.level == Level::Restricted
    {
        let message =
            format!("violates PodSecurity \"{enforce}\": the user must be a number other than 0");
        return Err(request.forbidden(options, &message));
    }
    Ok(())
}

fn template(request: &Request<'_>, resource: &ResourceId, new: &Value, effects: &mut Effects) {
    let template = template_pointer(resource).and_then(|pointer| new.pointer(pointer));
    let (Some(template), Some(policy)) = (template, policy_of_namespace(request, effects)) else {
        return;
    };
    // A template only causes warnings. If it does not decode, its pods are rejected.
    let Ok(decoded) = DecodedPod::new(template) else {
        return;
    };
    decoded.audit(policy.audit, effects);
    decoded.warn(policy.warn, effects);
}

/// The parts of a pod or template that the checks read.
struct DecodedPod {
    annotations: BTreeMap<String, String>,
    spec: k8s_openapi::api::core::v1::PodSpec,
}

impl DecodedPod {
    fn new(pod: &Value) -> serde_json::Result<Self> {
        Ok(Self {
            annotations: decode(pod.pointer("/metadata/annotations"))?,
            spec: decode(pod.get("spec"))?,
        })
    }

    fn violations(&self, standard: Standard) -> Option<Violations> {
        evaluate(standard, &PodView { annotations: &self.annotations, spec: &self.spec })
    }

    fn audit(&self, standard: Standard, effects: &mut Effects) {
        if let Some(violations) = self.violations(standard) {
            annotate(effects, "audit-violations", would_violate(standard, &violations));
        }
    }

    fn warn(&self, standard: Standard, effects: &mut Effects) {
        if let Some(violations) = self.violations(standard) {
            effects.warnings.push(would_violate(standard, &violations));
        }
    }
}

fn would_violate(standard: Standard, violations: &Violations) -> String {
    let details = violations.details();
    format!("would violate PodSecurity \"{standard}\": {details}")
}

/// Whether an update can change the result of the checks: it changes an image, or adds or removes a
/// container.
fn is_significant(new: &Value, old: &Value) -> bool {
    let differs = |list: &str| {
        let new = items(&new["spec"][list]);
        let old = items(&old["spec"][list]);
        new.len() != old.len() || new.iter().zip(old).any(|(new, old)| new["image"] != old["image"])
    };
    let existing = items(&old["spec"]["ephemeralContainers"]);
    let is_new = |container: &Value| {
        let same = existing.iter().find(|existing| existing["name"] == container["name"]);
        same.is_none_or(|same| same["image"] != container["image"])
    };
    differs("containers")
        || differs("initContainers")
        || items(&new["spec"]["ephemeralContainers"]).iter().any(is_new)
}

fn namespace(request: &Request<'_>, new: &Value, effects: &mut Effects) -> Result<(), Status> {
    let (policy, errors) = Policy::from_labels(new);
    let Some(old) = request.old else {
        return reject_invalid(request, new, &errors);
    };
    let (before, old_errors) = Policy::from_labels(old);
    if errors != old_errors {
        reject_invalid(request, new, &errors)?;
    }
    let enforce = policy.enforce;
    let before = before.enforce;
    let is_less_strict = enforce.version == before.version && enforce.level <= before.level;
    if enforce != before && enforce.level != Level::Privileged && !is_less_strict {
        effects.warnings.extend(existing_pod_warnings(request, enforce));
    }
    Ok(())
}

fn reject_invalid(
    request: &Request<'_>,
    new: &Value,
    errors: &[kontiki_apimachinery::field_error::FieldError],
) -> Result<(), Status> {
    if errors.is_empty() {
        return Ok(());
    }
    Err(request.target.kind.invalid(new, errors))
}

/// Warnings about the existing pods of a namespace that violate its new standard.
fn existing_pod_warnings(request: &Request<'_>, enforce: Standard) -> Vec<String> {
    let namespace = &request.target.name;
    let snapshot = request.server.store().snapshot();
    let pods: Vec<_> = snapshot.list(resources::PODS, Some(namespace), None).collect();
    let n_pods = pods.len();
    // Check one pod of each owner first, because its siblings are usually identical.
    let mut owners = BTreeSet::new();
    let (first, later): (Vec<_>, Vec<_>) = pods.into_iter().partition(|pod| {
        let owner = pod.header.owners.first();
        owner.is_none_or(|owner| owners.insert(owner.clone()))
    });
    let checked = first.into_iter().chain(later).take(MAX_PODS_TO_CHECK);
    let mut counts: BTreeMap<String, (String, usize)> = BTreeMap::new();
    for pod in checked {
        let value = pod.value();
        if let Some(violations) = DecodedPod::new(&value)
            .inspect_err(|error| tracing::warn!(%error, "failed to check a stored pod"))
            .ok()
            .and_then(|pod| pod.violations(enforce))
        {
            let name = Meta::new(&value).name().to_owned();
            let first = (name.clone(), 0);
            let count = counts.entry(violations.reasons()).or_insert(first);
            count.0 = name.min(count.0.clone());
            count.1 += 1;
        }
    }
    let mut warnings = Vec::new();
    if n_pods > MAX_PODS_TO_CHECK {
        warnings.push(format!(
            "new PodSecurity enforce level only checked against the first {MAX_PODS_TO_CHECK} of {n_pods} existing pods"
        ));
    }
    if !counts.is_empty() {
        warnings.push(format!(
            "existing pods in namespace \"{namespace}\" violate the new PodSecurity enforce level \"{enforce}\""
        ));
    }
    let per_pod = counts.into_iter().map(|(reasons, (name, count))| match count {
        1 => format!("{name}: {reasons}"),
        2 => format!("{name} (and 1 other pod): {reasons}"),
        count => format!("{name} (and {} other pods): {reasons}", count - 1),
    });
    let mut per_pod: Vec<String> = per_pod.collect();
    per_pod.sort();
    warnings.extend(per_pod);
    warnings
}
