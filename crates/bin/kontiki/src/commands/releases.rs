//! `kontiki releases`: lists, shows and compares the releases of the projects in a namespace.

use std::time::Duration;

use anyhow::Result;
use kontiki_actions::release::Project;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::objects::ObjectClient;
use kontiki_client::safeguards::{self, ConfirmArgs};
use kontiki_compose::releases::{self, Connection, LockArgs, ReleasesArgs};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    releases: ReleasesArgs,
    /// The project [default: all]
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    /// Delete the records of the project's releases. Its objects stay as they are
    #[arg(long, requires = "project", conflicts_with = "numbers")]
    forget: bool,
    /// The namespace of the projects [default: the context's]
    #[arg(short, long)]
    namespace: Option<String>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

pub async fn run(args: Args) -> Result<()> {
    let objects = ObjectClient::connect(&args.kubeconfig).await?;
    let namespace = args.namespace.as_ref().unwrap_or(&objects.namespace);
    match &args.project {
        Some(name) if args.forget => forget(&args, &objects, Project::new(namespace, name)).await,
        name => releases::print(&objects, namespace, name.as_deref(), &args.releases).await,
    }
}

async fn forget(args: &Args, objects: &ObjectClient, project: Project) -> Result<()> {
    safeguards::name_cluster(&args.kubeconfig);
    let n_releases = project.releases(objects).await?.len();
    let records = format!("the records of {n_releases} releases of project {}", project.name);
    args.confirm.confirm_deletion(&args.kubeconfig, std::slice::from_ref(&records))?;
    let command = "releases --forget";
    let connection = Connection::open(&args.kubeconfig).await?;
    let lock = LockArgs::default().lock(connection, project, command, Duration::ZERO).await?;
    if let Some(reason) = lock.unavailable() {
        anyhow::bail!("failed to take the lock of the project: {reason}");
    }
    lock.hold(lock.forget()).await?;
    println!("Deleted {records}");
    Ok(())
}
