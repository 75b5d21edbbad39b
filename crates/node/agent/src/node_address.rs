//! Detects the node's addresses and follows changes to the addresses of the machine, unless the
//! addresses are configured.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_agent_core::cache::ChangedResources;
use kontiki_agent_core::events::EventRecorder;
use kontiki_agent_core::node::NodeAddresses;
use kontiki_config::AgentConfig;
use kontiki_network::linux::host::{AddressDetector, has_address};

use crate::error::Error;
use crate::network::NetworkManager;
use crate::pods::PodManager;

/// Interval at which the machine's addresses are read.
const PERIOD: Duration = Duration::from_secs(3);
/// The placeholder for the address of a machine that has none yet. The control plane does not
/// publish it.
const NO_ADDRESS: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// The addresses with which the agent starts. Fails if the configured interface has none, because
/// its name may be wrong.
pub async fn initial(config: &AgentConfig) -> Result<NodeAddresses, Error> {
    let mut detector = AddressDetector::new(config.node_interface.clone());
    if config.node_address.is_none() || config.node_ipv6_address.is_none() {
        poll(&mut detector).await;
    }
    let none = NodeAddresses { ip: NO_ADDRESS, ipv6: None };
    let addresses = choose_addresses(config, &detector, none);
    match &config.node_interface {
        Some(interface) if addresses.ip == NO_ADDRESS => Err(Error::NoAddress(interface.clone())),
        _ => Ok(addresses),
    }
}

fn log_first_address(ip: Ipv4Addr) {
    if ip == NO_ADDRESS {
        tracing::warn!(
            "this machine has no IPv4 address other than loopback. LoadBalancer Services get no \
             address until the machine has one."
        );
    } else if has_address(ip.into()) {
        tracing::info!(address = %ip, "using the node address");
    } else {
        tracing::warn!(
            "node-address {ip} is not an address of this machine. Unless NAT forwards that \
             address to this machine, correct or remove the setting."
        );
    }
}

/// Updates the node's addresses, its network and its pods, until the agent stops.
pub async fn follow(
    config: Arc<AgentConfig>,
    network: Arc<NetworkManager>,
    events: Arc<EventRecorder>,
    pods: Arc<PodManager>,
) {
    let mut detector = AddressDetector::new(config.node_interface.clone());
    log_first_address(network.node.ip());
    poll(&mut detector).await;
    loop {
        tokio::time::sleep(PERIOD).await;
        let has_machine_changed = poll(&mut detector).await;
        let old = *network.node.addresses.borrow();
        let new = choose_addresses(&config, &detector, old);
        if new != old {
            network.node.addresses.send_replace(new);
            // This wakes every worker. Volumes of the downward API may contain the address too.
            pods.assigned(ChangedResources { config: true, ..ChangedResources::default() });
        }
        if new.ip != old.ip {
            let message = format!("The node's address changed from {} to {}", old.ip, new.ip);
            tracing::info!(old = %old.ip, new = %new.ip, "the node's address has changed");
            events.node_normal("NodeAddressChanged", &message);
        }
        // When an address is removed, the kernel deletes the routes that depend on it, and does not
        // restore them when the address returns.
        if has_machine_changed || new != old {
            network.refresh();
        }
    }
}

/// Returns whether the machine's addresses have changed.
async fn poll(detector: &mut AddressDetector) -> bool {
    detector.poll().await.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to read the machine's addresses");
        false
    })
}

fn choose_addresses(
    config: &AgentConfig,
    detector: &AddressDetector,
    last: NodeAddresses,
) -> NodeAddresses {
    NodeAddresses {
        ip: config.node_address.or(detector.ipv4()).unwrap_or(last.ip),
        ipv6: config.node_ipv6_address.or(detector.ipv6()).or(last.ipv6),
    }
}
