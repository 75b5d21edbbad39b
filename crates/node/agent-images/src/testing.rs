//! Builds an image manager that uses the fake container runtime, for unit tests.

use std::sync::Arc;

use kontiki_agent_core::api_client::ApiClient;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::outbox::Outbox;
pub use kontiki_agent_core::testing::{EPOCH_MS, TempDir, change, default_node_info, node_info};
use kontiki_runtime::fake::Fake;

use crate::cluster::Replica;
use crate::{CredentialSources, ImageManager};

pub struct TestAgent {
    pub cache: Arc<ObjectCache>,
    pub outbox: Arc<Outbox>,
    pub images: Arc<ImageManager>,
}

pub fn agent(node: NodeInfo, runtime: &Fake, sources: CredentialSources) -> TestAgent {
    agent_with_replica(node, runtime, sources, Arc::new(ApiClient::default()))
}

pub fn agent_with_replica(
    node: NodeInfo,
    runtime: &Fake,
    sources: CredentialSources,
    replica: Arc<dyn Replica>,
) -> TestAgent {
    let kontiki_agent_core::testing::TestAgent { node, runtime, cache, outbox, events, .. } =
        kontiki_agent_core::testing::agent(node, runtime);
    let dir = Some(node.data_dir.clone()).filter(|dir| !dir.as_os_str().is_empty());
    let images =
        ImageManager::new(node, runtime, cache.clone(), events, sources, replica, dir.as_deref());
    TestAgent { cache, outbox, images: Arc::new(images) }
}
