//! Validation of projected volumes, which combine several sources in one directory.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ProjectedVolumeSource, VolumeProjection};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::names;

use super::certificates;
use super::volumes::{validate_downward_file, validate_items, validate_mode};

pub fn validate(errors: &mut Errors, field_path: &Path<'_>, projected: &ProjectedVolumeSource) {
    validate_mode(errors, field_path.child("defaultMode"), projected.default_mode);
    let mut seen = BTreeSet::new();
    for (item_path, source) in field_path.child("sources").items(projected.sources.or_empty()) {
        validate_projection(errors, field_path, &item_path, source);
        let mut reported: Option<&str> = None;
        for (path, source_name) in paths(source) {
            if path.is_empty() || seen.insert(path) {
                continue;
            }
            // Report each source once: its name may be long, and it may have many paths.
            if reported.is_none_or(|reported| !std::ptr::eq(reported, source_name)) {
                errors.invalid(*field_path, source_name, "conflicting duplicate paths");
            }
            reported = Some(source_name);
        }
    }
}

/// The path of each file of a source, with the value that upstream reports if the path conflicts.
fn paths(source: &VolumeProjection) -> Vec<(&str, &str)> {
    let mut paths = Vec::new();
    if let Some(secret) = &source.secret {
        let items = secret.items.or_empty().iter();
        paths.extend(items.map(|item| (item.path.as_str(), secret.name.as_str())));
    }
    if let Some(map) = &source.config_map {
        let items = map.items.or_empty().iter();
        paths.extend(items.map(|item| (item.path.as_str(), map.name.as_str())));
    }
    if let Some(downward) = &source.downward_api {
        let items = downward.items.or_empty().iter();
        paths.extend(items.map(|item| (item.path.as_str(), item.path.as_str())));
    }
    paths.extend(certificates::paths(source).map(|path| (path, path)));
    paths
}

fn validate_projection(
    errors: &mut Errors,
    volume: &Path<'_>,
    path: &Path<'_>,
    source: &VolumeProjection,
) {
    if let Some(secret) = &source.secret {
        let path = path.child("secret");
        if secret.name.is_empty() {
            errors.required(path.child("name"), "");
        }
        validate_items(errors, &path.child("items"), secret.items.or_empty());
    }
    if let Some(config_map) = &source.config_map {
        let path = path.child("configMap");
        if config_map.name.is_empty() {
            errors.required(path.child("name"), "");
        }
        validate_items(errors, &path.child("items"), config_map.items.or_empty());
    }
    for file in source.downward_api.iter().flat_map(|downward| downward.items.or_empty()) {
        validate_downward_file(errors, &path.child("downwardAPI"), file);
    }
    if let Some(token) = &source.service_account_token {
        let seconds_path = path.child("serviceAccountToken");
        let seconds_path = seconds_path.child("expirationSeconds");
        let seconds = token.expiration_seconds.unwrap_or_default();
        if seconds < 600 {
            let detail = "may not specify a duration less than 10 minutes";
            errors.invalid(seconds_path, seconds, detail);
        }
        if seconds > 1 << 32 {
            let detail = "may not specify a duration larger than 2^32 seconds";
            errors.invalid(seconds_path, seconds, detail);
        }
        // Upstream reports an invalid token path on the volume, not on the source.
        let path_path = volume.child("path");
        if token.path.is_empty() {
            errors.required(path_path, "");
        } else {
            names::validate_local_nonreserved_path(errors, path_path, &token.path);
        }
    }
    certificates::validate(errors, path, source);
    if source_type_count(source) > 1 {
        let detail = "may not specify more than 1 volume type per source";
        errors.forbidden(*path, detail);
    }
}

fn source_type_count(source: &VolumeProjection) -> usize {
    // The exhaustive pattern fails to compile when Kubernetes adds a source type.
    let VolumeProjection {
        cluster_trust_bundle,
        config_map,
        downward_api,
        pod_certificate,
        secret,
        service_account_token,
    } = source;
    let specified = [
        cluster_trust_bundle.is_some(),
        config_map.is_some(),
        downward_api.is_some(),
        pod_certificate.is_some(),
        secret.is_some(),
        service_account_token.is_some(),
    ];
    specified.into_iter().filter(|is_given| *is_given).count()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    #[test]
    fn conflicting_paths_and_invalid_sources_are_rejected() {
        let item = json!({"key": "k", "path": "p"});
        let other = json!({"key": "k", "path": "q"});
        let source = json!({"sources": [
            {},
            {"secret": {"name": "s", "items": [item, other]}},
            {"configMap": {"name": "c", "items": [item, other]}, "downwardAPI": {}},
            {"serviceAccountToken": {"expirationSeconds": 5, "path": ""}},
        ]});
        let source = serde_json::from_value(source).unwrap();
        let mut errors = Errors::default();
        validate(&mut errors, &Path::root("projected"), &source);
        let messages = texts(&errors.0);
        assert_eq!(
            messages,
            [
                "projected.sources[2]: Forbidden: may not specify more than 1 volume type per source",
                "projected: Invalid value: \"c\": conflicting duplicate paths",
                "projected.sources[3].serviceAccountToken.expirationSeconds: Invalid value: 5: may not specify a \
                 duration less than 10 minutes",
                "projected.path: Required value",
            ]
        );
    }
}
