//! Finds the CNI configurations in a directory, and distinguishes the built-in network's
//! configuration from others.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde_json::Value;

use super::{LIST_NAME, NAME};

const EXTENSIONS: [&str; 3] = ["conflist", "conf", "json"];

/// The configuration files of a directory, in the order in which container runtimes try them.
pub fn paths(dir: &Path) -> Vec<PathBuf> {
    let is_config = |path: &PathBuf| {
        let extension = path.extension().and_then(|extension| extension.to_str());
        extension.is_some_and(|extension| EXTENSIONS.contains(&extension))
    };
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries.map(|it| it.path()).filter(is_config).collect();
    found.sort();
    found
}

pub fn read(path: &Path) -> io::Result<Value> {
    Ok(serde_json::from_str(fs::read_to_string(path)?.trim_start_matches('\u{feff}'))?)
}

/// The first configuration that connects pods to the built-in network.
pub fn built_in(dir: &Path) -> Option<PathBuf> {
    paths(dir).into_iter().find(|path| is_built_in(path))
}

/// The first configuration of another network.
pub fn foreign(dir: &Path) -> Option<PathBuf> {
    paths(dir).into_iter().find(|path| !is_built_in(path))
}

/// The agents' own file counts even if an edit has broken it, so that the error is reported.
pub fn is_built_in(path: &Path) -> bool {
    read(path).map_or(path.ends_with(LIST_NAME), |config| uses_plugin(&config))
}

/// Whether a configuration runs the built-in plugin, directly or as a delegate. Multus may refer to
/// its delegate by name or by path.
pub fn uses_plugin(config: &Value) -> bool {
    let delegate = config["clusterNetwork"].as_str().unwrap_or_default();
    match config {
        Value::Array(items) => items.iter().any(uses_plugin),
        Value::Object(fields) => {
            config["type"] == NAME
                || delegate == NAME
                || delegate.ends_with(LIST_NAME)
                || fields.values().any(uses_plugin)
        }
        _ => false,
    }
}
