//! `kontiki compose`: its flags, and what each subcommand does with them.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::future::LocalBoxFuture;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::objects::ObjectClient;
use kontiki_client::secrets;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;

use crate::cluster::{Cluster, Existing};
use crate::{Loaded, NoFile, Options, Warnings, apply, build, exec, logs, ps};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    project: ProjectArgs,
    #[command(subcommand)]
    action: Action,
}

// This flag is not global, because `-f` after `logs` means `--follow`.
#[derive(Debug, clap::Args)]
struct Files {
    /// Compose file; repeatable, with later files overriding earlier ones [default: compose.yaml]
    #[arg(short, long, value_name = "FILE")]
    file: Vec<PathBuf>,
}

#[derive(Debug, clap::Args)]
struct ProjectArgs {
    /// Project name [default: the name in the file, or the directory's name]
    #[arg(short, long, global = true)]
    project_name: Option<String>,
    /// Directory that relative paths start from [default: that of the first file]
    #[arg(long, global = true, value_name = "DIR")]
    project_directory: Option<PathBuf>,
    /// File with variables for interpolation; repeatable [default: .env]
    #[arg(long, global = true, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Include the services of this profile
    #[arg(long, global = true)]
    profile: Vec<String>,
    /// Namespace of the objects [default: the context's]
    #[arg(short, long, global = true)]
    namespace: Option<String>,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Create or update the services, in dependency order, and remove those that left the file
    Up(UpArgs),
    /// Stop the services and delete the project's objects
    Down {
        #[command(flatten)]
        files: Files,
        /// Delete its named volumes too
        #[arg(short, long)]
        volumes: bool,
        /// Accepted for compatibility: services that left the file are always removed
        #[arg(long)]
        remove_orphans: bool,
    },
    /// List the containers
    Ps(PsArgs),
    /// Print the output of containers
    Logs(LogsArgs),
    /// Run a command in a container
    Exec(ExecArgs),
    /// Replace the containers of services, without applying changes of the file
    Restart {
        /// Services to restart [default: all]
        services: Vec<String>,
        /// Do not restart services that depend on these with `restart: true`
        #[arg(long)]
        no_deps: bool,
        /// Seconds to wait for each service
        #[arg(long, default_value_t = 300)]
        wait_timeout: u32,
    },
    /// Print the objects without changing anything
    Convert {
        #[command(flatten)]
        files: Files,
        /// Print the values of Secrets on a terminal too; they are always written to a file or pipe
        #[arg(long)]
        show_secrets: bool,
    },
}

#[derive(Debug, clap::Args)]
struct UpArgs {
    /// Services to start, with those that they depend on [default: all]
    services: Vec<String>,
    #[command(flatten)]
    files: Files,
    /// Leave the services running in the background, as is always the case
    #[arg(short, long)]
    detach: bool,
    /// Wait until everything is ready
    #[arg(long)]
    wait: bool,
    /// Rebuild all images, not just the missing ones
    #[arg(long)]
    build: bool,
    /// Do not start the services that the named ones depend on
    #[arg(long)]
    no_deps: bool,
    /// Replace containers even if nothing has changed
    #[arg(long)]
    force_recreate: bool,
    /// Remove services that left the file even if COMPOSE_IGNORE_ORPHANS is set
    #[arg(long)]
    remove_orphans: bool,
    /// Seconds to wait for each service
    #[arg(long, visible_alias = "wait-timeout", default_value_t = 300)]
    timeout: u64,
}

#[derive(Debug, clap::Args)]
struct PsArgs {
    /// Services to list [default: all]
    #[arg(value_name = "SERVICES")]
    names: Vec<String>,
    /// List containers that have exited too
    #[arg(short, long)]
    all: bool,
    /// Print only the names of the pods
    #[arg(short, long, conflicts_with_all = ["services", "json", "output"])]
    quiet: bool,
    /// Print only the names of the services
    #[arg(long, conflicts_with_all = ["json", "output"])]
    services: bool,
    #[command(flatten)]
    output: FormatArgs,
}

#[derive(Debug, clap::Args)]
struct LogsArgs {
    /// Services whose output to print [default: all]
    services: Vec<String>,
    /// Keep printing new output, also of containers that start later
    #[arg(short, long)]
    follow: bool,
    /// Number of earlier lines to print for each container
    #[arg(long, default_value = "all", value_name = "LINES")]
    tail: String,
    /// Print only output since a time (2026-01-02T15:04:05Z) or of a period (10m)
    #[arg(long)]
    since: Option<String>,
    /// Print the time of each line
    #[arg(short, long)]
    timestamps: bool,
    /// Do not print the container's name before each line
    #[arg(long)]
    no_log_prefix: bool,
    /// Accepted for compatibility: the output has no colours
    #[arg(long)]
    no_color: bool,
    /// Print only this container of each service, counted from 1
    #[arg(long)]
    index: Option<usize>,
}

#[derive(Debug, clap::Args)]
struct ExecArgs {
    /// Do not allocate a terminal [default: if input and output are one]
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Accepted for compatibility: input is always passed on
    #[arg(short, long, hide = true)]
    interactive: bool,
    /// Accepted for compatibility: a terminal is the default
    #[arg(short, long, hide = true)]
    tty: bool,
    /// Refused, because the API runs commands as the container's user
    #[arg(short, long, hide = true)]
    user: Option<String>,
    /// Set a variable; repeatable. Needs `env` in the image
    #[arg(short, long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Directory to run the command in. Needs /bin/sh in the image
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
    /// Container of the service, counted from 1 [default: the first that runs]
    #[arg(long)]
    index: Option<usize>,
    /// Service, followed by the command and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    words: Vec<String>,
}

pub fn run(args: Args) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(run_action(args))
}

async fn run_action(args: Args) -> Result<()> {
    let Args { files, project, action } = args;
    let mut options = Options {
        files: files.file,
        env_files: project.env_file.clone(),
        project_name: project.project_name.clone(),
        project_directory: project.project_directory.clone(),
        profiles: project.profile.clone(),
        ..Options::default()
    };
    match action {
        Action::Up(args) => up(&project, options, args).await,
        Action::Convert { files, show_secrets } => {
            options.files.extend(files.file);
            convert(&options, show_secrets)
        }
        Action::Down { files, volumes, .. } => {
            options.files.extend(files.file);
            let file = volumes.then(|| crate::load(&options, &Warnings::default()));
            let file = match file.transpose() {
                // With a project name, no file is needed. An unreadable file is an error, because
                // it may mark volumes as external.
                Err(error) if error.is::<NoFile>() => None,
                file => file?,
            };
            let cluster = match (&file, project.given_name()) {
                // Standard input can only be read once.
                (Some(file), None) => project.open(&file.name, &file.former_name).await?,
                _ => project.find(&options).await?,
            };
            let n_deleted = apply::down(&cluster, volumes, file.as_ref()).await?;
            println!("Deleted {n_deleted} objects of project {}", cluster.project);
            Ok(())
        }
        Action::Ps(args) => list(&project.find(&options).await?, &args).await,
        Action::Logs(args) => print_logs(&project, &options, args).await,
        Action::Exec(args) => execute(&project, &options, args).await,
        Action::Restart { services, no_deps, wait_timeout } => {
            let cluster = project.find(&options).await?;
            let timeout = Duration::from_secs(wait_timeout.into());
            apply::restart(&cluster, &services, !no_deps, timeout).await?;
            eprintln!(
                "note: unlike under Compose, the containers are new, and have lost their files outside of volumes"
            );
            Ok(())
        }
    }
}

impl ProjectArgs {
    async fn open(&self, name: &str, former_name: &str) -> Result<Cluster> {
        let objects = ObjectClient::connect(&self.kubeconfig).await?;
        let namespace = self.namespace.clone().unwrap_or_else(|| objects.namespace.clone());
        Cluster::open(objects, namespace, name, former_name).await
    }

    /// An empty name counts as none. It would match every project of an earlier version, as those
    /// record no name.
    fn given_name(&self) -> Option<&str> {
        self.project_name.as_deref().filter(|it| !it.is_empty())
    }

    /// Opens a running project. Its file is only needed for its name.
    async fn find(&self, options: &Options) -> Result<Cluster> {
        if let Some(name) = self.given_name() {
            return self.open(name, name).await;
        }
        let from_environment = std::env::var("COMPOSE_PROJECT_NAME").ok();
        match (crate::load(options, &Warnings::default()), from_environment) {
            (Ok(Loaded { name, former_name, .. }), _) => self.open(&name, &former_name).await,
            (Err(error), Some(name)) if error.is::<NoFile>() && !name.is_empty() => {
                self.open(&name, &name).await
            }
            (Err(error), _) => Err(error),
        }
    }
}

fn print_notes(warnings: Warnings) {
    for note in warnings.into_vec() {
        eprintln!("note: {note}");
    }
}

fn convert(options: &Options, show_secrets: bool) -> Result<()> {
    let warnings = Warnings::default();
    let loaded = crate::load(options, &warnings)?;
    let empty = Existing::new(&loaded.name, &loaded.former_name, Vec::new());
    let mut project = crate::convert(loaded, &empty, &warnings)?;
    for reason in &project.missing {
        warnings.push(format!(
            "{reason}, so its object is left out, and services that mount it cannot start"
        ));
    }
    print_notes(warnings);
    // Redirected output is going to be applied, and masked values would overwrite the real ones.
    if !show_secrets && std::io::stdout().is_terminal() {
        project.shared = project.shared.iter().map(secrets::masked).collect();
    }
    output::document(&project.to_yaml()?);
    Ok(())
}

async fn up(target: &ProjectArgs, mut options: Options, args: UpArgs) -> Result<()> {
    options.files.extend(args.files.file);
    options.services.clone_from(&args.services);
    let warnings = Warnings::default();
    let loaded = crate::load(&options, &warnings)?;
    let ignores_orphans = loaded
        .variables
        .get("COMPOSE_IGNORE_ORPHANS")
        .is_some_and(|it| it == "1" || it.eq_ignore_ascii_case("true"));
    let cluster = target.open(&loaded.name, &loaded.former_name).await?;
    let mut project = crate::convert(loaded, &cluster.existing, &warnings)?;
    print_notes(warnings);
    project.select(&args.services, !args.no_deps);
    build::run(&mut project, args.build, &target.kubeconfig.api_client().await?).await?;
    let options = apply::UpOptions {
        wait: args.wait,
        recreate: args.force_recreate,
        keep_orphans: ignores_orphans && !args.remove_orphans,
        timeout: Duration::from_secs(args.timeout),
    };
    apply::up(&cluster, &project, &options).await?;
    let (namespace, label) = (&cluster.namespace, &cluster.existing.label);
    println!("\nkubectl get pods -n {namespace} -l app.kubernetes.io/part-of={label}");
    Ok(())
}

async fn list(cluster: &Cluster, args: &PsArgs) -> Result<()> {
    let rows = ps::list(cluster, &args.names, args.all).await?;
    if args.output.is_document() {
        return args.output.print(&serde_json::to_value(rows)?);
    }
    if args.quiet || args.services {
        let names = rows.iter().map(|it| if args.quiet { &it.pod } else { &it.service });
        for name in names.collect::<BTreeSet<_>>() {
            println!("{name}");
        }
    } else {
        ps::print(&rows);
    }
    Ok(())
}

async fn print_logs(project: &ProjectArgs, options: &Options, args: LogsArgs) -> Result<()> {
    let tail = args.tail.parse().ok();
    if tail.is_none() && args.tail != "all" {
        bail!("invalid --tail {:?}: expected a number of lines, or all", args.tail);
    }
    let cluster = project.find(options).await?;
    let options = logs::Options {
        follow: args.follow,
        tail,
        since: args.since,
        timestamps: args.timestamps,
        has_prefix: !args.no_log_prefix,
        index: args.index,
    };
    let api = project.kubeconfig.api_client().await?;
    logs::run(&cluster, &api, &args.services, &options).await
}

async fn execute(project: &ProjectArgs, options: &Options, mut args: ExecArgs) -> Result<()> {
    if args.user.is_some() {
        bail!(
            "--user is not supported: commands run as the container's user; if that is root, use `su` in the command"
        );
    }
    let service = args.words.remove(0);
    if args.words.len() > 1 && args.words[0] == "--" {
        args.words.remove(0);
    }
    // A name alone passes on this shell's value.
    let env = args.env.into_iter().filter_map(|entry| {
        let inherited = || Some(format!("{entry}={}", std::env::var(&entry).ok()?));
        if entry.contains('=') { Some(entry.clone()) } else { inherited() }
    });
    let cluster = project.find(options).await?;
    let options = exec::Options {
        command: args.words,
        env: env.collect(),
        workdir: args.workdir,
        index: args.index,
        tty: !args.no_tty && std::io::stdin().is_terminal() && std::io::stdout().is_terminal(),
    };
    let api = project.kubeconfig.api_client().await?;
    match exec::run(&cluster, &api, &service, &options).await? {
        0 => Ok(()),
        code => std::process::exit(code),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn parse(line: &str) -> Args {
        Line::try_parse_from(line.split(' ')).unwrap().args
    }

    #[test]
    fn flags_mean_what_they_mean_to_compose() {
        let args = parse("compose -f a.yaml logs -f web");
        assert_eq!(args.files.file.len(), 1);
        assert!(matches!(args.action, Action::Logs(it) if it.follow && it.services == ["web"]));
        let args = parse("compose up -d -f a.yaml --env-file b");
        assert!(matches!(args.action, Action::Up(it) if it.files.file.len() == 1));
        let args = parse("compose exec -it db psql -p 1 -n -T");
        assert!(args.project.project_name.is_none());
        assert!(matches!(args.action, Action::Exec(it) if !it.no_tty && it.words.len() == 6));
        assert!(matches!(parse("compose ps -aq").action, Action::Ps(it) if it.all && it.quiet));
    }
}
