//! Decides which names a CRD gets, and computes its conditions (upstream's naming, establishing,
//! non-structural-schema and API-approval controllers).
//!
//! The functions are pure: the controller passes in the other CRDs of the group, and stores the
//! result.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_apimachinery::meta::{Meta, add_finalizer};
use serde_json::{Value, json};
use x509_parser::pem::Pem;

use super::CLEANUP_FINALIZER;

/// The annotation that a CRD in a protected group, such as `*.k8s.io`, must have.
pub const APPROVAL_ANNOTATION: &str = "api-approved.kubernetes.io";

/// The desired status of a CRD.
#[derive(Debug, Clone, PartialEq)]
pub struct CrdStatus {
    pub accepted_names: Value,
    pub conditions: Vec<Value>,
}

/// The names that the other CRDs of a group use.
#[derive(Debug, Default)]
struct UsedNames<'a> {
    resources: BTreeSet<&'a str>,
    kinds: BTreeSet<&'a str>,
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    items(list).iter().filter_map(Value::as_str)
}

impl<'a> UsedNames<'a> {
    fn collect(others: &'a [&'a Value]) -> Self {
        let mut used_names = Self::default();
        for other in others {
            let names = &other["status"]["acceptedNames"];
            let text = |name: &str| names[name].as_str().filter(|text| !text.is_empty());
            used_names.resources.extend(text("plural"));
            used_names.resources.extend(text("singular"));
            used_names.resources.extend(texts(&names["shortNames"]));
            used_names.kinds.extend(text("kind"));
            used_names.kinds.extend(text("listKind"));
        }
        used_names
    }
}

/// Whether a CRD's resource is served.
pub fn is_established(definition: &Value) -> bool {
    is_true(items(&definition["status"]["conditions"]), "Established")
}

/// Whether the conversion webhook's `caBundle` has a certificate or is empty. An empty bundle
/// stands for the CAs that the machine trusts.
pub fn has_usable_ca_bundle(definition: &Value) -> bool {
    let bundle = text(&definition["spec"]["conversion"]["webhook"]["clientConfig"]["caBundle"]);
    let Ok(pem) = STANDARD.decode(bundle) else { return false };
    pem.is_empty()
        || Pem::iter_from_buffer(&pem)
            .map_while(Result::ok)
            .any(|block| block.label == "CERTIFICATE" && block.parse_x509().is_ok())
}

/// Computes the status of a CRD, given the other CRDs of its group.
pub fn compute_status(definition: &Value, others: &[&Value], now: &str) -> CrdStatus {
    let (accepted_names, conflict) = accept(definition, &UsedNames::collect(others));
    let mut conditions = items(&definition["status"]["conditions"]).to_vec();
    let (status, reason, message) = match &conflict {
        None => ("True", "NoConflicts", "no conflicts found"),
        Some((reason, message)) => ("False", *reason, message.as_str()),
    };
    let accepted = ("NamesAccepted", status, reason, message);
    set(&mut conditions, accepted, now);
    if !is_true(&conditions, "Established") {
        let (status, reason, message) = match conflict {
            // Serving waits until a controller has replaced the manifest's placeholder.
            None if !has_usable_ca_bundle(definition) => {
                ("False", "InvalidCABundle", "The conversion webhook CABundle is invalid")
            }
            None => ("True", "InitialNamesAccepted", "the initial names have been accepted"),
            Some(_) => ("False", "NotAccepted", "not all names are accepted"),
        };
        let established = ("Established", status, reason, message);
        set(&mut conditions, established, now);
    }
    set_non_structural(&mut conditions, definition, now);
    set_approval(&mut conditions, definition, now);
    CrdStatus { accepted_names, conditions }
}

/// The accepted names of a CRD: those that it requests, except that a name in use by another CRD
/// keeps its previous value. Also returns the reason and message of the last conflict.
fn accept(
    definition: &Value,
    used_names: &UsedNames<'_>,
) -> (Value, Option<(&'static str, String)>) {
    let requested = &definition["spec"]["names"];
    let mut accepted = definition["status"]["acceptedNames"].clone();
    if !accepted.is_object() {
        accepted = json!({"plural": "", "kind": ""});
    }
    let mut conflict = None;
    for (name, reason, used) in [
        ("plural", "PluralConflict", &used_names.resources),
        ("singular", "SingularConflict", &used_names.resources),
        ("shortNames", "ShortNamesConflict", &used_names.resources),
        ("kind", "KindConflict", &used_names.kinds),
        ("listKind", "ListKindConflict", &used_names.kinds),
    ] {
        if accepted[name] == requested[name] {
            continue;
        }
        let candidates: Vec<&str> = match &requested[name] {
            Value::String(text) => vec![text],
            list => texts(list).collect(),
        };
        let current: Vec<&str> = texts(&accepted[name]).collect();
        let in_use: Vec<String> = candidates
            .iter()
            .filter(|name| used.contains(*name) && !current.contains(name))
            .map(|name| format!("\"{name}\" is already in use"))
            .collect();
        match in_use.as_slice() {
            [] => accept_field(&mut accepted, requested, name),
            [one] => conflict = Some((reason, one.clone())),
            several => conflict = Some((reason, format!("[{}]", several.join(", ")))),
        }
    }
    accept_field(&mut accepted, requested, "categories");
    (accepted, conflict)
}

fn accept_field(accepted: &mut Value, requested: &Value, field: &str) {
    match &requested[field] {
        Value::Null => drop(accepted.as_object_mut().map(|names| names.remove(field))),
        value => accepted[field] = value.clone(),
    }
}

/// Prepares a definition for its deletion: adds a finalizer and the condition `Terminating`.
pub fn prepare_delete(definition: &mut Value, now: &str) {
    add_finalizer(definition, CLEANUP_FINALIZER);
    set_terminating(
        definition,
        (
            "True",
            "InstanceDeletionPending",
            "CustomResourceDefinition marked for deletion; CustomResource deletion will be initiated soon",
        ),
        now,
    );
}

/// Sets the condition `Terminating`: status, reason, message.
pub fn set_terminating(definition: &mut Value, condition: (&str, &str, &str), now: &str) {
    let (status, reason, message) = condition;
    let mut conditions = items(&definition["status"]["conditions"]).to_vec();
    set(&mut conditions, ("Terminating", status, reason, message), now);
    definition["status"]["conditions"] = conditions.into();
}

fn set_non_structural(conditions: &mut Vec<Value>, definition: &Value, now: &str) {
    let violations = crate::custom::structural_validation::violations(definition);
    if violations.is_empty() {
        conditions.retain(|condition| condition["type"] != "NonStructuralSchema");
        return;
    }
    let message = match &violations[..] {
        [one] => one.clone(),
        many => format!("[{}]", many.join(", ")),
    };
    set(conditions, ("NonStructuralSchema", "True", "Violations", &message), now);
}

fn set_approval(conditions: &mut Vec<Value>, definition: &Value, now: &str) {
    const TYPE: &str = "KubernetesAPIApprovalPolicyConformant";
    let group = definition["spec"]["group"].as_str().unwrap_or_default();
    let condition = match approval(definition) {
        _ if !is_protected(group) => {
            conditions.retain(|condition| condition["type"] != TYPE);
            return;
        }
        Approval::Approved(collect) => {
            ("True", "ApprovedAnnotation", format!("approved in {collect}"))
        }
        Approval::Bypassed(reason_text) => {
            let message = format!("not approved: {reason_text:?}");
            ("False", "UnapprovedAnnotation", message)
        }
        Approval::Invalid(text) => {
            let message = format!(
                "protected groups must have approval annotation {APPROVAL_ANNOTATION:?} with either a URL or a reason starting with \"unapproved\", see https://github.com/kubernetes/enhancements/pull/1111: {text:?}"
            );
            ("False", "InvalidAnnotation", message)
        }
        Approval::Missing => {
            let message = format!(
                "protected groups must have approval annotation {APPROVAL_ANNOTATION:?}, see https://github.com/kubernetes/enhancements/pull/1111"
            );
            ("False", "MissingAnnotation", message)
        }
    };
    let (status, reason, message) = condition;
    set(conditions, (TYPE, status, reason, &message), now);
}

/// The state of the approval annotation (upstream's `APIApprovalState`).
pub enum Approval<'a> {
    Missing,
    Approved(&'a str),
    Bypassed(&'a str),
    Invalid(&'a str),
}

pub fn approval(definition: &Value) -> Approval<'_> {
    match Meta::new(definition).annotation(APPROVAL_ANNOTATION) {
        None | Some("") => Approval::Missing,
        Some(text) if text.starts_with("unapproved") => Approval::Bypassed(text),
        Some(text) if is_url(text) => Approval::Approved(text),
        Some(text) => Approval::Invalid(text),
    }
}

fn is_url(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, rest)| {
        let host = rest.split('/').next().unwrap_or_default();
        scheme.chars().all(|c| c.is_ascii_alphanumeric()) && !host.is_empty()
    })
}

/// Whether a group belongs to the Kubernetes project.
pub fn is_protected(group: &str) -> bool {
    let is_in = |suffix: &str| group == suffix || group.ends_with(&format!(".{suffix}"));
    is_in("k8s.io") || is_in("kubernetes.io")
}

fn is_true(conditions: &[Value], name: &str) -> bool {
    conditions.iter().any(|condition| condition["type"] == name && condition["status"] == "True")
}

/// Sets a condition. `lastTransitionTime` only changes with the status.
fn set(conditions: &mut Vec<Value>, condition: (&str, &str, &str, &str), now: &str) {
    let (name, status, reason, message) = condition;
    let old = conditions.iter_mut().find(|old| old["type"] == name);
    let since = match &old {
        Some(old) if old["status"] == status => old["lastTransitionTime"].clone(),
        _ => now.into(),
    };
    let new = json!({
        "type": name, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": since,
    });
    match old {
        Some(old) => *old = new,
        None => conditions.push(new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(plural: &str, kind: &str, short: &[&str]) -> Value {
        json!({"metadata": {"name": format!("{plural}.g.example.com")},
            "spec": {"group": "g.example.com", "scope": "Namespaced", "versions": [], "names": {
                "plural": plural, "singular": kind.to_lowercase(), "kind": kind,
                "listKind": format!("{kind}List"), "shortNames": short}}})
    }

    fn reconciled(mut definition: Value, others: &[&Value]) -> Value {
        let status = compute_status(&definition, others, "t1");
        definition["status"] =
            json!({"acceptedNames": status.accepted_names, "conditions": status.conditions});
        definition
    }

    #[test]
    fn names_are_accepted_unless_in_use() {
        let first = reconciled(definition("widgets", "Widget", &["w"]), &[]);
        assert_eq!(first["status"]["acceptedNames"], first["spec"]["names"]);
        let conditions = first["status"]["conditions"].as_array().unwrap();
        assert!(is_true(conditions, "NamesAccepted") && is_true(conditions, "Established"));

        let second = reconciled(definition("wheels", "Widget", &["w", "wh"]), &[&first]);
        let status = &second["status"];
        assert_eq!(status["acceptedNames"]["plural"], "wheels");
        assert!(status["acceptedNames"]["kind"] == "");
        let conditions = status["conditions"].as_array().unwrap();
        assert_eq!(conditions[0]["reason"], "ListKindConflict");
        assert_eq!(conditions[0]["message"], "\"WidgetList\" is already in use");
        assert_eq!(conditions[1]["reason"], "NotAccepted");

        let freed = reconciled(second, &[]);
        let conditions = freed["status"]["conditions"].as_array().unwrap();
        assert!(is_true(conditions, "Established"));
        assert_eq!(compute_status(&freed, &[], "t2").conditions, *conditions);
    }

    #[test]
    fn protected_groups_get_an_approval_condition() {
        let mut definition = definition("widgets", "Widget", &[]);
        definition["spec"]["group"] = json!("g.k8s.io");
        for (annotation, reason) in [
            ("https://github.com/kubernetes/kubernetes/pull/1", "ApprovedAnnotation"),
            ("unapproved, experimental", "UnapprovedAnnotation"),
            ("yes", "InvalidAnnotation"),
            ("", "MissingAnnotation"),
        ] {
            definition["metadata"]["annotations"] = json!({APPROVAL_ANNOTATION: annotation});
            let conditions = compute_status(&definition, &[], "t").conditions;
            assert_eq!(conditions.last().unwrap()["reason"], reason);
        }
    }

    #[test]
    fn definition_is_established_once_its_ca_bundle_is_usable() {
        let with_bundle = |mut definition: Value, bundle: &str| {
            definition["spec"]["conversion"] =
                json!({"webhook": {"clientConfig": {"caBundle": bundle}}});
            reconciled(definition, &[])
        };
        let waiting = with_bundle(definition("widgets", "Widget", &[]), "Cg==");
        assert!(!is_established(&waiting));
        assert_eq!(waiting["status"]["conditions"][1]["reason"], "InvalidCABundle");
        let served = with_bundle(waiting, "");
        assert!(is_established(&served));
        assert!(is_established(&with_bundle(served, "Cg==")), "a served definition stays served");
    }
}
