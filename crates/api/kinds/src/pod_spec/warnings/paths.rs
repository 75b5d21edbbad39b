//! Warnings about files in a volume that overwrite one another, or whose path is also a directory.

use k8s_openapi::api::core::v1::{DownwardAPIVolumeFile, KeyToPath, Volume, VolumeProjection};
use kontiki_apimachinery::field_error::go_quote;
use kontiki_apimachinery::field_path::OrEmpty;

use super::is_full;

/// The number of earlier files of a volume that each file is compared with.
const MAX_COMPARED: usize = 32;

/// A file's path, and the source of a projected volume that it comes from.
struct File<'a> {
    path: &'a str,
    origin: Option<ProjectedSource<'a>>,
}

/// The type of a projected source, and its name if it has one.
type ProjectedSource<'a> = (&'static str, Option<&'a str>);

impl File<'_> {
    /// Whether the paths are equal, or one is a parent directory of the other.
    fn overlaps(&self, other: &File<'_>) -> bool {
        let is_below = |path: &str, folder: &str| {
            path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        is_below(self.path, other.path) || is_below(other.path, self.path)
    }

    fn describe(&self) -> String {
        let path = go_quote(self.path);
        match self.origin {
            None => path,
            Some((source_type, None)) => format!("{path} ({source_type})"),
            Some((source_type, Some(name))) => format!("{path} ({source_type} {})", go_quote(name)),
        }
    }
}

pub(super) fn warn(warnings: &mut Vec<String>, volumes: &[Volume]) {
    for volume in volumes {
        let mut warn_about = |describe_source: &dyn Fn() -> String, files: &[File<'_>]| {
            for (file, other) in overlapping(files) {
                if is_full(warnings) {
                    return;
                }
                let name = go_quote(&volume.name);
                let describe_source = describe_source();
                let file = file.describe();
                let other = other.describe();
                let warning = format!(
                    "volume {name} ({describe_source}): overlapping paths: {file} with {other}"
                );
                warnings.push(warning);
            }
        };
        if let Some(source) = &volume.config_map {
            let describe_source = || format!("ConfigMap {}", go_quote(&source.name));
            warn_about(&describe_source, &key_files(source.items.or_empty(), None));
        }
        if let Some(source) = &volume.secret {
            let describe_source = || format!("Secret {}", go_quote(source.secret_name.or_empty()));
            warn_about(&describe_source, &key_files(source.items.or_empty(), None));
        }
        if let Some(source) = &volume.downward_api {
            let describe_source = || "DownwardAPI".to_owned();
            warn_about(&describe_source, &downward_api_files(source.items.or_empty(), None));
        }
        if let Some(source) = &volume.projected {
            let files = source.sources.or_empty().iter().flat_map(projected_files);
            warn_about(&|| "Projected".to_owned(), &files.collect::<Vec<_>>());
            if source.sources.or_empty().contains(&VolumeProjection::default()) {
                let name = go_quote(&volume.name);
                warnings.push(format!("volume {name} (Projected) has no sources provided"));
            }
        }
    }
}

fn overlapping<'a, 'b>(
    files: &'a [File<'b>],
) -> impl Iterator<Item = (&'a File<'b>, &'a File<'b>)> {
    files.iter().enumerate().flat_map(move |(i, file)| {
        files[..i]
            .iter()
            .take(MAX_COMPARED)
            .filter(move |other| {
                !file.path.is_empty() && !other.path.is_empty() && file.overlaps(other)
            })
            .map(move |other| (file, other))
    })
}

fn file<'a>(path: &'a str, origin: Option<ProjectedSource<'a>>) -> File<'a> {
    let path = path.trim_end_matches('/');
    File { path, origin }
}

fn key_files<'a>(items: &'a [KeyToPath], origin: Option<ProjectedSource<'a>>) -> Vec<File<'a>> {
    items.iter().map(|item| file(&item.path, origin)).collect()
}

fn downward_api_files<'a>(
    items: &'a [DownwardAPIVolumeFile],
    origin: Option<ProjectedSource<'a>>,
) -> Vec<File<'a>> {
    items.iter().map(|item| file(&item.path, origin)).collect()
}

fn projected_files(source: &VolumeProjection) -> Vec<File<'_>> {
    if let Some(map) = &source.config_map {
        let origin = ("ConfigMap", Some(map.name.as_str()));
        key_files(map.items.or_empty(), Some(origin))
    } else if let Some(secret) = &source.secret {
        let origin = ("Secret", Some(secret.name.as_str()));
        key_files(secret.items.or_empty(), Some(origin))
    } else if let Some(downward) = &source.downward_api {
        downward_api_files(downward.items.or_empty(), Some(("DownwardAPI", None)))
    } else if let Some(token) = &source.service_account_token {
        vec![file(&token.path, Some(("ServiceAccountToken", None)))]
    } else {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn overlapping_paths_produce_warnings() {
        let items = |paths: &[&str]| -> Vec<_> {
            let item = |path: &&str| json!({"key": "k", "path": path});
            paths.iter().map(item).collect()
        };
        let volumes = json!([
            {"name": "v", "configMap": {"name": "c", "items": items(&["a", "b/", "b/c", "bc"])}},
            {"name": "p", "projected": {"sources": [
                {"secret": {"name": "s", "items": items(&["token"])}},
                {"serviceAccountToken": {"path": "token"}},
            ]}},
        ]);
        let volumes: Vec<Volume> = serde_json::from_value(volumes).unwrap();
        let mut warnings = Vec::new();
        warn(&mut warnings, &volumes);
        assert_eq!(
            warnings,
            [
                "volume \"v\" (ConfigMap \"c\"): overlapping paths: \"b/c\" with \"b\"",
                "volume \"p\" (Projected): overlapping paths: \"token\" (ServiceAccountToken) with \"token\" \
                 (Secret \"s\")",
            ]
        );
    }

    #[test]
    fn warning_size_is_bounded_for_long_names() {
        let items = vec![json!({"key": "k", "path": "a"}); 1_000];
        let map = json!({"name": "n".repeat(100_000), "items": items});
        let volumes = json!([{"name": "p", "projected": {"sources": [{"configMap": map}]}}]);
        let volumes: Vec<Volume> = serde_json::from_value(volumes).unwrap();
        let mut warnings = Vec::new();
        warn(&mut warnings, &volumes);
        assert_eq!(warnings.len(), 1);
    }
}
