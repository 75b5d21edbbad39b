//! Parses the config keys whose values have a syntax of their own, such as `KEY=VALUE` or `10%`.
//!
//! Most keys need no code here. The agent reads those directly from the `AgentConfig`.

mod ingress;
mod pod_network;
mod resources;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use kontiki_agent_core::resources::{Capacity, Thresholds};
use kontiki_apimachinery::names;
use kontiki_config::AgentConfig;
use kontiki_internal_proto::node::Registration;
use kontiki_network::Backend;
use kontiki_traffic::IngressConfig;

use crate::error::Error;
use crate::registration;

/// The parsed values of an agent's config keys.
#[derive(Clone, Default)]
pub struct ParsedKeys {
    /// The key `pod-network`.
    pub backend: Backend,
    /// The key `node-external-addresses`, without duplicates.
    pub external_addresses: Vec<IpAddr>,
    pub labels: BTreeMap<String, String>,
    /// The keys `taints` and `roles`, with which the Node is created.
    pub registration: Registration,
    /// The CPU, memory and disk in `system-reserved`.
    pub reserved: Capacity,
    /// The process IDs in `system-reserved`. `None` reserves an eighth of the kernel's limit.
    pub reserved_pids: Option<u64>,
    /// The key `eviction-hard`.
    pub thresholds: Thresholds,
    /// The key `image-maximum-gc-age`.
    pub max_unused_image_age: Option<Duration>,
    /// The `ingress-*` keys. `None` disables the proxy for Ingresses and Gateways.
    pub ingress: Option<IngressConfig>,
}

impl ParsedKeys {
    /// Parses the keys of `config`. Also checks the keys that need no parsing.
    pub fn new(config: &AgentConfig) -> Result<Self> {
        config.check_plain_keys()?;
        Ok(Self {
            backend: pod_network::backend(config)?,
            external_addresses: external_addresses(&config.node_external_addresses)?,
            labels: labels(&config.labels)?,
            registration: registration::parse(&config.taints, &config.roles)?,
            reserved: resources::reserved(&config.system_reserved)?,
            reserved_pids: resources::reserved_pids(&config.system_reserved)?,
            thresholds: resources::thresholds(&config.eviction_hard)?,
            max_unused_image_age: config.max_unused_image_age()?,
            ingress: ingress::parse(config)?,
        })
    }
}

/// Checks that the keys for the pod network and the proxy let the node serve traffic. This is
/// separate from `ParsedKeys::new`, because cleaning up a node must work even if these keys are
/// wrong.
pub fn check_network_keys(config: &AgentConfig) -> Result<()> {
    pod_network::check(config)?;
    ingress::check(config)
}

/// Rejects config values that the preflight checks would accept, but that the agent or the API
/// server would refuse later.
pub fn check_values(config: &AgentConfig) -> Result<()> {
    check_network_keys(config)?;
    for (key, value) in ParsedKeys::new(config)?.labels {
        let problems = [names::qualified_name(&key), names::label_value(&value)].concat();
        if !problems.is_empty() {
            bail!(
                "labels: invalid label {key:?} with the value {value:?}: {}",
                problems.join("; ")
            );
        }
    }
    Ok(())
}

/// Checks the config key `node-external-addresses`, and removes duplicates, which would make the
/// Node invalid.
fn external_addresses(configured: &[IpAddr]) -> Result<Vec<IpAddr>, Error> {
    let mut addresses = Vec::new();
    for ip in configured.iter().map(IpAddr::to_canonical) {
        let is_link_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        if is_link_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() {
            return Err(Error::InvalidExternalAddress(ip));
        }
        if !addresses.contains(&ip) {
            addresses.push(ip);
        }
    }
    Ok(addresses)
}

fn labels(texts: &[String]) -> Result<BTreeMap<String, String>> {
    let label = |text: &String| {
        let (key, value) = text
            .split_once('=')
            .with_context(|| format!("invalid label {text:?}: expected KEY=VALUE"))?;
        Ok((key.to_owned(), value.to_owned()))
    };
    texts.iter().map(label).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_that_the_api_would_refuse_is_named() {
        let check = |label: &str| {
            check_values(&AgentConfig { labels: vec![label.into()], ..AgentConfig::default() })
        };
        check("example.com/disk=ssd").unwrap();
        assert!(check("a b=c").unwrap_err().to_string().contains("invalid label \"a b\""));
    }

    #[test]
    fn external_addresses_must_be_reachable() {
        let check = |texts: &[&str]| {
            external_addresses(&texts.iter().map(|it| it.parse().unwrap()).collect::<Vec<_>>())
        };
        let distinct = check(&["203.0.113.1", "::ffff:203.0.113.1", "2001:db8::1"]).unwrap();
        assert_eq!(distinct.len(), 2);
        for address in ["127.0.0.1", "0.0.0.0", "169.254.0.1", "fe80::1", "224.0.0.1"] {
            assert!(check(&[address]).is_err(), "{address}");
        }
    }
}
