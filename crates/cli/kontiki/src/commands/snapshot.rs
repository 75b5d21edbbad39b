//! `kontiki snapshot`: saves the state of a running cluster together with the keys of its authorities, shows what a snapshot
//! contains, and creates a new cluster from one.

mod retention;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use kontiki_base::clock::SystemClock;
use kontiki_client::grpc;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_config::{PKI, S3Config, STORE, ServerConfig};
use kontiki_consensus::KEYRING_FILE;
use kontiki_consensus::offline::{self, Keys};
use kontiki_io::output::Progress;
use kontiki_io::{files, output};
use kontiki_proto::cluster::SaveSnapshotRequest;
use kontiki_replication::Member;
use kontiki_server::backup::{LocalSnapshot, Source};
use kontiki_server::{IDENTITY, Identity, backup, next_cluster_id};
use serde_json::json;
use tempfile::NamedTempFile;

use crate::format::FormatArgs;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Save the state and the keys of a running cluster to a file, which gives full access to the cluster
    Save {
        /// File to write, or a directory in which to create a timestamped file
        file: PathBuf,
        /// Keep only this cluster's newest N snapshots in the directory
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        keep: Option<u16>,
    },
    /// List the scheduled backups in a folder or in S3
    List {
        /// A folder, or s3://BUCKET/PREFIX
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
    Restore {
        #[command(flatten)]
        source: Source,
        /// Data directory to create; must be empty if it exists
        #[arg(long)]
        to: PathBuf,
        /// host:port at which other replicas will reach this one [default: as for `kontiki server`]
        #[arg(long)]
        advertise_peer: Option<String>,
        /// host:port at which clients will reach this replica [default: as for `kontiki server`]
        #[arg(long)]
        advertise: Option<String>,
    },
}

pub async fn run(args: Args) -> Result<()> {
    match args.action {
        Action::Save { file, keep } => save(&args.kubeconfig, &file, keep).await,
        Action::List { location, s3 } => {
            for backup in backup::list(&location, &s3).await? {
                println!("{}", output::single_line(&backup));
            }
            Ok(())
        }
        Action::Status { source, format } => {
            status(&source.fetch(&std::env::temp_dir()).await?, format)
        }
        Action::Restore {
            source,
            to,
            advertise_peer,
            advertise,
        } => restore(&source, &to, advertise_peer, advertise).await,
    }
}

pub(super) async fn save(
    kubeconfig: &KubeconfigArgs,
    target: &Path,
    keep: Option<u16>,
) -> Result<()> {
    let is_dir = target.is_dir();
    if target.starts_with("s3://") {
        bail!("this command saves to a file; for S3, add a [backup] table to the replicas' config");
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
    // The file is renamed only when it is complete and synced, so a failed save leaves neither a bad snapshot nor keys behind.
    let dir = if is_dir {
        Some(target)
    } else {
        target.parent()
    };
    let mut partial = tempfile::Builder::new()
        .prefix("kontiki-")
        .suffix(".partial")
        .tempfile_in(dir.unwrap_or(target))
        .with_context(unwritable)?;
    let size_bytes = receive(cluster, &mut partial).await?;
    let file = if is_dir {
        retention::persist(partial, target, SystemClock::shared().unix_ms())?
    } else {
        let persisted = partial.persist(target).map_err(|failed| failed.error);
        persisted.with_context(unwritable)?;
        target.to_owned()
    };
    let size = output::size(size_bytes as u64);
    progress.end(&format!("{size} in {}", file.display()));
    output::warn(
        "the snapshot is not encrypted, and contains the cluster's private keys and all Secrets; \
         encrypt it, for example with `age -r KEY`, before it leaves this machine",
    );
    keep.map_or(Ok(()), |n_kept| {
        retention::keep(target, &file, n_kept.into())
    })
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
    offline::status(file.path()).context("the downloaded snapshot is damaged; try again")?;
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
    println!(
        "cluster {}, revision {}, saved {created}",
        summary.cluster_id, summary.revision
    );
    if summary.keys.is_empty() {
        println!(
            "it contains no keys: a restored cluster needs new credentials for all nodes and users"
        )
    } else {
        println!("it contains the cluster's private keys: keep it secret")
    }
    Ok(())
}

async fn restore(
    source: &Source,
    to: &Path,
    advertise_peer: Option<String>,
    advertise: Option<String>,
) -> Result<()> {
    let mut progress = Progress::default();
    progress.begin("restoring");
    let is_new = check_empty(to)?;
    // A download goes to the file system that must have room for the data anyway.
    let scratch_dir = to.ancestors().find(|dir| dir.is_dir());
    let snapshot = source.fetch(scratch_dir.unwrap_or(Path::new("."))).await?;
    let failed = || format!("failed to restore {}", snapshot.location);
    // Verify the whole snapshot before creating anything.
    let saved = snapshot
        .read(|file| Ok(offline::status(file)?))
        .with_context(failed)?;
    let cluster_id = next_cluster_id(&saved.cluster_id);
    let flags = [
        ("advertise", &advertise),
        ("advertise-peer", &advertise_peer),
    ];
    let flags = flags.map(|(name, value)| match value {
        Some(value) => format!(" --{name} {value}"),
        None => String::new(),
    });
    let config = ServerConfig {
        advertise: advertise.clone().unwrap_or_default(),
        advertise_peer: advertise_peer.clone().unwrap_or_default(),
        ..ServerConfig::default()
    };
    crate::preflight::server(&config).ensure_valid()?;
    let config = config.complete()?;
    let member = Member {
        id: 1,
        name: config.name,
        peer_endpoint: config.advertise_peer,
        api_endpoint: config.advertise,
        voter: true,
        leader: false,
        matched_index: None,
    };
    files::create_private_dir(to)?;
    let restored = snapshot.read(|file| create_data_dir(file, to, &cluster_id, &member));
    let (summary, has_keys) = restored.with_context(failed).inspect_err(|_| {
        // A partial restore would block the next attempt.
        for part in [STORE, PKI] {
            let _ = std::fs::remove_dir_all(to.join(part));
        }
        if is_new {
            let _ = std::fs::remove_dir(to);
        }
    })?;
    progress.end(&format!(
        "revision {}, continuing at {}",
        summary.revision,
        summary.revision + offline::REVISION_STEP
    ));
    if Path::new(&snapshot.location) != source.location {
        println!("  from            {}", snapshot.location);
    }
    println!(
        "\nStart it with `kontiki server --data-dir {}{}`, then join further replicas.\n\
         If you reuse the old replica's --config, remove replica-id, cluster-id and initial-members from it.",
        to.display(),
        flags.concat()
    );
    if !has_keys {
        println!(
            "The snapshot contains no keys. To keep the old ones, copy the old replica's pki directory there."
        );
    }
    Ok(())
}

/// Fails unless the directory is empty or missing. Returns whether it is missing.
fn check_empty(dir: &Path) -> Result<bool> {
    match std::fs::read_dir(dir) {
        Ok(mut entries) => match entries.next() {
            None => Ok(false),
            Some(_) => bail!(
                "{} is not empty; choose an empty or new directory",
                dir.display()
            ),
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", dir.display())),
    }
}

/// Writes the state, the keys, and last the identity, without which the directory does not count as a replica's.
fn create_data_dir(
    file: &Path,
    to: &Path,
    cluster_id: &str,
    member: &Member,
) -> Result<(offline::Summary, bool)> {
    let (summary, keys) = offline::restore(file, &to.join(STORE), cluster_id, member)?;
    save_keys(&to.join(PKI), &keys)?;
    let identity = Identity {
        cluster_id: cluster_id.to_owned(),
        replica_id: member.id,
        joined: false,
    };
    kontiki_config::save(&to.join(IDENTITY), &identity)?;
    Ok((summary, !keys.is_empty()))
}

fn save_keys(dir: &Path, keys: &Keys) -> Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    files::create_private_dir(dir)?;
    for (name, content) in keys {
        // Names are used as paths, so a forged snapshot could otherwise write anywhere.
        if name != KEYRING_FILE && !kontiki_pki::SERVER_FILES.contains(&name.as_str()) {
            bail!("the snapshot contains an unknown key file {name:?}");
        }
        files::write_private(&dir.join(name), content.as_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn restore_needs_an_empty_directory_and_cleans_up_on_failure() {
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("file.snapshot");
        std::fs::write(&file, "no snapshot").unwrap();
        let to = temp.path().join("to");
        let source = Source::from_file(&file);
        let attempt = || restore(&source, &to, None, Some("127.0.0.1:2".into()));
        let error = format!("{:#}", attempt().await.unwrap_err());
        assert!(error.contains("failed to restore"), "{error}");
        assert!(!to.exists());
        std::fs::create_dir(&to).unwrap();
        std::fs::write(to.join("anything"), "").unwrap();
        let error = attempt().await.unwrap_err().to_string();
        assert!(error.contains("is not empty"), "{error}");
        assert_eq!(std::fs::read_dir(&to).unwrap().count(), 1);
    }

    #[test]
    fn unknown_key_names_are_rejected() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join(PKI);
        let keys = |name: &str| Keys::from([(name.to_owned(), "key".to_owned())]);
        save_keys(&dir, &keys("api-ca.key")).unwrap();
        assert_eq!(files::read(&dir.join("api-ca.key")).unwrap(), "key");
        for name in ["../escaped", "/tmp/escaped", "admin.key"] {
            assert!(save_keys(&dir, &keys(name)).is_err(), "{name}");
        }
    }
}
