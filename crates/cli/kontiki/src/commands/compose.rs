//! `kontiki compose`: runs a Compose file as ordinary objects of the cluster, which can also be used with kubectl.
//!
//! ```text
//! files ─▶ load (variables, merge, extends) ─▶ project (services, ports, mounts, ...) ─▶ objects ─▶ server-side apply
//! ```
//! What a cluster cannot do is named aloud, never dropped in silence.

mod apply;
mod build;
mod container;
mod interpolate;
mod keys;
mod load;
mod mounts;
mod names;
mod ports;
mod progress;
mod project;
mod service;
mod units;

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use keys::Notes;
use project::Project;
use serde_json::Value;

use crate::kubeconfig::Which;
use crate::objects::Objects;
use crate::{output, secrets};

/// Run a Compose file on the cluster.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// A Compose file; if given several times, later files override earlier ones [default: compose.yaml]
    #[arg(short, long, global = true, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Name of the project [default: the name in the file, or that of the folder]
    #[arg(short, long, global = true)]
    project_name: Option<String>,
    /// Include the services of this profile
    #[arg(long, global = true)]
    profile: Vec<String>,
    /// Namespace of the objects [default: that of the kubeconfig]
    #[arg(short, long, global = true)]
    namespace: Option<String>,
    #[command(flatten)]
    which: Which,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Create or change the file's services, each after those that it depends on
    Up {
        /// Wait until everything is ready
        #[arg(long)]
        wait: bool,
        /// Build images again, not just those that are missing
        #[arg(long)]
        build: bool,
        /// Seconds that a service may take
        #[arg(long, default_value_t = 300)]
        timeout: u64,
    },
    /// Delete the project's objects
    Down {
        /// Delete its volumes too
        #[arg(short, long)]
        volumes: bool,
    },
    /// Print the objects without changing anything
    Convert {
        /// Print the values of Secrets on a terminal too; a file or pipe always gets them
        #[arg(long)]
        show_secrets: bool,
    },
}

/// Runs the chosen action.
pub async fn run(args: Args) -> Result<()> {
    let mut project = read(&args)?;
    let (wait, timeout, volumes) = match args.action {
        Action::Convert { show_secrets } => {
            // Redirected output is going to be applied, and masked values would overwrite the real ones.
            if !show_secrets && std::io::stdout().is_terminal() {
                project.shared = project.shared.iter().map(secrets::masked).collect();
            }
            output::document(&manifest(&project)?);
            return Ok(());
        }
        Action::Up {
            wait,
            build,
            timeout,
        } => {
            build::run(&mut project, build, &args.which).await?;
            (wait, Some(Duration::from_secs(timeout)), false)
        }
        Action::Down { volumes } => (false, None, volumes),
    };
    let mut objects = Objects::connect(&args.which).await?;
    let namespace = args.namespace.unwrap_or_else(|| objects.namespace.clone());
    match timeout {
        Some(timeout) => {
            apply::up(&mut objects, &project, &namespace, wait, timeout).await?;
            let name = &project.name;
            println!("\nkubectl get pods -n {namespace} -l app.kubernetes.io/part-of={name}");
        }
        None => {
            let n_deleted = apply::down(&mut objects, &project.name, &namespace, volumes).await?;
            println!("{n_deleted} objects of {} deleted", project.name);
        }
    }
    Ok(())
}

/// Reads and converts, and says what should be known.
fn read(args: &Args) -> Result<Project> {
    let notes = Notes::default();
    let loaded = load::load(&args.file, &notes)?;
    let project = project::convert(loaded, args.project_name.as_deref(), &args.profile, &notes)?;
    if !matches!(args.action, Action::Down { .. }) {
        notes
            .into_vec()
            .iter()
            .for_each(|note| eprintln!("note: {note}"));
    }
    Ok(project)
}

/// All objects as YAML documents.
fn manifest(project: &Project) -> Result<String> {
    let of_services = project.services.iter().flat_map(|service| &service.objects);
    let documents = project.shared.iter().chain(of_services);
    let documents = documents.map(|object: &Value| serde_saphyr::to_string(object));
    let documents: Vec<String> = documents.collect::<Result<_, _>>()?;
    Ok(documents.join("---\n"))
}

#[cfg(test)]
mod tests;
