//! Asks `docker-compose config` what a project means. It needs no Docker Engine for that.

use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use super::REFUSED;
use crate::load::{Options, tree};

pub struct Oracle(PathBuf);

impl Oracle {
    /// The first `docker-compose` in `PEER_BIN` or on `PATH`, except for versions before 5, which
    /// answer differently.
    pub fn find() -> Option<Self> {
        let lists = ["PEER_BIN", "PATH"].map(|name| std::env::var_os(name).unwrap_or_default());
        let folders =
            lists.iter().flat_map(std::env::split_paths).filter_map(|it| it.canonicalize().ok());
        let is_current = |path: &PathBuf| {
            let output = Command::new(path).args(["version", "--short"]).output();
            output.is_ok_and(|it| {
                it.status.success() && !matches!(it.stdout[..], [b'1'..=b'4', b'.', ..])
            })
        };
        folders.map(|folder| folder.join("docker-compose")).find(is_current).map(Self)
    }

    /// The project as JSON, or [`REFUSED`].
    pub fn answer(&self, options: &Options) -> Value {
        let mut command = Command::new(&self.0);
        command.current_dir(options.current_dir.as_ref().unwrap());
        command.env_clear().envs(options.environment.iter().flatten());
        let mut flag = |name: &str, value: &std::ffi::OsStr| {
            command.arg(name).arg(value);
        };
        options.files.iter().for_each(|it| flag("--file", it.as_ref()));
        options.env_files.iter().for_each(|it| flag("--env-file", it.as_ref()));
        options.profiles.iter().for_each(|it| flag("--profile", it.as_ref()));
        options.project_name.iter().for_each(|it| flag("--project-name", it.as_ref()));
        options.project_directory.iter().for_each(|it| flag("--project-directory", it.as_ref()));
        let output = command.args(["config", "--format", "json"]).output().unwrap();
        if !output.status.success() {
            return REFUSED.into();
        }
        // `config` doubles each dollar sign, so that its output can be read again.
        let text = String::from_utf8_lossy(&output.stdout).replace("$$", "$");
        comparable(serde_json::from_str(&text).unwrap())
    }
}

/// Removes the fields that only the loader or only Compose has in its JSON.
pub fn comparable(mut document: Value) -> Value {
    tree::take(&mut document, "models");
    for pattern in ["secrets.*", "configs.*"] {
        tree::update(&mut document, pattern, |source| {
            if source.get("environment").is_some() {
                tree::take(source, "content");
            }
        });
    }
    tree::update(&mut document, "services.*", |service| drop(tree::take(service, "label_file")));
    // Compose prints these with the names of Go's fields, or with placeholders.
    tree::update(&mut document, "services.*.blkio_config.*.*", |device| {
        *device =
            tree::fields(device).map(|(key, value)| (key.to_lowercase(), value.clone())).collect();
    });
    tree::update(&mut document, "services.*.develop.watch.*", |watch| {
        if watch["exec"]["command"].is_null() {
            tree::take(watch, "exec");
        }
    });
    tree::update(&mut document, "services.*.build.ssh", |keys| {
        if keys.is_object() {
            *keys = tree::fields(keys).map(|(id, _)| id.as_str()).collect();
        }
    });
    tree::update(&mut document, "services.*.ulimits.*", |limit| {
        if *limit == 0 {
            *limit = serde_json::json!({});
        }
    });
    drop_extensions(&mut document);
    document
}

fn drop_extensions(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.retain(|key, _| !key.starts_with("x-"));
    }
    tree::update(value, "*", drop_extensions);
}
