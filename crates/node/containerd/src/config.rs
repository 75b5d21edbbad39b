//! Builds containerd's config from the node's settings, the machine and the user's drop-in files.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use toml::{Table, Value, toml};

use crate::error::{Error, cannot};
use crate::host::Host;
use crate::paths::{self, Paths};

pub(crate) const DEFAULT_HANDLER: &str = "runc";
/// Handlers that the shim of runc runs with another OCI runtime, each with its program.
const OCI_RUNTIMES: [(&str, &str); 2] = [("crun", "crun"), ("nvidia", "nvidia-container-runtime")];
/// Handlers that have their own shim, each with that shim and its runtime type.
const SHIMS: [(&str, &str, &str); 2] = [
    ("kata", "containerd-shim-kata-v2", "io.containerd.kata.v2"),
    ("runsc", "containerd-shim-runsc-v1", "io.containerd.runsc.v1"),
];
/// The keys that a drop-in file may not change, because the agent and the cleanup rely on them.
const FIXED_KEYS: [&[&str]; 4] = [&["version"], &["root"], &["state"], &["grpc", "address"]];
const MAX_DROP_IN_BYTES: u64 = 1 << 20;

/// What the agent decides about its containerd. All paths are absolute.
#[derive(Debug, Clone)]
pub struct Settings {
    pub pause_image: String,
    /// The OCI spec on which the spec of every container is based, in JSON.
    pub base_runtime_spec: String,
    /// The directory of the registries' `hosts.toml` files.
    pub registry_dir: PathBuf,
    pub cni_config_dir: PathBuf,
    pub cni_bin_dir: PathBuf,
    /// The user's `*.toml` files, which are merged into the config in the order of their names.
    pub drop_in_dir: PathBuf,
    /// By default, systemd manages the cgroups if it runs.
    pub uses_systemd_cgroups: Option<bool>,
    /// Also listen where add-ons look for containerd, unless the machine has one of its own.
    pub prefers_standard_paths: bool,
}

impl Settings {
    pub(crate) fn uses_standard_paths(&self, host: &Host) -> bool {
        self.prefers_standard_paths && !host.has_own_containerd()
    }
}

pub(crate) fn build(paths: &Paths, host: &Host, settings: &Settings, drop_ins: &Table) -> Table {
    let mut config = defaults(paths, host, settings);
    merge(&mut config, drop_ins.clone());
    config
}

/// The user's drop-in files, merged into one table.
pub(crate) fn drop_ins(paths: &Paths, host: &Host, settings: &Settings) -> Result<Table, Error> {
    let config = defaults(paths, host, settings);
    let mut merged = Table::new();
    let mut files = paths::list(&settings.drop_in_dir);
    files.retain(|path| path.extension().is_some_and(|it| it == "toml"));
    files.sort();
    for path in files {
        let drop_in = read_drop_in(&path)?;
        let is_changed =
            |key: &&&[&str]| get(&drop_in, key).is_some_and(|it| Some(it) != get(&config, key));
        if let Some(key) = FIXED_KEYS.iter().find(is_changed) {
            let value = get(&config, key).map(Value::to_string).unwrap_or_default();
            let reason = format!("`{}` must stay {value}", key.join("."));
            return Err(Error::DropIn { path, reason });
        }
        merge(&mut merged, drop_in);
    }
    Ok(merged)
}

pub(crate) fn uses_overlayfs(config: &Table) -> bool {
    let snapshotter = get(config, &["plugins", "io.containerd.cri.v1.images", "snapshotter"]);
    snapshotter.is_none_or(|it| it.as_str() == Some("overlayfs"))
}

/// The handlers that keep their state in [`Paths::handler_root`].
pub(crate) fn oci_handlers() -> impl Iterator<Item = &'static str> {
    OCI_RUNTIMES.into_iter().map(|(name, _)| name).chain([DEFAULT_HANDLER])
}

/// The path of the OCI runtime for a handler in [`oci_handlers`]. `None` for the built-in runc.
pub(crate) fn oci_program(host: &Host, handler: &str) -> Option<PathBuf> {
    host.find_program(OCI_RUNTIMES.iter().find(|(name, _)| *name == handler)?.1)
}

fn defaults(paths: &Paths, host: &Host, settings: &Settings) -> Table {
    let nri_socket = if settings.uses_standard_paths(host) {
        host.standard_nri_socket()
    } else {
        paths.run.join("nri/nri.sock")
    };
    toml! {
        version = 3
        root = (text(&paths.root()))
        state = (text(&paths.state()))
        // Without this, containerd would keep running after its CRI plugin has failed to load.
        required_plugins = ["io.containerd.grpc.v1.cri"]
        // The first plugin creates /opt/containerd, and the second polls for nerdctl's containers.
        disabled_plugins = [
            "io.containerd.internal.v1.opt",
            "io.containerd.monitor.container.v1.restart"
        ]

        [grpc]
        address = (text(&paths.socket()))

        [debug]
        level = "warn"

        [plugins."io.containerd.monitor.task.v1.cgroups"]
        no_prometheus = true

        [plugins."io.containerd.nri.v1.nri"]
        socket_path = (text(&nri_socket))

        // The agent measures disks itself.
        [plugins."io.containerd.cri.v1.images"]
        stats_collect_period = 600
        // Without a sync, a power cut leaves layers with empty files. The transfer service cannot
        // sync, so pulls must be local.
        image_pull_with_sync_fs = true
        use_local_image_pull = true
        // No limit, because one slow registry could take all slots. The agent limits the pulls of
        // each namespace instead.
        max_concurrent_downloads = 0

        // Also sync the layers that CRI unpacks when it creates a container.
        [plugins."io.containerd.service.v1.diff-service"]
        sync_fs = true

        [plugins."io.containerd.cri.v1.images".pinned_images]
        sandbox = (settings.pause_image.clone())

        [plugins."io.containerd.cri.v1.images".registry]
        config_path = (text(&settings.registry_dir))

        [plugins."io.containerd.cri.v1.runtime"]
        restrict_oom_score_adj = (!host.can_lower_oom_score)
        disable_apparmor = (!host.has_apparmor)

        [plugins."io.containerd.cri.v1.runtime".cni]
        bin_dirs = [(text(&settings.cni_bin_dir))]
        conf_dir = (text(&settings.cni_config_dir))
        use_internal_loopback = true

        [plugins."io.containerd.cri.v1.runtime".containerd]
        default_runtime_name = (DEFAULT_HANDLER)
        runtimes = (handlers(paths, host, settings))
    }
}

fn handlers(paths: &Paths, host: &Host, settings: &Settings) -> Table {
    let oci_runtime = |name: &str, program: String| {
        let handler = toml! {
            runtime_type = "io.containerd.runc.v2"
            base_runtime_spec = (text(&paths.base_spec()))

            [options]
            BinaryName = (program)
            Root = (text(&paths.handler_root(name)))
            SystemdCgroup = (settings.uses_systemd_cgroups.unwrap_or(host.has_systemd))
        };
        (name.to_owned(), Value::from(handler))
    };
    // Name runc without a path. containerd stores these options with each pod, so they must not
    // name a directory that an upgrade removes. Each shim finds the runc of its own release on the
    // `PATH`.
    let mut handlers = Table::from_iter([oci_runtime(DEFAULT_HANDLER, "runc".to_owned())]);
    for (name, program) in OCI_RUNTIMES {
        handlers.extend(host.find_program(program).map(|path| oci_runtime(name, text(&path))));
    }
    for (name, shim, runtime_type) in SHIMS {
        if host.find_program(shim).is_some() {
            let handler = toml! {
                runtime_type = (runtime_type)
                base_runtime_spec = (text(&paths.base_spec()))
            };
            handlers.insert(name.to_owned(), handler.into());
        }
    }
    handlers
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

pub(crate) fn read_drop_in(path: &Path) -> Result<Table, Error> {
    let invalid = |reason: String| Error::DropIn { path: path.to_owned(), reason };
    let text = File::open(path)
        .and_then(|file| io::read_to_string(file.take(MAX_DROP_IN_BYTES + 1)))
        .map_err(cannot("read", path))?;
    if text.len() as u64 > MAX_DROP_IN_BYTES {
        return Err(invalid(format!("the file has more than {MAX_DROP_IN_BYTES} bytes")));
    }
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    toml::from_str(&text).map_err(|error| {
        // The error's own text quotes the line, which may hold a registry's password.
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = before.filter(|byte| *byte == b'\n').count() + 1;
        invalid(format!("line {line}: {}", error.message()))
    })
}

pub(crate) fn get<'a>(table: &'a Table, key: &[&str]) -> Option<&'a Value> {
    let (first, rest) = key.split_first()?;
    rest.iter().try_fold(table.get(*first)?, |value, name| value.get(*name))
}

/// Merges tables, and replaces all other values. The parser limits the depth.
fn merge(into: &mut Table, from: Table) {
    for (key, value) in from {
        match (into.get_mut(&key), value) {
            (Some(Value::Table(old)), Value::Table(new)) => merge(old, new),
            (_, value) => drop(into.insert(key, value)),
        }
    }
}
