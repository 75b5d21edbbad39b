//! `kontiki snapshot`: saves the state of a running cluster together with the keys of its CAs,
//! shows what a snapshot contains, and creates a new cluster from a snapshot.

mod restore;
mod retention;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use futures::future::LocalBoxFuture;
use kontiki_backups::{LocalSnapshot, Source};
use kontiki_base::clock::SystemClock;
use kontiki_client::grpc;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_config::S3Config;
use kontiki_consensus::offline;
use kontiki_io::format::FormatArgs;
use kontiki_io::output::{self, Progress};
use kontiki_proto::cluster::SaveSnapshotRequest;
use serde_json::json;
use tempfile::NamedTempFile;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Save the state and the keys of a running cluster to a file, which gives full access to the
    /// cluster
    Save {
        /// File to write, or a directory in which to create a timestamped file
        file: PathBuf,
        /// Keep only this cluster's newest N snapshots in the directory
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        keep: Option<u16>,
    },
    /// List the scheduled backups in a directory or in S3
    List {
        /// A directory, or s3://BUCKET/PREFIX
        location: PathBuf,
        #[command(flatten)]
        s3: S3Config,
    },
    /// Verify a snapshot and show what it contains
    Status {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Create the data directory of a new cluster's first replica from a snapshot
    Restore(restore::Args),
}

pub async fn run(args: Args) -> Result<()> {
    match args.action {
        Action::Save { file, keep } => save(&args.kubeconfig, &file, keep).await,
        Action::List { location, s3 } => {
            for backup in kontiki_backups::list(&location, &s3).await? {
                println!("{}", output::single_line(&backup));
            }
            Ok(())
        }
        Action::Status { source, format } => {
            status(&source.fetch(&std::env::temp_dir()).await?, format)
        }
        Action::Restore(args) => restore::run(&args).await,
    }
}

/// The snapshot that `kontiki upgrade` saves first.
pub(super) fn save_before_upgrade<'a>(
    kubeconfig: &'a KubeconfigArgs,
    target: &'a Path,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(save(kubeconfig, target, None))
}

async fn save(kubeconfig: &KubeconfigArgs, target: &Path, keep: Option<u16>) -> Result<()> {
    let is_dir = target.is_dir();
    if target.starts_with("s3://") {
        bail!(
            "this command only saves to a file. To save to S3, schedule backups. See `kontiki help \
             operate/backups#schedule-backups`."
        );
    }
    if keep.is_some() && !is_dir {
        let target = target.display();
        bail!("--keep needs a directory, but {target} is not one");
    }
    let client_config = kubeconfig.load_with_failover().await?;
    let mut progress = Progress::default();
    progress.begin("saving");
    let cluster = grpc::cluster(&client_config).await?;
    let unwritable = || format!("cannot write {}", target.display());
    // The file is renamed only when it is complete and synced, so a failed save leaves neither a
    // bad snapshot nor keys behind.
    let dir = if is_dir { Some(target) } else { target.parent() };
    let mut partial = tempfile::Builder::new()
        .prefix("kontiki-")
        .suffix(".partial")
        .tempfile_in(dir.unwrap_or(target))
        .with_context(unwritable)?;
    let size_bytes = receive(cluster, &mut partial).await?;
    let file = if is_dir {
        retention::persist(partial, target, SystemClock::shared().unix_ms())?
    } else {
        partial.persist(target).map_err(|failed| failed.error).with_context(unwritable)?;
        target.to_owned()
    };
    let size = output::size(size_bytes as u64);
    progress.end(&format!("{size} in {}", file.display()));
    output::warn(
        "the snapshot is not encrypted, and contains the cluster's private keys and all Secrets. \
         Encrypt it before it leaves this machine, for example with `age -r KEY`.",
    );
    keep.map_or(Ok(()), |n_kept| retention::keep(target, &file, n_kept.into()))
}

/// Downloads a snapshot into a file, and verifies it.
async fn receive(mut cluster: grpc::Cluster, file: &mut NamedTempFile) -> Result<usize> {
    let mut stream = grpc::call(cluster.save_snapshot(SaveSnapshotRequest {})).await?;
    let mut size_bytes = 0;
    while let Some(chunk) = stream.message().await.map_err(grpc::status_error)? {
        size_bytes += chunk.data.len();
        file.write_all(&chunk.data)?;
    }
    file.as_file().sync_all()?;
    offline::status(file.path())
        .context("the downloaded snapshot is damaged. Run the command again. Cause")?;
    Ok(size_bytes)
}

fn status(snapshot: &LocalSnapshot, format: FormatArgs) -> Result<()> {
    let location = &snapshot.location;
    let summary = snapshot
        .read(|file| Ok(offline::status(file)?))
        .with_context(|| format!("{location} is not a valid snapshot"))?;
    if format.is_document() {
        return format.print(&json!({
            "location": location,
            "clusterId": summary.cluster_id,
            "createdUnixMs": summary.created_unix_ms,
            "revision": summary.revision,
            "sizeBytes": summary.size_bytes,
            "keys": summary.keys,
        }));
    }
    let created = kontiki_apimachinery::time::rfc3339(summary.created_unix_ms / 1000 * 1000);
    println!("{location} is intact");
    println!("cluster {}, revision {}, saved {created}", summary.cluster_id, summary.revision);
    if summary.keys.is_empty() {
        println!(
            "The snapshot contains no keys, so a restored cluster needs new credentials for all \
             nodes and users."
        )
    } else {
        println!("The snapshot contains the cluster's private keys, so keep it secret.")
    }
    Ok(())
}
