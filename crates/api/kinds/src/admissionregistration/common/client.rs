//! Validation of a webhook's `clientConfig`: a URL or a Service reference (upstream
//! `apiserver/pkg/util/webhook`).

use k8s_openapi::api::admissionregistration::v1::{ServiceReference, WebhookClientConfig};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::names;

const DESIRED_FORMAT: &str = "; desired format: https://host[/path]";

pub fn validate(errors: &mut Errors, path: &Path<'_>, config: &WebhookClientConfig) {
    match (config.url.as_deref(), &config.service) {
        (Some(text), None) => validate_url(errors, path.child("url"), text),
        (None, Some(value)) => validate_service(errors, &path.child("service"), value),
        _ => errors.required(*path, "exactly one of url or service is required"),
    }
}

/// The URL components that validation needs. Parsed by hand so that errors match Go's `net/url`.
#[derive(Debug, PartialEq, Eq)]
struct Url<'a> {
    scheme: &'a str,
    user: Option<&'a str>,
    host: &'a str,
    query: &'a str,
    fragment: &'a str,
}

impl<'a> Url<'a> {
    fn parse(text: &'a str) -> Result<Self, String> {
        let quoted = kontiki_apimachinery::field_error::go_quote(text);
        if text.bytes().any(|byte| byte < 0x20 || byte == 0x7f) {
            return Err(format!("parse {quoted}: net/url: invalid control character in URL"));
        }
        let (text, fragment) = text.split_once('#').unwrap_or((text, ""));
        let (text, query) = text.split_once('?').unwrap_or((text, ""));
        let is_scheme = |scheme: &&str| {
            scheme.starts_with(|c: char| c.is_ascii_alphabetic())
                && scheme.bytes().all(|b| b.is_ascii_alphanumeric() || b"+-.".contains(&b))
        };
        let (scheme, rest) = match text.split_once(':') {
            Some(("", _)) => return Err(format!("parse {quoted}: missing protocol scheme")),
            Some((scheme, rest)) if is_scheme(&scheme) => (scheme, rest),
            Some((segment, _)) if !segment.contains('/') => {
                return Err(format!(
                    "parse {quoted}: first path segment in URL cannot contain colon"
                ));
            }
            _ => ("", text),
        };
        let authority = rest
            .strip_prefix("//")
            .map_or("", |rest| rest.split_once('/').map_or(rest, |(authority, _)| authority));
        let (user, host) = match authority.rsplit_once('@') {
            Some((user, host)) => (Some(user), host),
            None => (None, authority),
        };
        let port = host.rsplit_once(':').map_or("", |(_, port)| port);
        if !host.ends_with(']') && !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(format!("parse {quoted}: invalid port \":{port}\" after host"));
        }
        Ok(Self { scheme, user, host, query, fragment })
    }
}

fn validate_url(errors: &mut Errors, path: Path<'_>, text: &str) {
    let url = match Url::parse(text) {
        Ok(url) => url,
        Err(error) => {
            let detail = format!("url must be a valid URL: {error}{DESIRED_FORMAT}");
            errors.required(path, detail);
            return;
        }
    };
    if !url.scheme.eq_ignore_ascii_case("https") {
        let detail = format!("'https' is the only allowed URL scheme{DESIRED_FORMAT}");
        errors.invalid(path, url.scheme.to_lowercase(), detail);
    }
    if url.host.is_empty() {
        errors.invalid(path, "", format!("host must be specified{DESIRED_FORMAT}"));
    }
    if let Some(user) = url.user {
        errors.invalid(path, user, "user information is not permitted in the URL");
    }
    for (part, detail) in [
        (url.fragment, "fragments are not permitted in the URL"),
        (url.query, "query parameters are not permitted in the URL"),
    ] {
        if !part.is_empty() {
            errors.invalid(path, part, detail);
        }
    }
}

fn validate_service(errors: &mut Errors, field_path: &Path<'_>, service: &ServiceReference) {
    if service.name.is_empty() {
        errors.required(field_path.child("name"), "service name is required");
    }
    if service.namespace.is_empty() {
        let detail = "service namespace is required";
        errors.required(field_path.child("namespace"), detail);
    }
    let port = service.port.unwrap_or_default();
    let messages = names::port_number(port);
    if !messages.is_empty() {
        let detail = format!("port is not valid: {}", messages.join(","));
        errors.invalid(field_path.child("port"), port, detail);
    }
    validate_path(errors, field_path.child("path"), service.path.or_empty());
}

fn validate_path(errors: &mut Errors, field_path: Path<'_>, path: &str) {
    match path {
        "" | "/" => return,
        "//" => {
            errors.invalid(field_path, path, "segment[0] may not be empty");
            return;
        }
        _ => {}
    }
    let segments = match path.strip_prefix('/') {
        Some(segments) => segments,
        None => {
            errors.invalid(field_path, path, "must start with a '/'");
            let first = path.chars().next().map_or(0, char::len_utf8);
            &path[first..]
        }
    };
    let segments = segments.strip_suffix('/').unwrap_or(segments);
    for (i, segment) in segments.split('/').enumerate() {
        if segment.is_empty() {
            errors.invalid(field_path, path, format!("segment[{i}] may not be empty"));
            continue;
        }
        for message in names::dns1123_subdomain(segment) {
            errors.invalid(field_path, path, format!("segment[{i}]: {message}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::first_error;

    #[test]
    #[rustfmt::skip]
    fn client_config_errors_match_upstream() {
        for (config, expected) in [
            (json!({}), "c: Required value: exactly one of url or service is required"),
            (json!({"url": "https://a.example/x"}), ""),
            (json!({"url": "https://[::1]:8443"}), ""),
            (json!({"url": "http://a.example"}),
             "c.url: Invalid value: \"http\": 'https' is the only allowed URL scheme; desired format: \
              https://host[/path]"),
            (json!({"url": "https:///x"}),
             "c.url: Invalid value: \"\": host must be specified; desired format: https://host[/path]"),
            (json!({"url": "https://u:p@a.example"}),
             "c.url: Invalid value: \"u:p\": user information is not permitted in the URL"),
            (json!({"url": "https://a.example/#x"}), "c.url: Invalid value: \"x\": fragments are not permitted in the URL"),
            (json!({"url": "https://a.example?x=y"}),
             "c.url: Invalid value: \"x=y\": query parameters are not permitted in the URL"),
            (json!({"url": ":x"}),
             "c.url: Required value: url must be a valid URL: parse \":x\": missing protocol scheme; desired \
              format: https://host[/path]"),
            (json!({"service": {"name": "", "namespace": "n", "port": 443}}),
             "c.service.name: Required value: service name is required"),
            (json!({"service": {"name": "s", "namespace": "n", "port": 0}}),
             "c.service.port: Invalid value: 0: port is not valid: must be between 1 and 65535, inclusive"),
            (json!({"service": {"name": "s", "namespace": "n", "port": 443, "path": "x"}}),
             "c.service.path: Invalid value: \"x\": must start with a '/'"),
            (json!({"service": {"name": "s", "namespace": "n", "port": 443, "path": "/a//b"}}),
             "c.service.path: Invalid value: \"/a//b\": segment[1] may not be empty"),
        ] {
            let mut errors = Errors::default();
            let decoded = serde_json::from_value(config.clone()).unwrap();
            validate(&mut errors, &Path::root("c"), &decoded);
            assert_eq!(first_error(&errors.0), expected, "{config}");
        }
    }
}
