//! Validates audit policies (upstream `ValidatePolicy`).

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::names::dns1123_subdomain;

use super::{GroupResources, Policy, Rule};

const API_VERSION: &str = "audit.k8s.io/v1";

pub(super) fn policy(policy: &Policy) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if policy.api_version != API_VERSION {
        errors.push(FieldError::not_supported("apiVersion", &policy.api_version, &[API_VERSION]));
    }
    if policy.kind != "Policy" {
        errors.push(FieldError::not_supported("kind", policy.kind.as_str(), &["Policy"]));
    }
    if policy.rules.is_empty() {
        let detail = "a policy without rules records nothing";
        errors.push(FieldError::required("rules", detail));
    }
    for (idx, rule) in policy.rules.iter().enumerate() {
        let path = format!("rules[{idx}]");
        validate_request_type(&mut errors, &path, rule);
        validate_urls(&mut errors, &path, rule);
        for (idx, group) in rule.resources.iter().enumerate() {
            validate_resources(&mut errors, &format!("{path}.resources[{idx}]"), group);
        }
    }
    errors
}

fn validate_request_type(errors: &mut Vec<FieldError>, path: &str, rule: &Rule) {
    let has_resources = !rule.resources.is_empty() || !rule.namespaces.is_empty();
    if has_resources && !rule.non_resource_urls.is_empty() {
        let detail = "rules cannot apply to both regular resources and non-resource URLs";
        let path = format!("{path}.nonResourceURLs");
        errors.push(FieldError::invalid(path, &rule.non_resource_urls, detail));
    }
}

fn validate_urls(errors: &mut Vec<FieldError>, path: &str, rule: &Rule) {
    for (idx, url) in rule.non_resource_urls.iter().enumerate() {
        let mut reject = |detail: &str| {
            let path = format!("{path}.nonResourceURLs[{idx}]");
            errors.push(FieldError::invalid(path, url.as_str(), detail));
        };
        if url == "*" {
            continue;
        }
        if !url.starts_with('/') {
            reject("non-resource URL rules must begin with a '/' character");
        }
        if url.strip_suffix('*').unwrap_or(url).contains('*') {
            reject("non-resource URL wildcards '*' must be the final character of the rule");
        }
    }
}

fn validate_resources(errors: &mut Vec<FieldError>, path: &str, group: &GroupResources) {
    if !group.group.is_empty() {
        let path = format!("{path}.group");
        errors.extend(FieldError::check(&path, &group.group, dns1123_subdomain));
    }
    if !group.resource_names.is_empty() && group.resources.is_empty() {
        let detail = "using resourceNames requires at least one resource";
        let path = format!("{path}.resourceNames");
        errors.push(FieldError::invalid(path, &group.resource_names, detail));
    }
}
