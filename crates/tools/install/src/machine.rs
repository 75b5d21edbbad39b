//! The roles that a machine can have, and where their files are.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use kontiki_config::{
    AgentConfig, GatewayConfig, InheritedSettings, JoinConfig, PKI, ServerConfig,
};
use kontiki_daemon::data_dir::{DataDir, GATEWAY_CERTIFICATE, NODE_CERTIFICATE};
use kontiki_io::files;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::systemd::Systemd;

pub const CONFIG_DIR: &str = "/etc/kontiki";
pub const STATE_DIR: &str = "/var/lib/kontiki";
/// This directory exists if and only if systemd manages the machine (`sd_booted(3)`).
const SYSTEMD_MARKER: &str = "/run/systemd/system";
/// The `PATH` of systemd's services.
const SERVICE_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

#[derive(Debug, clap::Args)]
pub struct RootArgs {
    /// For tests: take all paths, and systemctl and journalctl, from below this directory
    #[arg(long, global = true, hide = true, value_name = "DIR")]
    root: Option<PathBuf>,
}

impl RootArgs {
    /// The machine to change. Fails unless this process may change it.
    pub fn machine(&self) -> Result<Machine> {
        let Some(root) = &self.root else {
            if !nix::unistd::geteuid().is_root() {
                bail!(
                    "this command changes the machine's services, so it needs root. Run it with \
                     sudo."
                );
            }
            return Ok(Machine::at(Path::new("/")));
        };
        let found = root.canonicalize();
        let root = found.with_context(|| format!("cannot use --root {}", root.display()))?;
        // The path becomes part of a unit, in which spaces, quotes, `%` and `$` have a meaning.
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-".contains(byte);
        if !root.as_os_str().as_encoded_bytes().iter().all(is_plain) {
            bail!("--root may only contain letters, digits and the characters / . _ -");
        }
        Ok(Machine::at(&root))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    Server,
    Agent,
    Gateway,
}

impl Role {
    pub const ALL: [Self; 3] = [Self::Server, Self::Agent, Self::Gateway];

    /// The name of its command, its config file and its instance of the unit.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "agent",
            Self::Gateway => "gateway",
        }
    }

    /// The value of `kontiki token create --role`.
    pub const fn token_role(self) -> &'static str {
        match self {
            Self::Agent => "node",
            _ => self.name(),
        }
    }

    pub fn unit(self) -> String {
        format!("kontiki@{}.service", self.name())
    }
}

/// What the configs of all roles have in common.
pub trait RoleConfig: Clone + Default + Serialize + DeserializeOwned {
    const ROLE: Role;
    /// The file in the data directory whose existence means that the machine belongs to a cluster.
    const JOINED_FILE: &'static str;
    /// The file of the cluster's certificate authorities, among the keys.
    const CA_FILE: &'static str;

    fn data_dir(&self) -> &Path;
    fn data_dir_mut(&mut self) -> &mut PathBuf;
    fn join(&self) -> Option<&JoinConfig>;
    fn join_mut(&mut self) -> &mut Option<JoinConfig>;
    /// The name as it is configured, which is empty for the host name.
    fn configured_name(&self) -> &str;
    fn set_name(&mut self, name: String);

    /// The cluster's networks, by their keys.
    fn networks(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// The keys to save even if they have their default values.
    fn stated_keys(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn name(&self) -> String {
        match self.configured_name() {
            "" => kontiki_config::host_name(),
            name => name.to_owned(),
        }
    }

    fn has_joined(&self) -> bool {
        self.data_dir().join(Self::JOINED_FILE).exists()
    }

    fn ca_pem(&self) -> Result<String> {
        files::read(&self.data_dir().join(PKI).join(Self::CA_FILE))
    }
}

macro_rules! shared_fields {
    ($name:ident) => {
        fn data_dir(&self) -> &Path {
            &self.data_dir
        }

        fn data_dir_mut(&mut self) -> &mut PathBuf {
            &mut self.data_dir
        }

        fn join(&self) -> Option<&JoinConfig> {
            self.join.as_ref()
        }

        fn join_mut(&mut self) -> &mut Option<JoinConfig> {
            &mut self.join
        }

        fn configured_name(&self) -> &str {
            &self.$name
        }

        fn set_name(&mut self, name: String) {
            self.$name = name;
        }
    };
}

impl RoleConfig for ServerConfig {
    const ROLE: Role = Role::Server;
    const JOINED_FILE: &'static str = kontiki_config::identity::IDENTITY;
    const CA_FILE: &'static str = "api-ca.crt";
    shared_fields!(name);

    fn networks(&self) -> Vec<(&'static str, String)> {
        let mut config = self.clone();
        // The check of the config reports a contradiction or a damaged file.
        let _ = InheritedSettings::load(&self.data_dir).and_then(|it| it.apply(&mut config));
        vec![("cluster-cidr", config.cluster_cidr), ("service-cidr", config.service_cidr)]
    }

    fn stated_keys(&self) -> BTreeSet<String> {
        self.stated.clone()
    }
}

impl RoleConfig for AgentConfig {
    const ROLE: Role = Role::Agent;
    const JOINED_FILE: &'static str = NODE_CERTIFICATE;
    const CA_FILE: &'static str = "ca.crt";
    shared_fields!(node_name);
}

impl RoleConfig for GatewayConfig {
    const ROLE: Role = Role::Gateway;
    const JOINED_FILE: &'static str = GATEWAY_CERTIFICATE;
    const CA_FILE: &'static str = "ca.crt";
    shared_fields!(name);
}

/// This machine, or a directory that stands in for it.
pub struct Machine {
    root: PathBuf,
}

impl Machine {
    pub fn at(root: &Path) -> Self {
        let root = root.to_owned();
        Self { root }
    }

    /// An absolute path, below the root directory.
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }

    pub fn systemd(&self) -> Systemd {
        // A directory that stands in for the machine must never reach the machine's own systemd.
        let is_real = self.root == Path::new("/");
        Systemd::new((!is_real).then(|| self.path("/usr/bin")))
    }

    /// Fails without systemd. Excludes other installations until the returned handle is dropped, by
    /// locking an existing directory.
    pub fn lock(&self) -> Result<File> {
        let Ok(dir) = File::open(self.path(SYSTEMD_MARKER)) else {
            bail!(
                "systemd does not manage this machine. Use `kontiki start` and `kontiki stop`, or \
                 let your service manager run `kontiki server`, `kontiki agent` or `kontiki \
                 gateway`."
            );
        };
        if let Err(TryLockError::WouldBlock) = dir.try_lock() {
            bail!(
                "another `kontiki install`, `uninstall` or `switch-runtime` is running. Wait until \
                 it has finished."
            );
        }
        Ok(dir)
    }

    pub fn config(&self, role: Role) -> PathBuf {
        self.path(format!("{CONFIG_DIR}/{}.toml", role.name()))
    }

    pub fn data_dir<T: RoleConfig>(&self, config: &T) -> DataDir {
        DataDir::new(config.data_dir(), Some(&self.config(T::ROLE)))
    }

    /// The config as it was before `install` last changed it.
    pub fn previous_config(&self, role: Role) -> PathBuf {
        self.config(role).with_extension("toml.previous")
    }

    pub fn token(&self, role: Role) -> PathBuf {
        self.path(format!("{CONFIG_DIR}/{}-token", role.name()))
    }

    pub fn save_token(&self, role: Role, token: &str) -> Result<()> {
        files::create_private_dir(&self.path(CONFIG_DIR))?;
        files::write_private(&self.token(role), format!("{token}\n").as_bytes())
    }

    /// The installed config of a role, as it is written; `None` if there is none.
    pub fn load<T: RoleConfig>(&self) -> Result<Option<T>> {
        let path = self.config(T::ROLE);
        path.exists().then(|| kontiki_config::load(&path)).transpose()
    }

    /// Like `load`, with the data directory that the service uses.
    pub fn load_resolved<T: RoleConfig>(&self) -> Result<Option<T>> {
        Ok(self.load()?.map(|config| self.resolve(config)))
    }

    /// Sets the data directory to the path at which the service finds it. Services start in the
    /// root directory.
    pub fn resolve<T: RoleConfig>(&self, mut config: T) -> T {
        if config.data_dir().is_relative() || config.data_dir() == T::default().data_dir() {
            *config.data_dir_mut() = self.path(config.data_dir());
        }
        config
    }
}

/// Whether services find a program of this name.
pub fn has_program(name: &str) -> bool {
    std::env::split_paths(SERVICE_PATH).any(|dir| dir.join(name).exists())
}

/// Removes a file or a symbolic link, if it exists.
pub fn remove_file(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_needs_systemd_and_excludes_a_second_command() {
        let dir = tempfile::tempdir().unwrap();
        let machine = Machine::at(dir.path());
        let error = machine.lock().unwrap_err().to_string();
        assert!(error.starts_with("systemd does not manage"), "{error}");
        fs::create_dir_all(machine.path(SYSTEMD_MARKER)).unwrap();
        let _lock = machine.lock().unwrap();
        let error = machine.lock().unwrap_err().to_string();
        assert!(error.contains("is running"), "{error}");
    }

    #[test]
    fn root_that_would_change_the_meaning_of_a_unit_is_refused() {
        let dir = tempfile::Builder::new().prefix("a %i").tempdir().unwrap();
        let root = Some(dir.path().to_owned());
        assert!(RootArgs { root }.machine().is_err());
    }
}
