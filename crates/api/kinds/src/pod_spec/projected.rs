//! Validation of projected volumes, which combine several sources in one directory.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ProjectedVolumeSource, VolumeProjection};
use kontiki_apimachinery::field_path::{Errors, Given, Path};
use kontiki_apimachinery::names;

use super::volumes::{downward_file, items, mode};

/// Checks the volume's source at `at`.
pub fn validate(errors: &mut Errors, at: &Path<'_>, projected: &ProjectedVolumeSource) {
    mode(errors, at.child("defaultMode"), projected.default_mode);
    let list = at.child("sources");
    let mut known = BTreeSet::new();
    for (i, source) in projected.sources.given().iter().enumerate() {
        projection(errors, at, &list.index(i), source);
        let mut told: Option<&str> = None;
        for (path, named) in paths(source) {
            if path.is_empty() || known.insert(path) {
                continue;
            }
            // A source is named once: its name may be long, and its paths many.
            if told.is_none_or(|told| !std::ptr::eq(told, named)) {
                errors.invalid(*at, named, "conflicting duplicate paths");
            }
            told = Some(named);
        }
    }
}

/// Where the files of a source go, each with the value that upstream names when it is taken.
fn paths(source: &VolumeProjection) -> Vec<(&str, &str)> {
    let mut paths = Vec::new();
    if let Some(secret) = &source.secret {
        let items = secret.items.given().iter();
        paths.extend(items.map(|item| (item.path.as_str(), secret.name.as_str())));
    }
    if let Some(map) = &source.config_map {
        let items = map.items.given().iter();
        paths.extend(items.map(|item| (item.path.as_str(), map.name.as_str())));
    }
    if let Some(downward) = &source.downward_api {
        let items = downward.items.given().iter();
        paths.extend(items.map(|item| (item.path.as_str(), item.path.as_str())));
    }
    paths
}

fn projection(errors: &mut Errors, volume: &Path<'_>, at: &Path<'_>, source: &VolumeProjection) {
    if let Some(secret) = &source.secret {
        let at = at.child("secret");
        if secret.name.is_empty() {
            errors.required(at.child("name"), "");
        }
        items(errors, &at.child("items"), secret.items.given());
    }
    if let Some(config_map) = &source.config_map {
        let at = at.child("configMap");
        if config_map.name.is_empty() {
            errors.required(at.child("name"), "");
        }
        items(errors, &at.child("items"), config_map.items.given());
    }
    for file in source
        .downward_api
        .iter()
        .flat_map(|downward| downward.items.given())
    {
        downward_file(errors, &at.child("downwardAPI"), file);
    }
    if let Some(token) = &source.service_account_token {
        let seconds_at = at.child("serviceAccountToken");
        let seconds_at = seconds_at.child("expirationSeconds");
        let seconds = token.expiration_seconds.unwrap_or_default();
        if seconds < 600 {
            let detail = "may not specify a duration less than 10 minutes";
            errors.invalid(seconds_at, seconds, detail);
        }
        if seconds > 1 << 32 {
            let detail = "may not specify a duration larger than 2^32 seconds";
            errors.invalid(seconds_at, seconds, detail);
        }
        // Upstream looks for the path at the volume itself.
        let path_at = volume.child("path");
        if token.path.is_empty() {
            errors.required(path_at, "");
        } else {
            names::local_nonreserved_path(errors, path_at, &token.path);
        }
    }
    if n_types(source) > 1 {
        let detail = "may not specify more than 1 volume type per source";
        errors.forbidden(*at, detail);
    }
}

fn n_types(source: &VolumeProjection) -> usize {
    // All by name, lest one be forgotten that a later version brings.
    let VolumeProjection {
        cluster_trust_bundle,
        config_map,
        downward_api,
        pod_certificate,
        secret,
        service_account_token,
    } = source;
    let given = [
        cluster_trust_bundle.is_some(),
        config_map.is_some(),
        downward_api.is_some(),
        pod_certificate.is_some(),
        secret.is_some(),
        service_account_token.is_some(),
    ];
    given.into_iter().filter(|is_given| *is_given).count()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_two_sources_write_one_file() {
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
        let said: Vec<String> = errors.0.iter().map(ToString::to_string).collect();
        assert_eq!(
            said,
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
