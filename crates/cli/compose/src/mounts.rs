//! The mounts of a service: volumes, files of the host, tmpfs, configs and secrets.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::mapping::{Mapping, scalar};
use super::names::{ProjectContext, name};
use super::units::bytes;

/// The volumes of a pod, and its container's mounts.
#[derive(Default)]
pub struct Mounts {
    /// `spec.volumes`.
    pub volumes: Vec<Value>,
    /// `volumeMounts` of the container.
    pub mounts: Vec<Value>,
    /// Whether a volume is persistent, so that two pods must not use it at the same time.
    pub is_persistent: bool,
}

impl Mounts {
    fn add(&mut self, volume: &str, mut source: Value, mut mount: Value) {
        source["name"] = volume.into();
        if self.volumes.iter().all(|it| it["name"] != volume) {
            self.volumes.push(source);
        }
        mount["name"] = volume.into();
        self.mounts.push(mount);
    }

    fn next(&self, prefix: &str) -> String {
        format!("{prefix}-{}", self.mounts.len())
    }

    fn add_memory(&mut self, target: &str, size: Option<i64>) {
        let mut source = json!({"emptyDir": {"medium": "Memory"}});
        if let Some(size) = size {
            source["emptyDir"]["sizeLimit"] = size.to_string().into();
        }
        self.add(&self.next("memory"), source, json!({"mountPath": target}));
    }
}

/// Consumes all keys that mount something.
pub fn take(service: &mut Mapping<'_>, names: &ProjectContext) -> Result<Mounts> {
    let mut mounts = Mounts::default();
    let path_in_file = service.path("volumes");
    for item in service.list("volumes") {
        let mount = match item {
            Value::Object(_) => item,
            item => to_long_syntax(&scalar(&item)?),
        };
        let mount = Mapping::new(&path_in_file, mount, service.warnings)?;
        volume(mount, names, &mut mounts).with_context(|| path_in_file.clone())?;
    }
    for target in service.strings("tmpfs")? {
        let (target, options) = target.split_once(':').unwrap_or((&target, ""));
        let size = options
            .split(',')
            .find_map(|option| option.strip_prefix("size="));
        mounts.add_memory(target, size.map(bytes).transpose()?);
    }
    if let Some(size) = service.text("shm_size")? {
        mounts.add_memory("/dev/shm", Some(bytes(&size)?));
    }
    for (key, folder) in [("configs", "/"), ("secrets", "/run/secrets/")] {
        let path_in_file = service.path(key);
        for item in service.list(key) {
            let grant = match item {
                Value::Object(_) => item,
                item => json!({"source": item}),
            };
            let grant = Mapping::new(&path_in_file, grant, service.warnings)?;
            mount_config_or_secret(grant, names, folder, key, &mut mounts)
                .with_context(|| path_in_file.clone())?;
        }
    }
    Ok(mounts)
}

/// Converts `[SOURCE:]TARGET[:OPTIONS]` to the long syntax.
fn to_long_syntax(text: &str) -> Value {
    let mut parts = text.split(':');
    let (first, second) = (parts.next().unwrap_or_default(), parts.next());
    let Some(target) = second else {
        return json!({"type": "volume", "target": first});
    };
    let is_path = first.starts_with(['/', '.', '~']);
    let options = parts.next().unwrap_or_default();
    json!({
        "type": if is_path { "bind" } else { "volume" },
        "source": first,
        "target": target,
        "read_only": options.split(',').any(|option| option == "ro"),
    })
}

fn volume(mut keys: Mapping<'_>, names: &ProjectContext, mounts: &mut Mounts) -> Result<()> {
    let kind = keys.text("type")?.unwrap_or_else(|| "volume".into());
    let source = keys.text("source")?;
    let target = keys.text("target")?.context("target is missing")?;
    let mut mount = json!({"mountPath": target});
    if keys.flag("read_only")? == Some(true) {
        mount["readOnly"] = true.into();
    }
    keys.skip(&["consistency"]);
    match (kind.as_str(), source) {
        ("volume", Some(source)) => {
            let mut options = keys.nested("volume")?;
            if let Some(path) = options.text("subpath")? {
                mount["subPath"] = path.into();
            }
            options.finish();
            let claim = json!({"persistentVolumeClaim": {"claimName": names.object_name("volumes", &source)}});
            mounts.add(&name(&source), claim, mount);
            mounts.is_persistent = true;
        }
        ("volume", None) => mounts.add(&mounts.next("scratch"), json!({"emptyDir": {}}), mount),
        ("bind", Some(source)) => {
            keys.skip(&["bind"]);
            let path = match source.strip_prefix("~/") {
                Some(rest) => Path::new(&std::env::var("HOME").unwrap_or_default()).join(rest),
                None => names.folder.join(&source),
            };
            let path: PathBuf = path.components().collect();
            keys.warnings.push(format!(
                "{}: {} is mounted from the pod's node",
                keys.path_in_file,
                path.display()
            ));
            let source = json!({"hostPath": {"path": path}});
            mounts.add(&mounts.next("host"), source, mount);
        }
        ("tmpfs", _) => {
            let mut options = keys.nested("tmpfs")?;
            let size = options.text("size")?.map(|size| bytes(&size)).transpose()?;
            options.finish();
            mounts.add_memory(&target, size);
        }
        (other, _) => {
            bail!("unsupported mount type {other:?}: expected volume, bind with a source, or tmpfs")
        }
    }
    keys.finish();
    Ok(())
}

fn mount_config_or_secret(
    mut keys: Mapping<'_>,
    names: &ProjectContext,
    folder: &str,
    section: &str,
    mounts: &mut Mounts,
) -> Result<()> {
    let source = keys.text("source")?.context("source is missing")?;
    let target = keys.text("target")?.unwrap_or_else(|| source.clone());
    let path = if target.starts_with('/') {
        target
    } else {
        format!("{folder}{target}")
    };
    let mut item = json!({"key": "content", "path": "content"});
    if let Some(mode) = keys.text("mode")? {
        let mode = i64::from_str_radix(mode.trim_start_matches("0o"), 8);
        item["mode"] = mode
            .context("invalid mode: expected an octal number")?
            .into();
    }
    keys.finish();
    let object = names.object_name(section, &source);
    let source = match section {
        "configs" => json!({"configMap": {"name": object, "items": [item]}}),
        _ => json!({"secret": {"secretName": object, "items": [item]}}),
    };
    let mount = json!({"mountPath": path, "subPath": "content", "readOnly": true});
    mounts.add(&mounts.next(section), source, mount);
    Ok(())
}
