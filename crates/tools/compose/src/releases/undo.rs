//! `kontiki compose undo` and `kontiki undo --project`: bring a whole project back to an earlier
//! release.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_actions::release::records::{current, previous};
use kontiki_actions::release::{
    Lock, MAX_OUTAGE, OnFailure, Project, Release, TIMEOUT_SECONDS, WayBack,
};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::objects::ObjectClient;
use kontiki_io::output::{self, single_line};

use super::print::changes;
use super::{Connection, LockArgs, hold};
use crate::up::preview::print as print_change;

#[derive(Debug, clap::Args)]
pub struct UndoArgs {
    /// The release to go back to [default: the last one that succeeded before the current one]
    #[arg(long, value_name = "NUMBER")]
    pub to: Option<u64>,
    /// Show what would be changed, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Also restore objects that another user has recorded, and that need more rights than the role
    /// `edit` has
    #[arg(long)]
    pub force: bool,
    /// Seconds to wait for each service
    #[arg(long, default_value_t = TIMEOUT_SECONDS)]
    pub timeout: u64,
    #[command(flatten)]
    pub lock: LockArgs,
}

/// `command` is the name under which the new release is recorded.
pub async fn undo(
    kubeconfig: &KubeconfigArgs,
    project: Project,
    command: &str,
    args: &UndoArgs,
) -> Result<()> {
    let api = kubeconfig.api_client().await?;
    let objects = ObjectClient::discover(Box::new(api.clone()), project.namespace.clone()).await?;
    let releases = project.releases(&objects).await?;
    let name = &project.name;
    let seen = current(&releases).map(|it| it.number).with_context(|| {
        format!("project {name} has no recorded release in namespace {}", project.namespace)
    })?;
    let number = args.to.or_else(|| previous(&releases)).with_context(|| {
        format!("project {name} has no earlier release that succeeded. See `kontiki releases`.")
    })?;
    if args.dry_run {
        plan(&objects, &project, number).await?;
        println!("\nThis was a dry run, so nothing was changed.");
        return Ok(());
    }

    let lock =
        args.lock.lock(Connection::new(kubeconfig, api), project, command, MAX_OUTAGE).await?;
    if let Some(reason) = lock.unavailable() {
        bail!("failed to take the lock of the project: {reason}");
    }
    hold(&lock, Box::pin(go_back(kubeconfig, &lock, seen, number, args))).await
}

/// `seen` is the release that was current when the command chose `number`.
async fn go_back(
    kubeconfig: &KubeconfigArgs,
    lock: &Lock,
    seen: u64,
    number: u64,
    args: &UndoArgs,
) -> Result<()> {
    let objects = lock.client().await?;
    // Two people who see the same bad release may both undo it. The second must not go further.
    if args.to.is_none()
        && let Some(now) = current(&lock.project().releases(&objects).await?)
    {
        ensure!(
            now.number == seen,
            "{} has made release {} in the meantime, so nothing was undone. See `kontiki releases`.",
            single_line(&now.author),
            now.number
        );
    }
    let way = plan(&objects, lock.project(), number).await?;
    ensure!(
        way.privileged.is_empty() || args.force,
        "nothing was undone, because another user has recorded {}, which the role `edit` may not \
         write. Check the changes above, and pass --force to make them with your rights.",
        way.privileged.join(", ")
    );
    let timeout = Duration::from_secs(args.timeout);
    let release = Release::start(lock, OnFailure::RollBack, timeout, kubeconfig.to_args()).await?;
    if let Some(made) = release.go_back(way, &|line| eprintln!("{line}")).await? {
        println!("Release {made} has brought back release {number}.");
    }
    Ok(())
}

/// Plans the way back, and prints its changes.
async fn plan(objects: &ObjectClient, project: &Project, number: u64) -> Result<WayBack> {
    let way = WayBack::plan(objects, project, number).await?;
    println!("Changes that bring project {} back to release {number}:", project.name);
    changes(&way.entries).iter().for_each(print_change);
    for unknown in &way.unknown_releases {
        output::warn(&format!(
            "the cluster does not have the objects of release {unknown}, so some of that release's \
             changes may stay"
        ));
    }
    Ok(way)
}
