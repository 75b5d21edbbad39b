//! A volume manager without a server, for unit tests.

use std::path::PathBuf;
use std::sync::Arc;

use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::node::NodeInfo;
pub use kontiki_agent_core::testing::{EPOCH_MS, TempDir, change, default_node_info, node_info};
use kontiki_base::clock::ManualClock;
use kontiki_runtime::fake::{Fake, exit_if_once};

use crate::VolumeManager;
use crate::csi::CsiDrivers;

pub struct TestAgent {
    pub node: Arc<NodeInfo>,
    pub cache: Arc<ObjectCache>,
    pub csi: Arc<CsiDrivers>,
    pub volumes: Arc<VolumeManager>,
}

pub fn agent(node: NodeInfo) -> TestAgent {
    let runtime = Fake::new(Arc::clone(&node.clock), exit_if_once);
    let kontiki_agent_core::testing::TestAgent { node, cache, events, .. } =
        kontiki_agent_core::testing::agent(node, &runtime);
    let csi = Arc::new(CsiDrivers::below(node.data_dir.join("kubelet")));
    let (tokens, api_client) = Default::default();
    let volumes = VolumeManager::new(
        node.clone(),
        cache.clone(),
        csi.clone(),
        tokens,
        api_client,
        events,
        Arc::new(runtime),
    );
    TestAgent { node, cache, csi, volumes: Arc::new(volumes) }
}

/// Creates a test agent whose clock stands still.
pub fn agent_in(data_dir: Option<PathBuf>) -> TestAgent {
    agent(node_info(ManualClock::new(EPOCH_MS), data_dir))
}
