//! The container runtime of a node: the key `runtime`, and its record in the data directory.
//!
//! A runtime cannot adopt the containers of another runtime, so a node keeps the recorded runtime
//! until it is switched explicitly. A purge empties the record, after which any runtime can be
//! chosen.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context as _, Result, bail};
use kontiki_io::files;

use crate::AgentConfig;

const RECORD: &str = "runtime";
/// Exists once an agent has run in a data directory.
const CLUSTER_ID: &str = "cluster-id";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RuntimeKind {
    Docker,
    /// The containerd that a release carries.
    Builtin,
    /// The containerd that listens at this socket.
    Socket(PathBuf),
}

impl FromStr for RuntimeKind {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let path = text.strip_prefix("unix://").unwrap_or(text);
        match text {
            "docker" => Ok(Self::Docker),
            "builtin" => Ok(Self::Builtin),
            _ if path.starts_with('/')
                && !path.contains(char::is_control)
                && path.trim() == path =>
            {
                Ok(Self::Socket(path.into()))
            }
            _ => Err("must be docker, builtin, or the absolute path of containerd's socket"),
        }
    }
}

impl fmt::Display for RuntimeKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Docker => out.write_str("docker"),
            Self::Builtin => out.write_str("builtin"),
            Self::Socket(path) => path.display().fmt(out),
        }
    }
}

impl RuntimeKind {
    /// The value of the key `runtime` in a config file that Kontiki writes. For Docker, the key is
    /// left out. Versions that only support Docker refuse the key, so they can still run a Docker
    /// node, but cannot start on a node with another runtime.
    pub fn to_key(&self) -> Option<String> {
        (*self != Self::Docker).then(|| self.to_string())
    }

    /// The runtime that may have containers of the node with this data directory.
    pub fn recorded(data_dir: &Path) -> Result<Option<Self>> {
        let path = data_dir.join(RECORD);
        if !path.exists() {
            return Ok(data_dir.join(CLUSTER_ID).exists().then_some(Self::Docker));
        }
        match files::read(&path)?.trim() {
            "" => Ok(None),
            text => parse(text).map(Some).with_context(|| format!("cannot use {}", path.display())),
        }
    }

    pub fn record(&self, data_dir: &Path) -> Result<()> {
        if Self::recorded(data_dir)?.as_ref() == Some(self) {
            return Ok(());
        }
        files::write_private(&data_dir.join(RECORD), format!("{self}\n").as_bytes())
    }

    /// Records that no runtime has containers of the node.
    pub fn clear_record(data_dir: &Path) -> Result<()> {
        if Self::recorded(data_dir)?.is_none() {
            return Ok(());
        }
        files::write_private(&data_dir.join(RECORD), b"")
    }
}

fn parse(text: &str) -> Result<RuntimeKind> {
    text.parse().map_err(|reason| anyhow::anyhow!("invalid runtime {text:?}: {reason}"))
}

impl AgentConfig {
    /// The runtime to use: the configured runtime, the recorded runtime or Docker, in this order.
    /// Fails if the configured and the recorded runtime differ.
    pub fn runtime_kind(&self) -> Result<RuntimeKind> {
        let configured = self.runtime.as_deref().map(parse).transpose()?;
        match (configured, RuntimeKind::recorded(&self.data_dir)?) {
            (Some(configured), Some(recorded)) if configured != recorded => bail!(
                "the runtime is set to {configured}, but the node in {} uses {recorded}. If the \
                 node was set up with `kontiki install`, run `kontiki switch-runtime \
                 {configured}`. Otherwise, drain the node and run `kontiki agent` for it with \
                 --cleanup --purge.",
                self.data_dir.display()
            ),
            (configured, recorded) => Ok(configured.or(recorded).unwrap_or(RuntimeKind::Docker)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_names_or_absolute_paths() {
        assert_eq!("unix:///a.sock".parse(), Ok(RuntimeKind::Socket("/a.sock".into())));
        for text in ["", "containerd", "a.sock", "tcp://a:1", "/a\n", "/a "] {
            assert!(text.parse::<RuntimeKind>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn node_keeps_its_runtime_until_the_record_is_cleared() {
        let dir = tempfile::tempdir().unwrap();
        let kind = |key: Option<&str>| {
            let runtime = key.map(String::from);
            let data_dir = dir.path().to_owned();
            AgentConfig { runtime, data_dir, ..AgentConfig::default() }.runtime_kind()
        };
        assert_eq!(kind(None).unwrap(), RuntimeKind::Docker);
        assert_eq!(kind(Some("builtin")).unwrap(), RuntimeKind::Builtin);

        // An earlier version has run here.
        std::fs::write(dir.path().join(CLUSTER_ID), "c").unwrap();
        let error = kind(Some("builtin")).unwrap_err().to_string();
        assert!(error.contains("`kontiki switch-runtime builtin`"), "{error}");

        RuntimeKind::Builtin.record(dir.path()).unwrap();
        assert_eq!(kind(None).unwrap(), RuntimeKind::Builtin);
        assert!(kind(Some("docker")).is_err());
        RuntimeKind::clear_record(dir.path()).unwrap();
        assert_eq!(kind(Some("/a.sock")).unwrap(), RuntimeKind::Socket("/a.sock".into()));
    }

    #[test]
    fn record_keeps_its_format() {
        let dir = tempfile::tempdir().unwrap();
        let stored = || std::fs::read_to_string(dir.path().join("runtime")).unwrap();
        for (kind, golden) in [
            (RuntimeKind::Builtin, "builtin\n"),
            (RuntimeKind::Docker, "docker\n"),
            (RuntimeKind::Socket("/run/a.sock".into()), "/run/a.sock\n"),
        ] {
            kind.record(dir.path()).unwrap();
            assert_eq!(stored(), golden);
            assert_eq!(RuntimeKind::recorded(dir.path()).unwrap(), Some(kind));
        }
        RuntimeKind::clear_record(dir.path()).unwrap();
        assert_eq!(stored(), "");
    }

    #[test]
    fn config_of_a_docker_node_has_no_key_that_earlier_versions_refuse() {
        let config = AgentConfig { runtime: RuntimeKind::Docker.to_key(), ..Default::default() };
        let table = toml::Table::try_from(&config).unwrap();
        for key in ["runtime", "cgroup-driver", "taints", "roles", "kubelet-port"] {
            assert!(!table.contains_key(key), "{key}");
        }
    }
}
