//! Builds the agent's [`Setup`] from the node's config and the files in its data directory.

use std::sync::Arc;

use anyhow::{Result, bail};
use kontiki_agent::{ParsedKeys, Setup};
use kontiki_config::{AgentConfig, PKI};
use kontiki_failover::replica_picker;
use kontiki_join::renewal::{self, CertificateFiles};
use kontiki_traffic::Launcher;

use crate::{images, runtime};

/// The version that each node reports.
pub const VERSION: &str = concat!("v", env!("CARGO_PKG_VERSION"));

pub fn certificate_files(config: &AgentConfig) -> CertificateFiles {
    CertificateFiles { dir: config.data_dir.join(PKI), name: "node" }
}

/// Fails if the node has not joined a cluster, or if a config key has an invalid value. Contacts
/// neither the cluster nor the container runtime.
pub fn build(config: AgentConfig, traffic: Option<Launcher>) -> Result<Setup> {
    let files = certificate_files(&config);
    let Some(credentials) = files.load()? else {
        bail!(
            "this node has no certificate in {}. Create a token with `kontiki token create`, then \
             join with --join and --token-file.",
            files.dir.display()
        );
    };
    Ok(Setup {
        replicas: replica_picker(&config.servers, &config.data_dir),
        tls: renewal::node_tls(credentials).into(),
        runtime: runtime::client(&config, &config.runtime_kind()?)?,
        runtime_warnings: None,
        credential_sources: images::credential_sources(&config)?,
        parsed: parse_keys(&config)?,
        config: Arc::new(config),
        capacity: None,
        pod_kind: Some(&kontiki_kinds::core::pod::KIND),
        traffic,
        version: VERSION.to_owned(),
        hollow_host: None,
    })
}

/// Parses the config's keys. Unless `system-reserved` has an entry for memory, also reserves memory
/// for the control-plane replicas on this machine.
fn parse_keys(config: &AgentConfig) -> Result<ParsedKeys> {
    let mut parsed = ParsedKeys::new(config)?;
    if !config.system_reserved.contains_key("memory") {
        let memory_bytes = kontiki_config::memory::reserved_for_replicas(&config.data_dir)?;
        if memory_bytes > 0 {
            let memory_mib = memory_bytes >> 20;
            tracing::info!(memory_mib, "reserving memory for the control plane on this machine");
        }
        parsed.reserved.memory_bytes = memory_bytes;
    }
    Ok(parsed)
}
