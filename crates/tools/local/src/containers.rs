//! Runs the nodes of a local cluster in containers. This is needed for users who are not root, and
//! for a Docker Engine on another machine.
//!
//! Pods run next to their node's container on the same engine, so they see its images. One idle
//! container holds a network namespace that all nodes of the cluster share, just as nodes without
//! containers share the machine's namespace. The nodes' data is in a volume. The replicas remain
//! processes of the user, and `relay` connects both sides. All of this goes through the engine's
//! API, because the engine may run in a virtual machine.

pub mod image;
pub mod inside;
mod listeners;
mod node;
pub mod own;
mod relay;
mod tunnel;

use std::collections::HashMap;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use kontiki_local_engine::docker;
use kontiki_pod_options::HOST_GATEWAY;
use kontiki_runtime::docker::{Docker, SystemContainer};
use kontiki_runtime::images::cluster_tags;
use kontiki_runtime::{Runtime as _, labels};

use self::image::NodeImage;
pub use self::node::NodeTask;
use crate::settings::{ContainerSettings, Settings};

/// The label of all Docker objects that this module creates. Its value is the cluster's id.
const LABEL: &str = "kontiki.local-cluster";
/// Each published port has a container, and `docker stop` leaves only seconds to remove them all.
const CONCURRENT_REMOVALS: usize = 16;

/// A local cluster's containers, network, volume and images in the Docker Engine.
pub struct Containers {
    engine: Docker,
    settings: Settings,
    own: ContainerSettings,
}

impl Containers {
    /// `None` if the cluster's nodes do not run in containers.
    pub fn of(settings: &Settings) -> Option<Self> {
        let own = settings.containers.clone()?;
        let engine = Docker::new(&own.docker_host).with_cert_dir(own.docker_cert_dir.as_deref());
        Some(Self { engine, settings: settings.clone(), own })
    }

    /// Fails with advice if the cluster's engine does not respond.
    pub async fn check_engine(&self) -> Result<()> {
        docker::connect(&self.own.docker_host, self.own.docker_cert_dir.as_deref()).await.map(drop)
    }

    /// The name of the network and of the volume, and the prefix of the containers' names.
    fn name(&self) -> String {
        format!("kontiki-{}", self.settings.cluster_id)
    }

    /// The container that holds the nodes' network namespace. The namespace thus survives restarts
    /// of the agents.
    fn network_container(&self) -> String {
        format!("{}-network", self.name())
    }

    fn labels(&self) -> HashMap<String, String> {
        [(LABEL.to_owned(), self.settings.cluster_id.clone())].into()
    }

    /// Builds the image for this binary unless the engine has it, and returns its reference.
    pub async fn ensure_image(&self) -> Result<String> {
        // The release's image has the same files at the same paths.
        if let Some(id) = own::release_image(&self.engine).await? {
            return Ok(id);
        }
        let image = NodeImage::find(&self.settings.cluster_id).await?;
        let reference = image.reference();
        if self.engine.image(&reference).await?.is_none() {
            image.import(&self.engine).await.context("failed to build the image of the nodes")?;
            self.remove_images(Some(&reference)).await?;
        }
        Ok(reference)
    }

    /// Removes the cluster's images, except for `kept` and those that a container uses.
    async fn remove_images(&self, kept: Option<&str>) -> Result<()> {
        let prefix = image::prefix(&self.settings.cluster_id);
        let tags = self.engine.images().await?.into_iter().flat_map(|image| image.tags);
        for tag in tags.filter(|tag| tag.starts_with(&prefix) && Some(tag.as_str()) != kept) {
            self.engine.remove_image(&tag).await?;
        }
        Ok(())
    }

    /// A container that runs `kontiki local ARGUMENTS` in the cluster's network.
    fn container(&self, name: String, image: &str, arguments: &[&str]) -> SystemContainer {
        SystemContainer {
            name,
            image: image.to_owned(),
            command: command(arguments),
            env: vec![image::library_path()],
            labels: self.labels(),
            network: self.name(),
            ..SystemContainer::default()
        }
    }

    /// The address of the nodes in the cluster's network; `None` unless the network's container is
    /// running.
    pub async fn address(&self) -> Result<Option<Ipv4Addr>> {
        Ok(self.engine.address(&self.network_container()).await?)
    }

    /// Creates the nodes' network, and returns their address.
    pub async fn start_network(&self, image: &str) -> Result<Ipv4Addr> {
        let network = self.engine.ensure_network(&self.name(), self.labels()).await;
        network.context("failed to create a Docker network")?;
        let mut holder = self.container(self.network_container(), image, &["idle"]);
        // The volume has the socket for published ports. Also, while a container uses the volume,
        // `docker volume prune` leaves it alone.
        holder.mounts.push(self.data_mount());
        if self.settings.cluster_cidr.contains(',') {
            let setting = "net.ipv6.conf.all.disable_ipv6";
            holder.sysctls.insert(setting.into(), "0".into());
        }
        self.engine.ensure_volume(&self.name(), self.labels()).await?;
        // The nodes share this container's `/etc/hosts`, and read the address there.
        holder.extra_hosts.push(format!("{}:{HOST_GATEWAY}", inside::HOST_GATEWAY_NAME));
        let mut started = self.replace(&holder).await;
        // An engine without a default bridge has no such address.
        if started.is_err() {
            holder.extra_hosts.clear();
            started = self.replace(&holder).await;
        }
        started.context("failed to start the cluster's network container")?;
        let ended = || {
            format!(
                "the cluster's network container has exited. See `docker logs {}`.",
                holder.name
            )
        };
        let address = self.address().await?.with_context(ended)?;
        if self.own.publishes_ports
            && let Err(error) = self.publish_api(address).await
        {
            // The next start would otherwise find the network, and take it for complete.
            self.engine.remove(&holder.name).await?;
            return Err(error);
        }
        Ok(address)
    }

    /// Waits until the container of the nodes' network has ended, or the connection to the engine.
    pub async fn wait_for_interruption(&self) {
        let _ = self.engine.wait(&self.network_container()).await;
    }

    /// Starts a container, after removing any existing one with the same name.
    async fn replace(&self, container: &SystemContainer) -> kontiki_runtime::Result<()> {
        self.engine.remove(&container.name).await?;
        self.engine.create_system(container).await?;
        self.engine.start(&container.name).await
    }

    /// Removes the containers that have the cluster's id in this label.
    async fn remove_labeled(&self, label: &'static str) -> Result<()> {
        let found = self.engine.list(vec![(label, self.settings.cluster_id.clone())]).await?;
        for batch in found.chunks(CONCURRENT_REMOVALS) {
            try_join_all(batch.iter().map(|it| self.engine.remove(&it.id))).await?;
        }
        Ok(())
    }

    /// Whether any of the cluster's own containers exists, running or not.
    pub async fn has_containers(&self) -> Result<bool> {
        let selector = vec![(LABEL, self.settings.cluster_id.clone())];
        Ok(!self.engine.list(selector).await?.is_empty())
    }

    /// Whether the volume with the nodes' data exists.
    pub async fn has_data(&self) -> Result<bool> {
        Ok(self.engine.has_volume(&self.name()).await?)
    }

    /// Removes the containers and the network, and with `purge` also the volume and the image.
    ///
    /// The nodes must have been cleaned up: while their mounts exist, the volume contains folders
    /// that are not the cluster's.
    pub async fn remove(&self, purge: bool) -> Result<()> {
        // Containers of pods only remain at this point if their node's data has been deleted.
        self.remove_labeled(labels::CLUSTER).await?;
        self.remove_labeled(LABEL).await?;
        self.engine.remove_network(&self.name()).await?;
        if purge {
            self.engine.remove_volume(&self.name()).await?;
            self.remove_images(None).await?;
            cluster_tags::remove_cluster(&self.engine, &self.settings.cluster_id).await?;
        }
        Ok(())
    }
}

fn command(arguments: &[&str]) -> Vec<String> {
    let words = [&[image::PROGRAM, "local"], arguments].concat();
    words.into_iter().map(String::from).collect()
}
