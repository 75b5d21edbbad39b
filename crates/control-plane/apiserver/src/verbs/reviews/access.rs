//! SubjectAccessReview and its two variants, LocalSubjectAccessReview and SelfSubjectAccessReview.

use kontiki_apimachinery::field_error::{FieldError, invalid_status};
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::selector::FieldSelector;
use kontiki_base::status::Status;
use kontiki_kinds::auth::subject_access_review::{evaluation_error, validate_selectors};
use kontiki_policy::rbac::RequestAttributes;
use serde_json::{Value, json};

use crate::authz::{Attributes, Decision};
use crate::request::{Context, Target, User};
use crate::server::ApiServer;

const RESOURCE: &str = "resourceAttributes";
const PATH: &str = "nonResourceAttributes";

impl ApiServer {
    pub(super) fn access_review(&self, target: &Target, object: &Value) -> Result<Value, Status> {
        let spec = &object["spec"];
        let mut errors = validate_attributes(spec);
        errors.extend(validate_user(spec));
        errors.extend(validate_metadata(target, object));
        reject_invalid(target, object, &errors)?;
        Ok(self.review_status(&user_in(spec), spec))
    }

    pub(super) fn local_access_review(
        &self,
        target: &Target,
        object: &Value,
    ) -> Result<Value, Status> {
        let spec = &object["spec"];
        let mut errors = validate_attributes(spec);
        errors.extend(validate_user(spec));
        errors.extend(validate_metadata(target, object));
        let namespace = text(&spec[RESOURCE]["namespace"]);
        if spec[RESOURCE].is_object() && namespace != target.namespace {
            let path = "spec.resourceAttributes.namespace";
            let detail = "must match metadata.namespace";
            errors.push(FieldError::invalid(path, namespace, detail));
        }
        if spec[PATH].is_object() {
            let detail = "disallowed on this kind of request";
            errors.push(FieldError::invalid("spec.nonResourceAttributes", &spec[PATH], detail));
        }
        reject_invalid(target, object, &errors)?;
        Ok(self.review_status(&user_in(spec), spec))
    }

    pub(super) fn self_access_review(
        &self,
        context: &Context,
        target: &Target,
        object: &Value,
    ) -> Result<Value, Status> {
        let spec = &object["spec"];
        let mut errors = validate_attributes(spec);
        errors.extend(validate_metadata(target, object));
        reject_invalid(target, object, &errors)?;
        Ok(self.review_status(&context.user, spec))
    }

    fn review_status(&self, user: &User, spec: &Value) -> Value {
        let node_name = selected_node(&spec[RESOURCE]["fieldSelector"]);
        let mut status = match self.decide(&attributes(user, spec, node_name.as_deref())) {
            Decision::Allow(message) => {
                let mut status = json!({"allowed": true});
                let reason = message.to_string();
                if !reason.is_empty() {
                    status["reason"] = reason.into();
                }
                status
            }
            Decision::NoOpinion(reason) if reason.is_empty() => json!({"allowed": false}),
            Decision::NoOpinion(reason) => json!({"allowed": false, "reason": reason}),
        };
        if let Some(error) = evaluation_error(spec) {
            status["evaluationError"] = error.into();
        }
        status
    }
}

/// The attributes that a review's spec asks about.
fn attributes<'a>(user: &'a User, spec: &'a Value, node_name: Option<&'a str>) -> Attributes<'a> {
    let resource = &spec[RESOURCE];
    let path = &spec[PATH];
    if path.is_object() {
        let ask = RequestAttributes {
            verb: text(&path["verb"]),
            path: Some(text(&path["path"])),
            ..RequestAttributes::default()
        };
        return Attributes { user, namespace: "", ask, node_name: None };
    }
    Attributes {
        user,
        namespace: text(&resource["namespace"]),
        ask: RequestAttributes {
            verb: text(&resource["verb"]),
            group: text(&resource["group"]),
            resource: text(&resource["resource"]),
            subresource: text(&resource["subresource"]),
            name: text(&resource["name"]),
            path: None,
        },
        node_name,
    }
}

/// The node to which a review's field selector restricts the request.
fn selected_node(selector: &Value) -> Option<String> {
    const FIELD: &str = "spec.nodeName";
    if let Some(raw) = selector["rawSelector"].as_str().filter(|raw| !raw.is_empty()) {
        return FieldSelector::parse(raw).ok()?.requires(FIELD).map(str::to_owned);
    }
    items(&selector["requirements"]).iter().find_map(|requirement| {
        let is_node = requirement["key"] == FIELD && requirement["operator"] == "In";
        match items(&requirement["values"]) {
            [node] if is_node => node.as_str().map(str::to_owned),
            _ => None,
        }
    })
}

fn user_in(spec: &Value) -> User {
    User {
        name: text(&spec["user"]).to_owned(),
        uid: text(&spec["uid"]).to_owned(),
        groups: serde_json::from_value(spec["groups"].clone()).unwrap_or_default(),
        extra: serde_json::from_value(spec["extra"].clone()).unwrap_or_default(),
    }
}

/// Exactly one of the resource and non-resource attributes must be set.
fn validate_attributes(spec: &Value) -> Vec<FieldError> {
    let error = match (spec[RESOURCE].is_object(), spec[PATH].is_object()) {
        (true, true) => {
            let detail = "cannot be specified in combination with resourceAttributes";
            FieldError::invalid("spec.nonResourceAttributes", &spec[PATH], detail)
        }
        (false, false) => {
            let detail =
                "exactly one of nonResourceAttributes or resourceAttributes must be specified";
            FieldError::invalid("spec.resourceAttributes", Value::Null, detail)
        }
        _ => return validate_selectors(spec),
    };
    vec![error]
}

fn validate_user(spec: &Value) -> Option<FieldError> {
    let user = text(&spec["user"]);
    let has_no_subject = user.is_empty() && items(&spec["groups"]).is_empty();
    let detail = "at least one of user or group must be specified";
    has_no_subject.then(|| FieldError::invalid("spec.user", user, detail))
}

fn validate_metadata(target: &Target, object: &Value) -> Option<FieldError> {
    let fields = object["metadata"].as_object()?;
    let may_have = |field: &str| {
        matches!(field, "managedFields" | "creationTimestamp")
            || (field == "namespace" && target.kind.namespaced())
    };
    let is_empty = fields.iter().all(|(field, value)| may_have(field) || value.is_null());
    let detail = if target.kind.namespaced() {
        "must be empty except for namespace"
    } else {
        "must be empty"
    };
    (!is_empty).then(|| FieldError::invalid("metadata", &object["metadata"], detail))
}

fn reject_invalid(target: &Target, object: &Value, errors: &[FieldError]) -> Result<(), Status> {
    if errors.is_empty() {
        return Ok(());
    }
    let group = target.kind.group();
    let kind = target.kind.kind();
    Err(invalid_status(group, kind, Meta::new(object).name(), errors))
}
