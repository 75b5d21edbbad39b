//! The configuration of `kontiki gateway`.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

use super::{JoinConfig, host_name, reachable};

/// A stateless REST gateway in front of the replicas.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct GatewayConfig {
    /// Defaults to the host name.
    pub name: String,
    /// `host:port` of the replicas' APIs that are contacted first, one after another. Others are
    /// discovered.
    pub servers: Vec<String>,
    /// Directory for the gateway's keys.
    pub data_dir: PathBuf,
    /// The address to serve clients on.
    pub listen: SocketAddr,
    /// Additional host names and addresses for the gateway's certificate.
    pub hosts: Vec<String>,
    /// Serves the web page at `/dashboard/`. The default is not written, so that older versions can
    /// read the file.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub dashboard: bool,
    /// Memory for the recent events of all kinds, in MiB; defaults to 256.
    pub watch_history_size: Option<u64>,
    /// How many watches may be open at the same time. The default depends on the memory.
    pub max_watches: Option<NonZeroU32>,
    /// Join with a token, unless the gateway already has a certificate.
    pub join: Option<JoinConfig>,
    /// Whether `kontiki upgrade` may replace the binary of this process; defaults to true.
    pub remote_upgrade: Option<bool>,
    pub log: String,
}

impl Default for GatewayConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            servers: Vec::new(),
            data_dir: PathBuf::from("/var/lib/kontiki/gateway"),
            listen: SocketAddr::from(([0, 0, 0, 0], 6443)),
            hosts: Vec::new(),
            dashboard: true,
            watch_history_size: None,
            max_watches: None,
            join: None,
            remote_upgrade: None,
            log: "info".into(),
        }
    }
}

impl GatewayConfig {
    /// Fills in derived defaults and validates the combination of settings.
    pub fn complete(mut self) -> Result<Self> {
        self.watch_history_bytes()?;
        if self.name.is_empty() {
            self.name = host_name();
        }
        if let Some(join) = &self.join
            && !self.servers.contains(&join.endpoint)
        {
            self.servers.push(join.endpoint.clone());
        }
        if self.servers.is_empty() {
            bail!(
                "no replica is configured. Pass --server HOST:PORT, or --join with --token-file."
            );
        }
        Ok(self)
    }

    /// The host names and addresses for the gateway's certificate.
    pub fn certificate_hosts(&self) -> Vec<String> {
        let mut hosts = self.hosts.clone();
        hosts.extend(["localhost", "127.0.0.1", "::1"].map(String::from));
        hosts.push(host_name());
        if let Ok(address) = reachable(self.listen).parse::<SocketAddr>() {
            hosts.push(address.ip().to_string());
        }
        hosts.sort();
        hosts.dedup();
        hosts
    }
}
