//! Pod annotations that the API server interprets: the mirror pod marker, legacy AppArmor and
//! seccomp profiles, legacy tolerations, and the deletion cost.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{AppArmorProfile, PodSpec, SeccompProfile, Toleration};
use kontiki_apimachinery::field_error::go_quote;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{child_mut, decode, ensure_object, find, items_mut, object_mut};
use kontiki_apimachinery::names;
use serde_json::{Value, json};

use super::placement;

/// The annotation of mirror pods, which represent a node's static pods.
pub const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// The prefix of the legacy AppArmor annotations, followed by a container name.
pub const APP_ARMOR_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
/// The legacy seccomp annotation of a pod.
pub const SECCOMP: &str = "seccomp.security.alpha.kubernetes.io/pod";
/// The prefix of a container's legacy seccomp annotation, followed by its name.
pub const CONTAINER_SECCOMP: &str = "container.seccomp.security.alpha.kubernetes.io/";
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

pub type Annotations = BTreeMap<String, String>;

/// Validates the annotations of a pod or pod template.
pub fn validate(errors: &mut Errors, path: &Path<'_>, annotations: &Annotations, spec: &PodSpec) {
    let containers = LazyCell::new(|| container_names(spec));
    for (key, value) in annotations {
        if key == MIRROR_ANNOTATION && spec.node_name.or_empty().is_empty() {
            let detail = "must set spec.nodeName if mirror pod annotation is set";
            errors.invalid(path.key(key), value.as_str(), detail);
        } else if key == DELETION_COST && !is_valid_deletion_cost(value) {
            errors.invalid(path.key(key), value.as_str(), "must be a 32bit integer");
        } else if key == TOLERATIONS && !value.is_empty() {
            match serde_json::from_str::<Option<Vec<Toleration>>>(value) {
                Ok(list) => {
                    placement::validate_tolerations(errors, &path.child(key), list.or_empty())
                }
                Err(error) => errors.invalid(*path, TOLERATIONS, error.to_string()),
            }
        } else if key == SECCOMP || key.starts_with(CONTAINER_SECCOMP) {
            match parse_seccomp(value) {
                Some((_, file)) => {
                    names::validate_local_descending_path(
                        errors,
                        path.child(key),
                        file.unwrap_or_default(),
                    );
                }
                None => errors.invalid(
                    path.child(key),
                    value.as_str(),
                    "must be a valid seccomp profile",
                ),
            }
        } else if let Some(container) = key.strip_prefix(APP_ARMOR_PREFIX) {
            if !containers.contains(container) {
                errors.invalid(path.key(key), container, "container not found");
            }
            if !value.is_empty() && parse_app_armor(value).is_none() {
                let detail = format!("invalid AppArmor profile name: {}", go_quote(value));
                errors.invalid(path.key(key), value.as_str(), detail);
            }
        }
    }
}

/// Rejects changes to the mirror pod and AppArmor annotations.
pub fn validate_unchanged(
    errors: &mut Errors,
    path: &Path<'_>,
    new: &Annotations,
    old: &Annotations,
) {
    let what = |key: &str| match key {
        MIRROR_ANNOTATION => Some("mirror pod annotation"),
        key if key.starts_with(APP_ARMOR_PREFIX) => Some("AppArmor annotations"),
        _ => None,
    };
    for (key, value) in old {
        if new.get(key) != Some(value)
            && let Some(what) = what(key)
        {
            errors.forbidden(path.key(key), format!("may not remove or update {what}"));
        }
    }
    for key in new.keys().filter(|key| !old.contains_key(*key)) {
        if let Some(what) = what(key) {
            errors.forbidden(path.key(key), format!("may not add {what}"));
        }
    }
}

/// A deletion cost is an `i32` without a plus sign or leading zeros.
fn is_valid_deletion_cost(text: &str) -> bool {
    let is_canonical = text == "0" || text.starts_with(|c: char| matches!(c, '-' | '1'..='9'));
    is_canonical && text.parse::<i32>().is_ok()
}

fn container_names(spec: &PodSpec) -> BTreeSet<&str> {
    let names = spec
        .containers
        .iter()
        .chain(spec.init_containers.or_empty())
        .map(|container| container.name.as_str());
    let ephemeral = spec.ephemeral_containers.or_empty().iter();
    names.chain(ephemeral.map(|container| container.name.as_str())).collect()
}

/// Parses the value of a seccomp annotation into the type and the file of a profile.
fn parse_seccomp(annotation: &str) -> Option<(&'static str, Option<&str>)> {
    match annotation {
        "unconfined" => Some(("Unconfined", None)),
        "runtime/default" | "docker/default" => Some(("RuntimeDefault", None)),
        _ => Some(("Localhost", Some(annotation.strip_prefix("localhost/")?))),
    }
}

/// Requires the seccomp annotations of a new pod to match its `seccompProfile` fields.
pub fn validate_seccomp_matches_fields(
    errors: &mut Errors,
    path: &Path<'_>,
    annotations: &Annotations,
    spec: &PodSpec,
) {
    if annotations.is_empty() {
        return;
    }
    let mut compare = |path: &Path<'_>, key: &str, field: &SeccompProfile| {
        let Some(annotation) = annotations.get(key) else {
            return;
        };
        let (field_name, what) = match parse_seccomp(annotation) {
            Some((kind, file)) if kind == field.type_ => {
                if file.is_none() || file == field.localhost_profile.as_deref() {
                    return;
                }
                ("localhostProfile", "profile")
            }
            _ => ("type", "type"),
        };
        let detail = format!("seccomp {what} in annotation and field must match");
        errors.forbidden(path.child("securityContext.seccompProfile").child(field_name), detail);
    };
    let context = spec.security_context.as_ref();
    if let Some(field) = context.and_then(|context| context.seccomp_profile.as_ref()) {
        compare(path, SECCOMP, field);
    }
    let init = ("initContainers", spec.init_containers.or_empty());
    for (list, containers) in [init, ("containers", &spec.containers)] {
        for (path, container) in path.child(list).items(containers) {
            let context = container.security_context.as_ref();
            if let Some(field) = context.and_then(|context| context.seccomp_profile.as_ref()) {
                compare(&path, &format!("{CONTAINER_SECCOMP}{}", container.name), field);
            }
        }
    }
}

/// Requires the AppArmor annotations of a new pod to match its `appArmorProfile` fields.
pub fn validate_app_armor_matches_fields(
    errors: &mut Errors,
    path: &Path<'_>,
    annotations: &Annotations,
    spec: &PodSpec,
) {
    let is_windows = spec.os.as_ref().is_some_and(|os| os.name == "windows");
    let mut keys = annotations.keys();
    if is_windows || !keys.any(|key| key.starts_with(APP_ARMOR_PREFIX)) {
        return;
    }
    let pod_profile =
        spec.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());
    for (list, containers) in
        [("initContainers", spec.init_containers.or_empty()), ("containers", &spec.containers)]
    {
        for (path, container) in path.child(list).items(containers) {
            let container_profile = container
                .security_context
                .as_ref()
                .and_then(|context| context.app_armor_profile.as_ref());
            let annotation = annotations.get(&format!("{APP_ARMOR_PREFIX}{}", container.name));
            if let (Some(field), Some(annotation)) = (container_profile.or(pod_profile), annotation)
            {
                let path = path.child("securityContext.appArmorProfile");
                validate_profile_matches(errors, &path, field, annotation);
            }
        }
    }
}

fn validate_profile_matches(
    errors: &mut Errors,
    path: &Path<'_>,
    field: &AppArmorProfile,
    annotation: &str,
) {
    let (field_name, what) = match parse_app_armor(annotation) {
        Some(annotated) if annotated == *field => return,
        Some(annotated) if annotated.type_ == field.type_ => ("localhostProfile", "profile"),
        _ => ("type", "type"),
    };
    let detail = format!("apparmor {what} in annotation and field must match");
    errors.forbidden(path.child(field_name), detail);
}

/// Parses the value of an AppArmor annotation.
pub fn parse_app_armor(annotation: &str) -> Option<AppArmorProfile> {
    let profile = |kind: &str, path: Option<&str>| AppArmorProfile {
        type_: kind.to_owned(),
        localhost_profile: path.map(str::to_owned),
    };
    match annotation {
        "unconfined" => Some(profile("Unconfined", None)),
        "runtime/default" => Some(profile("RuntimeDefault", None)),
        annotation => {
            let path = annotation.strip_prefix("localhost/")?;
            Some(profile("Localhost", Some(path)))
        }
    }
}

/// Whether a container's AppArmor annotation has no equivalent in the container's or the pod's
/// `appArmorProfile`.
pub fn lacks_field(
    annotation: &str,
    container_profile: Option<&AppArmorProfile>,
    pod_profile: Option<&AppArmorProfile>,
) -> bool {
    container_profile.is_none()
        && parse_app_armor(annotation).is_none_or(|annotated| Some(&annotated) != pod_profile)
}

/// Copies profiles that a new pod only has in annotations into the fields, which are what nodes
/// read.
pub fn copy_app_armor_to_fields(pod: &mut Value) {
    let annotations = find(pod, "/metadata/annotations").and_then(Value::as_object);
    let annotated: BTreeMap<String, String> = annotations
        .into_iter()
        .flatten()
        .filter_map(|(key, value)| Some((key.strip_prefix(APP_ARMOR_PREFIX)?, value.as_str()?)))
        .map(|(container, value)| (container.to_owned(), value.to_owned()))
        .collect();
    if annotated.is_empty() || find(pod, "/spec/os/name") == Some(&json!("windows")) {
        return;
    }
    let Ok(pod_profile) =
        decode::<Option<AppArmorProfile>>(find(pod, "/spec/securityContext/appArmorProfile"))
    else {
        // Validation rejects the pod.
        return;
    };
    let spec = ensure_object(object_mut(pod), "spec");
    for list in ["initContainers", "containers"] {
        for container in items_mut(spec, list) {
            let container_profile = child_mut(container, "securityContext")
                .and_then(|context| context.get("appArmorProfile"))
                .is_some_and(|profile| !profile.is_null());
            let name = container.get("name").and_then(Value::as_str);
            let annotation = name.and_then(|name| annotated.get(name));
            let profile = annotation.and_then(|value| parse_app_armor(value));
            // An empty `localhost/` profile is valid in the annotation but not in the field.
            let profile =
                profile.filter(|profile| profile.localhost_profile.as_deref() != Some(""));
            if let Some(profile) = profile
                .filter(|profile| !container_profile && Some(profile) != pod_profile.as_ref())
            {
                let context = ensure_object(container, "securityContext");
                context.insert("appArmorProfile".to_owned(), json!(profile));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::texts;
    use crate::validation::SPEC;

    fn annotations(pairs: &[(&str, &str)]) -> Annotations {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn invalid_annotations_are_rejected() {
        let path = Path::root("metadata.annotations");
        let spec = serde_json::from_value(json!({"containers": [{"name": "c"}]})).unwrap();
        let profile = format!("{APP_ARMOR_PREFIX}c");
        for (key, value, expected) in [
            (DELETION_COST, "-5", ""),
            (DELETION_COST, "+5", "must be a 32bit integer"),
            (DELETION_COST, "05", "must be a 32bit integer"),
            (MIRROR_ANNOTATION, "x", "must set spec.nodeName"),
            (&profile, "localhost/p", ""),
            (&profile, "p", "invalid AppArmor profile name: \"p\""),
            (&format!("{APP_ARMOR_PREFIX}d"), "unconfined", "container not found"),
        ] {
            let mut errors = Errors::default();
            validate(&mut errors, &path, &annotations(&[(key, value)]), &spec);
            let messages = texts(&errors.0).join("\n");
            assert!(
                messages.contains(expected) && messages.is_empty() == expected.is_empty(),
                "{messages}"
            );
        }
        let mut errors = Errors::default();
        let new = annotations(&[("a", "1")]);
        let old = annotations(&[(MIRROR_ANNOTATION, "x")]);
        validate_unchanged(&mut errors, &path, &new, &old);
        validate_unchanged(&mut errors, &path, &old, &new);
        assert_eq!(
            texts(&errors.0),
            [
                "metadata.annotations[kubernetes.io/config.mirror]: Forbidden: may not remove or update mirror pod \
                 annotation",
                "metadata.annotations[kubernetes.io/config.mirror]: Forbidden: may not add mirror pod annotation",
            ]
        );
    }

    #[test]
    fn app_armor_annotation_must_match_the_field() {
        let profile = json!({"type": "Localhost", "localhostProfile": "p"});
        let context = json!({"appArmorProfile": profile});
        let containers = json!([{"name": "c", "securityContext": context}]);
        let spec = serde_json::from_value(json!({"containers": containers})).unwrap();
        let path = "spec.containers[0].securityContext.appArmorProfile";
        let key = format!("{APP_ARMOR_PREFIX}c");
        let forbidden = |field: &str, what: &str| {
            vec![format!(
                "{path}.{field}: Forbidden: apparmor {what} in annotation and field must match"
            )]
        };
        for (annotation, expected) in [
            ("localhost/p", vec![]),
            ("localhost/q", forbidden("localhostProfile", "profile")),
            ("unconfined", forbidden("type", "type")),
        ] {
            let mut errors = Errors::default();
            let annotations = annotations(&[(key.as_str(), annotation)]);
            validate_app_armor_matches_fields(&mut errors, &SPEC, &annotations, &spec);
            assert_eq!(texts(&errors.0), expected);
        }
    }

    #[test]
    fn app_armor_annotations_are_copied_into_fields() {
        let mut pod = json!({
            "metadata": {"annotations": {
                format!("{APP_ARMOR_PREFIX}a"): "runtime/default",
                format!("{APP_ARMOR_PREFIX}b"): "localhost/p",
                format!("{APP_ARMOR_PREFIX}c"): "unconfined",
            }},
            "spec": {
                "securityContext": {"appArmorProfile": {"type": "RuntimeDefault"}},
                "containers": [{"name": "a"}, {"name": "b"}, {"name": "c", "securityContext": {
                    "appArmorProfile": {"type": "RuntimeDefault"}}}],
            },
        });
        copy_app_armor_to_fields(&mut pod);
        let containers = &pod["spec"]["containers"];
        assert!(containers[0]["securityContext"].is_null());
        let expected = json!({"appArmorProfile": {"type": "Localhost", "localhostProfile": "p"}});
        assert_eq!(containers[1]["securityContext"], expected);
        let kept = &containers[2]["securityContext"]["appArmorProfile"]["type"];
        assert_eq!(kept, "RuntimeDefault");
    }
}
