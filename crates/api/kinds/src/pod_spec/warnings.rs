//! Upstream's warnings about pods and templates: valid settings that have no effect, or an
//! unexpected one (`pkg/api/pod/warnings.go`).

mod paths;
mod placement;
mod ports;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use k8s_openapi::api::core::v1::{
    Container, PodSpec, PodTemplateSpec, ResourceRequirements, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as RawQuantity;
use kontiki_apimachinery::field_error::go_quote;
use kontiki_apimachinery::field_path::{OrEmpty, Path};
use kontiki_apimachinery::ip;
use kontiki_apimachinery::json::{decode, find};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::names::dns1123_label;
use kontiki_apimachinery::pod::resources::parse;
use serde_json::Value;

pub use self::placement::warn_node_selector_term;
use super::annotations::{APP_ARMOR_PREFIX, Annotations, CONTAINER_SECCOMP, SECCOMP, lacks_field};

/// Stop looking for conflicts after this many bytes of warnings, which is more than a response can
/// carry.
const MAX_WARNING_BYTES: usize = 16 * 1024;

/// Annotations that were replaced by fields: (name, warning).
const DEPRECATED_ANNOTATIONS: &[(&str, &str)] = &[
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
];

const SECCOMP_WARNING: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
const APP_ARMOR_WARNING: &str = "deprecated since v1.30; use the \"appArmorProfile\" field instead";

/// Volume sources that no longer have an effect: (field, warning).
pub const REMOVED_SOURCES: &[(&str, &str)] = &[
    ("photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

/// The AppArmor warnings of a new pod. They are computed before `prepare_create` copies the
/// annotations into fields. Updates get no warnings, because they usually come from controllers.
pub fn pod_app_armor(new: &Value, old: Option<&Value>) -> Vec<String> {
    let annotations = find(new, "/metadata/annotations");
    let annotation_map = annotations.and_then(Value::as_object);
    let has_profiles = annotation_map
        .is_some_and(|annotations| annotations.keys().any(|key| key.starts_with(APP_ARMOR_PREFIX)));
    if old.is_some() || !has_profiles {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    if let (Ok(annotations), Ok(spec)) = (decode(annotations), decode(new.get("spec"))) {
        warn_app_armor(&mut warnings, "metadata.annotations", &annotations, &spec);
    }
    warnings
}

/// All other warnings about a new pod.
pub fn pod(new: &Value, annotations: &Annotations, spec: &PodSpec) -> Vec<String> {
    let mut warnings: Vec<String> = name_warning(new, "the Pod's hostname").into_iter().collect();
    warnings.extend(pod_spec_warnings("", annotations, spec));
    warnings
}

/// The warnings for a workload whose name becomes the prefix of its pods' names. `path` is the path
/// of the pod template.
pub fn workload(new: &Value, old: Option<&Value>, path: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    if old.is_none() {
        warnings.extend(name_warning(new, "Pod names and hostnames"));
    }
    warnings.extend(template(new, old, path));
    warnings
}

/// Warns if the object's name is not a DNS label. `used_in` says where the name ends up.
fn name_warning(object: &Value, used_in: &str) -> Option<String> {
    let name = Meta::new(object).name();
    let violations = dns1123_label(name);
    (!name.is_empty() && !violations.is_empty()).then(|| {
        format!(
            "metadata.name: this is used in {used_in}, which can result in surprising behavior; a DNS label is \
             recommended: [{}]",
            violations.join(" ")
        )
    })
}

/// The warnings of the template at `path`, such as `spec.template`. An update that keeps the
/// generation gets none.
pub fn template(new: &Value, old: Option<&Value>, path: &str) -> Vec<String> {
    let generation = |object: &Value| Meta::new(object).generation();
    if old.is_some_and(|old| generation(old) == generation(new)) {
        return Vec::new();
    }
    let pointer = format!("/{}", path.replace('.', "/"));
    let Ok(template) = decode::<PodTemplateSpec>(find(new, &pointer)) else {
        return Vec::new();
    };
    let annotations = template.metadata.and_then(|metadata| metadata.annotations);
    let annotations = annotations.unwrap_or_default();
    let spec = template.spec.unwrap_or_default();
    let mut warnings = pod_spec_warnings(path, &annotations, &spec);
    let path = format!("{path}.metadata.annotations");
    warn_app_armor(&mut warnings, &path, &annotations, &spec);
    warnings
}

fn pod_spec_warnings(path: &str, annotations: &Annotations, spec: &PodSpec) -> Vec<String> {
    let join = |field: &str| match path {
        "" => field.to_owned(),
        path => format!("{path}.{field}"),
    };
    let mut warnings = Vec::new();
    let spec_path = join("spec");
    let path = Path::root(&spec_path);
    placement::warn_node_labels(&mut warnings, &path, spec);
    let annotations_path = join("metadata.annotations");
    warn_deprecated_annotations(&mut warnings, &annotations_path, annotations, spec);
    warn_volumes(&mut warnings, &path, spec.volumes.or_empty());
    paths::warn(&mut warnings, spec.volumes.or_empty());
    warn_duplicates(&mut warnings, &path, spec);
    for (field, list) in
        [("initContainers", spec.init_containers.or_empty()), ("containers", &spec.containers)]
    {
        for (path, item) in path.child(field).items(list) {
            warn_container(&mut warnings, &path, item);
        }
    }
    ports::warn(&mut warnings, &path, spec);
    let overhead_path = path.child("overhead");
    warn_fractional_bytes(&mut warnings, &overhead_path, spec.overhead.as_ref());
    if spec.termination_grace_period_seconds.is_some_and(|seconds| seconds < 0) {
        let path = path.child("terminationGracePeriodSeconds");
        let warning = "must be >= 0; negative values are invalid and will be treated as 1";
        warnings.push(format!("{path}: {warning}"));
    }
    placement::warn_missing_selectors(
        &mut warnings,
        &path.child("affinity"),
        spec.affinity.as_ref(),
    );
    warn_addresses(&mut warnings, &path, spec);
    warnings
}

fn warn_addresses(warnings: &mut Vec<String>, path: &Path<'_>, spec: &PodSpec) {
    if let Some(config) = &spec.dns_config {
        for (path, server) in
            path.child("dnsConfig.nameservers").items(config.nameservers.or_empty())
        {
            warnings.extend(ip::warnings(&path.to_string(), server));
        }
    }
    for (path, alias) in path.child("hostAliases").items(spec.host_aliases.or_empty()) {
        warnings.extend(ip::warnings(&path.child("ip").to_string(), &alias.ip));
    }
}

/// Whether there are already more warnings than a response can carry. The number of conflicts can
/// be quadratic in the size of a request.
fn is_full(warnings: &[String]) -> bool {
    let mut total_bytes = 0;
    warnings.iter().any(|warning| {
        total_bytes += warning.len();
        total_bytes >= MAX_WARNING_BYTES
    })
}

fn warn_deprecated_annotations(
    warnings: &mut Vec<String>,
    path: &str,
    annotations: &Annotations,
    spec: &PodSpec,
) {
    if annotations.is_empty() {
        return;
    }
    let mut warn_about =
        |name: &str, warning: &str| warnings.push(format!("{path}[{name}]: {warning}"));
    for (name, warning) in DEPRECATED_ANNOTATIONS {
        if annotations.contains_key(*name) {
            warn_about(name, warning);
        }
    }
    let has_seccomp =
        spec.security_context.as_ref().is_some_and(|context| context.seccomp_profile.is_some());
    if !has_seccomp && annotations.contains_key(SECCOMP) {
        warn_about(SECCOMP, SECCOMP_WARNING);
    }
    for container in spec.init_containers.or_empty().iter().chain(&spec.containers) {
        let container_level = container.security_context.as_ref();
        let name = [CONTAINER_SECCOMP, &container.name].concat();
        let has_seccomp = container_level.is_some_and(|context| context.seccomp_profile.is_some());
        if !has_seccomp && annotations.contains_key(&name) {
            warn_about(&name, SECCOMP_WARNING);
        }
    }
}

fn warn_app_armor(
    warnings: &mut Vec<String>,
    path: &str,
    annotations: &Annotations,
    spec: &PodSpec,
) {
    let pod_level =
        spec.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());
    for container in spec.init_containers.or_empty().iter().chain(&spec.containers) {
        let container_level = container
            .security_context
            .as_ref()
            .and_then(|context| context.app_armor_profile.as_ref());
        let name = format!("{APP_ARMOR_PREFIX}{}", container.name);
        let value = annotations.get(&name);
        if value.is_some_and(|annotation| lacks_field(annotation, container_level, pod_level)) {
            warnings.push(format!("{path}[{name}]: {APP_ARMOR_WARNING}"));
        }
    }
}

fn warn_volumes(warnings: &mut Vec<String>, path: &Path<'_>, volumes: &[Volume]) {
    for (path, volume) in path.child("volumes").items(volumes) {
        for (source, warning) in REMOVED_SOURCES {
            if has_source(volume, source) {
                warnings.push(format!("{}: {warning}", path.child(source)));
            }
        }
        if volume.git_repo.is_some() {
            let warning = "deprecated in v1.11, and disabled by default in v1.33+";
            warnings.push(format!("{}: {warning}", path.child("gitRepo")));
        }
        let claim = volume
            .ephemeral
            .as_ref()
            .and_then(|ephemeral| ephemeral.volume_claim_template.as_ref());
        if let Some(claim) = claim {
            let path = path.child("ephemeral.volumeClaimTemplate.spec");
            warnings.extend(fractional_storage(path, Some(&claim.spec)));
        }
    }
}

/// Whether a volume has the given source of [`REMOVED_SOURCES`].
fn has_source(volume: &Volume, source: &str) -> bool {
    match source {
        "photonPersistentDisk" => volume.photon_persistent_disk.is_some(),
        "scaleIO" => volume.scale_io.is_some(),
        "flocker" => volume.flocker.is_some(),
        "storageos" => volume.storageos.is_some(),
        "quobyte" => volume.quobyte.is_some(),
        "glusterfs" => volume.glusterfs.is_some(),
        "cephfs" => volume.cephfs.is_some(),
        "rbd" => volume.rbd.is_some(),
        _ => false,
    }
}

/// Warns about a claim that requests a fractional number of bytes.
pub fn fractional_storage(
    path: impl fmt::Display,
    spec: Option<&k8s_openapi::api::core::v1::PersistentVolumeClaimSpec>,
) -> Vec<String> {
    let Some(resources) = spec.and_then(|spec| spec.resources.as_ref()) else {
        return Vec::new();
    };
    [("requests", &resources.requests), ("limits", &resources.limits)]
        .into_iter()
        .filter_map(|(list, amounts)| {
            let amount = amounts.as_ref()?.get("storage")?;
            fractional_bytes(format_args!("{path}.resources.{list}[storage]"), amount)
        })
        .collect()
}

fn fractional_bytes(path: impl fmt::Display, amount: &RawQuantity) -> Option<String> {
    let amount = parse(amount)?;
    (!amount.is_integer()).then(|| {
        format!(
            "{path}: fractional byte value {} is invalid, must be an integer",
            go_quote(&amount.to_string())
        )
    })
}

fn warn_fractional_bytes(
    warnings: &mut Vec<String>,
    path: &Path<'_>,
    amounts: Option<&BTreeMap<String, RawQuantity>>,
) {
    for name in ["memory", "ephemeral-storage"] {
        if let Some(amount) = amounts.and_then(|amounts| amounts.get(name)) {
            warnings.extend(fractional_bytes(path.key(name), amount));
        }
    }
}

/// Duplicate items of lists that client-side apply merges by key.
fn warn_duplicates(warnings: &mut Vec<String>, path: &Path<'_>, spec: &PodSpec) {
    let mut seen = BTreeSet::new();
    for (item_path, alias) in path.child("hostAliases").items(spec.host_aliases.or_empty()) {
        if !seen.insert(&alias.ip) {
            let ip = go_quote(&alias.ip);
            warnings.push(format!("{}: duplicate ip {ip}", item_path.child("ip")));
        }
    }
    let mut seen = BTreeSet::new();
    let secrets = spec.image_pull_secrets.or_empty();
    for (path, secret) in path.child("imagePullSecrets").items(secrets) {
        let mut warn_about = |problem: &str| {
            let name = go_quote(&secret.name);
            warnings.push(format!("{}: {problem} {name}", path.child("name")));
        };
        if !seen.insert(&secret.name) {
            warn_about("duplicate name");
        }
        if secret.name.is_empty() {
            warn_about("invalid empty name");
        }
    }
}

fn warn_container(warnings: &mut Vec<String>, path: &Path<'_>, container: &Container) {
    let mut seen = BTreeSet::new();
    for (path, variable) in path.child("env").items(container.env.or_empty()) {
        if seen.insert(&variable.name) {
            continue;
        }
        // A duplicate variable that refers to the previous value extends it intentionally.
        let self_reference = format!("$({})", variable.name);
        let value = variable.value.or_empty();
        let extends_previous = value != self_reference && value.contains(&self_reference);
        if !extends_previous || variable.value_from.is_some() {
            warnings.push(format!(
                "{}: hides previous definition of {}, which may be dropped when using apply",
                path,
                go_quote(&variable.name)
            ));
        }
    }
    let empty = ResourceRequirements::default();
    let resources = container.resources.as_ref().unwrap_or(&empty);
    let path = path.child("resources");
    warn_fractional_bytes(warnings, &path.child("limits"), resources.limits.as_ref());
    warn_fractional_bytes(warnings, &path.child("requests"), resources.requests.as_ref());
}

#[cfg(test)]
mod tests;
