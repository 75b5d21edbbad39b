//! `kontiki compose run`: a one-off container of a service, in a pod that no workload owns.
//!
//! ```text
//! start the dependencies ─▶ create the pod ─▶ attach ─▶ the node starts the container ─▶ exit code
//! ```
//! Only a local cluster starts the dependencies, as Docker Compose does. On servers, `servers`
//! takes the place of that step, and leaves the deployed release alone.

mod attachments;
mod deployed;
mod overrides;
mod pod;
mod servers;
mod session;

use std::fs::File;
use std::io::{IsTerminal as _, Write as _, stderr, stdin, stdout};
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ArgAction;
use kontiki_client::api::ApiClient;
use kontiki_client::typed::name_of;
use kontiki_io::output::Progress;
use nix::unistd::dup2_stdout;
use serde_json::{Value, json};

use self::overrides::Overrides;
pub(crate) use self::pod::remove_all;
use self::pod::{OneOff, Streams};
use crate::apply::{self, UpOptions};
use crate::cluster::Cluster;
use crate::command::{ProjectArgs, print_notes};
use crate::load::{Input, Loaded};
use crate::names::{is_same, kind_of};
use crate::project::Project;
use crate::service::{Service, is_headless};
use crate::signals::{INTERRUPTED, Signals};
use crate::workload::Kind;
use crate::{Warnings, images, progress, published, secrets, storage, up};

#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// Start the container in the background, and print the name of its pod
    #[arg(short, long)]
    detach: bool,
    /// Remove the container when it exits
    #[arg(long)]
    rm: bool,
    /// Name of the pod
    #[arg(long)]
    name: Option<String>,
    /// Do not start the services that this service depends on; on servers, `run` never does
    #[arg(long)]
    no_deps: bool,
    #[command(flatten)]
    images: images::ImageArgs,
    /// Remove services that are no longer in the file
    #[arg(long)]
    remove_orphans: bool,
    /// Do not allocate a terminal [default: allocate one if input and output are terminals]
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Accepted for compatibility: a terminal is the default
    #[arg(short, long, hide = true, conflicts_with = "no_tty")]
    tty: bool,
    /// Whether to pass on standard input
    #[arg(short, long, action = ArgAction::Set, value_name = "BOOL", num_args = 0..=1)]
    #[arg(require_equals = true, default_value_t = true, default_missing_value = "true")]
    interactive: bool,
    /// Do not print the progress of builds and dependencies
    #[arg(short, long)]
    quiet: bool,
    /// Accepted for compatibility: nodes pull without output
    #[arg(long, hide = true)]
    quiet_pull: bool,
    /// Seconds to wait for each dependency, and for the container to start
    #[arg(long, default_value_t = up::WAIT_SECONDS)]
    wait_timeout: u64,
    #[command(flatten)]
    overrides: Overrides,
    /// Service, followed by a command that replaces its own
    #[arg(required = true, num_args = 1.., trailing_var_arg = true, value_name = "SERVICE")]
    words: Vec<String>,
}

impl RunArgs {
    pub fn service(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    fn command(&self) -> &[String] {
        match &self.words[..] {
            [_, dashes, command @ ..] if dashes == "--" => command,
            [_, command @ ..] => command,
            [] => &[],
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.wait_timeout)
    }

    /// The project with the effect of the flags, including those that set variables.
    fn with_all_flags(&self, loaded: &Loaded, warnings: &Warnings) -> Result<Loaded> {
        let name = self.service();
        let mut changed = self.overrides.apply(loaded, name, self.command(), warnings)?;
        for (variable, value) in self.overrides.variables(&loaded.variables, warnings)? {
            changed.document["services"][name]["environment"][variable] = value.into();
        }
        Ok(changed)
    }
}

/// A one-off container that is ready to be created.
struct Task {
    service: Service,
    /// Whether the project has NetworkPolicies.
    is_isolated: bool,
    /// The objects that exist only as long as the container's pod.
    attachments: Vec<Value>,
}

/// Returns the container's exit code.
pub(crate) async fn run(target: &ProjectArgs, input: &Input, args: &RunArgs) -> Result<i32> {
    let mut cluster = target.open_for(input).await?;
    let api = target.api().await?;
    let task;
    if secrets::is_on_servers(&cluster).await? {
        let _diverted = DivertedStdout::new(false)?;
        task = servers::prepare(&mut cluster, input, args).await?;
    } else {
        (cluster, task) = prepare_locally(target, &api, input, args).await?;
    }
    let streams = Streams {
        is_attached: !args.detach,
        stdin: args.interactive,
        tty: !args.no_tty && stdin().is_terminal() && stdout().is_terminal(),
    };
    let mut signals = Signals::new()?;
    let pod = OneOff::create(&cluster, &task, args.name.as_deref(), streams).await?;
    let starting = async {
        pod.publish(&task.service, task.is_isolated).await?;
        session::start(&pod, &api, streams, args.timeout()).await
    };
    let started = tokio::select! {
        started = starting => started,
        _ = signals.recv() => return pod.remove().await.map(|()| INTERRUPTED),
    };
    let (outcome, should_remove) = match started {
        Ok(Some(connection)) => {
            (session::follow(&pod, &api, connection, streams, &mut signals).await, args.rm)
        }
        Ok(None) => {
            if args.rm {
                eprintln!("note: with --detach, the pod stays until `kontiki compose down`");
            }
            println!("{}", pod.name);
            return Ok(0);
        }
        Err(error) => (Err(error), true),
    };
    let cleanup = async { if should_remove { pod.remove().await } else { pod.unpublish().await } };
    let cleaned = tokio::select! {
        cleaned = cleanup => cleaned,
        _ = signals.recv() => Ok(()),
    };
    outcome.and_then(|code| cleaned.map(|()| code))
}

fn is_policy(object: &Value) -> bool {
    kind_of(object) == "NetworkPolicy"
}

/// Prepares the container on a local cluster, and starts its dependencies.
async fn prepare_locally(
    target: &ProjectArgs,
    api: &ApiClient,
    input: &Input,
    args: &RunArgs,
) -> Result<(Cluster, Task)> {
    let warnings = Warnings::default();
    let loaded = &input.load(None, &warnings)?;
    print_notes(warnings);
    let (cluster, project) = up::plan(target, loaded, &Warnings::default()).await?;
    let mut one_off = convert(&cluster, args, |warnings| args.with_all_flags(loaded, warnings))?;
    let is_isolated = project.shared.iter().any(is_policy);
    let mut service = {
        let _diverted = DivertedStdout::new(args.quiet)?;
        prepare(&cluster, api, project, &mut one_off, args).await?
    };
    if one_off.storage.volumes_from.get(args.service()).is_some_and(|it| !it.is_empty()) {
        let existing = target.open_loaded(loaded).await?.existing;
        storage::inherit_for_one_off(&mut service, &one_off.storage, &existing)?;
    }
    Ok((cluster, Task { service, is_isolated, attachments: Vec::new() }))
}

/// The project with only the one-off container. `with_flags` returns the loaded project, to which
/// the flags have been applied.
fn convert(
    cluster: &Cluster,
    args: &RunArgs,
    with_flags: impl FnOnce(&Warnings) -> Result<Loaded>,
) -> Result<Project> {
    let name = args.service();
    let warnings = Warnings::default();
    let changed = with_flags(&warnings)?;
    let mut project = crate::convert(changed, &cluster.existing, &warnings)?;
    project.select(&[name.to_owned()], false);
    let prefix = format!("services.{name}.");
    for note in warnings.into_vec().iter().filter(|it| !args.quiet && it.starts_with(&prefix)) {
        eprintln!("note: {note}");
    }
    Ok(project)
}

/// Provides the image, volumes and dependencies of the one-off container, and returns its service.
async fn prepare(
    cluster: &Cluster,
    api: &ApiClient,
    mut project: Project,
    one_off: &mut Project,
    args: &RunArgs,
) -> Result<Service> {
    let name = args.service();
    let own_images = args.images.leave_pulls_to_nodes(one_off);
    images::provide(one_off, cluster, api, own_images).await?;
    published::prepare(cluster, one_off).await?;
    let own = project.services.iter().find(|it| it.runs(name));
    if own.is_some_and(|it| matches!(it.workload.kind, Kind::DaemonSet(..))) {
        // A global service has data on each node, so the one-off container needs no particular
        // node.
        one_off.check_missing()?;
    } else {
        storage::pins::prepare(cluster, one_off).await?;
    }
    let service = one_off.services.pop().with_context(|| format!("{name} has no container"))?;
    project.select(&[name.to_owned()], !args.no_deps);
    for own in project.services.extract_if(.., |it| args.no_deps || it.name == name) {
        project.untouched.extend(own.record.services.into_keys());
    }
    // Leave out the NetworkPolicies of the one-off container. They would open its ports in the
    // regular pods of the service too.
    for object in one_off.shared.drain(..).filter(|it| !is_policy(it)) {
        if !project.shared.iter().any(|it| is_same(it, &object)) {
            project.shared.push(object);
        }
    }
    // The headless Service must exist, because nodes read from it which names the pod can resolve.
    for headless in service.services.iter().filter(|it| is_headless(it)) {
        if !cluster.existing.has("Service", name_of(headless)) {
            cluster.objects.apply(&json!(headless), &cluster.namespace).await?;
        }
    }
    images::provide(&mut project, cluster, api, args.images).await?;
    if args.remove_orphans {
        project.storage.foreign.clear();
    }
    storage::prepare(cluster, api, &mut project, &Default::default()).await?;
    let timeout = args.timeout();
    let options = UpOptions { wait: false, keep_orphans: !args.remove_orphans, timeout };
    apply::up(cluster, &mut project, &options).await?;
    let mut progress = Progress::default();
    for dependency in &service.after {
        let Some(other) = project.services.iter().find(|it| it.runs(&dependency.service)) else {
            continue;
        };
        progress.begin(&other.name);
        let other = (other.name.as_str(), &other.workload);
        match progress::wait(cluster, &mut progress, other, dependency.condition, timeout).await {
            Err(error) if !dependency.is_required => progress.end(&format!("skipped: {error:#}")),
            waited => waited.map(|()| progress.end("is ready"))?,
        }
    }
    Ok(service)
}

/// While this exists, standard output goes to standard error, or nowhere. That keeps the progress
/// of builds and dependencies out of the container's output, which scripts capture.
struct DivertedStdout {
    saved: OwnedFd,
}

impl DivertedStdout {
    fn new(discards: bool) -> Result<Self> {
        let saved = stdout().as_fd().try_clone_to_owned()?;
        if discards {
            dup2_stdout(File::options().write(true).open("/dev/null")?)?;
        } else {
            dup2_stdout(stderr())?;
        }
        Ok(Self { saved })
    }
}

impl Drop for DivertedStdout {
    fn drop(&mut self) {
        // Progress that cannot be written is not needed, and both descriptors are open.
        let _ = stdout().flush();
        let _ = dup2_stdout(&self.saved);
    }
}
