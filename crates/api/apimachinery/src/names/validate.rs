//! Validators that report errors for a field path.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{dns1123_subdomain, path_segment, qualified_name, regex_error};
use crate::field_path::{Errors, Path};
use crate::ip::BAD_IP;
use crate::meta;

pub fn validate_label_key(errors: &mut Errors, path: Path<'_>, key: &str) {
    errors.check(path, key, qualified_name);
}

pub fn validate_label_map(
    errors: &mut Errors,
    path: &Path<'_>,
    labels: Option<&BTreeMap<String, String>>,
) {
    if labels.is_some_and(|labels| !labels.is_empty()) {
        errors.0.extend(meta::validate_labels_map(labels, &path.to_string()));
    }
}

pub fn validate_annotation_map(
    errors: &mut Errors,
    path: &Path<'_>,
    annotations: Option<&BTreeMap<String, String>>,
) {
    let pairs =
        annotations.into_iter().flatten().map(|(key, value)| (key.as_str(), value.as_str()));
    errors.0.extend(meta::validate_annotations(pairs, &path.to_string()));
}

/// Validates a required name that is used as a URL path segment.
pub fn validate_required_segment(errors: &mut Errors, path: Path<'_>, value: &str) {
    if value.is_empty() {
        errors.required(path, "");
    } else {
        errors.invalid_each(path, value, path_segment(value, false));
    }
}

/// Validates a domain followed by a path, such as `acme.io/foo`.
pub fn validate_domain_prefixed_path(errors: &mut Errors, path: Path<'_>, text: &str) {
    let (domain, value) = match text.split_once('/') {
        Some((domain, value)) if !domain.is_empty() && !value.is_empty() => (domain, value),
        _ => {
            let detail = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            errors.invalid(path, text, detail);
            return;
        }
    };
    errors.check(path, domain, dns1123_subdomain);
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte);
    if !value.bytes().all(allowed) {
        let regex = "[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+";
        errors.invalid(path, value, regex_error("Invalid path", regex, &[]));
    }
}

/// Validates a domain with at least three segments, such as the name of a webhook.
pub fn validate_fully_qualified_name(errors: &mut Errors, path: Path<'_>, name: &str) {
    let messages = dns1123_subdomain(name);
    if name.is_empty() {
        errors.required(path, "");
    } else if !messages.is_empty() {
        errors.invalid(path, name, messages.join(","));
    } else if name.split('.').count() < 3 {
        let detail = "should be a domain with at least three segments separated by dots";
        errors.invalid(path, name, detail);
    }
}

pub fn validate_csi_driver_name(errors: &mut Errors, path: Path<'_>, name: &str) {
    const MAX_BYTES: usize = 63;
    if name.is_empty() {
        errors.required(path, "");
    }
    if name.len() > MAX_BYTES {
        errors.too_long(path, MAX_BYTES);
    }
    errors.invalid_each(path, name, dns1123_subdomain(&name.to_lowercase()));
}

pub fn validate_ip(errors: &mut Errors, path: Path<'_>, address: &str) {
    if address.parse::<IpAddr>().is_err() {
        errors.invalid(path, address, BAD_IP);
    }
}

/// Validates a path within a volume: it must be relative and must not contain `..`.
pub fn validate_local_descending_path(errors: &mut Errors, path: Path<'_>, value: &str) {
    if value.starts_with('/') {
        errors.invalid(path, value, "must be a relative path");
    }
    validate_no_backsteps(errors, path, value);
}

pub fn validate_no_backsteps(errors: &mut Errors, path: Path<'_>, value: &str) {
    if value.split('/').any(|part| part == "..") {
        errors.invalid(path, value, "must not contain '..'");
    }
}

/// Validates a path within a volume that also must not start with `..`, because the kubelet
/// reserves such names.
pub fn validate_local_nonreserved_path(errors: &mut Errors, path: Path<'_>, value: &str) {
    validate_local_descending_path(errors, path, value);
    if value.starts_with("..") && !value.starts_with("../") {
        errors.invalid(path, value, "must not start with '..'");
    }
}
