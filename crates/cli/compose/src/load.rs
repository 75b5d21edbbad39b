//! Loads the Compose files of a project: finds, parses, interpolates and merges them, and resolves `extends`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_io::files;
use serde_json::{Map, Value};

use super::interpolate;
use super::mapping::Warnings;

/// The default file names, in order of preference.
const DEFAULT_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yaml",
    "docker-compose.yml",
];
/// Maximum number of `extends` that are resolved, which also ends cycles.
const MAX_EXTENDS: usize = 16;
/// Lists that a later file replaces. All others are concatenated.
const REPLACED_LISTS: [&str; 3] = ["command", "entrypoint", "test"];

/// The merged Compose files of a project.
pub struct Loaded {
    /// The folder that paths are relative to.
    pub folder: PathBuf,
    pub document: Value,
    /// Variables of the environment and of `.env`.
    pub variables: BTreeMap<String, String>,
}

/// Reads a project's files.
pub fn load(explicit: &[PathBuf], warnings: &Warnings) -> Result<Loaded> {
    let paths = match explicit {
        [] => default_files()?,
        explicit => explicit.to_vec(),
    };
    let first = paths.first().context("no file")?;
    let folder = first.parent().filter(|it| !it.as_os_str().is_empty());
    let folder = std::path::absolute(folder.unwrap_or(Path::new(".")))?;
    let mut variables = BTreeMap::new();
    let env = folder.join(".env");
    if env.exists() {
        variables.extend(env_file(&files::read(&env)?));
    }
    // Variables that are not UTF-8 are skipped.
    let own = std::env::vars_os();
    variables.extend(own.filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?))));
    let mut document = Value::Object(Map::new());
    for path in &paths {
        merge(&mut document, read(path, &variables, warnings)?, "");
    }
    for path in included(&mut document)? {
        let mut base_value = read(&folder.join(path), &variables, warnings)?;
        merge(&mut base_value, std::mem::take(&mut document), "");
        document = base_value;
    }
    extend(&mut document, &folder, &variables, warnings)?;
    Ok(Loaded {
        folder,
        document,
        variables,
    })
}

fn default_files() -> Result<Vec<PathBuf>> {
    let first = DEFAULT_FILES
        .iter()
        .map(PathBuf::from)
        .find(|path| path.exists());
    let first =
        first.context("no compose.yaml in the current directory; specify a file with -f")?;
    let stem = first.file_stem().unwrap_or_default().to_string_lossy();
    let overrides = ["yaml", "yml"].map(|end| PathBuf::from(format!("{stem}.override.{end}")));
    let others = overrides.into_iter().filter(|path| path.exists()).take(1);
    Ok([first].into_iter().chain(others).collect())
}

fn read(path: &Path, variables: &BTreeMap<String, String>, warnings: &Warnings) -> Result<Value> {
    let text = files::read(path)?;
    let document: Result<Value, _> = serde_saphyr::from_str(&text);
    let mut document = document
        .map_err(files::yaml_error)
        .with_context(|| path.display().to_string())?;
    if !document.is_object() {
        let path = path.display();
        bail!("{path} is not a Compose file: expected a mapping");
    }
    interpolate::file(&mut document, variables, warnings)
        .with_context(|| path.display().to_string())?;
    Ok(document)
}

/// The lines `NAME=value` of an env file.
pub fn env_file(text: &str) -> Vec<(String, String)> {
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .filter_map(|line| {
            let line = line.strip_prefix("export ").unwrap_or(line);
            let (name, value) = line.split_once('=')?;
            Some((name.trim().to_owned(), unquoted(value.trim())))
        })
        .collect()
}

fn unquoted(value: &str) -> String {
    for quote in ['"', '\''] {
        let inner = value
            .strip_prefix(quote)
            .and_then(|rest| rest.split_once(quote));
        if let Some((inner, _)) = inner {
            return if quote == '"' {
                inner.replace("\\n", "\n")
            } else {
                inner.to_owned()
            };
        }
    }
    // A `#` only starts a comment after a space.
    let end = value.find(" #").unwrap_or(value.len());
    value[..end].trim_end().to_owned()
}

fn included(document: &mut Value) -> Result<Vec<String>> {
    let entries = document
        .as_object_mut()
        .and_then(|fields| fields.remove("include"));
    let mut paths = Vec::new();
    for entry in entries.iter().filter_map(Value::as_array).flatten() {
        let explicit = entry.get("path").unwrap_or(entry);
        match explicit {
            Value::String(path) => paths.push(path.clone()),
            Value::Array(list) => {
                paths.extend(list.iter().filter_map(Value::as_str).map(str::to_owned))
            }
            _ => bail!("include: expected a path"),
        }
    }
    Ok(paths)
}

/// Merges `overlay` into a document: mappings recursively, lists by appending, and everything else by replacing.
pub fn merge(into: &mut Value, overlay: Value, key: &str) {
    match (into, overlay) {
        (Value::Object(into), Value::Object(overlay)) => {
            for (key, value) in overlay {
                match into.get_mut(&key) {
                    Some(base_value) => merge(base_value, value, &key),
                    None => drop(into.insert(key, value)),
                }
            }
        }
        (Value::Array(into), Value::Array(overlay)) if !REPLACED_LISTS.contains(&key) => {
            let new: Vec<Value> = overlay
                .into_iter()
                .filter(|it| !into.contains(it))
                .collect();
            into.extend(new);
        }
        (_, Value::Null) => {}
        (into, overlay) => *into = overlay,
    }
}

/// Resolves `extends` by merging each service over its base.
fn extend(
    document: &mut Value,
    folder: &Path,
    variables: &BTreeMap<String, String>,
    warnings: &Warnings,
) -> Result<()> {
    for _ in 0..MAX_EXTENDS {
        let services = document["services"].as_object();
        let services = services.cloned().unwrap_or_default();
        let extending = services
            .iter()
            .find(|(_, service)| !service["extends"].is_null());
        let Some((name, service)) = extending else {
            return Ok(());
        };
        let mut service = service.clone();
        let extends = service
            .as_object_mut()
            .and_then(|fields| fields.remove("extends"));
        let extends = extends.unwrap_or_default();
        let base_name = extends
            .as_str()
            .or(extends["service"].as_str())
            .unwrap_or(name);
        let mut base = match extends["file"].as_str() {
            Some(file) => {
                read(&folder.join(file), variables, warnings)?["services"][base_name].take()
            }
            None => services.get(base_name).cloned().unwrap_or_default(),
        };
        if base.is_null() {
            bail!("services.{name}.extends: there is no service {base_name:?}");
        }
        merge(&mut base, service, "");
        document["services"][name] = base;
    }
    bail!("services: `extends` is used too often, or forms a cycle")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn later_files_override_earlier_ones() {
        let mut base_value = json!({"web": {"image": "a", "command": ["x"], "ports": ["80"], "environment": {"A": 1}}});
        let overlay = json!({"web": {"image": "b", "command": ["y"], "ports": ["80", "81"], "environment": {"B": 2}}});
        merge(&mut base_value, overlay, "");
        let web = json!({"image": "b", "command": ["y"], "ports": ["80", "81"], "environment": {"A": 1, "B": 2}});
        assert_eq!(base_value["web"], web);
    }

    #[test]
    fn env_files_are_read() {
        let text = "# note\nA=1\nexport B='two words' # why\n\nC=\"x\\ny\"\nD=bare # note\n";
        let pairs = env_file(text);
        let pairs: Vec<(&str, &str)> = pairs
            .iter()
            .map(|(a, b)| (a.as_str(), b.as_str()))
            .collect();
        assert_eq!(
            pairs,
            [("A", "1"), ("B", "two words"), ("C", "x\ny"), ("D", "bare")]
        );
    }

    #[test]
    fn a_service_extends_another() {
        let mut document = json!({"services": {
            "base": {"image": "a", "tty": true}, "web": {"extends": "base", "image": "b"},
        }});
        let (variables, warnings) = (BTreeMap::new(), Warnings::default());
        extend(&mut document, Path::new("."), &variables, &warnings).unwrap();
        assert_eq!(
            document["services"]["web"],
            json!({"image": "b", "tty": true})
        );
        let mut cycle = json!({"services": {"a": {"extends": "b"}, "b": {"extends": "a"}}});
        assert!(extend(&mut cycle, Path::new("."), &variables, &warnings).is_err());
    }
}
