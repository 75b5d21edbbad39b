//! Validation of a pod's regular, init and ephemeral containers.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, ContainerPort, ContainerResizePolicy, PodSpec};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::names;
use kontiki_apimachinery::pod::resources;
use kontiki_apimachinery::pod::sidecars::is_sidecar;
use kontiki_declared_features::RESTART_ALL_ACTION;

use super::{env, handlers, mounts, security};
use crate::pod_spec::volumes::Volumes;
use crate::validation::decode_field;

const FORBIDDEN_FOR_EPHEMERAL: &str = "cannot be set for an Ephemeral Container";

/// The parts of a pod that the validation of its containers needs.
pub struct PodContext<'a> {
    pub spec: &'a PodSpec,
    pub volumes: Volumes<'a>,
    /// The names of the pod's resource claims.
    pub claims: BTreeSet<&'a str>,
}

impl PodContext<'_> {
    fn host_users(&self) -> bool {
        self.spec.host_users.unwrap_or(true)
    }
}

/// Validates all containers. `path` is that of the pod spec.
pub fn validate(errors: &mut Errors, path: &Path<'_>, pod_context: &PodContext<'_>) {
    validate_regular_containers(errors, &path.child("containers"), pod_context);
    validate_init_containers(errors, &path.child("initContainers"), pod_context);
    validate_ephemeral_containers(errors, &path.child("ephemeralContainers"), pod_context);
}

fn validate_regular_containers(errors: &mut Errors, path: &Path<'_>, pod_context: &PodContext<'_>) {
    let containers = &pod_context.spec.containers;
    if containers.is_empty() {
        errors.required(*path, "");
        return;
    }
    let mut seen = BTreeSet::new();
    for (path, container) in path.items(containers) {
        validate_container(errors, &path, container, pod_context);
        if !seen.insert(container.name.as_str()) {
            errors.duplicate(path.child("name"), container.name.as_str());
        }
        let grace_seconds = pod_context.spec.termination_grace_period_seconds;
        handlers::validate_container_handlers(errors, &path, container, grace_seconds);
        validate_restart_policy(errors, &path, container);
    }
    validate_host_port_conflicts(errors, path, containers.iter().enumerate());
}

/// Validates a container's own `restartPolicy` and its `restartPolicyRules` (since Kubernetes
/// 1.34).
fn validate_restart_policy(errors: &mut Errors, path: &Path<'_>, container: &Container) {
    let policy = container.restart_policy.as_deref();
    let supported = &["Always", "Never", "OnFailure"];
    errors.one_of_if_set(path.child("restartPolicy"), policy, supported);
    let rules = container.restart_policy_rules.or_empty();
    let rules_path = path.child("restartPolicyRules");
    if !rules.is_empty() && policy.is_none() {
        let detail = "must specify restartPolicy when restart rules are used";
        errors.required(path.child("restartPolicy"), detail);
    }
    if rules.len() > 20 {
        errors.too_many(rules_path, rules.len(), 20);
    }
    for (path, rule) in rules_path.items(rules) {
        let actions = &["Restart", RESTART_ALL_ACTION];
        errors.one_of_if_set(path.child("action"), Some(&rule.action), actions);
        let Some(codes) = &rule.exit_codes else {
            errors.required(path.child("exitCodes"), "must be specified");
            continue;
        };
        let supported = &["In", "NotIn"];
        errors.one_of_if_set(path.child("exitCodes.operator"), Some(&codes.operator), supported);
        if codes.values.or_empty().len() > 255 {
            let path = path.child("exitCodes.values");
            errors.too_many(path, codes.values.or_empty().len(), 255);
        }
    }
}

fn validate_init_containers(errors: &mut Errors, path: &Path<'_>, pod_context: &PodContext<'_>) {
    let mut seen: BTreeSet<&str> =
        pod_context.spec.containers.iter().map(|container| container.name.as_str()).collect();
    for (item_path, container) in path.items(pod_context.spec.init_containers.or_empty()) {
        validate_container(errors, &item_path, container, pod_context);
        validate_restart_policy(errors, &item_path, container);
        if !container.name.is_empty() && !seen.insert(&container.name) {
            errors.duplicate(item_path.child("name"), container.name.as_str());
        }
        // Init containers run one at a time, so their host ports cannot conflict with each other.
        validate_host_port_conflicts(errors, path, std::iter::once((0, container)));
        if is_sidecar(container) {
            let grace_seconds = pod_context.spec.termination_grace_period_seconds;
            handlers::validate_container_handlers(errors, &item_path, container, grace_seconds);
            continue;
        }
        for (name, is_set) in [
            ("lifecycle", container.lifecycle.is_some()),
            ("livenessProbe", container.liveness_probe.is_some()),
            ("readinessProbe", container.readiness_probe.is_some()),
            ("startupProbe", container.startup_probe.is_some()),
        ] {
            if is_set {
                let detail = "may not be set for init containers without restartPolicy=Always";
                errors.forbidden(item_path.child(name), detail);
            }
        }
        let policies = container.resize_policy.or_empty();
        for (path, policy) in item_path.child("resizePolicy").items(policies) {
            if policy.restart_policy == "RestartContainer" {
                let detail = "must not be set to 'RestartContainer' for non-sidecar initContainers";
                errors.invalid(path.child("restartPolicy"), "RestartContainer", detail);
            }
        }
    }
}

fn validate_ephemeral_containers(
    errors: &mut Errors,
    path: &Path<'_>,
    pod_context: &PodContext<'_>,
) {
    let spec = pod_context.spec;
    if spec.ephemeral_containers.or_empty().is_empty() {
        return;
    }
    let other_names: BTreeSet<&str> = spec
        .containers
        .iter()
        .chain(spec.init_containers.or_empty())
        .map(|container| container.name.as_str())
        .collect();
    let mut all_names = other_names.clone();
    for (path, container) in path.items(spec.ephemeral_containers.or_empty()) {
        // An ephemeral container is a container with one more field, which decoding drops.
        let Some(as_container) = decode_field::<Container>(errors, path, &to_value(container))
        else {
            continue;
        };
        validate_container(errors, &path, &as_container, pod_context);
        validate_image_whitespace(errors, &path, container.image.or_empty());
        if !all_names.insert(&container.name) {
            errors.duplicate(path.child("name"), container.name.as_str());
        }
        let target = container.target_container_name.or_empty();
        if !target.is_empty() && !other_names.contains(target) {
            errors.not_found(path.child("targetContainerName"), target);
        }
        for (name, is_set) in [
            ("ports", !container.ports.or_empty().is_empty()),
            ("resources", as_container.resources.is_some_and(|r| r != Default::default())),
            ("livenessProbe", container.liveness_probe.is_some()),
            ("readinessProbe", container.readiness_probe.is_some()),
            ("startupProbe", container.startup_probe.is_some()),
            ("lifecycle", container.lifecycle.is_some()),
            ("resizePolicy", !container.resize_policy.or_empty().is_empty()),
            ("restartPolicy", container.restart_policy.is_some()),
            ("restartPolicyRules", !container.restart_policy_rules.or_empty().is_empty()),
        ] {
            if is_set {
                errors.forbidden(path.child(name), FORBIDDEN_FOR_EPHEMERAL);
            }
        }
        for (i, mount) in container.volume_mounts.or_empty().iter().enumerate() {
            let path = path.child("volumeMounts");
            if !mount.sub_path.or_empty().is_empty() {
                errors.forbidden(path.index(i).child("subPath"), FORBIDDEN_FOR_EPHEMERAL);
            }
            if !mount.sub_path_expr.or_empty().is_empty() {
                errors.forbidden(path.index(i).child("subPathExpr"), FORBIDDEN_FOR_EPHEMERAL);
            }
        }
    }
}

fn validate_container(
    errors: &mut Errors,
    path: &Path<'_>,
    container: &Container,
    pod_context: &PodContext<'_>,
) {
    errors.check_required(path.child("name"), &container.name, names::dns1123_label);
    if container.image.or_empty().is_empty() {
        errors.required(path.child("image"), "");
    }
    errors.one_of(
        path.child("terminationMessagePolicy"),
        container.termination_message_policy.or_empty(),
        &["File", "FallbackToLogsOnError"],
    );
    validate_ports(errors, &path.child("ports"), container.ports.or_empty());
    env::validate(errors, path, container);
    mounts::validate(errors, path, container, &pod_context.volumes);
    errors.one_of(
        path.child("imagePullPolicy"),
        container.image_pull_policy.or_empty(),
        &["Always", "IfNotPresent", "Never"],
    );
    if let Some(requirements) = &container.resources {
        resources::validate(errors, &path.child("resources"), requirements, &pod_context.claims);
    }
    let policies = container.resize_policy.or_empty();
    validate_resize_policy(errors, &path.child("resizePolicy"), policies, pod_context.spec);
    if let Some(context) = &container.security_context {
        let path = path.child("securityContext");
        security::validate_container(errors, &path, context, pod_context.host_users());
    }
}

/// Rejects whitespace around an image name. As upstream, this applies to pods but not to templates.
pub fn validate_image_whitespace(errors: &mut Errors, path: &Path<'_>, image: &str) {
    if image.trim().len() != image.len() {
        let detail = "must not have leading or trailing whitespace";
        errors.invalid(path.child("image"), image, detail);
    }
}

fn validate_ports(errors: &mut Errors, path: &Path<'_>, ports: &[ContainerPort]) {
    let mut seen = BTreeSet::new();
    for (path, port) in path.items(ports) {
        let name = port.name.or_empty();
        if !name.is_empty() {
            let messages = names::port_name(name);
            if messages.is_empty() && !seen.insert(name) {
                errors.duplicate(path.child("name"), name);
            }
            errors.invalid_each(path.child("name"), name, messages);
        }
        if port.container_port == 0 {
            errors.required(path.child("containerPort"), "");
        } else {
            errors.port_number(path.child("containerPort"), port.container_port);
        }
        if let Some(host_port) = port.host_port.filter(|port| *port != 0) {
            errors.port_number(path.child("hostPort"), host_port);
        }
        let protocol = port.protocol.or_empty();
        errors.one_of(path.child("protocol"), protocol, &["SCTP", "TCP", "UDP"]);
    }
}

fn validate_host_port_conflicts<'a>(
    errors: &mut Errors,
    path: &Path<'_>,
    containers: impl Iterator<Item = (usize, &'a Container)>,
) {
    let mut seen = BTreeSet::new();
    for (i, container) in containers {
        for (j, port) in container.ports.or_empty().iter().enumerate() {
            let Some(host_port) = port.host_port.filter(|port| *port != 0) else {
                continue;
            };
            let key =
                format!("{}/{}/{host_port}", port.protocol.or_empty(), port.host_ip.or_empty());
            if seen.contains(&key) {
                let path = path.index(i);
                let path = path.child("ports");
                errors.duplicate(path.index(j).child("hostPort"), key);
            } else {
                seen.insert(key);
            }
        }
    }
}

fn validate_resize_policy(
    errors: &mut Errors,
    path: &Path<'_>,
    policies: &[ContainerResizePolicy],
    spec: &PodSpec,
) {
    let mut seen = BTreeSet::new();
    for (i, policy) in policies.iter().enumerate() {
        if !seen.insert(policy.resource_name.as_str()) {
            errors.duplicate(path.index(i), policy.resource_name.as_str());
        }
        errors.one_of(*path, &policy.resource_name, &["cpu", "memory"]);
        let supported = &["NotRequired", "RestartContainer"];
        errors.one_of(*path, &policy.restart_policy, supported);
        if spec.restart_policy.or_empty() == "Never" && policy.restart_policy != "NotRequired" {
            let detail = "must be 'NotRequired' when pod `restartPolicy` is 'Never'";
            errors.invalid(*path, policy.restart_policy.as_str(), detail);
        }
    }
}
