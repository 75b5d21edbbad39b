//! Parses and checks the keys `pod-network` and `mtu`.

use anyhow::{Context, Result, bail};
use kontiki_config::AgentConfig;
use kontiki_network::{Backend, MTU_RANGE, plugin};

pub fn backend(config: &AgentConfig) -> Result<Backend> {
    let backend = config.pod_network.as_deref().map(str::parse).transpose();
    Ok(backend.context("pod-network")?.unwrap_or_default())
}

/// Fails if a value is invalid, or has no effect because CNI plugins replace the pod network.
pub fn check(config: &AgentConfig) -> Result<()> {
    backend(config)?;
    if let Some(mtu) = config.mtu.filter(|mtu| !MTU_RANGE.contains(mtu)) {
        let (least, most) = MTU_RANGE.into_inner();
        bail!("mtu: {mtu} is out of range: expected {least} to {most}");
    }
    let is_replaced = config.cni_config_dir.as_deref().is_some_and(plugin::replaces_network);
    if is_replaced && (config.pod_network.is_some() || config.mtu.is_some()) {
        bail!(
            "pod-network and mtu configure the built-in pod network, which cni-config-dir \
             replaces. Remove these two keys, and configure the CNI plugins instead."
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_cannot_take_effect_are_refused() {
        for (pod_network, mtu, has_plugins, expected) in [
            (None, None, true, ""),
            (Some("wireguard"), Some(1400), false, ""),
            (Some("ipip"), None, false, "expected routes, vxlan or wireguard"),
            (None, Some(0), false, "expected 576 to 65535"),
            (Some("wireguard"), None, true, "cni-config-dir replaces"),
            (None, Some(1400), true, "cni-config-dir replaces"),
        ] {
            let config = AgentConfig {
                pod_network: pod_network.map(str::to_owned),
                mtu,
                cni_config_dir: has_plugins.then(|| "/nonexistent/net.d".into()),
                ..AgentConfig::default()
            };
            let message = check(&config).err().map(|error| format!("{error:#}"));
            assert_eq!(message.is_none(), expected.is_empty(), "{message:?}");
            assert!(message.unwrap_or_default().contains(expected), "{expected}");
        }
        assert_eq!(backend(&AgentConfig::default()).unwrap(), Backend::Vxlan);
    }
}
