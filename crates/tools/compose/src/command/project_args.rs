//! The flags that select a project and its cluster, and the ways in which a command opens that
//! project.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use kontiki_actions::release::{Lock, MAX_OUTAGE};
use kontiki_client::api::ApiClient;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::objects::ObjectClient;
use kontiki_client::safeguards::ConfirmArgs;

use super::print_notes;
use crate::allowed_clusters::PinCheck;
use crate::cluster::Cluster;
use crate::load::Input;
use crate::releases::{Connection, LockArgs};
use crate::{Loaded, NoFile, Options, Warnings, secrets};

#[derive(Debug, clap::Args)]
pub(crate) struct ProjectArgs {
    /// Project name [default: the name in the file, or the directory's name]
    #[arg(long, global = true, value_name = "NAME")]
    pub(super) project_name: Option<String>,
    /// Directory that relative paths start from [default: that of the first file]
    #[arg(long, global = true, value_name = "DIR")]
    pub(super) project_directory: Option<PathBuf>,
    /// File with variables for interpolation; repeatable [default: .env]
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) env_file: Vec<PathBuf>,
    /// Include the services of this profile
    #[arg(long, global = true)]
    pub(super) profile: Vec<String>,
    /// Namespace of the objects [default: the context's]
    #[arg(short, long, global = true)]
    namespace: Option<String>,
    #[command(flatten)]
    pub kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    pub confirm: ConfirmArgs,
    #[arg(skip)]
    pub(super) pins: PinCheck,
}

impl ProjectArgs {
    pub async fn api(&self) -> Result<ApiClient> {
        self.kubeconfig.api_client().await
    }

    /// Reads the project's objects as they are now.
    pub async fn open_loaded(&self, loaded: &Loaded) -> Result<Cluster> {
        self.pins.check(&self.kubeconfig, loaded).await?;
        self.open(&loaded.name, &loaded.former_name).await
    }

    /// Returns a client, and the namespace of the projects.
    pub async fn connect(&self) -> Result<(ObjectClient, String)> {
        let objects = ObjectClient::connect(&self.kubeconfig).await?;
        let namespace = self.namespace.clone().unwrap_or_else(|| objects.namespace.clone());
        Ok((objects, namespace))
    }

    pub async fn open(&self, name: &str, former_name: &str) -> Result<Cluster> {
        let (objects, namespace) = self.connect().await?;
        Cluster::open(objects, &self.kubeconfig.server()?, namespace, name, former_name).await
    }

    /// The project name from the command line. An empty name counts as none: earlier versions
    /// recorded no name, so it would match all of their projects.
    pub fn given_name(&self) -> Option<&str> {
        self.project_name.as_deref().filter(|it| !it.is_empty())
    }

    /// The project's name, and the name that earlier versions gave it.
    pub(super) fn names(&self, input: &Input) -> Result<(String, String)> {
        if let Some(name) = self.given_name() {
            return Ok((name.to_owned(), name.to_owned()));
        }
        match (input.names(), std::env::var("COMPOSE_PROJECT_NAME").ok()) {
            (Err(error), Some(name)) if error.is::<NoFile>() && !name.is_empty() => {
                Ok((name.clone(), name))
            }
            (names, _) => names,
        }
    }

    /// Opens a project. The Compose file is only read for the project's name and its pins.
    pub async fn open_for(&self, input: &Input) -> Result<Cluster> {
        let (name, former_name) = self.names(input)?;
        let cluster = self.open(&name, &former_name).await?;
        self.pins.check_files(&self.kubeconfig, &cluster, input).await?;
        Ok(cluster)
    }

    pub(super) async fn find(&self, options: &Options) -> Result<Cluster> {
        self.open_for(&Input::new(options.clone())).await
    }

    /// Like [`Self::find`], and also returns the Compose file if the name came from it.
    pub(super) async fn find_with_file(
        &self,
        options: &Options,
    ) -> Result<(Cluster, Option<Loaded>)> {
        let input = Input::new(options.clone());
        let cluster = self.open_for(&input).await?;
        if self.given_name().is_some() {
            return Ok((cluster, None));
        }
        match secrets::load_names(&cluster, &input).await {
            Err(error) if error.is::<NoFile>() => Ok((cluster, None)),
            file => Ok((cluster, Some(file?))),
        }
    }

    /// Loads the project with the named services enabled, and prints the notes about it. On
    /// servers, the cluster supplies the values that this machine lacks.
    pub(super) async fn load(&self, options: Options, services: &[String]) -> Result<Loaded> {
        let input = Input::new(Options { services: services.to_vec(), ..options });
        let (name, former_name) = input.names()?;
        let warnings = Warnings::default();
        let cluster = self.open(&name, &former_name).await?;
        // The wrong cluster may lack a required value, and the pins then tell the real cause.
        self.pins.check_files(&self.kubeconfig, &cluster, &input).await?;
        let loaded = secrets::load(&cluster, &input, &warnings).await?;
        print_notes(warnings);
        Ok(loaded)
    }

    /// Takes the lock of a project. On servers, requests are retried during an outage from then on.
    pub async fn lock(&self, cluster: &Cluster, command: &str, args: LockArgs) -> Result<Lock> {
        let is_on_servers = secrets::is_on_servers(cluster).await?;
        let patience = if is_on_servers { MAX_OUTAGE } else { Duration::ZERO };
        let connection = Connection::open(&self.kubeconfig).await?;
        args.lock(connection, cluster.release_project(), command, patience).await
    }

    /// Reads a project again now that its lock is held. Writes to the result need that lock.
    pub async fn reopen(&self, cluster: &Cluster, lock: &Lock) -> Result<Cluster> {
        let server = self.kubeconfig.server()?;
        let namespace = cluster.namespace.clone();
        // A project of an earlier version is found by the label that it turned out to have.
        let former_name = &cluster.existing.label;
        Cluster::open(lock.client().await?, &server, namespace, &cluster.project, former_name).await
    }
}
