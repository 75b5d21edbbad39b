//! Detects the features of containerd, which depend on its version and configuration.
//!
//! Both can change when containerd restarts, so the result is not cached. Ordinary pods need none
//! of these checks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::Value;
use tonic::Code;

use super::connection::Connection;
use super::messages::{
    CgroupDriver, RUNTIME_CONFIG, RuntimeConfigResponse, RuntimeHandler, RuntimeHandlerFeatures,
    STATUS, StatusRequest, StatusResponse, VERSION, VersionResponse,
};
use super::{CALL_TIMEOUT, Cri};
use crate::{Error, Info, Result};

/// The first version with `GetContainerEvents`.
const MIN_VERSION: (u32, u32) = (1, 7);

/// The configuration of containerd's CRI plugin.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PluginConfig {
    containerd: Runtimes,
    containerd_root_dir: String,
    /// The directory of the plugin itself.
    pub root_dir: PathBuf,
    pub enable_selinux: bool,
    #[serde(rename = "enableCDI")]
    pub enable_cdi: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Runtimes {
    default_runtime_name: String,
    runtimes: BTreeMap<String, Value>,
}

#[derive(Default)]
pub(super) struct Features {
    pub config: PluginConfig,
    /// Empty before containerd 2.0.
    handlers: Vec<RuntimeHandler>,
    /// False before containerd 2.0.
    pub strict_groups: bool,
}

impl Features {
    pub fn recursive_read_only(&self) -> BTreeSet<String> {
        self.handlers_with(|it| it.recursive_read_only_mounts)
    }

    pub fn user_namespaces(&self) -> BTreeSet<String> {
        self.handlers_with(|it| it.user_namespaces)
    }

    fn handlers_with(&self, has: fn(&RuntimeHandlerFeatures) -> bool) -> BTreeSet<String> {
        self.handlers
            .iter()
            .filter(|handler| handler.features.as_ref().is_some_and(has))
            .map(|handler| handler.name.clone())
            .collect()
    }

    fn default_handler_uses_systemd(&self) -> bool {
        let Runtimes { default_runtime_name, runtimes } = &self.config.containerd;
        runtimes.get(default_runtime_name).is_some_and(|it| it["options"]["SystemdCgroup"] == true)
    }
}

pub(super) async fn fetch(connection: &Connection) -> Result<Features> {
    let status: StatusResponse =
        connection.unary(STATUS, StatusRequest { verbose: true }, CALL_TIMEOUT).await?;
    let config = status.info.get("config").map_or("", String::as_str);
    let config = serde_json::from_str(config).map_err(|error| {
        Error::Refused(format!("failed to read containerd's configuration: {error}"))
    })?;
    let strict_groups = status.features.is_some_and(|it| it.supplemental_groups_policy);
    Ok(Features { config, handlers: status.runtime_handlers, strict_groups })
}

impl Cri {
    pub(super) async fn features(&self) -> Result<Features> {
        fetch(&self.connection).await
    }

    /// The version, such as `2.1.9`. An unsupported runtime is an error.
    pub(super) async fn version(&self) -> Result<String> {
        match self.connection.call(VERSION, (), CALL_TIMEOUT).await {
            Ok(version) => supported(&version),
            Err(status) if status.code() == Code::Unimplemented => Err(Error::Refused(format!(
                "{} does not serve CRI v1. Use containerd 1.7 or newer, and remove \"cri\" from \
                 disabled_plugins in its configuration. If that does not help, check containerd's \
                 log for errors of the CRI plugin.",
                self.config.socket.display()
            ))),
            Err(status) => Err(status.into()),
        }
    }

    pub(super) async fn info_inner(&self) -> Result<Info> {
        let version = self.version().await?;
        let features = self.features().await?;
        let read = |path| std::fs::read_to_string(path);
        let release = read("/etc/os-release").or_else(|_| read("/usr/lib/os-release"));
        let handlers = features.config.containerd.runtimes.keys().cloned();
        Ok(Info {
            version: format!("containerd://{version}"),
            cgroup_driver: self.cgroup_driver().await?,
            os_image: release.ok().as_deref().and_then(pretty_name).unwrap_or("Linux").to_owned(),
            kernel_version: read("/proc/sys/kernel/osrelease").unwrap_or_default().trim().into(),
            root_dir: features.config.containerd_root_dir.clone(),
            runtimes: handlers.chain([String::new()]).collect(),
            recursive_read_only: features.recursive_read_only(),
            user_namespaces: features.user_namespaces(),
            strict_groups: features.strict_groups,
        })
    }

    pub(super) async fn cgroup_driver(&self) -> Result<String> {
        if let Some(driver) = &self.config.cgroup_driver {
            return Ok(driver.clone());
        }
        let uses_systemd = match self.connection.call(RUNTIME_CONFIG, (), CALL_TIMEOUT).await {
            Ok(RuntimeConfigResponse { linux }) => {
                linux.is_some_and(|it| it.cgroup_driver() == CgroupDriver::Systemd)
            }
            Err(status) if status.code() == Code::Unimplemented => {
                self.features().await?.default_handler_uses_systemd()
            }
            Err(status) => return Err(status.into()),
        };
        Ok(if uses_systemd { "systemd" } else { "cgroupfs" }.to_owned())
    }
}

fn supported(found: &VersionResponse) -> Result<String> {
    let name = &found.runtime_name;
    let version = found.runtime_version.trim_start_matches('v');
    if name != "containerd" || major_minor(version) < MIN_VERSION {
        return Err(Error::Refused(format!(
            "the container runtime {name} {version} is not supported. Use containerd 1.7 or newer."
        )));
    }
    Ok(version.to_owned())
}

/// The first two numbers of a version.
pub(super) fn major_minor(version: &str) -> (u32, u32) {
    let mut numbers = version.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    let mut number = || numbers.next().and_then(|it| it.ok()).unwrap_or(0);
    (number(), number())
}

fn pretty_name(os_release: &str) -> Option<&str> {
    let name = os_release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="))?;
    Some(name.trim_matches(['"', '\'']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_containerd_since_1_7_is_supported() {
        let check = |name: &str, version: &str| {
            supported(&VersionResponse {
                runtime_name: name.into(),
                runtime_version: version.into(),
            })
        };
        assert_eq!(check("containerd", "v1.7.24").unwrap(), "1.7.24");
        assert!(check("containerd", "2.0.0+unknown").is_ok());
        let old = check("containerd", "1.6.20~ds1").unwrap_err().to_string();
        assert!(old.contains("1.6.20") && old.contains("1.7 or newer"), "{old}");
        assert!(check("cri-o", "1.34.0").is_err());
    }
}
