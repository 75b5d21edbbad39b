//! Helpers for unit tests. They build the parts of a node agent that manage devices, without a
//! control plane.

use std::path::PathBuf;
use std::sync::Arc;

use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::node::NodeInfo;
pub use kontiki_agent_core::testing::{TempDir, change};
use kontiki_agent_volumes::csi::CsiDrivers;

use crate::plugins::DevicePlugins;
use crate::{DraDrivers, PluginWatcher};

pub struct TestAgent {
    pub node: Arc<NodeInfo>,
    pub cache: Arc<ObjectCache>,
    pub devices: Arc<DraDrivers>,
    pub device_plugins: Arc<DevicePlugins>,
}

/// Builds a test agent with a frozen clock.
pub fn agent_in(data_dir: Option<PathBuf>) -> TestAgent {
    let kontiki_agent_core::testing::TestAgent { node, cache, .. } =
        kontiki_agent_core::testing::agent_in(data_dir);
    let device_plugins = Arc::new(DevicePlugins::new(&node, &node.data_dir.join("kubelet")));
    TestAgent { node, cache, devices: Arc::default(), device_plugins }
}

impl TestAgent {
    pub fn plugin_watcher(&self) -> PluginWatcher {
        PluginWatcher {
            node: Arc::clone(&self.node),
            cache: Arc::clone(&self.cache),
            csi: Arc::new(CsiDrivers::below(self.node.data_dir.join("kubelet"))),
            devices: Arc::clone(&self.devices),
            device_plugins: Arc::clone(&self.device_plugins),
            api_client: Arc::default(),
        }
    }
}
