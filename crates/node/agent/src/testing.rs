//! Builds an agent on the fake runtime, for unit tests.

use std::path::PathBuf;
use std::sync::Arc;

use kontiki_agent_cgroups::Host;
use kontiki_agent_core::node::NodeInfo;
pub use kontiki_agent_core::testing::{EPOCH_MS, TempDir, change, default_node_info, node_info};
use kontiki_base::clock::{ManualClock, SharedClock};
use kontiki_network::hollow::Hollow;
use kontiki_runtime::fake::{Fake, exit_if_once};

use crate::components::{Components, NodeKind};

/// Builds the components of an agent. The node is hollow unless it has a data directory.
pub fn components(node: NodeInfo, runtime: &Fake, network: Hollow) -> Components {
    let kubelet_dir = node.data_dir.join("kubelet");
    let kind = if node.data_dir.as_os_str().is_empty() {
        NodeKind::Hollow
    } else {
        NodeKind::Real { log_dir: node.data_dir.join("log"), cgroups: Host::detect(None) }
    };
    Components::new(
        node,
        Arc::new(runtime.clone()),
        Arc::new(network),
        Default::default(),
        kubelet_dir,
        kind,
    )
}

/// An agent whose clock stands still.
pub fn agent_in(data_dir: Option<PathBuf>) -> Components {
    let clock: SharedClock = ManualClock::new(EPOCH_MS);
    let runtime = Fake::new(Arc::clone(&clock), exit_if_once);
    components(node_info(clock, data_dir), &runtime, Hollow::default())
}
