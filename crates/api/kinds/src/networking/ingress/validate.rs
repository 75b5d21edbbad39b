//! Validation of an Ingress (upstream `ValidateIngress`).

use k8s_openapi::api::core::v1::TypedLocalObjectReference;
use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, IngressBackend, IngressLoadBalancerStatus, IngressRule, IngressServiceBackend,
    IngressSpec,
};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::{ip, names};
use serde_json::Value;

use super::CLASS_ANNOTATION;
use crate::addresses;
use crate::validation::{SPEC, decode_new};

const PATH_TYPES: &[&str] = &["Exact", "ImplementationSpecific", "Prefix"];

pub fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<IngressSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    if spec.rules.or_empty().is_empty() && spec.default_backend.is_none() {
        let detail = "either `defaultBackend` or `rules` must be specified";
        errors.invalid(SPEC, to_value(&spec.rules), detail);
    }
    if let Some(item) = &spec.default_backend {
        validate_backend(&mut errors, &SPEC.child("defaultBackend"), item);
    }
    for (path, item) in SPEC.child("rules").items(spec.rules.or_empty()) {
        validate_rule(&mut errors, &path, item);
    }
    validate_tls(&mut errors, &spec);
    if let Some(class) = spec.ingress_class_name.as_deref() {
        let path = SPEC.child("ingressClassName");
        errors.check(path, class, names::dns1123_subdomain);
        let annotation = Meta::new(new).annotation(CLASS_ANNOTATION);
        if let Some(other) = annotation.filter(|other| old.is_none() && *other != class) {
            let path = Path::root("annotations");
            let detail = "must match `ingressClassName` when both are specified";
            errors.invalid(path.child(CLASS_ANNOTATION), other, detail);
        }
    }
    errors.0
}

pub fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let status: Option<IngressLoadBalancerStatus> =
        decode_new(&mut errors, new, Some(old), "/status/loadBalancer");
    let Some(status) = status else {
        return errors.0;
    };
    let list_path = Path::root("status.loadBalancer.ingress");
    for (path, point) in list_path.items(status.ingress.or_empty()) {
        if let Some(address) = point.ip.as_deref().filter(|address| !address.is_empty()) {
            addresses::validate_ip(&mut errors, path.child("ip"), address);
        }
        if let Some(name) = point.hostname.as_deref().filter(|name| !name.is_empty()) {
            let path = path.child("hostname");
            errors.check(path, name, names::dns1123_subdomain);
            validate_not_an_ip(&mut errors, path, name);
        }
    }
    errors.0
}

fn validate_not_an_ip(errors: &mut Errors, path: Path<'_>, name: &str) {
    if ip::parse(name).is_some() {
        errors.invalid(path, name, "must be a DNS name, not an IP address");
    }
}

fn validate_host(errors: &mut Errors, path: Path<'_>, host: &str) {
    let messages = if host.contains('*') {
        names::wildcard_dns1123_subdomain(host)
    } else {
        names::dns1123_subdomain(host)
    };
    errors.invalid_each(path, host, messages);
}

fn validate_tls(errors: &mut Errors, spec: &IngressSpec) {
    for (path, tls) in SPEC.child("tls").items(spec.tls.or_empty()) {
        for (path, name) in path.child("hosts").items(tls.hosts.or_empty()) {
            validate_host(errors, path, name);
        }
        if let Some(name) = tls.secret_name.as_deref().filter(|name| !name.is_empty()) {
            errors.check(path.child("secretName"), name, names::dns1123_subdomain);
        }
    }
}

fn validate_rule(errors: &mut Errors, field_path: &Path<'_>, rule: &IngressRule) {
    if let Some(name) = rule.host.as_deref().filter(|name| !name.is_empty()) {
        validate_not_an_ip(errors, field_path.child("host"), name);
        validate_host(errors, field_path.child("host"), name);
    }
    let Some(http) = &rule.http else { return };
    let list_path = field_path.child("http.paths");
    if http.paths.is_empty() {
        errors.required(list_path, "");
    }
    for (field_path, path) in list_path.items(&http.paths) {
        validate_http_path(errors, &field_path, path);
    }
}

fn validate_http_path(errors: &mut Errors, field_path: &Path<'_>, path: &HTTPIngressPath) {
    let text = path.path.or_empty();
    let path_path = field_path.child("path");
    let is_absolute = text.starts_with('/');
    match path.path_type.as_str() {
        "" => {
            errors.required(field_path.child("pathType"), "pathType must be specified");
            return;
        }
        "Exact" | "Prefix" => {
            if !is_absolute {
                errors.invalid(path_path, text, "must be an absolute path");
            }
            for part in ["//", "/./", "/../", "%2f", "%2F"] {
                if text.contains(part) {
                    errors.invalid(path_path, text, format!("must not contain '{part}'"));
                }
            }
            for suffix in ["/..", "/."] {
                if text.ends_with(suffix) {
                    errors.invalid(path_path, text, format!("cannot end with '{suffix}'"));
                }
            }
        }
        "ImplementationSpecific" => {
            if !text.is_empty() && !is_absolute {
                errors.invalid(path_path, text, "must be an absolute path");
            }
        }
        other => errors.not_supported(field_path.child("pathType"), other, PATH_TYPES),
    }
    validate_backend(errors, &field_path.child("backend"), &path.backend);
}

fn validate_backend(errors: &mut Errors, path: &Path<'_>, backend: &IngressBackend) {
    match (&backend.resource, &backend.service) {
        (Some(_), Some(_)) => {
            errors.invalid(*path, "", "cannot set both resource and service backends");
        }
        (Some(resource), None) => validate_reference(errors, &path.child("resource"), resource),
        (None, Some(value)) => validate_service(errors, path, value),
        (None, None) => errors.invalid(*path, "", "resource or service backend is required"),
    }
}

fn validate_service(errors: &mut Errors, path: &Path<'_>, service: &IngressServiceBackend) {
    let name_path = path.child("service.name");
    let name = service.name.as_str();
    errors.check_required(name_path, name, names::dns1123_label);
    let port = service.port.clone().unwrap_or_default();
    match (port.name.or_empty(), port.number.unwrap_or_default()) {
        ("", 0) => errors.required(*path, "port name or number is required"),
        ("", number) => {
            errors.port_number(path.child("service.port.number"), number);
        }
        (name, 0) => errors.check(path.child("service.port.name"), name, names::port_name),
        _ => errors.invalid(*path, "", "cannot set both port name & port number"),
    }
}

fn validate_reference(errors: &mut Errors, path: &Path<'_>, reference: &TypedLocalObjectReference) {
    if let Some(group) = reference.api_group.as_deref() {
        errors.check(path.child("apiGroup"), group, names::dns1123_subdomain);
    }
    for (field, value) in [("kind", &reference.kind), ("name", &reference.name)] {
        names::validate_required_segment(errors, path.child(field), value);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::KIND;
    use super::*;
    use crate::testing::{check_creates, check_statuses, check_updates};

    fn ingress() -> Value {
        json!({"spec": {"rules": [{"host": "a.example", "http": {"paths": [{
            "path": "/", "pathType": "Prefix",
            "backend": {"service": {"name": "web", "port": {"number": 80}}},
        }]}}]}})
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        const PATH: &str = "/spec/rules/0/http/paths/0";
        let path = |field: &str| format!("{PATH}/{field}");
        check_creates(&KIND, &ingress(), &[
            ("/spec/rules", Value::Null, "spec: Invalid value: null: either `defaultBackend` or `rules` must be specified"),
            ("/spec/rules/0/host", json!("10.0.0.1"),
             "spec.rules[0].host: Invalid value: \"10.0.0.1\": must be a DNS name, not an IP address"),
            ("/spec/rules/0/host", json!("*.example"), ""),
            ("/spec/rules/0/host", json!("a.*.example"),
             "spec.rules[0].host: Invalid value: \"a.*.example\": a wildcard DNS-1123 subdomain must start \
              with '*.', followed by a valid DNS subdomain, which must consist of lower case alphanumeric \
              characters, '-' or '.' and end with an alphanumeric character (e.g. '*.example.com', regex \
              used for validation is '\\*\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')"),
            ("/spec/rules/0/http/paths", json!([]), "spec.rules[0].http.paths: Required value"),
            (&path("pathType"), Value::Null,
             "spec.rules[0].http.paths[0].pathType: Required value: pathType must be specified"),
            (&path("pathType"), json!("Regex"),
             "spec.rules[0].http.paths[0].pathType: Unsupported value: \"Regex\": supported values: \
              \"Exact\", \"ImplementationSpecific\", \"Prefix\""),
            (&path("path"), json!("x"), "spec.rules[0].http.paths[0].path: Invalid value: \"x\": must be an absolute path"),
            (&path("path"), json!("/a//b"),
             "spec.rules[0].http.paths[0].path: Invalid value: \"/a//b\": must not contain '//'"),
            (&path("path"), json!("/a/.."),
             "spec.rules[0].http.paths[0].path: Invalid value: \"/a/..\": cannot end with '/..'"),
            (&path("backend"), json!({}),
             "spec.rules[0].http.paths[0].backend: Invalid value: \"\": resource or service backend is required"),
            (&path("backend/service/port"), json!({}),
             "spec.rules[0].http.paths[0].backend: Required value: port name or number is required"),
            (&path("backend/service/port/name"), json!("http"),
             "spec.rules[0].http.paths[0].backend: Invalid value: \"\": cannot set both port name & port number"),
            ("/spec/defaultBackend", json!({"resource": {"kind": "a/b", "name": "n"}}),
             "spec.defaultBackend.resource.kind: Invalid value: \"a/b\": may not contain '/'"),
            ("/spec/tls", json!([{"secretName": "A"}]),
             "spec.tls[0].secretName: Invalid value: \"A\": a lowercase RFC 1123 subdomain must consist of \
              lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric \
              character (e.g. 'example.com', regex used for validation is \
              '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')"),
        ]);
    }

    #[test]
    fn class_must_match_the_annotation_only_on_create() {
        let mut both = ingress();
        both["metadata"] = json!({"annotations": {CLASS_ANNOTATION: "a"}});
        check_creates(
            &KIND,
            &both,
            &[(
                "/spec/ingressClassName",
                json!("b"),
                "annotations.kubernetes.io/ingress.class: Invalid value: \"a\": must match `ingressClassName` when \
                 both are specified",
            )],
        );
        check_updates(&KIND, &both, &[("/spec/ingressClassName", json!("b"), "")]);
    }

    #[test]
    fn status_errors_match_upstream() {
        check_statuses(
            &KIND,
            &ingress(),
            &[
                (
                    "/status",
                    json!({"loadBalancer": {"ingress": [{"ip": "x"}]}}),
                    "status.loadBalancer.ingress[0].ip: Invalid value: \"x\": must be a valid IP address, (e.g. \
                     10.9.8.7 or 2001:db8::ffff)",
                ),
                (
                    "/status",
                    json!({"loadBalancer": {"ingress": [{"hostname": "1.2.3.4"}]}}),
                    "status.loadBalancer.ingress[0].hostname: Invalid value: \"1.2.3.4\": must be a DNS name, not \
                     an IP address",
                ),
            ],
        );
    }
}
