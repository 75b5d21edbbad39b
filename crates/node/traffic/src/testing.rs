//! A temporary node on which tests can run the traffic process, which serves DNS and the proxy.

use kontiki_base::random::{Random as _, SystemRandom};
use tempfile::TempDir;

use super::*;
use crate::directory::Directory;
use crate::state_file::KeyFile;

/// The data directory and the options of a node. Dropping this value ends the node's traffic
/// processes.
pub(crate) struct TestNode {
    pub options: Options,
    _data_dir: TempDir,
}

impl TestNode {
    pub fn new(name: &str) -> Self {
        let data_dir = tempfile::tempdir().unwrap();
        let ports = IngressPorts { http: 80, https: 443 };
        let ingress =
            IngressConfig { ports, trusted_proxies: Vec::new(), default_certificate: None };
        let options = Options {
            data_dir: data_dir.path().to_owned(),
            cluster_id: SystemRandom.uuid(),
            node_name: name.into(),
            resolv_conf: "".into(),
            ingress: Some(ingress),
            health_port: None,
        };
        Self { options, _data_dir: data_dir }
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        Directory::of(&self.options.data_dir).remove();
        KeyFile::of(&self.options.cluster_id, &self.options.node_name).remove();
    }
}
