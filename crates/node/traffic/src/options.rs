//! The options of a traffic process. They come from the agent's config, and never change while the
//! process runs.

use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::CertificateFiles;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Options {
    /// The agent's data directory.
    pub data_dir: PathBuf,
    pub cluster_id: String,
    pub node_name: String,
    /// The file with the resolvers for external names. The empty path means none.
    pub resolv_conf: PathBuf,
    /// `None` disables the proxy.
    pub ingress: Option<IngressConfig>,
    /// The port for load balancers' health checks, if there is one.
    pub health_port: Option<u16>,
}

/// The configuration of the proxy for Ingresses and Gateways.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IngressConfig {
    pub ports: IngressPorts,
    /// The load balancers and proxies whose `X-Forwarded-*` headers are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// The certificate for hosts that have none.
    pub default_certificate: Option<CertificateFiles>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressPorts {
    /// Serves what Ingresses and Gateways declare for port 80.
    pub http: u16,
    /// Serves what they declare for port 443.
    pub https: u16,
}

impl Options {
    /// Makes all paths absolute, because the traffic process has another working directory than the
    /// agent.
    pub(crate) fn make_paths_absolute(&mut self) {
        let files = self.ingress.as_mut().and_then(|it| it.default_certificate.as_mut());
        let files = files.into_iter().flat_map(|it| [&mut it.chain, &mut it.key]);
        for path in files.chain([&mut self.data_dir, &mut self.resolv_conf]) {
            // This fails for the empty path, which stays as it is.
            if let Ok(absolute) = std::path::absolute(path.as_path()) {
                *path = absolute;
            }
        }
    }
}
