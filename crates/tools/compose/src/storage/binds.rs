//! Converts bind mounts for a cluster of servers, whose nodes do not have the files of this
//! machine.
//!
//! | source of the mount | what it becomes |
//! |---|---|
//! | configuration files of the project | a copy in a Secret (the files are "shipped") |
//! | an empty data directory of the project | a PersistentVolumeClaim |
//! | a data directory of the project that has files | an error |
//! | a directory of the project that a node already has | that directory of the node |
//! | any other absolute path | that path of the node |
//!
//! A service that keeps data in a directory of a node is [pinned](super::pins) to that node.

mod earlier;
mod system;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_client::json::{items, text};
use kontiki_local_engine::own_container::engine_path;
use kontiki_runtime::docker::SystemMount;
use serde_json::{Map, Value, json};

use self::system::is_system;
use super::pins::NodePath;
use super::ship::Shipment;
use super::site::Site;
use crate::cluster::Existing;
use crate::fields::set_annotation;
use crate::load::clean_path;
use crate::mapping::Warnings;
use crate::names::{Names, unique_name};
use crate::service::Service;
use crate::shared::{self, Shared};

/// The type of a mount whose source is a key of [`Shared::shipped`].
pub const SHIPPED: &str = "shipped";
/// The annotation that names the bind source whose files a claim holds. It is also set on the
/// ConfigMaps that record which nodes have a directory (see [`pins`](super::pins)).
pub const SOURCE: &str = "kontiki.io/compose-source";

/// Distinguishes paths that belong to the project from paths that belong to a node.
pub struct LocalPaths {
    pub folder: PathBuf,
    /// See [`Loaded::relative_paths`](crate::Loaded::relative_paths).
    pub relative: BTreeMap<PathBuf, String>,
}

impl LocalPaths {
    /// Returns a name for a path of the project, such as `./data`, that is the same in every
    /// checkout. Returns `None` for a path of the node.
    fn key(&self, path: &Path) -> Option<String> {
        let written = self.relative.get(path);
        // Even if the project is in `/` or `/var`, the system directories below it belong to the
        // node.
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
    /// The position of the mount in the service's `volumes`.
    index: usize,
    source: PathBuf,
    target: String,
    is_read_only: bool,
    /// See [`LocalPaths::key`].
    key: Option<String>,
    /// Whether the source belongs to the project, and has no files on this machine.
    is_empty: bool,
}

/// The source of a bind mount in which services keep data, together with the location of that data
/// in the cluster.
struct DataRoot<'a> {
    bind: &'a Bind,
    /// The path on the node; `None` if the data is in a claim.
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
    /// The mounts of `disabled` services are considered too, because such a service may write files
    /// that the others read.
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
            let path = node_path?;
            let recorded_as = self.recorded_source(bind, &path);
            Some(NodePath::new(self.names.existing, bind.name(), &recorded_as, path))
        });
        on_nodes.collect()
    }

    /// The sources that hold data. A source is left out if it lies within another source in the
    /// list.
    fn data_roots<'a>(&self, binds: &'a [Bind]) -> Vec<DataRoot<'a>> {
        let mut all: Vec<DataRoot<'_>> = binds.iter().filter_map(|it| self.data_root(it)).collect();
        // If one of several mounts of a source already uses a path on a node, that path wins.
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
        // An inner directory may still use the path on a node that an earlier `up` gave it,
        // although its parent directory is in a claim. Put inner directories first, so that this
        // path takes precedence.
        roots.reverse();
        roots
    }

    fn data_root<'a>(&self, bind: &'a Bind) -> Option<DataRoot<'a>> {
        let root = |node_path| Some(DataRoot { bind, node_path });
        if bind.key.is_none() {
            let has_data = !bind.is_read_only && !is_system(&bind.source);
            return if has_data { root(Some(bind.source.clone())) } else { None };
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

    fn object_name(&self, key: &str) -> String {
        unique_name(&format!("{}/{key}", self.names.label))
    }

    fn note(&self, bind: &Bind, text: &str) {
        self.warnings.push(format!("services.{}.volumes: {text}", bind.service));
    }

    fn mount_data(&mut self, bind: &Bind, root: &DataRoot<'_>, mount: &mut Value) -> Result<()> {
        self.check_replaces_nothing(root)?;
        let rest = bind.source.strip_prefix(&root.bind.source)?;
        if let Some(path) = &root.node_path {
            mount["source"] = json!(clean_path(&path.join(rest)));
            let is_elsewhere =
                self.names.existing.site == Site::Servers || *path != root.bind.source;
            if bind.key.is_some() && is_elsewhere {
                self.note(
                    bind,
                    &format!(
                        "{} stays on the node that already has it, in {}. The files on this \
                         machine are not used.",
                        bind.name(),
                        path.display()
                    ),
                );
            }
            return Ok(());
        }
        let found = self.claim_of(root.bind);
        let is_empty = root.bind.is_empty;
        let has_claim = found.is_some();
        let (key, within) = found.unwrap_or_else(|| (root.bind.name(), PathBuf::new()));
        let claim = self.object_name(&key);
        let source = &root.bind.source;
        // Check for a source that was empty when its claim was created, but has files now. That is
        // fine for a data directory, because a local cluster may have written the files. It is an
        // error for configuration, because the user expects those files to reach the nodes.
        ensure!(
            is_empty || !has_claim || source.is_dir() && !is_configuration(root.bind),
            "{key} was empty at first, so it became the PersistentVolumeClaim {claim}. It has \
             files now, which the claim lacks. To send these files instead, run `kontiki compose \
             rm --stop {}`, and delete the claim and any one-off container that mounts it.",
            bind.service
        );
        ensure!(
            is_empty || has_claim,
            "{key} is bound for writing, but the nodes do not have this machine's files. If the \
             service only reads it, add `:ro`. Otherwise build the files into the image, or use a \
             named volume."
        );
        let mut metadata = self.names.metadata(&claim);
        set_annotation(&mut metadata, SOURCE, &key);
        self.shared.add(json!(shared::claim(metadata, None)));
        self.shared.volumes.insert(key.clone(), shared::claim_source(&claim));
        self.note(
            bind,
            &format!("{key} is the PersistentVolumeClaim {claim}, not a directory on this machine"),
        );
        let sub_path = PathBuf::from_iter(within.iter().chain(rest));
        let sub_path = Some(sub_path).filter(|it| !it.as_os_str().is_empty());
        *mount = json!({"type": "volume", "source": key, "target": bind.target,
            "read_only": bind.is_read_only, "volume": {"nocopy": true, "subpath": sub_path}});
        Ok(())
    }

    /// Copies a source of the project into a Secret. A source that belongs to the node is left as
    /// it is.
    fn ship(&mut self, bind: &Bind, roots: &[DataRoot<'_>], mount: &mut Value) -> Result<()> {
        let Some(key) = &bind.key else { return Ok(()) };
        let is_within = |it: &&Bind| it.key.is_some() && it.source.starts_with(&bind.source);
        if let Some(inner) = roots.iter().map(|it| it.bind).find(is_within) {
            bail!(
                "{key} cannot be sent to the nodes, because {} writes to {} within it. Use a \
                 named volume for that path.",
                inner.service,
                inner.name()
            );
        }
        if bind.is_empty {
            self.check_replaces_nothing(&DataRoot { bind, node_path: None })?;
        }
        let shipment = Shipment::read(&bind.source).with_context(|| {
            format!(
                "{key} cannot be sent to the nodes (build it into the image, or use a named volume)"
            )
        })?;
        let metadata = self.names.metadata(&self.object_name(key));
        let (secret, shipped) = shipment.into_secret(metadata, self.names.existing);
        self.shared.add(json!(secret));
        self.shared.shipped.insert(key.clone(), shipped);
        if !bind.is_read_only {
            self.note(
                bind,
                &format!(
                    "the nodes get a read-only copy of {key}. If the service writes there, use a \
                     named volume."
                ),
            );
        }
        *mount = json!({"type": SHIPPED, "source": key, "target": bind.target, "read_only": true});
        Ok(())
    }
}

impl Bind {
    fn name(&self) -> String {
        self.key.clone().unwrap_or_else(|| self.source.display().to_string())
    }
}

impl DataRoot<'_> {
    fn contains(&self, bind: &Bind) -> bool {
        bind.key.is_some() == self.bind.key.is_some() && bind.source.starts_with(&self.bind.source)
    }
}

/// Whether the target of a mount is a path at which images expect only configuration. `/config` is
/// not such a path, because many images keep their databases there.
fn is_configuration(bind: &Bind) -> bool {
    const DATA: [&str; 3] = ["/config", "/etc/letsencrypt", "/etc/pihole"];
    let target = Path::new(&bind.target);
    let name = target.file_name().and_then(|it| it.to_str()).unwrap_or_default();
    let has_usual_name = name.ends_with(".d") || ["conf", "config", "etc"].contains(&name);
    (target.starts_with("/etc") || target.starts_with("/usr/local/etc") || has_usual_name)
        && !DATA.iter().any(|it| target.starts_with(it))
}

/// Translates the project's paths to paths on the Docker Engine's host. This is needed when this
/// command runs in a container, and `mounts` are the mounts of that container. Returns a message
/// for each path that is not mounted from the host.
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
            // Earlier versions did not translate paths. A path that is in use stays as it is,
            // because it may have data.
            let is_in_use = source.path != "/" && existing.mounts_host_path(&source.path);
            if is_in_use || paths.key(path).is_none() {
                continue;
            }
            match engine_path(mounts, path) {
                Ok(path) => source.path = path.display().to_string(),
                Err(_) => problems.push(format!(
                    "services.{}: {} exists only in the container that runs this command. Mount \
                     the project's directory into that container, as with `docker run -v \
                     \"$PWD:/src\"`, and pass `--project-directory /src`. Or write the absolute \
                     path that it has on the engine's host.",
                    service.name, source.path
                )),
            }
        }
    }
    problems
}
