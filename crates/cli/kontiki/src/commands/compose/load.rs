//! Loads the Compose files of a project: finds, parses, interpolates and merges them, and resolves `extends`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value};

use super::interpolate;
use super::keys::Notes;
use crate::files;

/// Names that are looked for, in this order.
const NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yaml",
    "docker-compose.yml",
];
/// Services that extend one another.
const EXTENDED: usize = 16;
/// Lists of which a later file's replaces the earlier's; others grow.
const REPLACED: [&str; 3] = ["command", "entrypoint", "test"];

/// What the files say together.
pub struct Loaded {
    /// The folder that paths are relative to.
    pub folder: PathBuf,
    /// The merged document.
    pub document: Value,
    /// Variables of the environment and of `.env`.
    pub variables: BTreeMap<String, String>,
}

/// Reads a project's files.
pub fn load(named: &[PathBuf], notes: &Notes) -> Result<Loaded> {
    let paths = match named {
        [] => found()?,
        named => named.to_vec(),
    };
    let first = paths.first().context("no file")?;
    let folder = first.parent().filter(|it| !it.as_os_str().is_empty());
    let folder = std::path::absolute(folder.unwrap_or(Path::new(".")))?;
    let mut variables = BTreeMap::new();
    let env = folder.join(".env");
    if env.exists() {
        variables.extend(env_file(&files::read(&env)?));
    }
    // Variables that are no text are of no use here.
    let own = std::env::vars_os();
    variables.extend(own.filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?))));
    let mut document = Value::Object(Map::new());
    for path in &paths {
        merge(&mut document, read(path, &variables, notes)?, "");
    }
    for path in included(&mut document)? {
        let mut below = read(&folder.join(path), &variables, notes)?;
        merge(&mut below, std::mem::take(&mut document), "");
        document = below;
    }
    extend(&mut document, &folder, &variables, notes)?;
    Ok(Loaded {
        folder,
        document,
        variables,
    })
}

fn found() -> Result<Vec<PathBuf>> {
    let first = NAMES.iter().map(PathBuf::from).find(|path| path.exists());
    let first = first.context("there is no compose.yaml here: name one with -f")?;
    let stem = first.file_stem().unwrap_or_default().to_string_lossy();
    let overrides = ["yaml", "yml"].map(|end| PathBuf::from(format!("{stem}.override.{end}")));
    let others = overrides.into_iter().filter(|path| path.exists()).take(1);
    Ok([first].into_iter().chain(others).collect())
}

fn read(path: &Path, variables: &BTreeMap<String, String>, notes: &Notes) -> Result<Value> {
    let text = files::read(path)?;
    let document: Result<Value, _> = serde_saphyr::from_str(&text);
    let mut document = document
        .map_err(files::yaml_error)
        .with_context(|| path.display().to_string())?;
    if !document.is_object() {
        bail!("{} is no Compose file: it has no keys", path.display());
    }
    interpolate::file(&mut document, variables, notes)
        .with_context(|| path.display().to_string())?;
    Ok(document)
}

/// The lines `NAME=value` of an env file.
pub fn env_file(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let pairs = lines.filter_map(|line| {
        let line = line.strip_prefix("export ").unwrap_or(line);
        let (name, value) = line.split_once('=')?;
        Some((name.trim().to_owned(), unquoted(value.trim())))
    });
    pairs.collect()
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
    // A comment stands behind a space.
    let end = value.find(" #").unwrap_or(value.len());
    value[..end].trim_end().to_owned()
}

fn included(document: &mut Value) -> Result<Vec<String>> {
    let entries = document
        .as_object_mut()
        .and_then(|fields| fields.remove("include"));
    let mut paths = Vec::new();
    for entry in entries.iter().filter_map(Value::as_array).flatten() {
        let named = if entry.is_object() {
            &entry["path"]
        } else {
            entry
        };
        match named {
            Value::String(path) => paths.push(path.clone()),
            Value::Array(list) => {
                paths.extend(list.iter().filter_map(Value::as_str).map(str::to_owned))
            }
            _ => bail!("include: a path is expected"),
        }
    }
    Ok(paths)
}

/// Lays a document over another: mappings are joined, lists grow, the rest is replaced.
pub fn merge(into: &mut Value, over: Value, key: &str) {
    match (into, over) {
        (Value::Object(into), Value::Object(over)) => {
            for (key, value) in over {
                match into.get_mut(&key) {
                    Some(below) => merge(below, value, &key),
                    None => drop(into.insert(key, value)),
                }
            }
        }
        (Value::Array(into), Value::Array(over)) if !REPLACED.contains(&key) => {
            let new: Vec<Value> = over.into_iter().filter(|it| !into.contains(it)).collect();
            into.extend(new);
        }
        (_, Value::Null) => {}
        (into, over) => *into = over,
    }
}

/// Puts under each service what it extends.
fn extend(
    document: &mut Value,
    folder: &Path,
    variables: &BTreeMap<String, String>,
    notes: &Notes,
) -> Result<()> {
    for _ in 0..EXTENDED {
        let services = document["services"]
            .as_object()
            .cloned()
            .unwrap_or_default();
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
        let of = extends
            .as_str()
            .or(extends["service"].as_str())
            .unwrap_or(name);
        let base = match extends["file"].as_str() {
            Some(file) => read(&folder.join(file), variables, notes)?["services"][of].take(),
            None => services.get(of).cloned().unwrap_or_default(),
        };
        if base.is_null() {
            bail!("services.{name}.extends: there is no service {of:?}");
        }
        let mut whole = base;
        merge(&mut whole, service, "");
        document["services"][name] = whole;
    }
    bail!("services: too many extend one another")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn later_files_lie_over_earlier_ones() {
        let mut below = json!({"web": {"image": "a", "command": ["x"], "ports": ["80"], "environment": {"A": 1}}});
        let over = json!({"web": {"image": "b", "command": ["y"], "ports": ["80", "81"], "environment": {"B": 2}}});
        merge(&mut below, over, "");
        let web = json!({"image": "b", "command": ["y"], "ports": ["80", "81"], "environment": {"A": 1, "B": 2}});
        assert_eq!(below["web"], web);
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
        let (variables, notes) = (BTreeMap::new(), Notes::default());
        extend(&mut document, Path::new("."), &variables, &notes).unwrap();
        assert_eq!(
            document["services"]["web"],
            json!({"image": "b", "tty": true})
        );
        let mut circle = json!({"services": {"a": {"extends": "b"}, "b": {"extends": "a"}}});
        assert!(extend(&mut circle, Path::new("."), &variables, &notes).is_err());
    }
}
