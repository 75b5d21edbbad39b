//! Validation of a pod spec as a whole, and of a pod template (upstream `ValidatePodSpec`,
//! `ValidatePodTemplateSpec`).

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    HostAlias, PodDNSConfig, PodResourceClaim, PodSpec, PodTemplateSpec, ResourceRequirements,
};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::names;
use kontiki_apimachinery::pod::resources;

use super::containers::{self, PodContext};
use super::{annotations, env, os, placement, pod_resources, security, volumes};
use crate::addresses;

/// Longer than any valid pod name.
const MAX_NAME_BYTES: usize = 512;
const HOST_USERS_FALSE: &str = "when `hostUsers` is false";

/// Validates a pod spec. `pod` is the pod's name, or `None` in a template.
pub fn pod_spec(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec, pod: Option<&str>) {
    if spec.termination_grace_period_seconds.is_none() {
        errors.required(path.child("terminationGracePeriodSeconds"), "");
    }
    let specified = spec.volumes.or_empty();
    // The name is copied for each ephemeral volume, so its length is capped. A name that gets
    // truncated is invalid anyway.
    let name = pod.map(|name| &name[..name.floor_char_boundary(MAX_NAME_BYTES)]);
    let valid_volumes = volumes::validate(errors, &path.child("volumes"), specified, name);
    validate_claims(errors, &path.child("resourceClaims"), spec.resource_claims.or_empty());
    containers::validate(
        errors,
        path,
        &PodContext {
            spec,
            volumes: valid_volumes,
            claims: spec
                .resource_claims
                .or_empty()
                .iter()
                .map(|claim| claim.name.as_str())
                .collect(),
        },
    );
    pod_resources::validate(errors, &path.child("resources"), spec);
    validate_host_network_ports(errors, path, spec, pod.is_some());
    validate_policies(errors, path, spec);
    names::validate_label_map(errors, &path.child("nodeSelector"), spec.node_selector.as_ref());
    if let Some(context) = &spec.security_context {
        security::validate_pod(errors, &path.child("securityContext"), context, spec);
    }
    if spec.share_process_namespace == Some(true) && spec.host_pid == Some(true) {
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.invalid(path.child("shareProcessNamespace"), true, detail);
    }
    if let Some(affinity) = &spec.affinity {
        placement::validate_affinity(errors, &path.child("affinity"), affinity);
    }
    validate_dns(
        errors,
        &path.child("dnsConfig"),
        spec.dns_config.as_ref(),
        spec.dns_policy.or_empty(),
    );
    validate_gates(errors, path, spec);
    let constraints = spec.topology_spread_constraints.or_empty();
    placement::validate_spread(errors, &path.child("topologySpreadConstraints"), constraints);
    validate_host_users(errors, path, spec);
    validate_references(errors, path, spec);
    placement::validate_tolerations(
        errors,
        &path.child("tolerations"),
        spec.tolerations.or_empty(),
    );
    validate_host_aliases(errors, &path.child("hostAliases"), spec.host_aliases.or_empty());
    if spec.overhead.is_some() {
        let overhead = ResourceRequirements {
            limits: spec.overhead.clone(),
            ..ResourceRequirements::default()
        };
        resources::validate(errors, &path.child("overhead"), &overhead, &BTreeSet::new());
    }
    os::validate(errors, path, spec);
    env::validate_file_volumes(errors, path, spec);
}

pub fn template(errors: &mut Errors, path: &Path<'_>, template: &PodTemplateSpec) {
    let empty = Default::default();
    let metadata = template.metadata.as_ref().unwrap_or(&empty);
    // Upstream's field paths omit `metadata` here.
    names::validate_label_map(errors, &path.child("labels"), metadata.labels.as_ref());
    names::validate_annotation_map(
        errors,
        &path.child("annotations"),
        metadata.annotations.as_ref(),
    );
    let empty = PodSpec::default();
    let spec = template.spec.as_ref().unwrap_or(&empty);
    if let Some(specified) = &metadata.annotations {
        annotations::validate(errors, &path.child("annotations"), specified, spec);
    }
    pod_spec(errors, &path.child("spec"), spec, None);
    if !spec.ephemeral_containers.or_empty().is_empty() {
        let detail = "ephemeral containers not allowed in pod template";
        errors.forbidden(path.child("spec.ephemeralContainers"), detail);
    }
}

fn validate_claims(errors: &mut Errors, path: &Path<'_>, claims: &[PodResourceClaim]) {
    let mut seen = BTreeSet::new();
    for (path, claim) in path.items(claims) {
        if claim.name.is_empty() {
            errors.required(path.child("name"), "");
        } else if !seen.insert(claim.name.as_str()) {
            errors.duplicate(path.child("name"), claim.name.as_str());
        } else {
            errors.check(path.child("name"), &claim.name, names::dns1123_label);
        }
        for (field, name) in [
            ("resourceClaimName", &claim.resource_claim_name),
            ("resourceClaimTemplateName", &claim.resource_claim_template_name),
        ] {
            if let Some(name) = name {
                errors.check(path.child(field), name, names::dns1123_subdomain);
            }
        }
        let detail = match (&claim.resource_claim_name, &claim.resource_claim_template_name) {
            (Some(_), Some(_)) => {
                "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified"
            }
            (None, None) => "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`",
            _ => continue,
        };
        errors.invalid(path, to_value(claim), detail);
    }
}

/// With `hostNetwork`, `hostPort` must equal `containerPort`. A template may leave it unset, since
/// the pod gets a default.
fn validate_host_network_ports(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec, is_pod: bool) {
    if !spec.host_network.unwrap_or_default() {
        return;
    }
    for (path, container) in path.child("containers").items(&spec.containers) {
        for (path, port) in path.child("ports").items(container.ports.or_empty()) {
            let host_port = port.host_port.unwrap_or_default();
            if (is_pod || host_port != 0) && host_port != port.container_port {
                let detail = "must match `containerPort` when `hostNetwork` is true";
                errors.invalid(path.child("hostPort"), host_port, detail);
            }
        }
    }
}

fn validate_policies(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec) {
    errors.one_of(
        path.child("restartPolicy"),
        spec.restart_policy.or_empty(),
        &["Always", "OnFailure", "Never"],
    );
    let supported = &["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
    errors.one_of(path.child("dnsPolicy"), spec.dns_policy.or_empty(), supported);
    if let Some(policy) = spec.preemption_policy.as_deref() {
        let supported = &["PreemptLowerPriority", "Never"];
        errors.one_of(path.child("preemptionPolicy"), policy, supported);
    }
    if let Some(seconds) = spec.active_deadline_seconds
        && !(1..=i64::from(i32::MAX)).contains(&seconds)
    {
        let detail = "must be between 1 and 2147483647, inclusive";
        errors.invalid(path.child("activeDeadlineSeconds"), seconds, detail);
    }
}

fn validate_references(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec) {
    for (field, value) in [
        ("serviceAccountName", spec.service_account_name.or_empty()),
        ("nodeName", spec.node_name.or_empty()),
        ("priorityClassName", spec.priority_class_name.or_empty()),
    ] {
        errors.check_if_set(path.child(field), value, names::dns1123_subdomain);
    }
    for (field, value) in
        [("hostname", spec.hostname.or_empty()), ("subdomain", spec.subdomain.or_empty())]
    {
        errors.check_if_set(path.child(field), value, names::dns1123_label);
    }
    if let Some(name) = &spec.runtime_class_name {
        errors.check(path.child("runtimeClassName"), name, names::dns1123_subdomain);
    }
    if let Some(name) = spec.hostname_override.as_deref() {
        let path = path.child("hostnameOverride");
        errors.check(path, name, names::dns1123_subdomain);
        if name.len() > 64 {
            errors.too_long(path, 64);
        }
        for (set, condition) in [
            (spec.host_network.unwrap_or_default(), "hostNetwork is true"),
            (spec.set_hostname_as_fqdn.unwrap_or_default(), "setHostnameAsFQDN is true"),
        ] {
            if set {
                errors.forbidden(path, format!("may not be specified when {condition}"));
            }
        }
    }
}

fn validate_gates(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec) {
    let gates = spec.readiness_gates.or_empty();
    for (item, gate) in path.child("readinessGates").items(gates) {
        let kind = &gate.condition_type;
        errors.check(item.child("conditionType"), kind, names::qualified_name);
    }
    let mut seen = BTreeSet::new();
    let gates = spec.scheduling_gates.or_empty();
    for (path, gate) in path.child("schedulingGates").items(gates) {
        errors.check(path, &gate.name, names::qualified_name);
        if !seen.insert(&gate.name) {
            errors.duplicate(path, gate.name.as_str());
        }
    }
}

fn validate_dns(errors: &mut Errors, path: &Path<'_>, config: Option<&PodDNSConfig>, policy: &str) {
    if policy == "None" {
        let Some(config) = config else {
            let detail = "must provide `dnsConfig` when `dnsPolicy` is None";
            errors.required(*path, detail);
            return;
        };
        if config.nameservers.or_empty().is_empty() {
            let detail = "must provide at least one DNS nameserver when `dnsPolicy` is None";
            errors.required(path.child("nameservers"), detail);
            return;
        }
    }
    let Some(config) = config else { return };
    let servers = config.nameservers.or_empty();
    let searches = config.searches.or_empty();
    let servers_path = path.child("nameservers");
    let searches_path = path.child("searches");
    if servers.len() > 3 {
        let detail = "must not have more than 3 nameservers";
        errors.invalid(servers_path, servers, detail);
    }
    for (i, server) in servers.iter().enumerate() {
        addresses::validate_ip(errors, servers_path.index(i), server);
    }
    if searches.len() > 32 {
        let detail = "must not have more than 32 search paths";
        errors.invalid(searches_path, searches, detail);
    }
    if searches.join(" ").len() > 2048 {
        let detail =
            "must not have more than 2048 characters (including spaces) in the search list";
        errors.invalid(searches_path, searches, detail);
    }
    for (i, search) in searches.iter().enumerate().filter(|(_, search)| *search != ".") {
        let search = search.strip_suffix('.').unwrap_or(search);
        // A label may begin with an underscore, and may have further underscores wherever hyphens
        // are allowed.
        let label = |label: &str| label.strip_prefix('_').unwrap_or(label).replace('_', "-");
        let plain = search.split('.').map(label).collect::<Vec<_>>().join(".");
        errors.invalid_each(searches_path.index(i), search, names::dns1123_subdomain(&plain));
    }
    for (path, option) in path.child("options").items(config.options.or_empty()) {
        if option.name.or_empty().is_empty() {
            errors.required(path, "must not be empty");
        }
    }
}

fn validate_host_users(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec) {
    if spec.host_users.unwrap_or(true) {
        return;
    }
    // Upstream capitalizes two of the three field names.
    for (name, set) in
        [("hostNetwork", spec.host_network), ("HostPID", spec.host_pid), ("HostIPC", spec.host_ipc)]
    {
        if set == Some(true) {
            errors.forbidden(path.child(name), HOST_USERS_FALSE);
        }
    }
    let init = ("initContainers", spec.init_containers.or_empty());
    for (list, containers) in [init, ("containers", &spec.containers)] {
        for (path, container) in path.child(list).items(containers) {
            if !container.volume_devices.or_empty().is_empty() {
                errors.forbidden(path.child("volumeDevices"), HOST_USERS_FALSE);
            }
        }
    }
    let ephemeral = spec.ephemeral_containers.or_empty();
    for (path, container) in path.child("ephemeralContainers").items(ephemeral) {
        if !container.volume_devices.or_empty().is_empty() {
            errors.forbidden(path.child("volumeDevices"), HOST_USERS_FALSE);
        }
    }
}

fn validate_host_aliases(errors: &mut Errors, path: &Path<'_>, aliases: &[HostAlias]) {
    for (path, alias) in path.items(aliases) {
        addresses::validate_ip(errors, path.child("ip"), &alias.ip);
        for (path, name) in path.child("hostnames").items(alias.hostnames.or_empty()) {
            errors.check(path, name, names::dns1123_subdomain);
        }
    }
}
