//! SubjectAccessReview: checks whether a user may perform an action (upstream
//! `pkg/registry/authorization/subjectaccessreview`).

use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{list, text};
use kontiki_apimachinery::names;
use kontiki_apimachinery::selector::{FieldSelector, LabelSelector};
use kontiki_scheme::kind::{BuiltIn, Kind, Review};
use serde_json::Value;

const ATTRIBUTES: Path<'static> = Path::root("spec.resourceAttributes");
const SELECTORS: [&str; 2] = ["fieldSelector", "labelSelector"];

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "subjectaccessreview",
    namespaced: false,
    review: Some(Review::SubjectAccess),
    ..BuiltIn::new::<SubjectAccessReview>()
});

/// Validates the selectors in the spec of any kind of access review.
pub fn validate_selectors(spec: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    for field in SELECTORS {
        let path = ATTRIBUTES.child(field);
        let selector = &spec["resourceAttributes"][field];
        let raw = text(selector, "/rawSelector");
        let requirements = list(selector, "/requirements");
        if !raw.is_empty() && !requirements.is_empty() {
            let detail = "may not specified at the same time as requirements";
            errors.invalid(path.child("rawSelector"), raw, detail);
        }
        if selector.is_object() && raw.is_empty() && requirements.is_empty() {
            let detail =
                format!("when {path} is specified, requirements or rawSelector is required");
            errors.required(path.child("requirements"), detail);
        }
        for (path, requirement) in path.child("requirements").items(requirements) {
            validate_requirement(&mut errors, &path, requirement, field == "labelSelector");
        }
    }
    errors.0
}

/// An unknown operator is valid, because it may come from a newer server.
fn validate_requirement(
    errors: &mut Errors,
    path: &Path<'_>,
    requirement: &Value,
    is_label_selector: bool,
) {
    let key = text(requirement, "/key");
    let values = list(requirement, "/values");
    match text(requirement, "/operator") {
        "In" | "NotIn" if values.is_empty() => {
            let detail = "must be specified when `operator` is 'In' or 'NotIn'";
            errors.required(path.child("values"), detail);
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.forbidden(path.child("values"), detail);
        }
        _ => {}
    }
    if is_label_selector {
        names::validate_label_key(errors, path.child("key"), key);
        for (path, value) in path.child("values").items(values) {
            errors.check(path, text(value, ""), names::label_value);
        }
    } else if key.is_empty() {
        errors.required(path.child("key"), "must be specified");
    }
}

/// The `status.evaluationError` of a review with a selector that authorization cannot use.
pub fn evaluation_error(spec: &Value) -> Option<String> {
    let is_usable = |field: &str| {
        let selector = &spec["resourceAttributes"][field];
        let raw = text(selector, "/rawSelector");
        let mut requirements = list(selector, "/requirements").iter();
        if field == "labelSelector" {
            LabelSelector::parse(raw).is_ok()
                && requirements.all(|item| {
                    matches!(text(item, "/operator"), "In" | "NotIn" | "Exists" | "DoesNotExist")
                })
        } else {
            FieldSelector::parse(raw).is_ok()
                && requirements.all(|item| {
                    matches!(text(item, "/operator"), "In" | "NotIn")
                        && list(item, "/values").len() == 1
                })
        }
    };
    let unusable = SELECTORS.into_iter().filter(|field| !is_usable(field));
    let messages: Vec<String> = unusable
        .map(|field| format!("{} ignored due to parse error", ATTRIBUTES.child(field)))
        .collect();
    (!messages.is_empty()).then(|| messages.join("; "))
}
