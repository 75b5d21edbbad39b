//! `kontiki compose up`: builds images and applies the project, and then returns or stays in the
//! foreground.

mod foreground;
pub(crate) mod preview;
pub(crate) mod release;

use std::time::Duration;

use anyhow::Result;
use kontiki_actions::release::{Lock, MAX_OUTAGE, OnFailure};

use self::foreground::ForegroundArgs;
use crate::apply::{self, UpOptions};
use crate::cluster::Cluster;
use crate::command::{Files, ProjectArgs, print_notes};
use crate::load::Loaded;
use crate::project::Project;
use crate::releases::{self, Connection, LockArgs};
use crate::storage::{self, StorageArgs};
use crate::{Warnings, domains, images, pull, secrets};

/// The default limit for each wait for a service.
pub(crate) const WAIT_SECONDS: u64 = 300;

#[derive(Debug, clap::Args)]
pub(crate) struct UpArgs {
    /// Services to start, with those that they depend on [default: all]
    pub services: Vec<String>,
    #[command(flatten)]
    pub files: Files,
    /// Leave the services running in the background, which is the default
    #[arg(short, long, conflicts_with = "ForegroundArgs")]
    detach: bool,
    /// Wait until everything is ready
    #[arg(long, conflicts_with = "ForegroundArgs")]
    wait: bool,
    /// Wait until everything is healthy, and otherwise restore the previous images and
    /// configuration
    #[arg(long, conflicts_with = "ForegroundArgs")]
    rollback_on_failure: bool,
    #[command(flatten)]
    images: images::ImageArgs,
    /// Do not start the services that the named ones depend on
    #[arg(long)]
    no_deps: bool,
    /// Replace containers even if nothing has changed
    #[arg(long)]
    force_recreate: bool,
    /// Remove all services that are not in the file, also those that other files have started
    #[arg(long)]
    remove_orphans: bool,
    #[command(flatten)]
    storage: StorageArgs,
    /// Seconds to wait for each service
    #[arg(long, visible_alias = "wait-timeout", default_value_t = WAIT_SECONDS)]
    timeout: u64,
    #[command(flatten)]
    lock: LockArgs,
    #[command(flatten)]
    preview: preview::PreviewArgs,
    #[command(flatten)]
    pub scale: crate::scale::ScaleArgs,
    // Present if any of its flags is given.
    #[command(flatten)]
    foreground: Option<ForegroundArgs>,
}

/// Returns the exit code.
pub(crate) async fn run(target: &ProjectArgs, loaded: &Loaded, args: &UpArgs) -> Result<i32> {
    if let Some(flags) = &args.foreground {
        return foreground::run(target, loaded, args, flags).await;
    }
    start(target, loaded, args).await?;
    Ok(0)
}

async fn start(target: &ProjectArgs, loaded: &Loaded, args: &UpArgs) -> Result<()> {
    let cluster = target.open_loaded(loaded).await?;
    preview::name_cluster(&target.kubeconfig, &cluster).await?;
    if args.preview.dry_run {
        return deploy(target, loaded, args, None).await.map(drop);
    }
    if args.storage.renew_anon_volumes {
        crate::data_loss::confirm_renewal(target, &cluster, &args.services)?;
    }
    let on_failure = if args.rollback_on_failure {
        OnFailure::RollBack
    } else if secrets::is_on_servers(&cluster).await? {
        OnFailure::Keep
    } else {
        OnFailure::Leave
    };
    let patience = if on_failure == OnFailure::Leave { Duration::ZERO } else { MAX_OUTAGE };
    let project = cluster.release_project();
    let connection = Connection::open(&target.kubeconfig).await?;
    let lock = args.lock.lock(connection, project, "compose up", patience).await?;
    if on_failure != OnFailure::Leave {
        releases::note_if_unrecorded(&lock);
    }
    let deploying = Box::pin(deploy(target, loaded, args, Some((&lock, on_failure))));
    // In the foreground, `up` reacts to signals itself.
    let (cluster, project) = if args.foreground.is_some() {
        lock.hold(deploying).await?
    } else {
        releases::hold(&lock, deploying).await?
    };
    if args.foreground.is_none() {
        let namespace = &cluster.namespace;
        let label = &cluster.existing.label;
        println!("\nkubectl get pods -n {namespace} -l app.kubernetes.io/part-of={label}");
    }
    if !args.preview.no_url_check {
        domains::report(&cluster, &project, Duration::from_secs(args.timeout)).await?;
    }
    Ok(())
}

/// Builds and applies the project. This reads the project's objects again, because another command
/// may have changed them before the lock was taken. Without a lock, it only shows a dry run.
async fn deploy(
    target: &ProjectArgs,
    loaded: &Loaded,
    args: &UpArgs,
    lock: Option<(&Lock, OnFailure)>,
) -> Result<(Cluster, Project)> {
    let ignores_orphans = loaded
        .variables
        .get("COMPOSE_IGNORE_ORPHANS")
        .is_some_and(|it| it == "1" || it.eq_ignore_ascii_case("true"));
    let warnings = Warnings::default();
    let (mut cluster, mut project) = plan(target, loaded, &warnings).await?;
    // Fail before the notes are printed, because they would describe a refused bind mount as if it
    // worked.
    project.check_missing()?;
    print_notes(warnings);
    project.select(&args.services, !args.no_deps);
    if args.remove_orphans {
        project.storage.foreign.clear();
    }
    let api = target.api().await?;
    secrets::announce(&cluster, &api, &project).await?;
    let timeout = Duration::from_secs(args.timeout);
    domains::prepare(&cluster, &mut project).await?;
    if args.force_recreate || args.storage.renew_anon_volumes {
        project.recreate(&args.services);
    }
    let request =
        storage::Request { args: args.storage.clone(), services: &args.services, timeout };
    let options = UpOptions {
        wait: args.wait,
        keep_orphans: ignores_orphans && !args.remove_orphans,
        timeout,
    };
    let Some((lock, on_failure)) = lock else {
        let builds = images::preview(&mut project, &cluster, &api, args.images).await?;
        storage::preview(&cluster, &mut project, &request).await?;
        preview::show(&cluster, &mut project, &options, &builds).await?;
        return Ok((cluster, project));
    };
    // The preparations can take a while too, so they get the client that outlasts an outage.
    cluster.objects = lock.client().await?;
    images::provide(&mut project, &cluster, &api, args.images).await?;
    if on_failure != OnFailure::Leave {
        apply::wait_for_migrations(&cluster, timeout).await?;
    }
    storage::prepare(&cluster, &api, &mut project, &request).await?;
    let source = (&mut project, loaded.folder.as_path());
    release::up(target, (lock, on_failure), &mut cluster, source, options).await?;
    secrets::finish(&cluster, &project).await;
    Ok((cluster, project))
}

/// Reads the project's namespace, and converts the project for it.
pub(crate) async fn plan(
    target: &ProjectArgs,
    loaded: &Loaded,
    warnings: &Warnings,
) -> Result<(Cluster, Project)> {
    let mut cluster = target.open_loaded(loaded).await?;
    let mut project = secrets::convert_for(&mut cluster, loaded, warnings).await?;
    pull::annotate(&mut project, &cluster.existing);
    Ok((cluster, project))
}
