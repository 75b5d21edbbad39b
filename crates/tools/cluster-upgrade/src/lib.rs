//! `kontiki upgrade`: takes all replicas, gateways and nodes to a new binary, one at a time.
//!
//! The command keeps no state: each process knows what it runs, so a second run continues where the
//! first one ended.

// Replaces the printing macros of `std`.
#[macro_use]
extern crate kontiki_io;

mod checks;
mod cluster;
mod lock;
mod preparations;
mod rollout;
mod stored_settings;
mod survey;
mod transfer;
mod used_features;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::StreamExt as _;
use futures::future::LocalBoxFuture;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_io::output::{self, Progress};
use kontiki_proto::cluster::FinishUpgrade;
use kontiki_proto::cluster::process_request::Action;

use self::checks::{Permissions, Verdict};
use self::cluster::{CONCURRENT_CALLS, Cluster, RETRY_TIMEOUT, Target, retry};
use self::lock::Lock;
use self::rollout::{Rollout, Step};
use self::survey::Found;
use self::transfer::Source;

/// How long the cluster is waited for at the start. A killed upgrade may have left its only replica
/// restarting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a process is waited for at the end, when only cleaning up is left.
const FINISH_TIMEOUT: Duration = Duration::from_secs(15);

/// Saves a snapshot as `kontiki snapshot save` does. The caller provides it, because verifying a
/// snapshot needs the storage engine.
pub type SaveSnapshot = for<'a> fn(&'a KubeconfigArgs, &'a Path) -> LocalBoxFuture<'a, Result<()>>;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The new binary, or the .tar.gz archive of a release. Give one file for each architecture in
    /// the cluster
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Only check, and show what would be done
    #[arg(long)]
    dry_run: bool,
    /// Only upgrade these processes: `replica`, `gateway`, `node`, or one such as `node/worker-1`;
    /// repeatable
    #[arg(long, value_name = "ROLE[/NAME]", value_delimiter = ',')]
    only: Vec<String>,
    /// Skip the processes that are down, that are too old for this command, or whose config has
    /// `remote-upgrade = false`
    #[arg(long)]
    partial: bool,
    /// Allow a version that is older than the running one
    #[arg(long)]
    allow_downgrade: bool,
    /// Allow a version with a new data format. Once the upgrade has succeeded, you can only go back
    /// by restoring the snapshot
    #[arg(long, conflicts_with = "no_snapshot")]
    allow_format_change: bool,
    /// File or directory for the snapshot that is saved first
    #[arg(long, value_name = "PATH", default_value = ".")]
    snapshot: PathBuf,
    /// Save no snapshot
    #[arg(long, conflicts_with = "snapshot")]
    no_snapshot: bool,
    /// Seconds that the new binary has to become ready [default: 120 for replicas, 30 for others]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=3600))]
    timeout: Option<u32>,
    /// Seconds that the new binary must then stay ready
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = clap::value_parser!(u32).range(0..=1800))]
    settle: u32,
    /// If a process fails, roll back only that process, and not those that were upgraded before it
    #[arg(long)]
    no_rollback: bool,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

pub fn run(args: Args, save: SaveSnapshot) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(connect_and_upgrade(args, save))
}

async fn connect_and_upgrade(args: Args, save: SaveSnapshot) -> Result<()> {
    let sources = Source::open_all(&args.files)?;
    let cluster = Cluster::new(args.kubeconfig.clone());
    // The first call tells whether this user may upgrade this cluster at all.
    retry(CONNECT_TIMEOUT, async || cluster.list("").await).await?;
    if args.dry_run {
        return upgrade(&args, save, &sources, &cluster, None).await;
    }
    let lock = Lock::acquire(&cluster).await?;
    let result = tokio::select! {
        result = upgrade(&args, save, &sources, &cluster, Some(&lock)) => result,
        lost = lock.keep() => Err(lost.into()),
    };
    lock.release().await;
    result
}

/// Checks and upgrades the processes. Without `lock`, this is a dry run.
async fn upgrade(
    args: &Args,
    save: SaveSnapshot,
    sources: &[Source],
    cluster: &Cluster,
    lock: Option<&Lock<'_>>,
) -> Result<()> {
    let mut progress = Progress::default();
    for Source { name, binary, .. } in sources {
        let version = &binary.build.version;
        let architecture = &binary.architecture;
        println!(
            "{}: Kontiki {version} for {architecture}, SHA-256 {}",
            name.display(),
            binary.digest
        );
    }
    let found = survey::find(cluster, &args.only).await?;
    let permissions = Permissions {
        only: &args.only,
        partial: args.partial,
        downgrade: args.allow_downgrade,
        format_change: args.allow_format_change,
    };
    let binaries: Vec<_> = sources.iter().map(|source| &source.binary).collect();
    let verdicts = checks::judge(&found, &binaries, &permissions)?;
    print_plan(&found, &verdicts);
    let health = cluster.health().await?;
    if let Some(problem) = checks::health_problem(&health) {
        bail!("{problem}. Nothing was changed.");
    }
    let n_blocked = verdicts.iter().filter(|it| matches!(it, Verdict::Blocked(_))).count();
    if n_blocked > 0 {
        bail!(
            "{} cannot be upgraded, for the reasons above. Nothing was changed.",
            processes(n_blocked)
        );
    }
    let steps: Vec<Step> = (found.iter().zip(&verdicts))
        .filter_map(|(found, verdict)| match (verdict, &found.status) {
            (Verdict::Upgrade(idx), Ok(before)) => {
                Some(Step { target: &found.target, before, source: &sources[*idx] })
            }
            _ => None,
        })
        .collect();
    used_features::check(cluster, &steps).await?;
    stored_settings::check(cluster, &steps).await?;
    let n_preparations = preparations::print(cluster, &steps).await;
    let n_voters = health.members.iter().filter(|member| member.voter).count();
    if n_voters < 3 && steps.iter().any(|step| step.target.is_replica()) {
        println!(
            "With fewer than three replicas, the API pauses while one restarts. Pods keep running."
        );
    }
    let Some(lock) = lock else {
        let outcome = match n_preparations {
            0 => "All checks have passed.",
            _ => "Nothing blocks the upgrade, but see the steps above.",
        };
        println!("{outcome} {} would be upgraded.", processes(steps.len()));
        return Ok(());
    };
    // After a failure the processes keep the binary, so that the next attempt need not send it
    // again.
    roll_out(args, save, cluster, lock, &steps, &mut progress).await?;
    // Only replace installed binaries if no process was left out, because such a process may be
    // started from the same file.
    let is_complete =
        verdicts.iter().all(|it| matches!(it, Verdict::Upgrade(_) | Verdict::Current));
    retry(RETRY_TIMEOUT, async || lock.renew().await).await?;
    finish(cluster, &found, &verdicts, is_complete).await;
    let version = &sources[0].binary.build.version;
    let n_left = verdicts.iter().filter(|it| matches!(it, Verdict::LeftOut(_))).count();
    match (steps.len(), n_left) {
        (0, 0) => println!("The cluster runs Kontiki {version} already."),
        (_, 0) => println!("The cluster runs Kontiki {version} after {}.", progress.total()),
        (n, _) => {
            println!("Upgraded {} to Kontiki {version}, and left out {n_left}.", processes(n))
        }
    }
    Ok(())
}

async fn roll_out(
    args: &Args,
    save: SaveSnapshot,
    cluster: &Cluster,
    lock: &Lock<'_>,
    steps: &[Step<'_>],
    progress: &mut Progress,
) -> Result<()> {
    if steps.is_empty() {
        return Ok(());
    }
    println!("Copying and checking the binary");
    transfer::copy_to_all(cluster, steps).await?;
    if !args.no_snapshot {
        println!("Saving a snapshot, which holds the cluster's keys");
        let target = snapshot_target(&args.snapshot);
        if target != args.snapshot.as_path() {
            let file = args.snapshot.display();
            println!("{file} exists and is kept. The new snapshot is saved beside it.");
        }
        save(&args.kubeconfig, target).await.context(
            "failed to save a snapshot, so nothing was restarted. Choose another place with \
             --snapshot, or skip it with --no-snapshot. Cause",
        )?;
    }
    let rollout = Rollout {
        cluster,
        lock,
        timeout_s: args.timeout,
        settle_s: args.settle,
        rolls_back: !args.no_rollback,
    };
    rollout.run(steps, progress).await
}

/// Returns where to save the snapshot. If `path` is a file with content, the result is its
/// directory. That file may be the only snapshot from before an interrupted upgrade, so it must not
/// be overwritten.
fn snapshot_target(path: &Path) -> &Path {
    if !path.metadata().is_ok_and(|it| it.is_file() && it.len() > 0) {
        return path;
    }
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    dir.unwrap_or(Path::new("."))
}

fn print_plan(found: &[Found], verdicts: &[Verdict]) {
    let row = |(found, verdict): (&Found, &Verdict)| {
        let version = found.status.as_ref().map_or("-", |status| &status.version);
        let action = match verdict {
            Verdict::Upgrade(_) => "upgrade".to_owned(),
            Verdict::Current => "up to date".to_owned(),
            Verdict::LeftOut(reason) => format!("leave out: {reason}"),
            Verdict::Blocked(reason) => format!("blocked: {reason}"),
        };
        vec![found.target.to_string(), version.to_owned(), action]
    };
    println!();
    output::table(
        &["PROCESS", "VERSION", "ACTION"],
        &found.iter().zip(verdicts).map(row).collect::<Vec<_>>(),
    );
    println!();
}

/// Tells each process that the upgrade has finished. The process then removes the binaries that it
/// no longer needs, and replaces its installed binary if `install` is set. A replica also takes
/// this as permission to adopt a new data format. Processes that were left out are not told,
/// because their own upgrade may have failed.
async fn finish(cluster: &Cluster, found: &[Found], verdicts: &[Verdict], install: bool) {
    let reachable: Vec<&Found> = (found.iter().zip(verdicts))
        .filter(|(_, verdict)| !matches!(verdict, Verdict::LeftOut(_)))
        .map(|(found, _)| found)
        .filter(|it| it.status.as_ref().is_ok_and(|status| !status.disabled))
        .collect();
    let finish = async |target: &Target| {
        let action = Action::Finish(FinishUpgrade { install });
        match cluster.call_with_retry(target, action, FINISH_TIMEOUT).await {
            Ok(response) => response.note,
            Err(error) if install => {
                format!(
                    "{target} did not replace its installed binary, so the new binary runs from \
                     its data directory: {error}"
                )
            }
            Err(_) => String::new(),
        }
    };
    let notes = futures::stream::iter(reachable).map(|found| finish(&found.target));
    let notes: Vec<String> = notes.buffer_unordered(CONCURRENT_CALLS).collect().await;
    let mut counts = BTreeMap::<String, usize>::new();
    for note in notes.into_iter().filter(|note| !note.is_empty()) {
        *counts.entry(note).or_default() += 1;
    }
    for (note, n) in counts {
        println!("{} ({})", output::single_line(&note), processes(n));
    }
}

fn processes(n: usize) -> String {
    format!("{n} process{}", if n == 1 { "" } else { "es" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_snapshot_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("before");
        assert_eq!(snapshot_target(&file), file.as_path());
        std::fs::write(&file, "snapshot").unwrap();
        assert_eq!(snapshot_target(&file), dir.path());
        assert_eq!(snapshot_target(dir.path()), dir.path());
    }
}
