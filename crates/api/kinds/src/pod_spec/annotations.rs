//! Annotations of pods that affect the server: the marks of static pods, AppArmor profiles from before there was a field for
//! them, and the cost of deleting a pod.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{AppArmorProfile, PodSpec};
use kontiki_apimachinery::field_error::go_quote;
use kontiki_apimachinery::field_path::{Errors, Given, Path};
use kontiki_apimachinery::json::{child, each, ensure, find, into_object, typed};
use serde_json::{Value, json};

/// The annotation of mirror pods, which represent a node's static pods.
pub const MIRROR: &str = "kubernetes.io/config.mirror";
/// The name of a container follows.
pub const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Annotations by name.
pub type Annotations = BTreeMap<String, String>;

/// Checks those of a pod or of a template.
pub fn validate(errors: &mut Errors, at: &Path<'_>, annotations: &Annotations, spec: &PodSpec) {
    let containers = LazyCell::new(|| container_names(spec));
    for (key, value) in annotations {
        if key == MIRROR && spec.node_name.given().is_empty() {
            let detail = "must set spec.nodeName if mirror pod annotation is set";
            errors.invalid(at.key(key), value.as_str(), detail);
        } else if key == DELETION_COST && !is_cost(value) {
            errors.invalid(at.key(key), value.as_str(), "must be a 32bit integer");
        } else if let Some(container) = key.strip_prefix(APP_ARMOR) {
            if !containers.contains(container) {
                errors.invalid(at.key(key), container, "container not found");
            }
            if !value.is_empty() && app_armor(value).is_none() {
                let detail = format!("invalid AppArmor profile name: {}", go_quote(value));
                errors.invalid(at.key(key), value.as_str(), detail);
            }
        }
    }
}

/// Checks that an update of a pod does not change annotations that define its identity.
pub fn unchanged(errors: &mut Errors, at: &Path<'_>, new: &Annotations, old: &Annotations) {
    let what = |key: &str| match key {
        MIRROR => Some("mirror pod annotation"),
        key if key.starts_with(APP_ARMOR) => Some("AppArmor annotations"),
        _ => None,
    };
    for (key, value) in old {
        if new.get(key) != Some(value)
            && let Some(what) = what(key)
        {
            errors.forbidden(at.key(key), format!("may not remove or update {what}"));
        }
    }
    for key in new.keys().filter(|key| !old.contains_key(*key)) {
        if let Some(what) = what(key) {
            errors.forbidden(at.key(key), format!("may not add {what}"));
        }
    }
}

/// No sign and no zero may stand before the number.
fn is_cost(text: &str) -> bool {
    let starts_well = text == "0" || text.starts_with(|c: char| matches!(c, '-' | '1'..='9'));
    starts_well && text.parse::<i32>().is_ok()
}

fn container_names(spec: &PodSpec) -> BTreeSet<&str> {
    let containers = spec.containers.iter().chain(spec.init_containers.given());
    let names = containers.map(|container| container.name.as_str());
    let ephemeral = spec.ephemeral_containers.given().iter();
    names
        .chain(ephemeral.map(|container| container.name.as_str()))
        .collect()
}

/// Checks that a new pod names the same AppArmor profiles in annotations as in fields.
pub fn same_app_armor(
    errors: &mut Errors,
    at: &Path<'_>,
    annotations: &Annotations,
    spec: &PodSpec,
) {
    let is_windows = spec.os.as_ref().is_some_and(|os| os.name == "windows");
    if is_windows || !annotations.keys().any(|key| key.starts_with(APP_ARMOR)) {
        return;
    }
    let of_pod = spec.security_context.as_ref();
    let of_pod = of_pod.and_then(|context| context.app_armor_profile.as_ref());
    for (list, containers) in [
        ("initContainers", spec.init_containers.given()),
        ("containers", &spec.containers),
    ] {
        let list_at = at.child(list);
        for (i, container) in containers.iter().enumerate() {
            let own = container.security_context.as_ref();
            let own = own.and_then(|context| context.app_armor_profile.as_ref());
            let annotation = annotations.get(&format!("{APP_ARMOR}{}", container.name));
            if let (Some(field), Some(annotation)) = (own.or(of_pod), annotation) {
                let at = list_at.index(i);
                let at = at.child("securityContext.appArmorProfile");
                same_profile(errors, &at, field, annotation);
            }
        }
    }
}

fn same_profile(errors: &mut Errors, at: &Path<'_>, field: &AppArmorProfile, annotation: &str) {
    let (differs, what) = match app_armor(annotation) {
        Some(named) if named == *field => return,
        Some(named) if named.type_ == field.type_ => ("localhostProfile", "profile"),
        _ => ("type", "type"),
    };
    let detail = format!("apparmor {what} in annotation and field must match");
    errors.forbidden(at.child(differs), detail);
}

/// Converts the profile of an annotation to the value of the field.
pub fn app_armor(annotation: &str) -> Option<AppArmorProfile> {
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

/// Whether the annotation of a container says what no field says. `own` and `of_pod` are the profiles of the fields.
pub fn lacks_field(
    annotation: &str,
    own: Option<&AppArmorProfile>,
    of_pod: Option<&AppArmorProfile>,
) -> bool {
    own.is_none() && app_armor(annotation).is_none_or(|named| Some(&named) != of_pod)
}

/// Writes the profiles that only annotations name into the fields of a new pod: nodes read these.
pub fn fill_in_app_armor(pod: &mut Value) {
    let annotations = find(pod, "/metadata/annotations");
    let annotations = annotations.and_then(Value::as_object);
    let named: BTreeMap<String, String> = (annotations.into_iter().flatten())
        .filter_map(|(key, value)| Some((key.strip_prefix(APP_ARMOR)?, value.as_str()?)))
        .map(|(container, value)| (container.to_owned(), value.to_owned()))
        .collect();
    if named.is_empty() || find(pod, "/spec/os/name") == Some(&json!("windows")) {
        return;
    }
    let of_pod = find(pod, "/spec/securityContext/appArmorProfile");
    let of_pod: Option<AppArmorProfile> = of_pod.map(|given| typed(Some(given)));
    let spec = ensure(into_object(pod), "spec");
    for list in ["initContainers", "containers"] {
        for container in each(spec, list) {
            let own = child(container, "securityContext")
                .and_then(|context| context.get("appArmorProfile"))
                .is_some_and(|profile| !profile.is_null());
            let name = container.get("name").and_then(Value::as_str);
            let annotation = name.and_then(|name| named.get(name));
            let profile = annotation.and_then(|value| app_armor(value));
            // An empty path is refused in the field and was taken in the annotation.
            let profile = profile.filter(|it| it.localhost_profile.as_deref() != Some(""));
            if let Some(profile) = profile.filter(|it| !own && Some(it) != of_pod.as_ref()) {
                let context = ensure(container, "securityContext");
                context.insert("appArmorProfile".to_owned(), json!(profile));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn annotations(pairs: &[(&str, &str)]) -> Annotations {
        let pairs = pairs.iter();
        pairs
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect()
    }

    fn said(errors: &Errors) -> Vec<String> {
        errors.0.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn annotations_are_checked() {
        let at = Path::root("metadata.annotations");
        let spec = typed(Some(&json!({"containers": [{"name": "c"}]})));
        let profile = format!("{APP_ARMOR}c");
        for (key, value, expected) in [
            (DELETION_COST, "-5", ""),
            (DELETION_COST, "+5", "must be a 32bit integer"),
            (DELETION_COST, "05", "must be a 32bit integer"),
            (MIRROR, "x", "must set spec.nodeName"),
            (&profile, "localhost/p", ""),
            (&profile, "p", "invalid AppArmor profile name: \"p\""),
            (
                &format!("{APP_ARMOR}d"),
                "unconfined",
                "container not found",
            ),
        ] {
            let mut errors = Errors::default();
            validate(&mut errors, &at, &annotations(&[(key, value)]), &spec);
            let said = said(&errors).join("\n");
            assert!(
                said.contains(expected) && said.is_empty() == expected.is_empty(),
                "{said}"
            );
        }
        let mut errors = Errors::default();
        let (new, old) = (annotations(&[("a", "1")]), annotations(&[(MIRROR, "x")]));
        unchanged(&mut errors, &at, &new, &old);
        unchanged(&mut errors, &at, &old, &new);
        assert_eq!(
            said(&errors),
            [
                "metadata.annotations[kubernetes.io/config.mirror]: Forbidden: may not remove or update mirror pod \
                 annotation",
                "metadata.annotations[kubernetes.io/config.mirror]: Forbidden: may not add mirror pod annotation",
            ]
        );
    }

    #[test]
    fn annotations_and_fields_name_the_same_profile() {
        let profile = json!({"type": "Localhost", "localhostProfile": "p"});
        let context = json!({"appArmorProfile": profile});
        let containers = json!([{"name": "c", "securityContext": context}]);
        let spec = typed(Some(&json!({"containers": containers})));
        let at = "spec.containers[0].securityContext.appArmorProfile";
        let key = format!("{APP_ARMOR}c");
        let refused = |field: &str, what: &str| {
            vec![format!(
                "{at}.{field}: Forbidden: apparmor {what} in annotation and field must match"
            )]
        };
        for (annotation, expected) in [
            ("localhost/p", vec![]),
            ("localhost/q", refused("localhostProfile", "profile")),
            ("unconfined", refused("type", "type")),
        ] {
            let mut errors = Errors::default();
            let annotations = annotations(&[(key.as_str(), annotation)]);
            same_app_armor(&mut errors, &Path::root("spec"), &annotations, &spec);
            assert_eq!(said(&errors), expected);
        }
    }

    #[test]
    fn profiles_of_annotations_become_fields() {
        let mut pod = json!({
            "metadata": {"annotations": {
                format!("{APP_ARMOR}a"): "runtime/default",
                format!("{APP_ARMOR}b"): "localhost/p",
                format!("{APP_ARMOR}c"): "unconfined",
            }},
            "spec": {
                "securityContext": {"appArmorProfile": {"type": "RuntimeDefault"}},
                "containers": [{"name": "a"}, {"name": "b"}, {"name": "c", "securityContext": {
                    "appArmorProfile": {"type": "RuntimeDefault"}}}],
            },
        });
        fill_in_app_armor(&mut pod);
        let containers = &pod["spec"]["containers"];
        assert!(containers[0]["securityContext"].is_null());
        let expected = json!({"appArmorProfile": {"type": "Localhost", "localhostProfile": "p"}});
        assert_eq!(containers[1]["securityContext"], expected);
        let kept = &containers[2]["securityContext"]["appArmorProfile"]["type"];
        assert_eq!(kept, "RuntimeDefault");
    }
}
