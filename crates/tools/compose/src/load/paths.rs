//! Makes the paths of a project absolute. Each path is relative to the directory of the Compose
//! file that contains it.

use std::path::{Component, Path, PathBuf};

use anyhow::{Result, bail};
use serde_json::Value;

use super::reader::{Reader, show};
use super::tree;

const FILES: [&str; 7] = [
    "services.*.build.ssh.*",
    "services.*.develop.watch.*.path",
    "services.*.env_file.*.path",
    "services.*.extends.file",
    "services.*.label_file.*",
    "services.*.x-maintenance",
    "services.*.x-maintenance.file",
];
const MOUNTED_FILES: [&str; 2] = ["configs.*.file", "secrets.*.file"];
const BUILD_CONTEXTS: [&str; 2] =
    ["services.*.build.context", "services.*.build.additional_contexts.*"];

/// Resolves the paths of a document in long form.
pub fn resolve(document: &mut Value, folder: &Path, reader: &Reader<'_>) {
    let absolute = |value: &mut Value| {
        if let Value::String(text) = value {
            let path = expand_home(Path::new(text), reader);
            let path = if path.is_absolute() || is_windows_path(text) {
                path
            } else {
                clean(&folder.join(path))
            };
            *text = path.to_string_lossy().into_owned();
        }
    };
    let is_in_root = folder == Path::new("/");
    let mounted = |value: &mut Value, is_writable: bool| {
        let written = tree::text(value).to_owned();
        absolute(value);
        // If the project is in the root directory, `${PWD}` expands to `/`, and `${PWD}/data` to
        // `//data`. Treat both as relative to the project.
        let is_pwd = is_in_root && (written.starts_with("//") || written == "/" && is_writable);
        if is_pwd || written != tree::text(value) {
            let path = clean(Path::new(tree::text(value)));
            reader.relative_paths.borrow_mut().insert(path, written);
        }
    };
    for pattern in MOUNTED_FILES {
        tree::update(document, pattern, |path| {
            if !is_remote(tree::text(path)) {
                mounted(path, false);
            }
        });
    }
    for pattern in FILES {
        tree::update(document, pattern, |path| {
            if !is_remote(tree::text(path)) {
                absolute(path);
            }
        });
    }
    for pattern in BUILD_CONTEXTS {
        tree::update(document, pattern, |context| {
            let text = tree::text(context);
            if !text.is_empty()
                && !is_remote(text)
                && !text.starts_with("service:")
                && !text.starts_with("github.com/")
            {
                absolute(context);
            }
        });
    }
    tree::update(document, "services.*.volumes.*", |mount| {
        if mount["type"] == "bind" {
            let is_writable = mount["read_only"] != true;
            tree::update(mount, "source", |path| mounted(path, is_writable));
        }
    });
    tree::update(document, "volumes.*", |volume| {
        if volume["driver"] == "local" && volume["driver_opts"]["o"] == "bind" {
            tree::update(volume, "driver_opts.device", |path| mounted(path, true));
        }
    });
}

/// The absolute path of a Compose file, which must not be in a Git repository or a registry.
pub fn local_file(folder: &Path, path: &Path) -> Result<PathBuf> {
    if is_remote(&path.to_string_lossy()) {
        bail!(
            "Compose files are not fetched from Git repositories or registries. Download the \
             file, and pass its path."
        );
    }
    Ok(clean(&folder.join(path)))
}

fn is_remote(path: &str) -> bool {
    path.contains("://") || path.starts_with("git@")
}

/// Whether a path is absolute on Windows, as `C:\data` and `\\server\share` are.
fn is_windows_path(path: &str) -> bool {
    matches!(path.as_bytes(), [_, b':', b'/' | b'\\', ..] | [b'\\', b'\\', ..])
}

/// Replaces a leading `~` with the home directory.
pub fn expand_home(path: &Path, reader: &Reader<'_>) -> PathBuf {
    match (path.to_str().and_then(|it| it.strip_prefix('~')), &reader.home) {
        (Some(rest), Some(home)) => clean(&home.join(rest.trim_start_matches('/'))),
        (Some(_), None) => {
            reader
                .warn(format!("the ~ in {} is not expanded, because HOME is not set", show(path)));
            path.to_owned()
        }
        (None, _) => path.to_owned(),
    }
}

/// Removes `.`, `..` and repeated slashes, without looking at the disk.
pub fn clean(path: &Path) -> PathBuf {
    let mut parts = Vec::new();
    for part in path.components() {
        match (part, parts.last()) {
            (Component::CurDir, _) | (Component::ParentDir, Some(Component::RootDir)) => {}
            (Component::ParentDir, Some(Component::Normal(_))) => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    if parts.is_empty() {
        parts.push(Component::CurDir);
    }
    parts.into_iter().collect()
}

/// [`clean`] for a path in a container.
pub fn clean_text(path: &str) -> String {
    clean(Path::new(path)).to_string_lossy().into_owned()
}
