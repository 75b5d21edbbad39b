//! Upstream's warnings about pods and templates: valid settings that have no effect, or an unexpected one
//! (`pkg/api/pod/warnings.go`).

mod paths;
mod placement;
mod ports;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use k8s_openapi::api::core::v1::{
    Container, PodSpec, PodTemplateSpec, ResourceRequirements, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use kontiki_apimachinery::field_error::go_quote;
use kontiki_apimachinery::field_path::{Given, Path};
use kontiki_apimachinery::json::{find, typed};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::names::dns1123_label;
use kontiki_apimachinery::pod::resources::parse;
use serde_json::Value;

use super::annotations::{APP_ARMOR, Annotations, lacks_field};

/// Bytes of warnings after which no more overlaps are looked for: an answer has room for fewer.
const TOLD_BYTES: usize = 16 * 1024;

/// Annotations that were replaced by fields: (name, warning).
const FORMER_ANNOTATIONS: &[(&str, &str)] = &[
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

/// On pods.
const SECCOMP: &str = "seccomp.security.alpha.kubernetes.io/pod";
/// The name of a container follows.
const CONTAINER_SECCOMP: &str = "container.seccomp.security.alpha.kubernetes.io/";
const FORMER_SECCOMP: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
const FORMER_APP_ARMOR: &str = "deprecated since v1.30; use the \"appArmorProfile\" field instead";

/// Volume sources that no longer have an effect: (field, warning).
pub const FORMER_SOURCES: &[(&str, &str)] = &[
    (
        "photonPersistentDisk",
        "deprecated in v1.11, non-functional in v1.16+",
    ),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

/// Warnings that have to be determined before a new pod is prepared, which converts annotations of profiles to fields. Updates
/// cause no warnings, because they are usually made by controllers.
pub fn unprepared_pod(new: &Value, old: Option<&Value>) -> Vec<String> {
    let annotations = find(new, "/metadata/annotations");
    let named = annotations.and_then(Value::as_object);
    let has_profiles = named.is_some_and(|it| it.keys().any(|key| key.starts_with(APP_ARMOR)));
    if old.is_some() || !has_profiles {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    let (annotations, spec) = (typed(annotations), typed(new.get("spec")));
    app_armor(&mut warnings, "metadata.annotations", &annotations, &spec);
    warnings
}

/// All other warnings about a new pod.
pub fn pod(new: &Value, annotations: &Annotations, spec: &PodSpec) -> Vec<String> {
    let mut warnings: Vec<String> = name(new, "the Pod's hostname").into_iter().collect();
    warnings.extend(template_at("", annotations, spec));
    warnings
}

/// Warnings of what makes pods with its own name before theirs, by the template at `at`.
pub fn workload(new: &Value, old: Option<&Value>, at: &str) -> Vec<String> {
    let name = name(new, "Pod names and hostnames").filter(|_| old.is_none());
    let mut warnings: Vec<String> = name.into_iter().collect();
    warnings.extend(template(new, old, at));
    warnings
}

/// A warning of a name that hosts cannot have.
fn name(object: &Value, user: &str) -> Option<String> {
    let name = Meta::of(object).name();
    let wrong = dns1123_label(name);
    (!name.is_empty() && !wrong.is_empty()).then(|| {
        format!(
            "metadata.name: this is used in {user}, which can result in surprising behavior; a DNS label is \
             recommended: [{}]",
            wrong.join(" ")
        )
    })
}

/// Warnings of the template at `at`, such as `spec.template`, unless an update left the generation alone.
pub fn template(new: &Value, old: Option<&Value>, at: &str) -> Vec<String> {
    let generation = |object: &Value| Meta::of(object).generation();
    if old.is_some_and(|old| generation(old) == generation(new)) {
        return Vec::new();
    }
    let pointer = format!("/{}", at.replace('.', "/"));
    let template: PodTemplateSpec = typed(find(new, &pointer));
    let annotations = template.metadata.and_then(|metadata| metadata.annotations);
    let (annotations, spec) = (
        annotations.unwrap_or_default(),
        template.spec.unwrap_or_default(),
    );
    let mut warnings = template_at(at, &annotations, &spec);
    let at = format!("{at}.metadata.annotations");
    app_armor(&mut warnings, &at, &annotations, &spec);
    warnings
}

fn template_at(at: &str, annotations: &Annotations, spec: &PodSpec) -> Vec<String> {
    let join = |field: &str| match at {
        "" => field.to_owned(),
        at => format!("{at}.{field}"),
    };
    let mut warnings = Vec::new();
    let spec_at = join("spec");
    let at = Path::root(&spec_at);
    placement::labels(&mut warnings, &at, spec);
    let annotations_at = join("metadata.annotations");
    former_annotations(&mut warnings, &annotations_at, annotations, spec);
    volumes(&mut warnings, &at, spec.volumes.given());
    paths::warn(&mut warnings, spec.volumes.given());
    duplicates(&mut warnings, &at, spec);
    for (field, list) in [
        ("initContainers", spec.init_containers.given()),
        ("containers", &spec.containers),
    ] {
        let list_at = at.child(field);
        for (i, one) in list.iter().enumerate() {
            container(&mut warnings, &list_at.index(i), one);
        }
    }
    ports::warn(&mut warnings, &at, spec);
    let overhead_at = at.child("overhead");
    fractions(&mut warnings, &overhead_at, spec.overhead.as_ref());
    if spec
        .termination_grace_period_seconds
        .is_some_and(|seconds| seconds < 0)
    {
        let at = at.child("terminationGracePeriodSeconds");
        let said = "must be >= 0; negative values are invalid and will be treated as 1";
        warnings.push(format!("{at}: {said}"));
    }
    placement::selectors(&mut warnings, &at.child("affinity"), spec.affinity.as_ref());
    warnings
}

/// Whether there are more warnings than are returned. Each item can conflict with many others, and a request can contain many
/// items.
fn is_full(warnings: &[String]) -> bool {
    let mut n_bytes = 0;
    warnings.iter().any(|warning| {
        n_bytes += warning.len();
        n_bytes >= TOLD_BYTES
    })
}

fn former(list: &'static [(&str, &str)], name: &str) -> Option<&'static str> {
    let found = list.iter().find(|(known, _)| *known == name);
    found.map(|(_, said)| *said)
}

fn former_annotations(
    warnings: &mut Vec<String>,
    at: &str,
    annotations: &Annotations,
    spec: &PodSpec,
) {
    if annotations.is_empty() {
        return;
    }
    let mut tell = |name: &str, said: &str| warnings.push(format!("{at}[{name}]: {said}"));
    for (name, said) in FORMER_ANNOTATIONS {
        if annotations.contains_key(*name) {
            tell(name, said);
        }
    }
    let of_pod = spec.security_context.as_ref();
    let has_seccomp = of_pod.is_some_and(|context| context.seccomp_profile.is_some());
    if !has_seccomp && annotations.contains_key(SECCOMP) {
        tell(SECCOMP, FORMER_SECCOMP);
    }
    for container in spec.init_containers.given().iter().chain(&spec.containers) {
        let own = container.security_context.as_ref();
        let name = format!("{CONTAINER_SECCOMP}{}", container.name);
        let has_seccomp = own.is_some_and(|context| context.seccomp_profile.is_some());
        if !has_seccomp && annotations.contains_key(&name) {
            tell(&name, FORMER_SECCOMP);
        }
    }
}

fn app_armor(warnings: &mut Vec<String>, at: &str, annotations: &Annotations, spec: &PodSpec) {
    let of_pod = spec.security_context.as_ref();
    let of_pod = of_pod.and_then(|context| context.app_armor_profile.as_ref());
    for container in spec.init_containers.given().iter().chain(&spec.containers) {
        let own = container.security_context.as_ref();
        let own = own.and_then(|context| context.app_armor_profile.as_ref());
        let name = format!("{APP_ARMOR}{}", container.name);
        let found = annotations.get(&name);
        if found.is_some_and(|annotation| lacks_field(annotation, own, of_pod)) {
            warnings.push(format!("{at}[{name}]: {FORMER_APP_ARMOR}"));
        }
    }
}

fn volumes(warnings: &mut Vec<String>, at: &Path<'_>, volumes: &[Volume]) {
    let list_at = at.child("volumes");
    for (i, volume) in volumes.iter().enumerate() {
        let at = list_at.index(i);
        for (source, said) in FORMER_SOURCES {
            if has(volume, source) {
                warnings.push(format!("{}: {said}", at.child(source)));
            }
        }
        if volume.git_repo.is_some() {
            let said = "deprecated in v1.11, and disabled by default in v1.33+";
            warnings.push(format!("{}: {said}", at.child("gitRepo")));
        }
        let claim = volume.ephemeral.as_ref();
        let claim = claim.and_then(|ephemeral| ephemeral.volume_claim_template.as_ref());
        if let Some(claim) = claim {
            let at = at.child("ephemeral.volumeClaimTemplate.spec");
            warnings.extend(fractional_storage(at, Some(&claim.spec)));
        }
    }
}

/// Whether a volume has one of the former sources.
fn has(volume: &Volume, source: &str) -> bool {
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

/// A warning of a claim that asks for parts of a byte.
pub fn fractional_storage(
    at: impl fmt::Display,
    spec: Option<&k8s_openapi::api::core::v1::PersistentVolumeClaimSpec>,
) -> Option<String> {
    let requests = spec?.resources.as_ref()?.requests.as_ref()?;
    let amount = requests.get("storage")?;
    fraction(format_args!("{at}.resources.requests[storage]"), amount)
}

fn fraction(at: impl fmt::Display, amount: &Text) -> Option<String> {
    let amount = parse(amount)?;
    (!amount.is_integer()).then(|| {
        format!(
            "{at}: fractional byte value {} is invalid, must be an integer",
            go_quote(&amount.to_string())
        )
    })
}

fn fractions(warnings: &mut Vec<String>, at: &Path<'_>, amounts: Option<&BTreeMap<String, Text>>) {
    for name in ["memory", "ephemeral-storage"] {
        if let Some(amount) = amounts.and_then(|amounts| amounts.get(name)) {
            warnings.extend(fraction(at.key(name), amount));
        }
    }
}

/// Duplicate items of lists that client-side apply merges by key.
fn duplicates(warnings: &mut Vec<String>, at: &Path<'_>, spec: &PodSpec) {
    let mut seen = BTreeSet::new();
    let list_at = at.child("hostAliases");
    for (i, alias) in spec.host_aliases.given().iter().enumerate() {
        if !seen.insert(&alias.ip) {
            let at = list_at.index(i);
            let ip = go_quote(&alias.ip);
            warnings.push(format!("{}: duplicate ip {ip}", at.child("ip")));
        }
    }
    let mut seen = BTreeSet::new();
    let list_at = at.child("imagePullSecrets");
    for (i, secret) in spec.image_pull_secrets.given().iter().enumerate() {
        let at = list_at.index(i);
        let mut tell = |what: &str| {
            let name = go_quote(&secret.name);
            warnings.push(format!("{}: {what} {name}", at.child("name")));
        };
        if !seen.insert(&secret.name) {
            tell("duplicate name");
        }
        if secret.name.is_empty() {
            tell("invalid empty name");
        }
    }
}

fn container(warnings: &mut Vec<String>, at: &Path<'_>, container: &Container) {
    let mut seen = BTreeSet::new();
    let list_at = at.child("env");
    for (i, variable) in container.env.given().iter().enumerate() {
        if seen.insert(&variable.name) {
            continue;
        }
        // A duplicate variable that refers to the previous value extends it intentionally.
        let former = format!("$({})", variable.name);
        let value = variable.value.given();
        let goes_on = value != former && value.contains(&former);
        if !goes_on || variable.value_from.is_some() {
            warnings.push(format!(
                "{}: hides previous definition of {}, which may be dropped when using apply",
                list_at.index(i),
                go_quote(&variable.name)
            ));
        }
    }
    let none = ResourceRequirements::default();
    let resources = container.resources.as_ref().unwrap_or(&none);
    let at = at.child("resources");
    fractions(warnings, &at.child("limits"), resources.limits.as_ref());
    fractions(warnings, &at.child("requests"), resources.requests.as_ref());
}

#[cfg(test)]
mod tests;
