//! `config.toml`, the file in which users change the configs of a local cluster's processes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_config::{AgentConfig, ServerConfig};
use kontiki_io::files;
use toml::{Table, Value};

use super::keys::{self, Key, Keys};
use crate::layout::Layout;
use crate::settings::Settings;

const TEMPLATE: &str = r#"# Your changes to the configs of this cluster; `kontiki stop` and `kontiki start` apply them.
# `kontiki help reference/configuration` lists the keys.
# [server-2] or [node-2] would apply to one process only.

[server]
# event-ttl = "10m"

[agent]
# lan-access = false
# eviction-hard = { "nodefs.available" = "5Gi" }
"#;

/// The keys of replicas that follow from the cluster's size, ports and files.
const SERVER_LAYOUT: &[&str] = &[
    "advertise",
    "advertise-peer",
    "cluster-id",
    "control-plane-endpoint",
    "initial-members",
    "name",
    "peer-listen",
    "pod-relay",
    "replica-id",
    "token-auth-file",
    "virtual-ip",
];
/// The suffixes of the keys whose values are paths.
const PATH_SUFFIXES: [&str; 4] = ["-file", "-dir", "-path", "-config"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Server,
    Agent,
}

impl Role {
    /// The section that applies to all processes of this role.
    fn section(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "agent",
        }
    }

    fn key_names(self) -> &'static [&'static str] {
        match self {
            Self::Server => keys::names::<ServerConfig>(),
            Self::Agent => keys::names::<AgentConfig>(),
        }
    }

    /// Fails if the config of this role has no such key or table.
    pub fn check_known(self, key: &Key) -> Result<()> {
        let name = key[0].as_str();
        let known = self.key_names();
        if known.contains(&name) {
            return Ok(());
        }
        let letters = |text: &str| text.replace(['-', '_'], "").to_lowercase();
        if let Some(similar) = known.iter().find(|it| letters(it) == letters(name)) {
            bail!("unknown key {name:?}. Did you mean {similar}?");
        }
        let other = if self == Self::Server { Self::Agent } else { Self::Server };
        ensure!(!other.key_names().contains(&name), "{name} belongs below [{}]", other.section());
        bail!("unknown key {name:?}. `kontiki help reference/configuration` lists the keys.")
    }

    /// What a user can do instead, if `kontiki up` has to set this key itself.
    pub fn advice_if_reserved(self, key: &Key) -> Option<String> {
        let name = key.first()?.as_str();
        let flag = match (self, name) {
            (_, "data-dir") | (Self::Server, "cluster-cidr" | "service-cidr") => name,
            (Self::Server, "listen" | "shared-listen") => "port",
            (Self::Server, "pod-listen") => "pod-api-address",
            (Self::Agent, "node-address" | "node-ipv6-address" | "node-interface") => name,
            (Self::Agent, "mtu" | "resolv-conf" | "runtime") => name,
            (Self::Agent, "docker-host") => return Some("set DOCKER_HOST instead".into()),
            (_, "join") | (Self::Agent, "node-name" | "servers" | "hollow") => {
                return Some("remove the key".into());
            }
            (Self::Server, _) if SERVER_LAYOUT.contains(&name) => {
                return Some("remove the key".into());
            }
            _ => return None,
        };
        Some(format!("use the flag --{flag} instead"))
    }
}

#[derive(Debug)]
pub struct ConfigFile {
    pub(super) path: PathBuf,
    text: String,
    sections: BTreeMap<String, Keys>,
}

impl ConfigFile {
    /// Reads the `given` file, or else the cluster's own if there is one.
    pub fn load(layout: &Layout, given: Option<&Path>) -> Result<Self> {
        let path = given.map_or_else(|| layout.config_file(), Path::to_owned);
        let is_absent = given.is_none() && path.symlink_metadata().is_err();
        let text = if is_absent { TEMPLATE.to_owned() } else { files::read(&path)? };
        let sections = parse(&text).with_context(|| format!("cannot use {}", path.display()))?;
        Ok(Self { path, text, sections })
    }

    /// Makes this the cluster's file. If it replaces other settings, returns where they are kept.
    pub fn install(&self, layout: &Layout) -> Result<Option<PathBuf>> {
        let path = layout.config_file();
        let old = path.exists().then(|| files::read(&path)).transpose()?;
        if old.as_ref() == Some(&self.text) {
            return Ok(None);
        }
        // This directory shows that the files of an interrupted start are a cluster's.
        files::create_private_dir(&layout.pki())?;
        let mut backup = None;
        if let Some(old) = old.filter(|it| !is_template(it)) {
            files::create_private_dir(&layout.configs())?;
            let previous = backup.insert(layout.config("previous-config"));
            files::write_private(previous, old.as_bytes())?;
        }
        files::write_private(&path, self.text.as_bytes())?;
        Ok(backup)
    }

    /// The keys for one process. Those of its own section win.
    pub(super) fn keys(&self, role: Role, name: &str) -> Keys {
        let sections = [role.section(), name].into_iter().filter_map(|it| self.sections.get(it));
        sections.flat_map(Keys::clone).collect()
    }

    /// Fails for sections and keys that cannot take effect in this cluster.
    pub(super) fn check(&self, settings: &Settings) -> Result<()> {
        for (section, keys) in &self.sections {
            let role = role_of(section, settings)?;
            for (key, value) in keys {
                role.check_known(key).with_context(|| format!("[{section}]"))?;
                check_key(role, key, value, settings)
                    .with_context(|| format!("{} in [{section}]", key.join(".")))?;
            }
            if role == Role::Agent {
                // A cluster without nodes has no config in which a mistake would be found.
                keys::decode::<AgentConfig>(keys).with_context(|| format!("[{section}]"))?;
            }
        }
        Ok(())
    }
}

/// Whether the user has not changed the file. Earlier releases wrote the same template, except for
/// the line that says where the keys are listed.
fn is_template(text: &str) -> bool {
    let is_stable = |line: &&str| !line.ends_with("lists the keys.");
    text.lines().filter(is_stable).eq(TEMPLATE.lines().filter(is_stable))
}

fn parse(text: &str) -> Result<BTreeMap<String, Keys>> {
    let section = |(name, value): (String, Value)| match value {
        Value::Table(table) => Ok((name, keys::flatten(table))),
        _ => bail!("{name} must be below [server] or [agent]"),
    };
    kontiki_config::parse::<Table>(text)?.into_iter().map(section).collect()
}

fn role_of(section: &str, settings: &Settings) -> Result<Role> {
    let Settings { servers, nodes, .. } = *settings;
    if section == "server" || (1..=servers).any(|idx| Settings::server_name(idx) == section) {
        return Ok(Role::Server);
    }
    ensure!(
        section == "agent" || (1..=nodes).any(|idx| Settings::node_name(idx) == section),
        "unknown section [{section}]: expected [server], [agent], or [server-N] or [node-N] for \
         one of this cluster's {servers} replicas and {nodes} nodes"
    );
    Ok(Role::Agent)
}

fn check_key(role: Role, key: &Key, value: &Value, settings: &Settings) -> Result<()> {
    if let Some(advice) = role.advice_if_reserved(key) {
        bail!("`kontiki start` manages this key, so {advice}");
    }
    let name = key.last().map_or("", String::as_str);
    let is_path = PATH_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
    ensure!(
        !is_path || value.as_str().is_none_or(|path| Path::new(path).is_absolute()),
        "expected an absolute path"
    );
    if role == Role::Agent && settings.containers.is_some() && value.as_bool() == Some(true) {
        ensure!(
            name != "lan-access",
            "nodes in containers open their ports only at 127.0.0.1. Remove the key."
        );
        ensure!(
            name != "remote-upgrade",
            "nodes in containers cannot replace their binary. Remove the key."
        );
    }
    Ok(())
}
