//! Converts the mounts of a service: volumes, files of the host, tmpfs, images, configs and
//! secrets.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::{
    ConfigMapVolumeSource, EmptyDirVolumeSource, ImageVolumeSource, KeyToPath, SecretVolumeSource,
    Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::volumes::clean_path;
use kontiki_client::json::items;
use serde_json::Value;

use crate::fields::push_unique;
use crate::mapping::{Mapping, set};
use crate::names::Names;
use crate::pod::{Container, Pod};
use crate::shared::{self, FILE_KEY, File, Shared, host_path_source};
use crate::storage::anonymous;
use crate::storage::binds::SHIPPED;
use crate::units::bytes;

/// An internal key that [`inherit`] adds to a mount from `volumes_from`. It names the service that
/// owns the mount's anonymous volume.
const OWNER: &str = "x-owner";

pub struct Mounts<'a> {
    pub service_name: &'a str,
    pub names: &'a Names<'a>,
    pub shared: &'a Shared,
    pub container: &'a mut Container,
    pub pod: &'a mut Pod,
}

/// Copies the mounts of the services in `volumes_from` into a service. Those services must have
/// been resolved before.
pub fn inherit(services: &mut Value, name: &str) {
    let mut all = Vec::new();
    for entry in items(&services[name]["volumes_from"]).iter().filter_map(Value::as_str) {
        let (other, mode) = entry.split_once(':').unwrap_or((entry, ""));
        for mut mount in items(&services[other]["volumes"]).iter().cloned() {
            if mount[OWNER].is_null() {
                mount[OWNER] = other.into();
            }
            set(&mut mount, "read_only", (mode == "ro").then_some(true));
            all.extend((mount["type"] != "tmpfs").then_some(mount));
        }
    }
    all.extend_from_slice(items(&services[name]["volumes"]));
    // Of two mounts at one path, the later wins.
    let target = |mount: &Value| mount["target"].as_str().map(clean_path);
    let is_last =
        |idx: &usize| all[idx + 1..].iter().all(|later| target(later) != target(&all[*idx]));
    let kept: Vec<Value> = (0..all.len()).filter(is_last).map(|idx| all[idx].clone()).collect();
    set(&mut services[name], "volumes", kept);
}

/// Returns the services whose volumes a service gets through `volumes_from`, directly or
/// indirectly, each with whether the access is read-only. `earlier` has the results for the
/// services that it names.
pub fn lenders(
    service: &Value,
    earlier: &BTreeMap<String, BTreeMap<String, bool>>,
) -> BTreeMap<String, bool> {
    let mut found = BTreeMap::new();
    for entry in items(&service["volumes_from"]).iter().filter_map(Value::as_str) {
        let (other, mode) = entry.split_once(':').unwrap_or((entry, ""));
        for (name, is_read_only) in earlier.get(other).into_iter().flatten() {
            found.insert(name.clone(), *is_read_only || mode == "ro");
        }
        found.insert(other.to_owned(), mode == "ro");
    }
    found
}

impl Mounts<'_> {
    /// Consumes all keys that mount something.
    pub fn take(&mut self, service: &mut Mapping<'_>) -> Result<()> {
        for entry in service.strings("volumes_from")? {
            if entry.starts_with("container:") {
                service.note(
                    "volumes_from",
                    format!("{entry} is ignored: the volumes of that container are not mounted"),
                );
            }
        }
        let n_earlier = self.pod.spec.volumes.or_empty().len();
        let mut host_paths = Vec::new();
        for mount in service.mappings("volumes")? {
            host_paths.extend(self.volume(mount).with_context(|| service.path("volumes"))?);
        }
        if host_paths.iter().any(|path| path.ends_with("/docker.sock")) {
            service.note(
                "volumes",
                "the node's docker.sock shows containers with the names and labels of their pods, \
                 not with the names and labels from this Compose file",
            );
        }
        if !host_paths.is_empty() {
            let paths = host_paths.join(", ");
            service.note(
                "volumes",
                format!("these paths are mounted from the node that runs the service: {paths}"),
            );
        }
        for entry in service.strings("tmpfs")? {
            let (target, options) = entry.split_once(':').unwrap_or((&entry, ""));
            let mut size = None;
            for option in options.split(',') {
                match option.split_once('=').unwrap_or((option, "")) {
                    ("size", text) if !text.ends_with('%') => {
                        size = Some(bytes(text).with_context(|| service.path("tmpfs"))?)
                    }
                    ("" | "rw" | "exec", _) => {}
                    _ => service.note(
                        "tmpfs",
                        format!(
                            "the options of {target} are ignored, except for a size in bytes. All \
                             users can write and run files there."
                        ),
                    ),
                }
            }
            self.add_memory(target, size);
        }
        let added = &self.pod.spec.volumes.or_empty()[n_earlier..];
        let mut directories = added.iter().filter_map(|it| it.empty_dir.as_ref());
        if directories.any(|it| it.medium.or_empty() == "Memory") {
            service.note(
                "tmpfs",
                "the files in a tmpfs stay when the container restarts. They are only removed \
                 when the container is replaced.",
            );
        }
        if let Some(size) = service.size("shm_size")? {
            self.add_memory("/dev/shm", Some(size));
        }
        for (section, folder) in [("configs", ""), ("secrets", "/run/secrets")] {
            for grant in service.mappings(section)? {
                self.file(grant, section, folder).with_context(|| service.path(section))?;
            }
        }
        Ok(())
    }

    /// Adds a mount, unless the container already has a mount at the same path.
    fn add(&mut self, source: Volume, mut mount: VolumeMount) {
        let mounts = &mut self.container.spec.volume_mounts;
        if mounts.or_empty().iter().all(|it| it.mount_path != mount.mount_path) {
            mount.name = self.pod.add_volume(source);
            push_unique(mounts, mount);
        }
    }

    fn add_memory(&mut self, target: &str, size: Option<i64>) {
        let memory = EmptyDirVolumeSource {
            medium: Some("Memory".to_owned()),
            size_limit: size.map(|size| Quantity(size.to_string())),
            ..Default::default()
        };
        let source = Volume { empty_dir: Some(memory), ..Default::default() };
        self.add(source, mount_at(&clean_path(target), false));
    }

    /// Adds an item of `volumes`. Returns its source if that is a path of the node.
    fn volume(&mut self, mut keys: Mapping<'_>) -> Result<Option<String>> {
        let kind = keys.text("type")?.unwrap_or_else(|| "volume".into());
        let source = keys.text("source")?;
        let target = keys.text("target")?.context("target is missing")?;
        // Compose takes one letter for a Windows drive, and Docker then refuses the path.
        if matches!(target.as_bytes(), [letter, b':', ..] if letter.is_ascii_alphabetic()) {
            bail!(
                "{target:?} is read as a path on a Windows drive. Give the volume a name of more \
                 than one letter."
            );
        }
        let target = clean_path(&target);
        let is_read_only = keys.flag("read_only")?;
        let mut mount = mount_at(&target, is_read_only);
        let mut options = keys.nested(&kind)?;
        let sub_path = options.text("subpath")?;
        mount.sub_path = sub_path.as_deref().map(|it| it.trim_start_matches('/').to_owned());
        let mut host_path = None;
        match (kind.as_str(), source) {
            ("volume", source) => {
                let source = match source {
                    Some(key) => self
                        .shared
                        .volumes
                        .get(&key)
                        .cloned()
                        .with_context(|| format!("there is no volume {key:?}"))?,
                    None => self.anonymous(keys.text(OWNER)?, &target),
                };
                if !options.flag("nocopy")? && sub_path.is_none() {
                    self.container.options.fill.push(target);
                }
                self.pod.is_exclusive |= source.empty_dir.is_none();
                self.add(source, mount);
            }
            ("bind", Some(source)) => {
                let source = self.bind(&clean_path(&source), &mut options, &mut mount)?;
                host_path = source.host_path.as_ref().map(|it| it.path.clone());
                self.pod.is_exclusive |= !is_read_only;
                self.add(source, mount);
            }
            (SHIPPED, Some(key)) => {
                let shipped = &self.shared.shipped[&key];
                mount.sub_path.clone_from(&shipped.sub_path);
                self.add(shipped.source.clone(), mount);
            }
            ("tmpfs", _) => {
                if options.take("mode").is_some() {
                    options
                        .note("mode", format!("this is ignored: all users can write to {target}"));
                }
                self.add_memory(&target, options.size("size")?);
            }
            ("image", Some(image)) => {
                let image = ImageVolumeSource { reference: Some(image), pull_policy: None };
                self.add(Volume { image: Some(image), ..Default::default() }, mount);
            }
            (other, _) => {
                bail!("unsupported mount type {other:?}: expected volume, bind, tmpfs or image")
            }
        }
        options.skip(&["labels"]);
        options.finish();
        // The options `z` and `Z` give a volume the key `bind`. It is skipped, because nodes
        // relabel volumes anyway.
        keys.skip(&["consistency", "bind"]);
        keys.finish();
        Ok(host_path)
    }

    /// The source of an anonymous volume. Compose keeps such a volume when it replaces a container,
    /// so a single pod gets a claim. The replicas of a workload cannot each have a claim, so they
    /// get an `emptyDir`.
    fn anonymous(&mut self, owner: Option<String>, target: &str) -> Volume {
        if !self.pod.is_single && owner.is_none() {
            return Volume { empty_dir: Some(Default::default()), ..Default::default() };
        }
        let owner = owner.as_deref().unwrap_or(self.service_name);
        let name = anonymous::claim_name(self.names.existing, owner, target);
        self.pod.claims.push(anonymous::claim(self.names.metadata(&name)));
        shared::claim_source(&name)
    }

    fn bind(
        &self,
        path: &str,
        options: &mut Mapping<'_>,
        mount: &mut VolumeMount,
    ) -> Result<Volume> {
        // If the `hostPath` has a type, the node waits for the path instead of creating it.
        let is_awaited =
            options.take("create_host_path") == Some(false.into()) && !Path::new(path).exists();
        let propagation = match options.text("propagation")?.as_deref() {
            Some("shared" | "rshared") if self.container.is_privileged() => Some("Bidirectional"),
            Some("shared" | "rshared") => {
                options.note(
                    "propagation",
                    "mounts made inside the container are not propagated to the node, because the \
                     container is not privileged",
                );
                Some("HostToContainer")
            }
            Some("slave" | "rslave") => Some("HostToContainer"),
            _ => None,
        };
        mount.mount_propagation = propagation.map(str::to_owned);
        if options.take("selinux").is_some() {
            options.note(
                "selinux",
                "files are not relabelled, so a node with SELinux may deny access to them",
            );
        }
        Ok(host_path_source(path, is_awaited.then_some("Directory")))
    }

    /// Mounts a config or secret.
    fn file(&mut self, mut keys: Mapping<'_>, section: &'static str, folder: &str) -> Result<()> {
        let key = keys.text("source")?.context("source is missing")?;
        let target = keys.text("target")?.unwrap_or_else(|| key.clone());
        let folder = if target.starts_with('/') { "" } else { folder };
        let path = clean_path(&format!("{folder}/{target}"));
        let mut mount = mount_at(&path, true);
        let found = self.shared.files.get(&(section, key.clone()));
        let source = match found.with_context(|| format!("{key:?} is not defined"))? {
            File::HostPath(path) => host_path_source(path, None),
            File::Object { is_secret, name, mode } => {
                let given =
                    keys.text("mode")?.map(|text| u32::from_str_radix(&text, 8)).transpose();
                let mut mode =
                    given.context("invalid mode: expected an octal number")?.unwrap_or(*mode)
                        & 0o777;
                let ids = [keys.text("uid")?, keys.text("gid")?];
                if ids.iter().flatten().any(|id| id != "0") {
                    mode |= 0o444;
                    keys.note(
                        "uid",
                        format!(
                            "this key is ignored: {path} belongs to root, and all users of the \
                             container can read it"
                        ),
                    );
                }
                mount.sub_path = Some(FILE_KEY.to_owned());
                file_source(*is_secret, name.clone(), mode.cast_signed())
            }
        };
        keys.finish();
        self.add(source, mount);
        Ok(())
    }
}

/// A mount whose volume has no name yet.
fn mount_at(path: &str, is_read_only: bool) -> VolumeMount {
    VolumeMount {
        mount_path: path.to_owned(),
        read_only: is_read_only.then_some(true),
        ..Default::default()
    }
}

/// The volume with the one file of a ConfigMap or Secret.
fn file_source(is_secret: bool, name: String, mode: i32) -> Volume {
    let key = FILE_KEY.to_owned();
    let path = FILE_KEY.to_owned();
    let items = Some(vec![KeyToPath { key, path, mode: Some(mode), ..Default::default() }]);
    if is_secret {
        let source = SecretVolumeSource { secret_name: Some(name), items, ..Default::default() };
        Volume { secret: Some(source), ..Default::default() }
    } else {
        let source = ConfigMapVolumeSource { name, items, ..Default::default() };
        Volume { config_map: Some(source), ..Default::default() }
    }
}
