//! Decides what a bind mount becomes where the nodes do not see this command's files.
//!
//! | source | on servers |
//! |---|---|
//! | configuration of the project | is shipped in a Secret |
//! | a data directory of the project | becomes a claim if it is empty, or is refused |
//! | one that a node has already | stays there, and its services are [pinned](super::pins) |
//! | another absolute path | is the node's; its services are pinned if they keep data there |

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_client::json::{items, text};
use kontiki_local_engine::own_container::engine_path;
use kontiki_runtime::docker::SystemMount;
use serde_json::{Map, Value, json};

use super::CLAIM;
use super::pins::{self, NodePath};
use super::ship::Shipment;
use super::site::Site;
use crate::cluster::Existing;
use crate::load::clean_path;
use crate::mapping::Warnings;
use crate::names::{Names, unique_name};
use crate::service::Service;
use crate::shared::{self, Shared};

/// The type of a mount whose source is a key of [`Shared::shipped`].
pub const SHIPPED: &str = "shipped";

/// Directories whose files every node has for itself.
const SYSTEM_TREES: [&str; 24] = [
    "/boot",
    "/dev",
    "/etc/ssl/certs",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/tmp/.X11-unix",
    "/usr/bin",
    "/usr/include",
    "/usr/lib",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/local/bin",
    "/usr/local/lib",
    "/usr/local/sbin",
    "/usr/local/share/ca-certificates",
    "/usr/sbin",
    "/usr/share/ca-certificates",
    "/usr/share/fonts",
    "/usr/share/zoneinfo",
    "/var/lib/docker/containers",
    "/var/log",
    "/var/run",
];
/// Likewise, but without what is below them.
const SYSTEM_PATHS: [&str; 16] = [
    "/",
    "/etc",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/timezone",
    "/tmp",
    "/usr",
    "/usr/src",
    "/var/lib/docker",
    "/var/lib/docker/volumes",
];

/// Tells the paths of the project from those of a node.
pub struct LocalPaths {
    pub folder: PathBuf,
    /// See [`Loaded::relative_paths`](crate::Loaded::relative_paths).
    pub relative: BTreeMap<PathBuf, String>,
}

impl LocalPaths {
    /// A name for a path of the project that is the same in each checkout; `None` for a path of the
    /// node.
    fn key(&self, path: &Path) -> Option<String> {
        let written = self.relative.get(path);
        // A project in `/` or `/var` does not contain the node's own directories.
        let depth = self.folder.components().count();
        let is_own = written.is_some() || depth > 2 || depth == 2 && !is_system(path);
        match path.strip_prefix(&self.folder) {
            Ok(rest) if is_own => Some(format!("./{}", rest.display())),
            _ => written.cloned(),
        }
    }
}

struct Bind {
    service: String,
    /// Its position in the service's `volumes`.
    index: usize,
    source: PathBuf,
    target: String,
    is_read_only: bool,
    /// See [`LocalPaths::key`].
    key: Option<String>,
    /// Whether the source is the project's, and has no files on this machine.
    is_empty: bool,
}

/// A source that has data, and where that is.
struct DataRoot<'a> {
    bind: &'a Bind,
    /// `None` if it is in a claim.
    node_path: Option<PathBuf>,
}

pub struct Resolver<'a> {
    pub names: &'a Names<'a>,
    pub paths: &'a LocalPaths,
    pub shared: &'a mut Shared,
    pub warnings: &'a Warnings,
}

impl Resolver<'_> {
    /// Rewrites the bind mounts of `services`, and returns the paths that tie services to nodes.
    /// The `disabled` services count, because they may write what the others read.
    pub fn resolve(
        &mut self,
        services: &mut Value,
        disabled: &Map<String, Value>,
    ) -> Vec<NodePath> {
        let site = &self.names.existing.site;
        if matches!(site, Site::Local | Site::Container(_)) {
            return Vec::new();
        }
        let mut binds = Vec::new();
        for (service, keys) in services.as_object().into_iter().flatten().chain(disabled) {
            let mounts = items(&keys["volumes"]).iter().enumerate();
            for (index, mount) in mounts.filter(|(_, it)| it["type"] == "bind") {
                let source = clean_path(Path::new(text(&mount["source"])));
                let key = self.paths.key(&source);
                let is_empty = key.is_some()
                    && Shipment::read(&source).map_or(!source.exists(), |it| it.is_empty());
                binds.push(Bind {
                    service: service.clone(),
                    index,
                    key,
                    is_empty,
                    source,
                    target: kontiki_apimachinery::volumes::clean_path(text(&mount["target"])),
                    is_read_only: mount["read_only"] == true,
                });
            }
        }
        let roots = self.data_roots(&binds);
        for bind in binds.iter().filter(|it| !disabled.contains_key(&it.service)) {
            let mount = &mut services[&bind.service]["volumes"][bind.index];
            let around = Vec::from_iter(roots.iter().filter(|it| it.contains(bind)));
            let checked = around.iter().try_for_each(|it| self.check_has_files_of(it, bind));
            let rewritten = checked.and_then(|()| match around.first() {
                Some(root) => self.mount_data(bind, root, mount),
                None => self.ship(bind, &roots, mount),
            });
            if let Err(error) = rewritten {
                self.shared.missing.push(format!("services.{}.volumes: {error:#}", bind.service));
            }
        }
        let on_nodes = roots.into_iter().filter_map(|DataRoot { bind, node_path }| {
            Some(NodePath::new(self.names.existing, &bind.name(), node_path?))
        });
        on_nodes.collect()
    }

    /// The outermost sources that have data.
    fn data_roots<'a>(&self, binds: &'a [Bind]) -> Vec<DataRoot<'a>> {
        let mut all: Vec<DataRoot<'_>> = binds.iter().filter_map(|it| self.data_root(it)).collect();
        // If one of several mounts of a source is on a node already, all stay there.
        all.sort_by_key(|it| (it.bind.source.components().count(), it.node_path.is_none()));
        let mut roots: Vec<DataRoot<'_>> = Vec::new();
        for root in all {
            let is_covered = |outer: &DataRoot<'_>| {
                outer.contains(root.bind) && (outer.node_path.is_some() || root.node_path.is_none())
            };
            if !roots.iter().any(is_covered) {
                roots.push(root);
            }
        }
        // A path of a node may be left within a claim, and then takes precedence.
        roots.reverse();
        roots
    }

    fn data_root<'a>(&self, bind: &'a Bind) -> Option<DataRoot<'a>> {
        let root = |node_path| Some(DataRoot { bind, node_path });
        if bind.key.is_none() {
            let has_data = !bind.is_read_only && !is_system(&bind.source);
            return root(Some(bind.source.clone())).filter(|_| has_data);
        }
        if self.claim_of(bind).is_some() {
            return root(None);
        }
        let shipment = Shipment::read(&bind.source).ok().filter(|it| !it.is_empty());
        let earlier = self.earlier_path(bind);
        if self.names.existing.site == Site::OnlyServer {
            return root(earlier.or(Some(bind.source.clone())));
        }
        match (shipment, earlier) {
            (Some(_), _) | (None, None) if bind.is_read_only => None,
            (_, Some(path)) => root(Some(path)),
            (Some(it), None) if it.is_text_file() || is_configuration(bind) => None,
            _ => root(None),
        }
    }

    /// The source whose claim has this one's files already, and their path in it.
    fn claim_of(&self, bind: &Bind) -> Option<(String, PathBuf)> {
        let has_claim = |key: &str| self.names.existing.has(CLAIM, &self.object_name(key));
        let mut ancestors = bind.ancestors();
        // A path of a node may be left within a claim.
        if self.own_path(bind).is_some() {
            ancestors.truncate(1);
        }
        ancestors.into_iter().find(|(key, _)| has_claim(key))
    }

    /// Like [`Self::own_path`], but also within the recorded path of a directory around the source.
    fn earlier_path(&self, bind: &Bind) -> Option<PathBuf> {
        let recorded = |(key, rest): (String, PathBuf)| {
            Some(pins::recorded_path(self.names.existing, &key)?.join(rest))
        };
        self.own_path(bind).or_else(|| bind.ancestors().into_iter().find_map(recorded))
    }

    /// The path of a node at which the service has, or had until `down`, the files of this source.
    /// It may have been started from another checkout.
    fn own_path(&self, bind: &Bind) -> Option<PathBuf> {
        let (existing, name) = (self.names.existing, bind.name());
        if let Some(path) = pins::recorded_path(existing, &name) {
            return Some(path);
        }
        let end =
            PathBuf::from_iter(name.split('/').filter(|it| !["", ".", "..", "~"].contains(it)));
        let container = self.names.services.get(&bind.service)?;
        existing.workloads.iter().find_map(|workload| {
            let container = workload.containers().iter().find(|it| it.name == *container)?;
            let mounts = container.volume_mounts.or_empty();
            let mount = mounts.iter().find(|it| it.mount_path == bind.target)?;
            let volumes = workload.pod_spec()?.volumes.or_empty();
            let path = &volumes.iter().find(|it| it.name == mount.name)?.host_path.as_ref()?.path;
            Some(PathBuf::from(path)).filter(|it| it.ends_with(&end))
        })
    }

    fn object_name(&self, key: &str) -> String {
        unique_name(&format!("{}/{key}", self.names.label))
    }

    fn note(&self, bind: &Bind, text: &str) {
        self.warnings.push(format!("services.{}.volumes: {text}", bind.service));
    }

    /// Fails if `root` is new, and contains a source whose files are in another place already.
    fn check_has_files_of(&self, root: &DataRoot<'_>, bind: &Bind) -> Result<()> {
        let is_new = self.claim_of(root.bind).is_none() && self.earlier_path(root.bind).is_none();
        if !is_new || bind.key.is_none() || bind.source == root.bind.source {
            return Ok(());
        }
        let rest = bind.source.strip_prefix(&root.bind.source)?;
        let next_path = root.node_path.as_ref().map(|it| it.join(rest));
        let place = match (self.claim_of(bind), self.earlier_path(bind)) {
            (Some((key, _)), _) => format!("the PersistentVolumeClaim {}", self.object_name(&key)),
            (None, Some(path)) if next_path.as_ref() != Some(&path) => {
                format!("{} on a node", path.display())
            }
            _ => return Ok(()),
        };
        let (outer, inner) = (root.bind.name(), bind.name());
        bail!(
            "{outer} would lack the files of {inner}, which are in {place}; bind {inner} instead of {outer}"
        )
    }

    fn mount_data(&mut self, bind: &Bind, root: &DataRoot<'_>, mount: &mut Value) -> Result<()> {
        let rest = bind.source.strip_prefix(&root.bind.source)?;
        if let Some(path) = &root.node_path {
            mount["source"] = json!(clean_path(&path.join(rest)));
            let is_elsewhere =
                self.names.existing.site == Site::Servers || *path != root.bind.source;
            if bind.key.is_some() && is_elsewhere {
                self.note(bind, &format!(
                    "{} stays on the node that has it already, in {}, so this folder's files are not used",
                    bind.name(), path.display()
                ));
            }
            return Ok(());
        }
        let found = self.claim_of(root.bind);
        let (is_empty, has_claim) = (root.bind.is_empty, found.is_some());
        let (key, within) = found.unwrap_or_else(|| (root.bind.name(), PathBuf::new()));
        let (claim, source) = (self.object_name(&key), &root.bind.source);
        // A local cluster may have filled a data directory since, but configuration is the user's.
        ensure!(
            is_empty || !has_claim || source.is_dir() && !is_configuration(root.bind),
            "{key} was empty at first, and became the PersistentVolumeClaim {claim}, which lacks its files. To send \
             them instead, run `kontiki compose rm --stop {}`, and delete that claim",
            bind.service
        );
        ensure!(
            is_empty || has_claim,
            "{key} is bound for writing, but the nodes do not have this machine's files. If the service only \
             reads it, add `:ro`. Otherwise build the files into the image, or use a named volume"
        );
        self.shared.add(json!(shared::claim(self.names.metadata(&claim), None)));
        self.shared.volumes.insert(key.clone(), shared::claim_source(&claim));
        self.note(
            bind,
            &format!("{key} is the PersistentVolumeClaim {claim}, not a folder of this machine"),
        );
        let sub_path = PathBuf::from_iter(within.iter().chain(rest));
        let sub_path = Some(sub_path).filter(|it| !it.as_os_str().is_empty());
        *mount = json!({"type": "volume", "source": key, "target": bind.target,
            "read_only": bind.is_read_only, "volume": {"nocopy": true, "subpath": sub_path}});
        Ok(())
    }

    /// Ships a source of the project. Other sources stay the node's.
    fn ship(&mut self, bind: &Bind, roots: &[DataRoot<'_>], mount: &mut Value) -> Result<()> {
        let Some(key) = &bind.key else { return Ok(()) };
        let is_within = |it: &&Bind| it.key.is_some() && it.source.starts_with(&bind.source);
        if let Some(inner) = roots.iter().map(|it| it.bind).find(is_within) {
            bail!(
                "{key} cannot be sent to the nodes, because {} writes to {} in it; use a named volume for that",
                inner.service,
                inner.name()
            );
        }
        let shipment = Shipment::read(&bind.source).with_context(|| {
            format!("{key} cannot be sent to the nodes, so build it into the image, or use a named volume")
        })?;
        let metadata = self.names.metadata(&self.object_name(key));
        let (secret, shipped) = shipment.into_secret(metadata, self.names.existing);
        self.shared.add(json!(secret));
        self.shared.shipped.insert(key.clone(), shipped);
        if !bind.is_read_only {
            self.note(bind, &format!("the nodes get a read-only copy of {key}; if the service writes there, use a named volume"));
        }
        *mount = json!({"type": SHIPPED, "source": key, "target": bind.target, "read_only": true});
        Ok(())
    }
}

impl Bind {
    fn name(&self) -> String {
        self.key.clone().unwrap_or_else(|| self.source.display().to_string())
    }

    /// The source and, if it is empty, its parent directories, the nearest first. Each comes with
    /// the relative path from it to the source. An earlier `up` may have bound any of them.
    fn ancestors(&self) -> Vec<(String, PathBuf)> {
        let Some(key) = &self.key else { return Vec::new() };
        let mut ancestors = vec![(key.clone(), PathBuf::new())];
        if self.is_empty {
            ancestors.extend(key.rmatch_indices('/').map(|(idx, _)| {
                let outer = if &key[..idx] == "." { "./" } else { &key[..idx] };
                (outer.to_owned(), PathBuf::from(&key[idx + 1..]))
            }));
        }
        ancestors
    }
}

impl DataRoot<'_> {
    fn contains(&self, bind: &Bind) -> bool {
        bind.key.is_some() == self.bind.key.is_some() && bind.source.starts_with(&self.bind.source)
    }
}

fn is_system(path: &Path) -> bool {
    SYSTEM_TREES.iter().any(|it| path.starts_with(it))
        || SYSTEM_PATHS.iter().any(|it| path == Path::new(it))
        || path.extension().is_some_and(|it| it == "sock")
}

/// Whether images expect only configuration at a mount's path. `/config` is not such a path,
/// because many keep their databases there.
fn is_configuration(bind: &Bind) -> bool {
    const DATA: [&str; 3] = ["/config", "/etc/letsencrypt", "/etc/pihole"];
    let target = Path::new(&bind.target);
    let name = target.file_name().and_then(|it| it.to_str()).unwrap_or_default();
    let has_usual_name = name.ends_with(".d") || ["conf", "config", "etc"].contains(&name);
    (target.starts_with("/etc") || target.starts_with("/usr/local/etc") || has_usual_name)
        && !DATA.iter().any(|it| target.starts_with(it))
}

/// Replaces the project's paths in the command's container with those of the engine. Returns why
/// some cannot be mounted.
pub fn leave_container(
    services: &mut [Service],
    mounts: &[SystemMount],
    paths: &LocalPaths,
    existing: &Existing,
) -> Vec<String> {
    let mut problems = Vec::new();
    for service in services {
        let volumes = service.workload.pod_spec_mut().volumes.iter_mut().flatten();
        for source in volumes.filter_map(|it| it.host_path.as_mut()) {
            let path = Path::new(&source.path);
            // Earlier versions mounted the engine's path of the same name, which may have data.
            let is_in_use = source.path != "/" && existing.mounts_host_path(&source.path);
            if is_in_use || paths.key(path).is_none() {
                continue;
            }
            match engine_path(mounts, path) {
                Ok(path) => source.path = path.display().to_string(),
                Err(_) => problems.push(format!(
                    "services.{}: {} exists only in the container of this command. Mount the project's folder into it, as with \
                     `docker run -v \"$PWD:/src\"`, and pass `--project-directory /src`; or write the engine's absolute path",
                    service.name, source.path
                )),
            }
        }
    }
    problems
}
