//! `kontiki member recover`: creates a new cluster with one voter from a remaining replica after
//! the quorum was lost, or from a cluster's only replica after its log was damaged.
//!
//! The command builds a new store next to the old one, and swaps them atomically. The old store is
//! kept until the operator deletes it. The lost replicas may have had writes that this one lacks,
//! so the command first reports what its disk reveals about such writes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_client::api::ApiClient;
use kontiki_client::kubeconfig;
use kontiki_config::identity::{IDENTITY, Identity};
use kontiki_config::{KUBECONFIG, STORE, ServerConfig};
use kontiki_consensus::EncryptionConfig;
use kontiki_consensus::offline::{self, DiskSummary, OnDamage};
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use kontiki_replication::Member;
use kontiki_server::{encryption_config, next_cluster_id};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use tokio::time::timeout;

/// The directory in which the new store is built. It never holds a store that is in use, so the
/// next attempt may delete it.
const NEW_STORE: &str = "store.recovered";
/// Where the old store is kept.
const OLD_STORE: &str = "store.before-recovery";

/// The steps that swap in the finished store. The command may be killed after any step, so two
/// things always hold:
///
/// - The old store is at `STORE` or `OLD_STORE`, and no later attempt deletes either.
/// - `STORE` exists, because a replica that starts without a store would create an empty cluster.
const EXCHANGE: [fn(&Path) -> std::io::Result<()>; 2] = [
    |dir| std::fs::rename(dir.join(NEW_STORE), dir.join(OLD_STORE)),
    |dir| {
        let new = dir.join(OLD_STORE);
        let store = dir.join(STORE);
        let both = RenameFlags::RENAME_EXCHANGE;
        Ok(renameat2(AT_FDCWD, &new, AT_FDCWD, &store, both)?)
    },
];
/// How long a live replica may take to accept a connection, and to respond on it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
#[command(mut_group("FormatArgs", |group| group.requires("dry_run")))]
pub struct Args {
    /// Config file of the replica, which must be stopped
    #[arg(long, conflicts_with = "data_dir")]
    config: Option<PathBuf>,
    /// Data directory of the replica, if it has no config file
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Only report the replica's state. Use this to compare the surviving replicas, and then
    /// recover the most recent one
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    format: FormatArgs,
    /// If the log is damaged, use what can still be read and give up the writes after it
    #[arg(long)]
    salvage: bool,
}

pub async fn run(args: Args) -> Result<()> {
    let mut config: ServerConfig = kontiki_daemon::load_config(args.config.as_deref())?;
    config.data_dir = args.data_dir.unwrap_or(config.data_dir);
    let dir = &config.data_dir;
    let encryption = encryption_config(&config)?;
    // Read before the store is opened, which changes modification times.
    let last_write = last_write(&dir.join(STORE));
    let on_damage = if args.salvage { OnDamage::Salvage } else { OnDamage::Fail };
    let summary = offline::inspect_with(&dir.join(STORE), &encryption, on_damage)
        .map_err(|error| unreadable(dir, error, on_damage))?;
    if args.format.is_document() {
        args.format.print(&to_json(&summary))?;
    } else {
        print(&summary, last_write);
    }
    if args.dry_run {
        return Ok(());
    }
    ensure_others_are_down(dir, &summary).await?;
    let cluster_id = replace(dir, &encryption, &summary, on_damage)?;
    let id = summary.replica_id;
    println!("\nreplica {id} is now the only member of cluster {cluster_id}.");
    println!(
        "  Start it as before. For each lost replica, empty its data directory, remove \
         `initial-members` and\n  \
         `cluster-id` from its config, and join it again (`kontiki token create --role \
         server`).\n  \
         The old store is kept in {}. Delete it when you are sure that no data is missing.",
        dir.join(OLD_STORE).display()
    );
    println!(
        "  Backups in the cluster's settings are paused until you run\n  `{}`.",
        kontiki_replica_settings::resume_backups_command(&cluster_id)
    );
    Ok(())
}

fn unreadable(dir: &Path, error: offline::Error, on_damage: OnDamage) -> anyhow::Error {
    let is_damaged = dir.join(STORE).exists() && offline::is_damage(&error);
    let dir = dir.display();
    let advice = match on_damage {
        OnDamage::Fail if is_damaged => {
            format!("{dir} is damaged. If no other replica is left, add --salvage. Cause")
        }
        OnDamage::Salvage if is_damaged => format!(
            "{dir} cannot be salvaged. Restore a snapshot instead, as `kontiki help \
             operate/restore` describes. Cause"
        ),
        _ => format!(
            "failed to read {dir}. Check that it is a replica's data directory, and that the \
             replica has stopped. Cause"
        ),
    };
    anyhow::Error::new(error).context(advice)
}

fn replace(
    dir: &Path,
    encryption: &EncryptionConfig,
    summary: &DiskSummary,
    on_damage: OnDamage,
) -> Result<String> {
    if is_replaced(dir, &summary.cluster_id)? {
        // An interrupted attempt has done everything but write the identity.
        return write_identity(dir, &summary.cluster_id, summary.replica_id);
    }
    let old = dir.join(OLD_STORE);
    if old.exists() {
        bail!("{} is left over from an earlier recovery. Delete or move it first.", old.display());
    }
    remove_unfinished(dir)?;
    let cluster_id = next_cluster_id(&summary.cluster_id);
    let store = dir.join(STORE);
    let new = dir.join(NEW_STORE);
    offline::recover_with(&store, encryption, &new, &cluster_id, on_damage)
        .context("failed to create the new store")?;
    for step in EXCHANGE {
        step(dir)
            .with_context(|| format!("failed to replace {} with the new store", store.display()))?;
    }
    write_identity(dir, &cluster_id, summary.replica_id)
}

/// Whether an attempt was interrupted after the swap, so that the store and the identity file have
/// different cluster ids.
fn is_replaced(dir: &Path, cluster_id: &str) -> Result<bool> {
    if !dir.join(OLD_STORE).exists() {
        return Ok(false);
    }
    let identity: Identity = kontiki_config::load(&dir.join(IDENTITY))?;
    Ok(identity.cluster_id != cluster_id)
}

/// Deletes the new store of an interrupted attempt.
fn remove_unfinished(dir: &Path) -> Result<()> {
    let new = dir.join(NEW_STORE);
    if new.exists() {
        std::fs::remove_dir_all(&new)
            .with_context(|| format!("cannot remove {}", new.display()))?;
    }
    Ok(())
}

/// Writes the replica's identity in the new cluster.
fn write_identity(dir: &Path, cluster_id: &str, replica_id: u64) -> Result<String> {
    let identity = Identity { cluster_id: cluster_id.to_owned(), replica_id, joined: false };
    kontiki_config::save(&dir.join(IDENTITY), &identity)?;
    Ok(identity.cluster_id)
}

/// Prevents a split brain, in which two clusters run the same workloads.
async fn ensure_others_are_down(dir: &Path, summary: &DiskSummary) -> Result<()> {
    let others = summary.members.iter().filter(|member| member.id != summary.replica_id);
    for other in others {
        if is_alive(dir, other).await? {
            bail!(
                "replica {} answers at {}, so a recovery would create a second cluster. Stop that \
                 replica permanently first, or recover it instead of this one. To compare the \
                 replicas, run this command with --dry-run on each.",
                other.id,
                other.api_endpoint
            );
        }
    }
    Ok(())
}

/// Returns whether a member may still be running. That is so if a replica of this cluster responds
/// at its address. It is also so if something accepts the connection and stays silent, as a paused
/// replica does.
async fn is_alive(dir: &Path, member: &Member) -> Result<bool> {
    let connected =
        timeout(PROBE_TIMEOUT, kontiki_outbound::tcp::connect(&member.api_endpoint)).await;
    if !matches!(connected, Ok(Ok(_))) {
        return Ok(false);
    }
    let client_config = kubeconfig::read(&dir.join(KUBECONFIG))?;
    let client = ApiClient::new(&client_config.at(&member.api_endpoint))?;
    // A server with another cluster's certificate fails the handshake, and does not count.
    Ok(match timeout(PROBE_TIMEOUT, client.get("/livez")).await {
        Ok(response) => response.is_ok(),
        Err(_) => true,
    })
}

/// The latest modification time of the log's files.
fn last_write(store: &Path) -> Option<String> {
    let files = std::fs::read_dir(store.join("log")).ok()?;
    let times = files.flatten().filter_map(|file| file.metadata().ok()?.modified().ok());
    let newest: chrono::DateTime<chrono::Utc> = times.max()?.into();
    Some(newest.to_rfc3339_opts(chrono::SecondsFormat::Secs, true))
}

fn print(summary: &DiskSummary, last_write: Option<String>) {
    let DiskSummary { last, members, .. } = summary;
    let id = summary.replica_id;
    let index = last.index;
    let committed = summary.committed_index;
    let revision = summary.revision;
    let n_objects = summary.n_objects;
    let last_write = last_write.as_deref().unwrap_or("unknown");
    println!("replica {id} of cluster {}", summary.cluster_id);
    println!("  last write      {last_write}");
    println!("  log             entry {index} of term {}", last.term);
    println!("  committed       entry {committed} at least");
    println!("  vote            term {}", summary.term);
    println!("  state           revision {revision}, {n_objects} objects");
    let row = |member: &Member| {
        let role = if member.voter { "voter" } else { "learner" };
        let name = member.name.clone();
        let api = member.api_endpoint.clone();
        vec![member.id.to_string(), role.into(), name, api]
    };
    let rows: Vec<_> = members.iter().map(row).collect();
    println!("\nLast known members:");
    output::table(&["ID", "ROLE", "NAME", "API"], &rows);
    println!("\nWrites that may be lost, and unacknowledged writes that may be kept:");
    for line in caveats(summary) {
        println!("  - {line}");
    }
}

/// Describes how the recovered state may differ from what clients were told.
fn caveats(summary: &DiskSummary) -> Vec<String> {
    let DiskSummary { last, .. } = summary;
    let voters = summary.members.iter().filter(|member| member.voter).count();
    let salvaged = summary.log_damage.as_ref().map(|damage| {
        let index = last.index;
        format!("all writes after entry {index}, because the log is damaged: {damage}")
    });
    if voters <= 1 {
        let nothing = "none: this was the only voter, so it has every acknowledged write";
        return vec![salvaged.unwrap_or_else(|| nothing.into())];
    }
    let mut caveats = vec![format!(
        "writes after entry {} that the other voters acknowledged without this replica (only their \
         disks show how many)",
        last.index
    )];
    caveats.extend(salvaged);
    let n_uncommitted = last.index.saturating_sub(summary.committed_index);
    if n_uncommitted > 0 {
        caveats.push(format!(
            "the last {n_uncommitted} entries are kept, although they may never have been acknowledged"
        ));
    }
    if summary.term > last.term {
        caveats.push(format!(
            "this replica voted in term {}, after its last entry, so a later leader may have \
             written more than this replica has",
            summary.term
        ));
    }
    caveats.push("pod and node statuses are stale until the agents reconnect".into());
    caveats
}

fn to_json(summary: &DiskSummary) -> serde_json::Value {
    let voters = summary.members.iter().filter(|member| member.voter);
    serde_json::json!({
        "clusterId": summary.cluster_id,
        "replicaId": summary.replica_id,
        "voteTerm": summary.term,
        "lastTerm": summary.last.term,
        "lastIndex": summary.last.index,
        "committedIndex": summary.committed_index,
        "revision": summary.revision,
        "objects": summary.n_objects,
        "voters": voters.map(|member| member.id).collect::<Vec<_>>(),
        "doubts": caveats(summary),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_store_survives_a_crash_after_each_step() {
        for n_done in 0..=EXCHANGE.len() {
            let temp = tempfile::tempdir().unwrap();
            let dir = temp.path();
            for (folder, content) in [(STORE, "old"), (NEW_STORE, "new")] {
                std::fs::create_dir(dir.join(folder)).unwrap();
                std::fs::write(dir.join(folder).join(content), "").unwrap();
            }
            write_identity(dir, "a", 1).unwrap();
            EXCHANGE[..n_done].iter().for_each(|step| step(dir).unwrap());
            // The next attempt starts by removing the unfinished store.
            remove_unfinished(dir).unwrap();
            let is_done = n_done == EXCHANGE.len();
            let kept = dir.join(if is_done { OLD_STORE } else { STORE });
            assert!(kept.join("old").exists(), "after {n_done} steps");
            assert_eq!(dir.join(STORE).join("new").exists(), is_done);
            // The store's own identity is exchanged with it.
            let cluster_id = if is_done { "a+1" } else { "a" };
            assert_eq!(is_replaced(dir, cluster_id).unwrap(), is_done);
        }
    }
}
