//! Finds out where the nodes run, relative to this command. That decides whether a bind mount can
//! use the files of this machine.

use std::path::Path;

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::Node;
use kontiki_client::typed::Decode as _;
use kontiki_local_engine::{docker, images, location, own_container};
use kontiki_runtime::docker::SystemMount;

use crate::apply::nodes::has_containerd;
use crate::cluster::Cluster;
use crate::published::is_this_machine;

/// The directory that `kontiki install` creates.
const INSTALLATION: &str = "/etc/kontiki";

/// Where the nodes are, as seen by this command.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub enum Site {
    /// A local cluster. All nodes have this machine's files.
    #[default]
    Local,
    /// A local cluster, but this command runs in a container, which has these mounts.
    Container(Vec<SystemMount>),
    /// This machine is the only node of an installed cluster, which may get more nodes.
    OnlyServer,
    /// The nodes are other machines, or the user may not list them.
    Servers,
}

impl Site {
    pub async fn of(cluster: &Cluster) -> Result<Self> {
        if !cluster.is_at_localhost {
            return Ok(Self::Servers);
        }
        if own_container::is_in_release_image() {
            let container = own_container::find(&images::engine().await?).await;
            let container = container.context("cannot read the mounts of this container")?;
            return Ok(Self::Container(container.map_or_else(Vec::new, |it| it.mounts)));
        }
        let Some(nodes) = cluster.nodes().await?.map(Node::decode_items).transpose()? else {
            return Ok(Self::Servers);
        };
        let n_here = nodes.iter().filter(|it| is_this_machine(it)).count();
        if n_here > 0 || nodes.is_empty() {
            return Ok(Self::of_machine(n_here, nodes.len(), Path::new(INSTALLATION).exists()));
        }
        // No node reports this machine's boot ID. So either the nodes run in Docker's virtual
        // machine, or the API is at the end of a tunnel.
        let is_in_engine =
            !nodes.iter().any(has_containerd) && location::is_separate(&docker::host()).await;
        Ok(if is_in_engine { Self::Local } else { Self::Servers })
    }

    /// The site when this machine runs `n_here` of the `n_nodes` nodes. `n_here < n_nodes` alone
    /// does not prove that there are other machines: after a reboot, the stopped nodes of a local
    /// cluster still report the old boot ID, and so are not counted in `n_here`.
    pub(super) fn of_machine(n_here: usize, n_nodes: usize, is_installed: bool) -> Self {
        match (is_installed, n_here, n_nodes) {
            (true, 1, 1) => Self::OnlyServer,
            (true, 1, _) => Self::Servers,
            _ => Self::Local,
        }
    }
}
