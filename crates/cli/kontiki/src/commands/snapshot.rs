//! `kontiki snapshot`: saves the state of a running cluster together with the keys of its authorities, shows what a snapshot
//! contains, and creates a new cluster from one.

mod kept;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use kontiki_base::clock::SystemClock;
use kontiki_consensus::KEYRING;
use kontiki_consensus::offline::{self, Keys};
use kontiki_proto::cluster::SaveSnapshotRequest;
use kontiki_replication::Member;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::backup::{self, LocalSnapshot, S3Config, Source};
use crate::config::ServerConfig;
use crate::kubeconfig::Which;
use crate::output::Steps;
use crate::server::{IDENTITY, Identity, PKI, STORE, next_cluster_id};
use crate::{client, files, join, output};

/// Save, restore and inspect snapshots.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    which: Which,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Save the state and the keys of a running cluster to a file, which gives full access to the cluster
    Save {
        /// File to write, or a directory, in which it is named by the time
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
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Create the data directory of a new cluster's first replica from a snapshot
    Restore {
        #[command(flatten)]
        source: Source,
        /// Data directory to make; must not exist or be empty
        #[arg(long)]
        to: PathBuf,
        /// host:port under which peers will reach the replica [default: as `kontiki server`]
        #[arg(long)]
        advertise_peer: Option<String>,
        /// host:port under which clients will reach the replica [default: as `kontiki server`]
        #[arg(long)]
        advertise: Option<String>,
    },
}

/// Runs the chosen action.
pub async fn run(args: Args) -> Result<()> {
    match args.action {
        Action::Save { file, keep } => save(&args.which, &file, keep).await,
        Action::List { location, s3 } => {
            for backup in backup::list(&location, &s3).await? {
                println!("{}", output::single_line(&backup));
            }
            Ok(())
        }
        Action::Status { source, json } => {
            status(&source.fetch(&std::env::temp_dir()).await?, json)
        }
        Action::Restore {
            source,
            to,
            advertise_peer,
            advertise,
        } => restore(&source, &to, advertise_peer, advertise).await,
    }
}

async fn save(which: &Which, target: &Path, keep: Option<u16>) -> Result<()> {
    let is_dir = target.is_dir();
    if target.starts_with("s3://") {
        bail!("this command saves to a file; for S3, add a [backup] table to the replicas' config");
    }
    if keep.is_some() && !is_dir {
        bail!("--keep needs a directory, and {} is none", target.display());
    }
    let access = which.serving_access().await?;
    let mut steps = Steps::default();
    steps.begin("saving");
    let cluster = client::cluster(&access).await?;
    let unwritable = || format!("cannot write {}", target.display());
    // The file gets its name only when it is whole and synced, so a failed save leaves nothing that looks good, and no keys.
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
        kept::persist(partial, target, SystemClock::shared().unix_ms())?
    } else {
        let persisted = partial.persist(target).map_err(|failed| failed.error);
        persisted.with_context(unwritable)?;
        target.to_owned()
    };
    steps.end(&format!("{size_bytes} bytes in {}", file.display()));
    keep.map_or(Ok(()), |n_kept| kept::keep(target, &file, n_kept.into()))
}

/// Downloads a snapshot into a file, and verifies it.
async fn receive(mut cluster: client::Cluster, file: &mut NamedTempFile) -> Result<usize> {
    let response = cluster.save_snapshot(SaveSnapshotRequest {}).await;
    let mut stream = response.map_err(client::refused)?.into_inner();
    let mut size_bytes = 0;
    while let Some(piece) = stream.message().await.map_err(client::refused)? {
        size_bytes += piece.data.len();
        file.write_all(&piece.data)?;
    }
    file.as_file().sync_all()?;
    offline::status(file.path()).context("the snapshot arrived damaged; save it again")?;
    Ok(size_bytes)
}

fn status(snapshot: &LocalSnapshot, as_json: bool) -> Result<()> {
    let location = &snapshot.location;
    let summary = snapshot
        .read(|file| Ok(offline::status(file)?))
        .with_context(|| format!("{location} is not usable"))?;
    if as_json {
        output::json(&json!({
            "location": location,
            "clusterId": summary.cluster_id,
            "createdUnixMs": summary.created_unix_ms,
            "revision": summary.revision,
            "sizeBytes": summary.size_bytes,
            "keys": summary.keys,
        }));
        return Ok(());
    }
    let created = chrono::DateTime::from_timestamp_millis(summary.created_unix_ms as i64)
        .map(|time| time.to_rfc3339_opts(chrono::SecondsFormat::Secs, true))
        .unwrap_or_default();
    println!("{location} is whole");
    println!(
        "cluster {}, revision {}, saved {created}",
        summary.cluster_id, summary.revision
    );
    if summary.keys.is_empty() {
        println!("it holds no keys: nodes and users of a cluster made of it start anew")
    } else {
        println!("it holds the cluster's keys: keep it as secret as them")
    }
    Ok(())
}

async fn restore(
    source: &Source,
    to: &Path,
    advertise_peer: Option<String>,
    advertise: Option<String>,
) -> Result<()> {
    let mut steps = Steps::default();
    steps.begin("restoring");
    let is_new = check_empty(to)?;
    // A download goes to the file system that must have room for the data anyway.
    let scratch_dir = to.ancestors().find(|dir| dir.is_dir());
    let snapshot = source.fetch(scratch_dir.unwrap_or(Path::new("."))).await?;
    let unusable = || format!("{} cannot be restored", snapshot.location);
    // All of it, before anything is made.
    let saved = snapshot
        .read(|file| Ok(offline::status(file)?))
        .with_context(unusable)?;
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
    crate::config::checks::server(&config).refuse()?;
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
    let restored = snapshot.read(|file| make(file, to, &cluster_id, &member));
    let (summary, has_keys) = restored.with_context(unusable).inspect_err(|_| {
        // Half a replica would only be in the way of the next attempt.
        for part in [STORE, PKI] {
            let _ = std::fs::remove_dir_all(to.join(part));
        }
        if is_new {
            let _ = std::fs::remove_dir(to);
        }
    })?;
    steps.end(&format!(
        "revision {}, goes on at {}",
        summary.revision,
        summary.revision + offline::REVISION_STEP
    ));
    if Path::new(&snapshot.location) != source.location {
        println!("  from            {}", snapshot.location);
    }
    println!(
        "\nStart it with `kontiki server --data-dir {}{}`; further replicas join it.\n\
         With the old replica's --config, if it had one: without replica-id, cluster-id and initial-members.",
        to.display(),
        flags.concat()
    );
    if !has_keys {
        println!(
            "The snapshot holds no keys: copy the old replica's pki folder there to keep them."
        );
    }
    Ok(())
}

/// Refuses a directory that holds anything; whether it is still to be made.
fn check_empty(dir: &Path) -> Result<bool> {
    match std::fs::read_dir(dir) {
        Ok(mut entries) => match entries.next() {
            None => Ok(false),
            Some(_) => bail!(
                "{} is not empty; a restore needs a directory of its own, name another one",
                dir.display()
            ),
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", dir.display())),
    }
}

/// State, then keys, then identity: a directory without identity is no replica's.
fn make(
    file: &Path,
    to: &Path,
    cluster_id: &str,
    member: &Member,
) -> Result<(offline::Summary, bool)> {
    let (summary, keys) = offline::restore(file, &to.join(STORE), cluster_id, member)?;
    save_keys(&to.join(PKI), &keys)?;
    crate::config::save(
        &to.join(IDENTITY),
        &Identity {
            cluster_id: cluster_id.to_owned(),
            replica_id: member.id,
            joined: false,
        },
    )?;
    Ok((summary, !keys.is_empty()))
}

fn save_keys(dir: &Path, keys: &Keys) -> Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    files::create_private_dir(dir)?;
    for (name, content) in keys {
        // A name is a path: a forged snapshot writes nowhere else.
        if name != KEYRING && !join::SERVER_FILES.contains(&name.as_str()) {
            bail!("it holds a key {name:?} that no replica has");
        }
        files::write_private(&dir.join(name), content.as_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_restore_needs_an_empty_directory_and_leaves_nothing_when_it_fails() {
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("file.snapshot");
        std::fs::write(&file, "no snapshot").unwrap();
        let to = temp.path().join("to");
        let source = Source::file(&file);
        let attempt = || restore(&source, &to, None, Some("127.0.0.1:2".into()));
        let error = format!("{:#}", attempt().await.unwrap_err());
        assert!(error.contains("cannot be restored"), "{error}");
        assert!(!to.exists());
        std::fs::create_dir(&to).unwrap();
        std::fs::write(to.join("anything"), "").unwrap();
        let error = attempt().await.unwrap_err().to_string();
        assert!(error.contains("is not empty"), "{error}");
        assert_eq!(std::fs::read_dir(&to).unwrap().count(), 1);
    }

    #[test]
    fn keys_go_to_their_folder_and_nowhere_else() {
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
