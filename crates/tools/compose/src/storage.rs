//! Keeps the files of a project when its containers are replaced or move to other nodes. The work
//! has two phases.
//!
//! [`convert_for`] converts the project to Kubernetes objects:
//!
//! 1. `site` finds out whether the nodes have the files of this machine.
//! 2. `binds` converts bind mounts, and `ship` packs their files into Secrets.
//! 3. `origin` records which Compose files the objects came from.
//!
//! [`prepare`] runs once the images are built, and before any service is changed:
//!
//! 1. `pins` restricts a service to the node whose directory holds the service's data.
//! 2. `image_volumes` creates claims for the `VOLUME`s of images. `probe` asks a node about images
//!    that this machine does not have.
//! 3. `anonymous` replaces anonymous volumes for `up -V`.
//! 4. `docker_volumes` migrates the volumes that Docker Compose has created.

pub mod anonymous;
pub mod binds;
mod docker_volumes;
mod image_volumes;
pub mod pins;
mod probe;
mod ship;
pub mod site;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_client::api::ApiClient;

pub use self::image_volumes::inherit_for_one_off;
use self::pins::NodePath;
use self::site::Site;
use crate::cluster::Cluster;
use crate::load::Loaded;
use crate::mapping::Warnings;
use crate::origin;
use crate::project::Project;
use crate::service::Service;
use crate::up::WAIT_SECONDS;

pub const CLAIM: &str = "PersistentVolumeClaim";

#[derive(Debug, Clone, Default, clap::Args)]
pub struct StorageArgs {
    /// Give the services new anonymous volumes, also for their images' VOLUMEs
    #[arg(short = 'V', long, conflicts_with = "copy_volumes")]
    pub renew_anon_volumes: bool,
    /// Copy the project's volumes from your Docker Engine into its empty volumes
    #[arg(long)]
    pub copy_volumes: bool,
    /// Image of the pod that writes the copies; it needs sh and tar [default: the service's, or
    /// else BusyBox]
    #[arg(long, value_name = "IMAGE", requires = "copy_volumes")]
    pub helper_image: Option<String>,
}

/// What a command asks of [`prepare`].
pub struct Request<'a> {
    pub args: StorageArgs,
    /// The services that the command names. An empty list means all services.
    pub services: &'a [String],
    /// How long a node may take to pull an image.
    pub timeout: Duration,
}

impl Default for Request<'_> {
    fn default() -> Self {
        let timeout = Duration::from_secs(WAIT_SECONDS);
        Self { args: StorageArgs::default(), services: &[], timeout }
    }
}

impl Request<'_> {
    /// As with Compose, `-V` does not apply to the dependencies of the named services.
    fn renews(&self, service: &Service) -> bool {
        self.args.renew_anon_volumes
            && (self.services.is_empty() || self.services.iter().any(|it| service.runs(it)))
    }
}

/// What the conversion has found out about the project's storage, for use by [`prepare`].
#[derive(Debug, Default)]
pub struct Storage {
    /// The labels and annotations of the project's objects.
    pub metadata: ObjectMeta,
    /// The image of each container, as the file names it.
    pub images: BTreeMap<String, String>,
    /// Maps each service to the services whose volumes it gets through `volumes_from`, directly or
    /// indirectly. The flag is true if the access is read-only.
    pub volumes_from: BTreeMap<String, BTreeMap<String, bool>>,
    /// The named volumes, by the names of their claims.
    pub named: BTreeMap<String, NamedVolume>,
    pub node_paths: Vec<NodePath>,
    /// The labels of the services that were started from other directories or Compose files.
    pub foreign: BTreeSet<String>,
}

#[derive(Debug)]
pub struct NamedVolume {
    /// The key of the volume in the Compose file.
    pub key: String,
    /// The name that Docker Compose gives the volume.
    pub docker_name: String,
}

impl Storage {
    fn metadata(&self, name: &str) -> ObjectMeta {
        ObjectMeta { name: Some(name.to_owned()), ..self.metadata.clone() }
    }
}

/// Converts a project for the cluster that is to run it.
pub async fn convert_for(
    cluster: &mut Cluster,
    loaded: &Loaded,
    warnings: &Warnings,
) -> Result<Project> {
    cluster.existing.site = Site::of(cluster).await?;
    let mut project = crate::convert(loaded.clone(), &cluster.existing, warnings)?;
    origin::record(&mut project, &cluster.existing, loaded).await;
    Ok(project)
}

/// Provides the volumes of the selected services. Fails if applying them would lose files.
pub async fn prepare(
    cluster: &Cluster,
    api: &ApiClient,
    project: &mut Project,
    request: &Request<'_>,
) -> Result<()> {
    project.check_missing()?;
    pins::prepare(cluster, project).await?;
    image_volumes::prepare(cluster, api, project, request).await?;
    anonymous::renew(project, &cluster.existing, request);
    docker_volumes::prepare(cluster, api, project, &request.args).await
}

/// Updates the services like [`prepare`], but changes nothing in the cluster.
pub async fn preview(
    cluster: &Cluster,
    project: &mut Project,
    request: &Request<'_>,
) -> Result<()> {
    pins::prepare(cluster, project).await?;
    image_volumes::preview(project, &cluster.existing)?;
    anonymous::renew(project, &cluster.existing, request);
    Ok(())
}
