//! Validation of webhook configurations. Mutating and validating ones differ only in the
//! reinvocation policy.
//!
//! As upstream does, an update may keep violating a rule that the old configuration already
//! violated.

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::MutatingWebhook;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{list, semantic_eq};
use kontiki_apimachinery::names::validate_fully_qualified_name;
use kontiki_apimachinery::{label_selector, names};
use kontiki_cel::admission;
use serde_json::Value;

use super::resources::MATCH_POLICIES;
use super::{client, match_conditions, rules};
use crate::validation::{decode_new, decode_old};

pub(crate) const FAILURE_POLICIES: &[&str] = &["Fail", "Ignore"];
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];
const NO_SIDE_EFFECTS: &[&str] = &["None", "NoneOnDryRun"];
const SIDE_EFFECTS: &[&str] = &["None", "NoneOnDryRun", "Some", "Unknown"];

/// The optional checks to enforce: all on create, and on update those that the old configuration
/// passed.
struct EnforcedChecks {
    validate_side_effects: bool,
    versions: bool,
    names: bool,
    conditions: bool,
}

fn has_supported_review_version(webhook: &MutatingWebhook) -> bool {
    webhook
        .admission_review_versions
        .iter()
        .any(|version| REVIEW_VERSIONS.contains(&version.as_str()))
}

impl EnforcedChecks {
    fn new(new: &Value, old: Option<&Value>) -> Self {
        let Some(old) = old else {
            return Self {
                validate_side_effects: true,
                versions: true,
                names: true,
                conditions: true,
            };
        };
        let old_webhooks: Vec<MutatingWebhook> =
            decode_old(old, "/webhooks").into_iter().flat_map(Vec::into_iter).collect();
        let names: BTreeSet<&str> =
            old_webhooks.iter().map(|webhook| webhook.name.as_str()).collect();
        let has_no_side_effects =
            |webhook: &MutatingWebhook| NO_SIDE_EFFECTS.contains(&webhook.side_effects.as_str());
        let conditions = |configuration: &Value| -> Value {
            list(configuration, "/webhooks")
                .iter()
                .map(|webhook| webhook["matchConditions"].clone())
                .collect()
        };
        Self {
            validate_side_effects: old_webhooks.iter().all(has_no_side_effects),
            versions: old_webhooks.iter().all(|webhook| {
                has_supported_review_version(webhook)
                    || webhook.admission_review_versions.is_empty()
            }),
            names: names.len() == old_webhooks.len(),
            conditions: !semantic_eq(&conditions(new), &conditions(old)),
        }
    }
}

pub fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let enforced = EnforcedChecks::new(new, old);
    let path = Path::root("webhooks");
    let mut names = BTreeSet::new();
    let raw = list(new, "/webhooks").iter();
    let Some(webhooks) = decode_new::<Vec<MutatingWebhook>>(&mut errors, new, old, "/webhooks")
    else {
        return errors.0;
    };
    for (i, (webhook, raw)) in webhooks.iter().zip(raw).enumerate() {
        let path = path.index(i);
        validate_webhook(&mut errors, &path, webhook, raw, &enforced);
        let versions_path = path.child("admissionReviewVersions");
        validate_review_versions(&mut errors, &versions_path, webhook, enforced.versions);
        let name = webhook.name.as_str();
        if enforced.names && !name.is_empty() && !names.insert(name) {
            errors.duplicate(path.child("name"), name);
        }
    }
    errors.0
}

fn validate_webhook(
    errors: &mut Errors,
    path: &Path<'_>,
    webhook: &MutatingWebhook,
    raw: &Value,
    enforced: &EnforcedChecks,
) {
    validate_fully_qualified_name(errors, path.child("name"), &webhook.name);
    rules::validate(errors, &path.child("rules"), list(raw, "/rules"));
    errors.one_of_if_set(
        path.child("failurePolicy"),
        webhook.failure_policy.as_deref(),
        FAILURE_POLICIES,
    );
    errors.one_of_if_set(
        path.child("matchPolicy"),
        webhook.match_policy.as_deref(),
        MATCH_POLICIES,
    );
    validate_side_effects(errors, path.child("sideEffects"), raw["sideEffects"].as_str(), enforced);
    if let Some(seconds) = webhook.timeout_seconds
        && !(1..=30).contains(&seconds)
    {
        let detail = "the timeout value must be between 1 and 30 seconds";
        errors.invalid(path.child("timeoutSeconds"), seconds, detail);
    }
    for (field, selector) in [
        ("namespaceSelector", &webhook.namespace_selector),
        ("objectSelector", &webhook.object_selector),
    ] {
        label_selector::validate(errors, &path.child(field), selector.as_ref());
    }
    errors.one_of_if_set(
        path.child("reinvocationPolicy"),
        webhook.reinvocation_policy.as_deref(),
        &["IfNeeded", "Never"],
    );
    client::validate(errors, &path.child("clientConfig"), &webhook.client_config);
    if enforced.conditions {
        let conditions = webhook.match_conditions.or_empty();
        let environment = admission::webhook_conditions_env();
        match_conditions::validate(errors, &path.child("matchConditions"), conditions, environment);
    }
}

fn validate_side_effects(
    errors: &mut Errors,
    path: Path<'_>,
    side_effects: Option<&str>,
    enforced: &EnforcedChecks,
) {
    let allowed = if enforced.validate_side_effects { NO_SIDE_EFFECTS } else { SIDE_EFFECTS };
    match side_effects {
        None => errors.required(path, format!("must specify one of {}", allowed.join(", "))),
        Some(other) if !allowed.contains(&other) => errors.not_supported(path, other, allowed),
        Some(_) => {}
    }
}

fn validate_review_versions(
    errors: &mut Errors,
    path: &Path<'_>,
    webhook: &MutatingWebhook,
    strict: bool,
) {
    let versions = &webhook.admission_review_versions;
    let supported = REVIEW_VERSIONS.join(", ");
    if versions.is_empty() {
        errors.required(*path, format!("must specify one of {supported}"));
        return;
    }
    let mut seen = BTreeSet::new();
    for (i, version) in versions.iter().enumerate() {
        if !seen.insert(version) {
            errors.invalid(path.index(i), version.as_str(), "duplicate version");
            continue;
        }
        errors.check(path.index(i), version, names::dns1035_label);
    }
    if strict && !has_supported_review_version(webhook) {
        let detail = format!("must include at least one of {supported}");
        errors.invalid(*path, versions.as_slice(), detail);
    }
}
