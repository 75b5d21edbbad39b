//! APIService (upstream `ValidateAPIService`): registers a group version as served locally or by an
//! aggregated API server.

use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{APIService, APIServiceSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{list, object_mut, text};
use kontiki_apimachinery::meta::{Meta, StatusMetadata};
use kontiki_apimachinery::names;
use kontiki_apimachinery::names::port_number;
use kontiki_base::resources::ResourceId;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

use crate::validation::{SPEC, decode_new};

pub const RESOURCE: &ResourceId = kontiki_base::resources::API_SERVICES;
/// Upstream's default of `spec.service.port`.
const DEFAULT_PORT: i64 = 443;
const MAX_GROUP_PRIORITY: i32 = 20_000;
const MAX_VERSION_PRIORITY: i32 = 1_000;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "apiservice",
    categories: &["api-extensions"],
    namespaced: false,
    unconditional_update: false,
    subresources: &[Subresource::Status],
    status_metadata: StatusMetadata::Unchanged,
    columns: &[
        Column::NAME,
        Column::text("Service", "The reference to the service that hosts this API endpoint."),
        Column::text("Available", "Whether this service is available."),
        Column::AGE,
    ],
    name_rule: names::path_segment,
    hooks: Hooks {
        default: |service| {
            let service =
                object_mut(service).get_mut("spec").and_then(|spec| spec.get_mut("service"));
            if let Some(reference) = service.and_then(Value::as_object_mut) {
                kontiki_apimachinery::json::default_if_null(reference, "port", DEFAULT_PORT);
            }
        },
        validate,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<APIService>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<APIServiceSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    let group = spec.group.or_empty();
    let version = spec.version.or_empty();
    let name = Meta::new(new).name();
    let required = format!("{version}.{group}");
    if !name.is_empty() && name != required {
        let detail = format!("must be `spec.version+\".\"+spec.group`: {required:?}");
        errors.invalid(Path::root("metadata").child("name"), name, detail);
    }
    if group.is_empty() && version != "v1" {
        let detail = "only v1 may have an empty group and it's better to be legacy kube";
        errors.required(SPEC.child("group"), detail);
    }
    errors.check_if_set(SPEC.child("group"), group, names::dns1123_subdomain);
    errors.check(SPEC.child("version"), version, names::dns1035_label);
    for (field, value, max) in [
        ("groupPriorityMinimum", spec.group_priority_minimum, MAX_GROUP_PRIORITY),
        ("versionPriority", spec.version_priority, MAX_VERSION_PRIORITY),
    ] {
        if value <= 0 || value > max {
            let detail = format!("must be positive and less than {max}");
            errors.invalid(SPEC.child(field), value, detail);
        }
    }
    validate_service_and_tls(&mut errors, &spec);
    errors.0
}

/// Validates the Service reference and the TLS settings.
fn validate_service_and_tls(errors: &mut Errors, spec: &APIServiceSpec) {
    let skips_verification = spec.insecure_skip_tls_verify.unwrap_or_default();
    let bundle_len = spec.ca_bundle.as_ref().map_or(0, |bundle| bundle.0.len());
    let Some(service) = &spec.service else {
        if bundle_len > 0 {
            let detail = "local APIServices may not have a caBundle";
            let path = SPEC.child("caBundle");
            errors.invalid(path, format!("{bundle_len} bytes"), detail);
        }
        if skips_verification {
            let detail = "local APIServices may not have insecureSkipTLSVerify";
            errors.invalid(SPEC.child("insecureSkipTLSVerify"), true, detail);
        }
        return;
    };
    let path = SPEC.child("service");
    for (field, value) in [("namespace", &service.namespace), ("name", &service.name)] {
        if value.or_empty().is_empty() {
            errors.required(path.child(field), "");
        }
    }
    let port = service.port.unwrap_or_default();
    let messages = port_number(port);
    if !messages.is_empty() {
        let detail = format!("port is not valid: {}", messages.join(", "));
        errors.invalid(path.child("port"), port, detail);
    }
    if skips_verification && bundle_len > 0 {
        let detail = "may not be true if caBundle is present";
        errors.invalid(SPEC.child("insecureSkipTLSVerify"), true, detail);
    }
}

/// The `Available` condition.
pub fn available_condition(service: &Value) -> Option<&Value> {
    list(service, "/status/conditions").iter().find(|condition| condition["type"] == "Available")
}

fn row(service: &Value, _: u64) -> Vec<Value> {
    let backend = match &service["spec"]["service"] {
        Value::Null => "Local".to_owned(),
        reference => format!("{}/{}", text(reference, "/namespace"), text(reference, "/name")),
    };
    let available = match available_condition(service) {
        None => "Unknown".to_owned(),
        Some(condition) if condition["status"] == "True" => "True".to_owned(),
        Some(condition) => {
            format!("{} ({})", text(condition, "/status"), text(condition, "/reason"))
        }
    };
    vec![backend.into(), available.into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, created};

    fn service() -> Value {
        json!({
            "metadata": {"name": "v1beta1.metrics.example.com"},
            "spec": {
                "group": "metrics.example.com", "version": "v1beta1", "groupPriorityMinimum": 100,
                "versionPriority": 100, "service": {"namespace": "kube-system", "name": "metrics"},
                "insecureSkipTLSVerify": true,
            },
        })
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        assert_eq!(created(&KIND, &service())["spec"]["service"]["port"], 443);
        check_creates(&KIND, &service(), &[
            ("/spec/version", json!("v2"),
             "metadata.name: Invalid value: \"v1beta1.metrics.example.com\": must be \
              `spec.version+\".\"+spec.group`: \"v2.metrics.example.com\""),
            ("/spec/groupPriorityMinimum", json!(20001),
             "spec.groupPriorityMinimum: Invalid value: 20001: must be positive and less than 20000"),
            ("/spec/versionPriority", json!(0),
             "spec.versionPriority: Invalid value: 0: must be positive and less than 1000"),
            ("/spec/service/name", json!(""), "spec.service.name: Required value"),
            ("/spec/caBundle", json!("Zm9v"),
             "spec.insecureSkipTLSVerify: Invalid value: true: may not be true if caBundle is present"),
            ("/spec/service", Value::Null,
             "spec.insecureSkipTLSVerify: Invalid value: true: local APIServices may not have \
              insecureSkipTLSVerify"),
        ]);
    }

    #[test]
    fn row_shows_backend_and_availability() {
        let mut service = service();
        assert_eq!(KIND.row(&service, 0)[1..3], ["kube-system/metrics", "Unknown"]);
        service["spec"]["service"] = Value::Null;
        service["status"]["conditions"] =
            json!([{"type": "Available", "status": "False", "reason": "Gone"}]);
        assert_eq!(KIND.row(&service, 0)[1..3], ["Local", "False (Gone)"]);
    }
}
