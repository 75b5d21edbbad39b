//! Defines the flags of `kontiki compose`, and dispatches to its subcommands.

mod project_args;

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::path::PathBuf;

use anyhow::{Result, bail};
use futures::future::LocalBoxFuture;
use kontiki_client::secrets::masked;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;

pub(crate) use self::project_args::ProjectArgs;
use crate::allowed_clusters::PinCheck;
use crate::build::{self, BuildArgs};
use crate::cluster::{Cluster, Existing};
use crate::config::{self, ConfigArgs};
use crate::cp::{self, CpArgs};
use crate::domains::maintenance::{self, MaintenanceArgs};
use crate::down::{self, DownArgs};
use crate::lifecycle::{self, RestartArgs, StartArgs, StopArgs};
use crate::load::Input;
use crate::ls::{self, LsArgs};
use crate::pull::{self, PullArgs};
use crate::releases::{self, ReleasesArgs, UndoArgs};
use crate::rm::{self, RmArgs};
use crate::run::{self, RunArgs};
use crate::secrets::command::SecretArgs;
use crate::up::{self, UpArgs};
use crate::watch::{self, WatchArgs};
use crate::{Loaded, Options, Warnings, exec, logs, ps, secrets};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    files: Files,
    /// Short for --project-name
    #[arg(short = 'p', value_name = "NAME")]
    short_project_name: Option<String>,
    #[command(flatten)]
    project: ProjectArgs,
    #[command(subcommand)]
    action: Action,
}

impl Args {
    /// Makes the command fail on servers that the Compose file's `x-clusters` does not list.
    #[must_use]
    pub fn obeying_pins(mut self) -> Self {
        self.project.pins = PinCheck::required();
        self
    }
}

// This flag is not global, because `-f` after `logs` means `--follow`.
#[derive(Debug, clap::Args)]
pub(crate) struct Files {
    /// Compose file; repeatable, with later files overriding earlier ones [default: compose.yaml]
    #[arg(short, long, value_name = "FILE")]
    file: Vec<PathBuf>,
}

// Adds `-p` to the flags of a subcommand. The flag is not global, because after `run` it means
// `--publish`.
#[derive(Debug, clap::Args)]
struct Named<T: clap::Args> {
    /// Short for --project-name
    #[arg(short = 'p', value_name = "NAME")]
    short_project_name: Option<String>,
    #[command(flatten)]
    args: T,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Create or update the services in dependency order, and remove those no longer in the file
    Up(Named<UpArgs>),
    /// Stop the services and delete the project's objects
    Down(Named<DownArgs>),
    /// List the project's releases, show one, or compare two
    Releases(Named<ReleasesArgs>),
    /// Bring the whole project back to an earlier release
    Undo(Named<UndoArgs>),
    /// List the containers
    Ps(Named<PsArgs>),
    /// List the projects of the namespace
    Ls(LsArgs),
    /// Print the output of containers
    Logs(Named<LogsArgs>),
    /// Run a command in a container
    Exec(Named<ExecArgs>),
    /// Run a command in a new container of a service
    Run(RunArgs),
    /// List, set and remove the values that a cluster of servers keeps for the project
    Secret(SecretArgs),
    /// Copy files between this machine and containers
    Cp(Named<CpArgs>),
    /// Stop services without removing them
    Stop(Named<StopArgs>),
    /// Start stopped services
    Start(Named<StartArgs>),
    /// Restart services, without applying changes of the file
    Restart(Named<RestartArgs>),
    /// Switch the maintenance page of the project's domains on or off
    Maintenance(Named<MaintenanceArgs>),
    /// Remove stopped services
    Rm(Named<RmArgs>),
    /// Update containers when files change, as `develop.watch` says
    Watch(Named<WatchArgs>),
    /// Build the images of services
    Build(Named<BuildArgs>),
    /// Pull the images of services, and copy them to the nodes
    Pull(Named<PullArgs>),
    /// Print the project with its files merged and its variables replaced
    Config(Named<ConfigArgs>),
    /// Print the objects without changing anything
    Convert(Named<ConvertArgs>),
}

impl Action {
    fn short_project_name(&self) -> Option<String> {
        match self {
            Self::Up(Named { short_project_name, .. })
            | Self::Down(Named { short_project_name, .. })
            | Self::Releases(Named { short_project_name, .. })
            | Self::Undo(Named { short_project_name, .. })
            | Self::Ps(Named { short_project_name, .. })
            | Self::Logs(Named { short_project_name, .. })
            | Self::Exec(Named { short_project_name, .. })
            | Self::Cp(Named { short_project_name, .. })
            | Self::Rm(Named { short_project_name, .. })
            | Self::Stop(Named { short_project_name, .. })
            | Self::Start(Named { short_project_name, .. })
            | Self::Restart(Named { short_project_name, .. })
            | Self::Maintenance(Named { short_project_name, .. })
            | Self::Watch(Named { short_project_name, .. })
            | Self::Build(Named { short_project_name, .. })
            | Self::Pull(Named { short_project_name, .. })
            | Self::Config(Named { short_project_name, .. })
            | Self::Convert(Named { short_project_name, .. }) => short_project_name.clone(),
            Self::Secret(args) => args.project.clone(),
            Self::Run(_) | Self::Ls(_) => None,
        }
    }
}

#[derive(Debug, clap::Args)]
struct ConvertArgs {
    #[command(flatten)]
    files: Files,
    /// Print the values of Secrets on a terminal too; they are always written to a file or pipe
    #[arg(long)]
    show_secrets: bool,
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
    /// Print only output since a time (2026-01-02T15:04:05Z) or from the last period (10m)
    #[arg(long)]
    since: Option<String>,
    /// Leave out the containers of earlier releases, which are shown on servers and with --since
    #[arg(long)]
    current: bool,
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
    /// Do not allocate a terminal [default: allocate one if input and output are terminals]
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Accepted for compatibility: input is always passed on
    #[arg(short, long, hide = true)]
    interactive: bool,
    /// Accepted for compatibility: a terminal is the default
    #[arg(short, long, hide = true)]
    tty: bool,
    /// User to run the command as [default: the container's]
    #[arg(short, long, value_name = "USER[:GROUP]")]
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
    Box::pin(async {
        match run_action(args).await? {
            0 => Ok(()),
            code => std::process::exit(code),
        }
    })
}

/// Returns the exit code.
async fn run_action(args: Args) -> Result<i32> {
    let Args { files, short_project_name, mut project, action } = args;
    project.project_name =
        action.short_project_name().or(project.project_name.take()).or(short_project_name);
    let mut options = Options {
        files: files.file,
        env_files: project.env_file.clone(),
        project_name: project.project_name.clone(),
        project_directory: project.project_directory.clone(),
        profiles: project.profile.clone(),
        ..Options::default()
    };
    match action {
        Action::Up(Named { mut args, .. }) => {
            options.files.append(&mut args.files.file);
            let mut loaded = project.load(options, &args.services).await?;
            args.scale.apply(&mut loaded)?;
            return up::run(&project, &loaded, &args).await;
        }
        Action::Run(args) => {
            options.services = vec![args.service().to_owned()];
            return run::run(&project, &Input::new(options), &args).await;
        }
        Action::Secret(args) => {
            secrets::command::run(&project, &project.find(&options).await?, args).await?
        }
        Action::Watch(Named { args, .. }) => {
            let loaded = project.load(options, &args.services).await?;
            return watch::run(&project, &loaded, &args).await;
        }
        Action::Exec(Named { args, .. }) => return execute(&project, &options, args).await,
        Action::Convert(Named { args, .. }) => {
            options.files.extend(args.files.file);
            convert(&options, args.show_secrets)?;
        }
        Action::Down(Named { args, .. }) => {
            options.files.extend(args.files.file.iter().cloned());
            down::run(&project, &options, &args).await?;
        }
        Action::Releases(Named { args, .. }) => {
            let (objects, namespace) = project.connect().await?;
            let (name, _) = project.names(&Input::new(options))?;
            releases::print(&objects, &namespace, Some(&name), &args).await?;
        }
        Action::Undo(Named { args, .. }) => {
            let name = project.find(&options).await?.release_project();
            releases::undo(&project.kubeconfig, name, "compose undo", &args).await?;
        }
        Action::Ps(Named { args, .. }) => list(&project.find(&options).await?, &args).await?,
        Action::Maintenance(Named { args, .. }) => {
            maintenance::run(&project.find(&options).await?, &args).await?
        }
        Action::Ls(args) => ls::run(&project, &args).await?,
        Action::Cp(Named { args, .. }) => {
            cp::run(&project.find(&options).await?, &project.api().await?, &args).await?
        }
        Action::Rm(Named { args, .. }) => {
            let (cluster, file) = project.find_with_file(&options).await?;
            rm::run(&project, &cluster, file.as_ref(), args).await?
        }
        Action::Logs(Named { args, .. }) => print_logs(&project, &options, args).await?,
        Action::Stop(Named { args, .. }) => {
            let (cluster, file) = project.find_with_file(&options).await?;
            lifecycle::stop(&cluster, file.as_ref(), &args).await?
        }
        Action::Start(Named { args, .. }) => {
            let (cluster, file) = project.find_with_file(&options).await?;
            lifecycle::start(&cluster, file.as_ref(), &args).await?
        }
        Action::Restart(Named { args, .. }) => {
            let (cluster, file) = project.find_with_file(&options).await?;
            let lock = project.lock(&cluster, "compose restart", args.lock).await?;
            let restarting = async {
                let cluster = project.reopen(&cluster, &lock).await?;
                lifecycle::restart(&cluster, file.as_ref(), &args).await
            };
            releases::hold(&lock, Box::pin(restarting)).await?;
        }
        Action::Build(Named { args, .. }) => {
            build::run_locally(&load(options, &args.services)?, &args).await?
        }
        Action::Pull(Named { args, .. }) => {
            let loaded = project.load(options, &args.services).await?;
            let cluster = project.open_loaded(&loaded).await?;
            pull::run(&cluster, &project.api().await?, loaded, &args).await?;
        }
        Action::Config(Named { args, .. }) => config::run(load(options, &args.names)?, &args)?,
    }
    Ok(0)
}

/// Loads the project with the named services enabled, and prints the notes about it.
fn load(options: Options, services: &[String]) -> Result<Loaded> {
    let warnings = Warnings::default();
    let loaded = crate::load(&Options { services: services.to_vec(), ..options }, &warnings)?;
    print_notes(warnings);
    Ok(loaded)
}

pub(crate) fn print_notes(warnings: Warnings) {
    for note in warnings.into_vec() {
        eprintln!("note: {note}");
    }
}

fn convert(options: &Options, show_secrets: bool) -> Result<()> {
    let warnings = Warnings::default();
    let loaded = crate::load(options, &warnings)?;
    let empty = Existing::new(&loaded.name, &loaded.former_name, Vec::new())?;
    let mut project = crate::convert(loaded, &empty, &warnings)?;
    for reason in &project.missing {
        warnings.push(format!(
            "{reason}. The output has no object for this file or value, so services that mount it \
             cannot start."
        ));
    }
    print_notes(warnings);
    // Redirected output is going to be applied, and masked values would overwrite the real ones.
    if !show_secrets && std::io::stdout().is_terminal() {
        project.shared = project.shared.iter().map(masked).collect();
    }
    output::document(&project.to_yaml()?);
    Ok(())
}

async fn list(cluster: &Cluster, args: &PsArgs) -> Result<()> {
    let rows = ps::list(cluster, &args.names, args.all).await?;
    if args.output.is_document() {
        return args.output.print(&serde_json::to_value(rows)?);
    }
    if args.quiet || args.services {
        let names = rows.iter().map(|it| if args.quiet { &it.pod } else { &it.service });
        for name in names.filter(|it| !it.is_empty()).collect::<BTreeSet<_>>() {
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
    // Scripts on a local cluster expect what Docker Compose prints.
    let with_history =
        !args.current && (args.since.is_some() || secrets::is_on_servers(&cluster).await?);
    let options = logs::Options {
        follow: args.follow,
        tail,
        since: args.since,
        timestamps: args.timestamps,
        has_prefix: !args.no_log_prefix,
        index: args.index,
    };
    let api = project.api().await?;
    logs::run(&cluster, &api, &args.services, &options, with_history).await
}

async fn execute(project: &ProjectArgs, options: &Options, mut args: ExecArgs) -> Result<i32> {
    let service = args.words.remove(0);
    if args.words.len() > 1 && args.words[0] == "--" {
        args.words.remove(0);
    }
    // A name without a value takes the value from this process's environment.
    let env = args.env.into_iter().filter_map(|entry| {
        let inherited = || Some(format!("{entry}={}", std::env::var(&entry).ok()?));
        if entry.contains('=') { Some(entry.clone()) } else { inherited() }
    });
    let cluster = project.find(options).await?;
    let options = exec::Options {
        command: args.words,
        env: env.collect(),
        workdir: args.workdir,
        user: args.user.filter(|user| !user.is_empty()),
        index: args.index,
        stdin: true,
        tty: !args.no_tty && std::io::stdin().is_terminal() && std::io::stdout().is_terminal(),
    };
    let api = project.api().await?;
    exec::run(&cluster, &api, &service, &options).await
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn try_parse<T: clap::Args>(words: &[&str]) -> Result<T, clap::Error> {
        let command = T::augment_args(clap::Command::new("compose").no_binary_name(true));
        T::from_arg_matches(&command.try_get_matches_from(words.iter().copied())?)
    }

    pub fn parse_flags<T: clap::Args>(words: &[&str]) -> T {
        try_parse(words).unwrap()
    }

    /// Loads a file, in an environment whose `TOKEN` is `canary`.
    pub fn loaded(file: &str) -> Loaded {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("compose.yaml"), file).unwrap();
        let options = Options {
            files: vec![folder.path().join("compose.yaml")],
            environment: Some([("TOKEN".into(), "canary".into())].into()),
            ..Options::default()
        };
        crate::load(&options, &Warnings::default()).unwrap()
    }

    fn parse(line: &str) -> Result<Args, clap::Error> {
        try_parse(&line.split(' ').collect::<Vec<_>>())
    }

    #[test]
    fn flags_mean_what_they_mean_to_compose() {
        let action = |line: &str| parse(line).unwrap().action;
        let args = parse("-f a.yaml logs -f web").unwrap();
        assert_eq!(args.files.file.len(), 1);
        assert!(
            matches!(args.action, Action::Logs(it) if it.args.follow && it.args.services == ["web"])
        );
        let up = action("up -d -f a.yaml --env-file b");
        assert!(matches!(up, Action::Up(it) if it.args.files.file.len() == 1));
        let exec = action("exec -it db psql -p 1 -n -T");
        assert!(exec.short_project_name().is_none());
        assert!(matches!(exec, Action::Exec(it) if !it.args.no_tty && it.args.words.len() == 6));
        assert!(matches!(action("ps -aq"), Action::Ps(it) if it.args.all && it.args.quiet));
        assert!(matches!(action("rm -fsv a"), Action::Rm(it) if it.args.force && it.args.volumes));
        assert!(matches!(action("cp -aL - a:/b"), Action::Cp(it) if it.args.source == "-"));
        assert!(matches!(action("ls -aq --format json --filter name=a"), Action::Ls(_)));
        assert!(parse("up -d --exit-code-from web").is_err());
    }

    #[test]
    fn p_names_the_project_except_after_run() {
        assert_eq!(parse("down -p a").unwrap().action.short_project_name().unwrap(), "a");
        let args = parse("-p a run -it -p 80:80 web").unwrap();
        assert_eq!(args.short_project_name.unwrap(), "a");
        assert!(args.project.project_name.is_none());
        assert!(matches!(args.action, Action::Run(it) if it.service() == "web"));
    }
}
