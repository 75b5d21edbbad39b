//! Validation of `spec.conversion`.

use kontiki_apimachinery::field_error::FieldError;
use serde_json::Value;

use super::text;

/// The supported versions of `ConversionReview`.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

pub(super) fn validate(spec: &Value) -> Vec<FieldError> {
    let conversion = &spec["conversion"];
    let mut errors = Vec::new();
    match text(conversion, "strategy") {
        "" => errors.push(FieldError::required("spec.conversion.strategy", "")),
        "None" => {
            if conversion["webhook"].is_object() {
                let path = "spec.conversion.webhook";
                let detail = "should not be set when strategy is not set to Webhook";
                errors.push(FieldError::forbidden(path, detail));
            }
        }
        "Webhook" => errors.extend(validate_webhook(&conversion["webhook"])),
        other => {
            let path = "spec.conversion.strategy";
            errors.push(FieldError::not_supported(path, other, &["None", "Webhook"]));
        }
    }
    errors
}

fn validate_webhook(webhook: &Value) -> Vec<FieldError> {
    let path = "spec.conversion.webhookClientConfig";
    let mut errors = Vec::new();
    let client = &webhook["clientConfig"];
    let (url, service) = (&client["url"], &client["service"]);
    match (url.as_str(), service.is_object()) {
        (None, false) | (Some(_), true) => {
            let detail = "exactly one of url or service is required";
            errors.push(FieldError::required(path, detail));
        }
        (Some(url), false) => errors.extend(validate_url(&format!("{path}.url"), url)),
        (None, true) => errors.extend(service_errors(&format!("{path}.service"), service)),
    }
    let versions: Vec<&str> = webhook["conversionReviewVersions"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    let path = "spec.conversion.conversionReviewVersions";
    if versions.is_empty() {
        errors.push(FieldError::required(path, ""));
    } else if !versions
        .iter()
        .any(|version| REVIEW_VERSIONS.contains(version))
    {
        let detail = format!(
            "must include at least one of {}",
            REVIEW_VERSIONS.join(", ")
        );
        errors.push(FieldError::invalid(path, &versions, detail));
    }
    errors
}

fn validate_url(path: &str, url: &str) -> Option<FieldError> {
    const DESIRED_FORMAT: &str = "; desired format: https://host[/path]";
    let invalid = |message: &str| {
        Some(FieldError::invalid(
            path,
            url,
            format!("{message}{DESIRED_FORMAT}"),
        ))
    };
    let Some((scheme, rest)) = url.split_once("://") else {
        return invalid("'https' is the only allowed URL scheme");
    };
    let (host, query) = (rest.split(['/', '?', '#']).next().unwrap_or_default(), rest);
    match () {
        () if scheme != "https" => invalid("'https' is the only allowed URL scheme"),
        () if host.is_empty() => invalid("host must be specified"),
        () if host.contains('@') => invalid("user information is not permitted in the URL"),
        () if query.contains('#') => invalid("fragments are not permitted in the URL"),
        () if query.contains('?') => invalid("query parameters are not permitted in the URL"),
        () => None,
    }
}

fn service_errors(path: &str, service: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["name", "namespace"] {
        if text(service, field).is_empty() {
            let detail = format!("service {field} is required");
            errors.push(FieldError::required(format!("{path}.{field}"), detail));
        }
    }
    let port = service["port"].as_i64().unwrap_or(443);
    for message in kontiki_apimachinery::names::port_number(port) {
        let detail = format!("port is not valid: {message}");
        errors.push(FieldError::invalid(format!("{path}.port"), port, detail));
    }
    errors
}
