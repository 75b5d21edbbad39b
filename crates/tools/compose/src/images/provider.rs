//! Sends images from the local Docker Engine to the cluster. Normally an image is uploaded to the
//! cluster's image store. If the cluster cannot store images, the image is copied to each node
//! under its name. One command sends each image only once.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;

use anyhow::{Context, Result, anyhow, ensure};
use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pod::image::Reference;
use kontiki_base::status::Reason;
use kontiki_client::api::ApiClient;
use kontiki_client::error::reason_of;
use kontiki_client::typed::{self, Decode as _};
use kontiki_cluster_images::ClusterImage;
use kontiki_cluster_images::api::ImageList;
use kontiki_io::output;
use kontiki_local_engine::push::{self, Outgoing};
use kontiki_local_engine::{images, store};
use kontiki_runtime::Runtime as _;
use kontiki_runtime::docker::{Docker, NamedImage};
use tokio::sync::OnceCell;

use super::copy;
use crate::cluster::Cluster;
use crate::pull;
use crate::workload::Workload;

pub(crate) struct Provider<'a> {
    pub(super) cluster: &'a Cluster,
    /// Whether uploads and copies are left out.
    pub(super) is_dry_run: bool,
    api: &'a ApiClient,
    engine: Result<Docker>,
    nodes: OnceCell<Nodes>,
    /// The uploaded images, by their ids in the engine.
    uploaded: RefCell<BTreeMap<String, ClusterImage>>,
    copied: RefCell<BTreeSet<String>>,
    /// Set once the user has been told why images are copied instead of uploaded.
    has_noted_fallback: OnceCell<()>,
}

struct Nodes {
    /// The architectures of the nodes; empty if they are unknown.
    architectures: Vec<String>,
    /// Why the cluster cannot store uploaded images, if it cannot.
    obstacle: Option<String>,
}

/// Whether `name` can refer to an image in the local engine, as opposed to an image that was
/// uploaded to the cluster.
pub(super) fn is_local_name(name: &str) -> bool {
    Reference::parse(name).is_some() && ClusterImage::parse(name).is_none()
}

fn obstacle(list: &ImageList) -> Option<String> {
    match (list.capable_nodes, list.other_nodes) {
        (0, 0) => Some("the cluster has no nodes".to_owned()),
        (_, 0) => None,
        _ => Some("some nodes have an older agent or a stock kubelet".to_owned()),
    }
}

impl<'a> Provider<'a> {
    pub async fn new(cluster: &'a Cluster, api: &'a ApiClient) -> Self {
        Self {
            cluster,
            is_dry_run: false,
            api,
            engine: images::engine().await,
            nodes: OnceCell::new(),
            uploaded: RefCell::default(),
            copied: RefCell::default(),
            has_noted_fallback: OnceCell::new(),
        }
    }

    pub fn engine(&self) -> Result<&Docker> {
        self.engine.as_ref().map_err(|error| anyhow!("{error:#}"))
    }

    /// The local image with this name, in the variant that suits the nodes. There is none without
    /// an engine.
    pub async fn find(&self, name: &str) -> Result<Option<NamedImage>> {
        match &self.engine {
            Ok(engine) if is_local_name(name) => {
                let found = engine.named_image(name).await;
                let failed = || format!("failed to look up {name} in the Docker Engine");
                let Some(image) = found.with_context(failed)? else { return Ok(None) };
                Ok(Some(image.for_nodes(self.architectures().await?)))
            }
            _ => Ok(None),
        }
    }

    /// The nodes; `None` if the user may not list them.
    async fn node_objects(&self) -> Result<Option<Vec<Node>>> {
        self.cluster.nodes().await?.map(Node::decode_items).transpose()
    }

    async fn nodes(&self) -> Result<&Nodes> {
        let read = || async {
            let error = match store::list(self.api, &self.cluster.namespace).await {
                Ok(list) => {
                    let obstacle = obstacle(&list);
                    return Ok(Nodes { architectures: list.architectures, obstacle });
                }
                Err(error) if matches!(reason_of(&error), Reason::NotFound | Reason::Forbidden) => {
                    error
                }
                Err(error) => return Err(error),
            };
            let nodes = self.node_objects().await?;
            let infos =
                nodes.iter().flatten().filter_map(|it| it.status.as_ref()?.node_info.as_ref());
            let mut architectures: BTreeSet<_> = infos.map(|it| it.architecture.clone()).collect();
            architectures.remove("");
            let architectures = architectures.into_iter().collect();
            Ok(Nodes { architectures, obstacle: Some(error.to_string()) })
        };
        self.nodes.get_or_try_init(read).await
    }

    pub async fn architectures(&self) -> Result<&[String]> {
        Ok(&self.nodes().await?.architectures)
    }

    pub async fn can_run(&self, image: &NamedImage) -> Result<bool> {
        Ok(store::can_run(self.architectures().await?, &image.os, &image.architecture))
    }

    pub async fn check_platform(&self, name: &str, image: &NamedImage) -> Result<()> {
        store::check_platform(self.architectures().await?, name, &image.os, &image.architecture)
    }

    /// Pulls an image into the local engine, for the nodes' architecture.
    pub async fn pull(&self, name: &str, is_quiet: bool) -> Result<()> {
        let engine = self.engine()?;
        let platform =
            store::foreign_platform(self.architectures().await?, &engine.architecture().await?);
        let mut command = pull::docker("pull", is_quiet);
        command.args(platform.map(|it| format!("--platform={it}")));
        match command.args(["--", name]).status().await {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                engine.pull(name, None).await.with_context(|| {
                    format!(
                        "failed to pull {name} (there is no `docker` command, so your registry \
                         logins were not used)"
                    )
                })?;
            }
            status => ensure!(
                status.context("failed to run docker")?.success(),
                "docker pull {name} failed"
            ),
        }
        Ok(())
    }

    /// Uploads an image to the cluster. Returns `None` if the cluster cannot store images.
    pub async fn upload(&self, name: &str, image: &NamedImage) -> Result<Option<ClusterImage>> {
        if let Some(obstacle) = &self.nodes().await?.obstacle {
            if self.has_noted_fallback.set(()).is_ok() {
                eprintln!(
                    "note: {obstacle}, so images are copied to each node by name. As a result, \
                     `undo` cannot bring back an earlier build, and a new node needs another `up`."
                );
            }
            return Ok(None);
        }
        if let Some(uploaded) = self.uploaded.borrow().get(&image.id) {
            return Ok(Some(uploaded.clone()));
        }
        let failed = || format!("failed to upload {name}");
        let outgoing = Outgoing::from_engine(self.engine()?, image).await.with_context(failed)?;
        // The reference contains the project's name and not the service's, so services with the
        // same build share one uploaded image.
        let reference =
            outgoing.reference(&self.cluster.namespace, &self.cluster.existing.label)?;
        if !self.is_dry_run {
            let pushed = push::push(self.api, &reference, name, outgoing).await;
            let pushed = pushed.with_context(failed)?;
            println!("{name}: {pushed}");
            pushed.stored.warnings.iter().for_each(|it| output::warn(&format!("{name}: {it}")));
        }
        self.uploaded.borrow_mut().insert(image.id.clone(), reference.clone());
        Ok(Some(reference))
    }

    /// Whether the user has access to nodes, which [`Self::copy`] needs.
    pub async fn may_copy(&self) -> Result<bool> {
        Ok(self.cluster.nodes().await?.is_some())
    }

    /// Copies a local image to every node under its name.
    pub async fn copy(&self, name: &str) -> Result<()> {
        if self.is_dry_run || !self.copied.borrow_mut().insert(name.to_owned()) {
            return Ok(());
        }
        let Some(nodes) = self.node_objects().await? else {
            eprintln!(
                "note: {name} is not copied, because you have no access to nodes. The nodes must \
                 already have the image, or be able to pull it."
            );
            return Ok(());
        };
        // Docker's classic store only loads the default variant from such an archive.
        ensure!(
            !self.find(name).await?.is_some_and(|it| it.is_other_variant),
            "cannot copy {name} to the nodes under its name, because the image has several \
             platforms, and the nodes might load the wrong one. Use `kontiki compose up --pull \
             always` to upload it, or keep only the nodes' platform in your Docker Engine."
        );
        let nodes: Vec<String> = nodes.iter().map(|it| typed::name_of(it).to_owned()).collect();
        copy::to_nodes(self.api, &nodes, name).await
    }

    /// Whether a container of `stored` runs in the local engine with an image other than `id`.
    pub(super) async fn runs_other_image(
        &self,
        stored: &Workload,
        container: &str,
        id: &str,
    ) -> Result<bool> {
        let pods = self.cluster.pods(stored).await?;
        let pods = pods.iter().filter(|it| it.metadata.deletion_timestamp.is_none());
        for status in pods.flat_map(typed::container_statuses).filter(|it| it.name == container) {
            if let Some(docker_id) = status.container_id.or_empty().strip_prefix("docker://")
                && self.engine()?.details(docker_id).await?.is_some_and(|it| it.image_id != id)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_older_node_prevents_uploads() {
        let list = |other_nodes| ImageList { capable_nodes: 3, other_nodes, ..Default::default() };
        assert_eq!(obstacle(&list(0)), None);
        assert!(obstacle(&list(1)).is_some() && obstacle(&ImageList::default()).is_some());
    }
}
