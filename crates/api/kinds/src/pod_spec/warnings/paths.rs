//! Warnings about files in a volume that overwrite one another, or whose path is also a directory.

use k8s_openapi::api::core::v1::{DownwardAPIVolumeFile, KeyToPath, Volume, VolumeProjection};
use kontiki_apimachinery::field_error::go_quote;
use kontiki_apimachinery::field_path::Given;

use super::is_full;

/// Earlier files of a volume that one more is compared with.
const COMPARED: usize = 32;

/// Where a file goes, and which part of a projected volume it comes from.
struct File<'a> {
    path: &'a str,
    part: Option<Part<'a>>,
}

/// The sort of a part, and its name if it has one.
type Part<'a> = (&'static str, Option<&'a str>);

impl File<'_> {
    /// Whether they are one, or one is a folder on the way to the other.
    fn overlaps(&self, other: &File<'_>) -> bool {
        let is_below = |path: &str, folder: &str| {
            let rest = path.strip_prefix(folder);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        is_below(self.path, other.path) || is_below(other.path, self.path)
    }

    fn describe(&self) -> String {
        let path = go_quote(self.path);
        match self.part {
            None => path,
            Some((sort, None)) => format!("{path} ({sort})"),
            Some((sort, Some(name))) => format!("{path} ({sort} {})", go_quote(name)),
        }
    }
}

pub(super) fn warn(warnings: &mut Vec<String>, volumes: &[Volume]) {
    for volume in volumes {
        let mut tell = |what: &dyn Fn() -> String, files: &[File<'_>]| {
            for (file, other) in overlapping(files) {
                if is_full(warnings) {
                    return;
                }
                let (name, what) = (go_quote(&volume.name), what());
                let (file, other) = (file.describe(), other.describe());
                let warning =
                    format!("volume {name} ({what}): overlapping paths: {file} with {other}");
                warnings.push(warning);
            }
        };
        if let Some(source) = &volume.config_map {
            let what = || format!("ConfigMap {}", go_quote(&source.name));
            tell(&what, &of_keys(source.items.given(), None));
        }
        if let Some(source) = &volume.secret {
            let what = || format!("Secret {}", go_quote(source.secret_name.given()));
            tell(&what, &of_keys(source.items.given(), None));
        }
        if let Some(source) = &volume.downward_api {
            let what = || "DownwardAPI".to_owned();
            tell(&what, &of_fields(source.items.given(), None));
        }
        if let Some(source) = &volume.projected {
            let files = source.sources.given().iter().flat_map(of_projection);
            tell(&|| "Projected".to_owned(), &files.collect::<Vec<_>>());
        }
    }
}

fn overlapping<'a, 'b>(
    files: &'a [File<'b>],
) -> impl Iterator<Item = (&'a File<'b>, &'a File<'b>)> {
    files.iter().enumerate().flat_map(move |(i, file)| {
        let others = files[..i].iter().take(COMPARED);
        let others = others.filter(move |other| {
            !file.path.is_empty() && !other.path.is_empty() && file.overlaps(other)
        });
        others.map(move |other| (file, other))
    })
}

fn file<'a>(path: &'a str, part: Option<Part<'a>>) -> File<'a> {
    let path = path.trim_end_matches('/');
    File { path, part }
}

fn of_keys<'a>(items: &'a [KeyToPath], part: Option<Part<'a>>) -> Vec<File<'a>> {
    let items = items.iter();
    items.map(|item| file(&item.path, part)).collect()
}

fn of_fields<'a>(items: &'a [DownwardAPIVolumeFile], part: Option<Part<'a>>) -> Vec<File<'a>> {
    let items = items.iter();
    items.map(|item| file(&item.path, part)).collect()
}

fn of_projection(source: &VolumeProjection) -> Vec<File<'_>> {
    if let Some(map) = &source.config_map {
        let part = ("ConfigMap", Some(map.name.as_str()));
        of_keys(map.items.given(), Some(part))
    } else if let Some(secret) = &source.secret {
        let part = ("Secret", Some(secret.name.as_str()));
        of_keys(secret.items.given(), Some(part))
    } else if let Some(downward) = &source.downward_api {
        of_fields(downward.items.given(), Some(("DownwardAPI", None)))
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
    fn files_in_one_place_are_told() {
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
    fn a_long_name_is_not_told_for_each_file() {
        let items = vec![json!({"key": "k", "path": "a"}); 1_000];
        let map = json!({"name": "n".repeat(100_000), "items": items});
        let volumes = json!([{"name": "p", "projected": {"sources": [{"configMap": map}]}}]);
        let volumes: Vec<Volume> = serde_json::from_value(volumes).unwrap();
        let mut warnings = Vec::new();
        warn(&mut warnings, &volumes);
        assert_eq!(warnings.len(), 1);
    }
}
