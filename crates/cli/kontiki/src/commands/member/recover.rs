//! `kontiki member recover`: creates a new cluster with one voter from a remaining replica after the quorum was lost, or from
//! a cluster's only replica after its log was damaged.
//!
//! Reads the replica's directory, creates a new store beside the old one, and replaces that in one step. The old one is kept
//! until somebody deletes it. There is no cluster that could be asked, so the command first reports everything that is known
//! about data that only the lost replicas may have had.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_consensus::Sealing;
use kontiki_consensus::offline::{self, Account, OnDamage};
use kontiki_replication::Member;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::config::{self, ServerConfig};
use crate::https::Client;
use crate::server::{IDENTITY, Identity, STORE, next_cluster_id, sealing};
use crate::{kubeconfig, output};

/// Where the new store is made. Only unfinished ones ever lie here, so that the next attempt may remove what it finds.
const NEW: &str = "store.recovered";
/// Where the old store is kept.
const OLD: &str = "store.before-recovery";

/// Puts the finished new store in the place of the old one. The command may be killed after each step: the old store always
/// has its first name or its last one, which no later attempt removes. And there always is a store, because a replica that
/// starts without one would be an empty cluster.
const EXCHANGE: [fn(&Path) -> std::io::Result<()>; 2] = [
    |dir| std::fs::rename(dir.join(NEW), dir.join(OLD)),
    |dir| {
        let (new, store) = (dir.join(OLD), dir.join(STORE));
        let both = RenameFlags::RENAME_EXCHANGE;
        Ok(renameat2(AT_FDCWD, &new, AT_FDCWD, &store, both)?)
    },
];
/// How long a replica that lives may take to accept a connection, and to answer on it.
const PATIENCE: Duration = Duration::from_secs(3);

/// Make a new cluster of a replica that is left of a lost quorum.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Config file of the replica, which must not run
    #[arg(long, conflicts_with = "data_dir")]
    config: Option<PathBuf>,
    /// Its data directory, if it has no config file
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Only tell what the replica has; compare survivors by it, and recover the one that has most
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run: print JSON
    #[arg(long, requires = "dry_run")]
    json: bool,
    /// If the log is damaged, use what can still be read and give up the writes after it
    #[arg(long)]
    salvage: bool,
}

/// Tells, checks, recovers.
pub async fn run(args: Args) -> Result<()> {
    let mut config: ServerConfig = match &args.config {
        Some(path) => config::load(path)?,
        None => ServerConfig::default(),
    };
    config.data_dir = args.data_dir.unwrap_or(config.data_dir);
    let dir = &config.data_dir;
    let sealing = sealing(&config)?;
    // Before it is opened, which touches files.
    let last_write = last_write(&dir.join(STORE));
    let on_damage = if args.salvage {
        OnDamage::Salvage
    } else {
        OnDamage::Fail
    };
    let account = offline::account_with(&dir.join(STORE), &sealing, on_damage)
        .map_err(|error| unreadable(dir, error, on_damage))?;
    if args.json {
        output::json(&to_json(&account));
    } else {
        print(&account, last_write);
    }
    if args.dry_run {
        return Ok(());
    }
    refuse_while_others_answer(dir, &account).await?;
    let cluster_id = replace(dir, &sealing, &account, on_damage)?;
    println!(
        "\nreplica {} is cluster {cluster_id} now.",
        account.replica_id
    );
    println!(
        "  Start it as before. Then, for each lost replica: an empty data directory, `initial-members` and\n  \
         `cluster-id` removed from its config, and a join (`kontiki token create --role server`).\n  \
         The old store is kept in {}; remove it once you miss nothing.",
        dir.join(OLD).display()
    );
    Ok(())
}

fn unreadable(dir: &Path, error: offline::Error, on_damage: OnDamage) -> anyhow::Error {
    let is_damaged = dir.join(STORE).exists() && offline::is_damage(&error);
    let dir = dir.display();
    let advice = match on_damage {
        OnDamage::Fail if is_damaged => {
            format!("{dir} is damaged; if no other replica is left, add --salvage")
        }
        OnDamage::Salvage if is_damaged => format!("{dir} cannot be salvaged; restore a snapshot"),
        _ => format!(
            "{dir} cannot be read; is it a replica's data directory, and has its process ended?"
        ),
    };
    anyhow::Error::new(error).context(advice)
}

fn replace(
    dir: &Path,
    sealing: &Sealing,
    account: &Account,
    on_damage: OnDamage,
) -> Result<String> {
    if is_replaced(dir, &account.cluster_id)? {
        // All but the identity was done before.
        return claim(dir, &account.cluster_id, account.replica_id);
    }
    let old = dir.join(OLD);
    if old.exists() {
        bail!(
            "{} is left of an earlier recovery; remove it or put it elsewhere first",
            old.display()
        );
    }
    remove_unfinished(dir)?;
    let cluster_id = next_cluster_id(&account.cluster_id);
    let (store, new) = (dir.join(STORE), dir.join(NEW));
    offline::recover_with(&store, sealing, &new, &cluster_id, on_damage)
        .context("the new store cannot be made")?;
    for step in EXCHANGE {
        step(dir).with_context(|| {
            format!(
                "cannot put the new store in the place of {}",
                store.display()
            )
        })?;
    }
    claim(dir, &cluster_id, account.replica_id)
}

/// Whether an attempt was cut off after the exchange: the store is of another cluster than the identity beside it.
fn is_replaced(dir: &Path, cluster_id: &str) -> Result<bool> {
    if !dir.join(OLD).exists() {
        return Ok(false);
    }
    let identity: Identity = config::load(&dir.join(IDENTITY))?;
    Ok(identity.cluster_id != cluster_id)
}

/// Removes the new store of an attempt that was cut off.
fn remove_unfinished(dir: &Path) -> Result<()> {
    let new = dir.join(NEW);
    if new.exists() {
        std::fs::remove_dir_all(&new)
            .with_context(|| format!("cannot remove {}", new.display()))?;
    }
    Ok(())
}

/// Makes the replica one of the new cluster.
fn claim(dir: &Path, cluster_id: &str, replica_id: u64) -> Result<String> {
    let identity = Identity {
        cluster_id: cluster_id.to_owned(),
        replica_id,
        joined: false,
    };
    config::save(&dir.join(IDENTITY), &identity)?;
    Ok(identity.cluster_id)
}

/// Two clusters that believe to be one would both run everything.
async fn refuse_while_others_answer(dir: &Path, account: &Account) -> Result<()> {
    let others = account.members.iter();
    let others = others.filter(|member| member.id != account.replica_id);
    for other in others {
        if answers(dir, other).await? {
            bail!(
                "replica {} answers at {}: end it for good first, or recover that one (compare with --dry-run)",
                other.id,
                other.api_endpoint
            );
        }
    }
    Ok(())
}

/// Whether a replica of this cluster is there, or something that takes connections and says nothing, as a paused one does.
async fn answers(dir: &Path, member: &Member) -> Result<bool> {
    let connected = timeout(PATIENCE, TcpStream::connect(&member.api_endpoint)).await;
    if !matches!(connected, Ok(Ok(_))) {
        return Ok(false);
    }
    let mut access = kubeconfig::read(&dir.join("kubeconfig"))?;
    access.server = format!("https://{}", member.api_endpoint);
    let client = Client::new(access)?;
    // A certificate that is not this cluster's is an error, and no replica.
    Ok(match timeout(PATIENCE, client.get("/livez")).await {
        Ok(answer) => answer.is_ok(),
        Err(_) => true,
    })
}

/// When the log was last written, as its files say.
fn last_write(store: &Path) -> Option<String> {
    let files = std::fs::read_dir(store.join("log")).ok()?;
    let times = files
        .flatten()
        .filter_map(|file| file.metadata().ok()?.modified().ok());
    let newest: chrono::DateTime<chrono::Utc> = times.max()?.into();
    Some(newest.to_rfc3339_opts(chrono::SecondsFormat::Secs, true))
}

fn print(account: &Account, last_write: Option<String>) {
    let Account { last, members, .. } = account;
    println!(
        "replica {} of cluster {}",
        account.replica_id, account.cluster_id
    );
    println!(
        "  last write      {}",
        last_write.unwrap_or_else(|| "unknown".into())
    );
    println!(
        "  log             entry {} of term {}",
        last.index, last.term
    );
    println!(
        "  committed       entry {} at least",
        account.committed_index
    );
    println!("  vote            term {}", account.term);
    println!(
        "  state           revision {}, {} objects",
        account.revision, account.n_objects
    );
    let row = |member: &Member| {
        let role = if member.voter { "voter" } else { "learner" };
        vec![
            member.id.to_string(),
            role.into(),
            member.name.clone(),
            member.api_endpoint.clone(),
        ]
    };
    println!("\nits cluster's members, as it last heard:");
    output::table(
        &["ID", "ROLE", "NAME", "API"],
        &members.iter().map(row).collect::<Vec<_>>(),
    );
    println!("\nwhat may be missing, and what may be too much:");
    for line in doubts(account) {
        println!("  - {line}");
    }
}

/// What cannot be known from one replica.
fn doubts(account: &Account) -> Vec<String> {
    let Account { last, .. } = account;
    let voters = account.members.iter().filter(|member| member.voter).count();
    let salvaged = account.log_damage.as_ref().map(|damage| {
        let index = last.index;
        format!("all writes after entry {index}, because the log is damaged: {damage}")
    });
    if voters <= 1 {
        let nothing = "nothing: it was the only voter, and all that was acknowledged is here";
        return vec![salvaged.unwrap_or_else(|| nothing.into())];
    }
    let mut doubts = vec![format!(
        "writes after entry {} that the other voters acknowledged without this one: how many, only their disks know",
        last.index
    )];
    doubts.extend(salvaged);
    let open = last.index.saturating_sub(account.committed_index);
    if open > 0 {
        doubts.push(format!(
            "the last {open} entries: they are kept, though nobody may ever have been told that they succeeded"
        ));
    }
    if account.term > last.term {
        doubts.push(format!(
            "it voted in term {}, after its last entry: a later leader may have written more than this replica has",
            account.term
        ));
    }
    doubts.push("statuses of pods and nodes are old until their agents return".into());
    doubts
}

fn to_json(account: &Account) -> serde_json::Value {
    let voters = account.members.iter().filter(|member| member.voter);
    serde_json::json!({
        "clusterId": account.cluster_id,
        "replicaId": account.replica_id,
        "voteTerm": account.term,
        "lastTerm": account.last.term,
        "lastIndex": account.last.index,
        "committedIndex": account.committed_index,
        "revision": account.revision,
        "objects": account.n_objects,
        "voters": voters.map(|member| member.id).collect::<Vec<_>>(),
        "doubts": doubts(account),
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
            for (folder, content) in [(STORE, "old"), (NEW, "new")] {
                std::fs::create_dir(dir.join(folder)).unwrap();
                std::fs::write(dir.join(folder).join(content), "").unwrap();
            }
            claim(dir, "a", 1).unwrap();
            EXCHANGE[..n_done]
                .iter()
                .for_each(|step| step(dir).unwrap());
            // So begins the next attempt.
            remove_unfinished(dir).unwrap();
            let is_done = n_done == EXCHANGE.len();
            let kept = dir.join(if is_done { OLD } else { STORE });
            assert!(kept.join("old").exists(), "after {n_done} steps");
            assert_eq!(dir.join(STORE).join("new").exists(), is_done);
            // The store's own identity is exchanged with it.
            let cluster_id = if is_done { "a+1" } else { "a" };
            assert_eq!(is_replaced(dir, cluster_id).unwrap(), is_done);
        }
    }
}
