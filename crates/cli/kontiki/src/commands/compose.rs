//! `kontiki compose`: the command line of the crate `kontiki-compose`.

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::objects::ObjectClient;
use kontiki_client::secrets;
use kontiki_compose::{Project, Warnings, apply, build};
use kontiki_io::output;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Compose file; repeatable, with later files overriding earlier ones [default: compose.yaml]
    #[arg(short, long, global = true, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Project name [default: the name in the file, or the directory's name]
    #[arg(short, long, global = true)]
    project_name: Option<String>,
    /// Include the services of this profile
    #[arg(long, global = true)]
    profile: Vec<String>,
    /// Namespace of the objects [default: the context's]
    #[arg(short, long, global = true)]
    namespace: Option<String>,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Create or update the services, in dependency order
    Up {
        /// Wait until everything is ready
        #[arg(long)]
        wait: bool,
        /// Rebuild all images, not just the missing ones
        #[arg(long)]
        build: bool,
        /// Seconds to wait for each service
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
        /// Print the values of Secrets on a terminal too; they are always written to a file or pipe
        #[arg(long)]
        show_secrets: bool,
    },
}

pub async fn run(args: Args) -> Result<()> {
    let mut project = read(&args)?;
    let (wait, timeout, volumes) = match args.action {
        Action::Convert { show_secrets } => {
            // Redirected output is going to be applied, and masked values would overwrite the real ones.
            if !show_secrets && std::io::stdout().is_terminal() {
                project.shared = project.shared.iter().map(secrets::masked).collect();
            }
            output::document(&project.to_yaml()?);
            return Ok(());
        }
        Action::Up {
            wait,
            build,
            timeout,
        } => {
            build::run(&mut project, build, &args.kubeconfig).await?;
            (wait, Some(Duration::from_secs(timeout)), false)
        }
        Action::Down { volumes } => (false, None, volumes),
    };
    let objects = ObjectClient::connect(&args.kubeconfig).await?;
    let namespace = args.namespace.unwrap_or_else(|| objects.namespace.clone());
    match timeout {
        Some(timeout) => {
            apply::up(&objects, &project, &namespace, wait, timeout).await?;
            let name = &project.name;
            println!("\nkubectl get pods -n {namespace} -l app.kubernetes.io/part-of={name}");
        }
        None => {
            let n_deleted = apply::down(&objects, &project.name, &namespace, volumes).await?;
            println!("Deleted {n_deleted} objects of project {}", project.name);
        }
    }
    Ok(())
}

/// Loads and converts the project, and prints the conversion's notes.
fn read(args: &Args) -> Result<Project> {
    let warnings = Warnings::default();
    let options = kontiki_compose::Options {
        files: args.file.clone(),
        project_name: args.project_name.clone(),
        profiles: args.profile.clone(),
        ..Default::default()
    };
    let loaded = kontiki_compose::load(&options, &warnings)?;
    let name = args.project_name.as_deref();
    let project = kontiki_compose::convert(loaded, name, &args.profile, &warnings)?;
    if !matches!(args.action, Action::Down { .. }) {
        for note in warnings.into_vec() {
            eprintln!("note: {note}");
        }
    }
    Ok(project)
}
