//! Operations on a data directory while no replica uses it: restoring an archive, and recovering from the loss of a quorum.

mod salvage;

use std::path::Path;

use bytes::Bytes;
use kontiki_replication::{Member, ReplicaId};
use kontiki_state::{Command, Origin, Revision, State};
use kontiki_storage::archive::{self, Restore};
pub use kontiki_storage::archive::{Keys, Summary, header, status};
use kontiki_storage::{DataDir, Identity, LogStore, Meta, Sealer, Sealing, StateStore};
pub use kontiki_storage::{Error, LogId};
pub use salvage::is_damage;

use crate::types::{self, Membership, Payload, PeerNode};

/// Bytes of log that a recovery reads at a time.
const REPLAY_BYTES: usize = 16 << 20;

/// Added to the revision by a restore, so that no client ever sees revisions go backwards; clients' caches would otherwise
/// ignore all changes until the old revision is reached again. This covers more than three years of 10,000 writes per second
/// between archive and restore. After eight thousand restores, revisions would leave the range of integers that JSON numbers
/// represent exactly.
pub const REVISION_STEP: u64 = 1 << 40;

/// Makes an empty directory the data directory of a new cluster's only replica, with an archive's state. Answers what
/// the archive says, and the keys in it.
pub fn restore(
    from: &Path,
    data_dir: &Path,
    cluster_id: &str,
    member: &Member,
) -> Result<(Summary, Keys), Error> {
    let identity = Identity {
        cluster_id: cluster_id.to_owned(),
        replica_id: member.id,
    };
    let restore = Restore {
        identity,
        revision_step: REVISION_STEP,
    };
    let node = PeerNode::from(member);
    let membership =
        |since: LogId| Bytes::from(types::encode(&types::alone(member.id, node, since)));
    archive::restore(from, data_dir, &restore, membership)
}

/// What a stopped replica has on disk. After the loss of a quorum, operators use this to choose the replica to recover from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// Its cluster.
    pub cluster_id: String,
    /// Itself.
    pub replica_id: ReplicaId,
    /// Highest term that it voted in.
    pub term: u64,
    /// Last entry of its log.
    pub last: LogId,
    /// Last entry that it knew to be committed; it learns of that late, so more may be.
    pub committed_index: u64,
    /// Revision with all its entries applied.
    pub revision: Revision,
    /// Objects then.
    pub n_objects: usize,
    /// The last membership in its log.
    pub members: Vec<Member>,
    /// Why the log could not be read whole, if it was salvaged. Acknowledged writes after `last` are lost then.
    pub log_damage: Option<String>,
}

/// What to do about a damaged log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDamage {
    /// Return the error.
    Fail,
    /// Use the stored state, and the log as far as it can be read.
    Salvage,
}

/// A stopped replica after applying its whole log, including entries that may not have been committed.
struct Survivor {
    sealer: Sealer,
    account: Account,
    state: State,
}

/// Reads a stopped replica's directory and tells what is in it. Changes nothing.
pub fn account(data_dir: &Path, sealing: &Sealing) -> Result<Account, Error> {
    account_with(data_dir, sealing, OnDamage::Fail)
}

/// Like `account`, for a replica whose log may be damaged.
pub fn account_with(
    data_dir: &Path,
    sealing: &Sealing,
    on_damage: OnDamage,
) -> Result<Account, Error> {
    survivor(data_dir, sealing, on_damage).map(|survivor| survivor.account)
}

/// After a quorum is lost for good: makes `to`, which must be empty, the directory of a cluster with one voter, from what
/// one stopped replica of the old cluster has. That one's directory stays as it is. Entries that only the lost
/// replicas had are gone, and those that this one had are in force, acknowledged or not. The cluster gets another id, so
/// that no replica of the old one, should it return, has a say.
pub fn recover(
    data_dir: &Path,
    sealing: &Sealing,
    to: &Path,
    cluster_id: &str,
) -> Result<Account, Error> {
    recover_with(data_dir, sealing, to, cluster_id, OnDamage::Fail)
}

/// Like `recover`, for a replica whose log may be damaged.
pub fn recover_with(
    data_dir: &Path,
    sealing: &Sealing,
    to: &Path,
    cluster_id: &str,
    on_damage: OnDamage,
) -> Result<Account, Error> {
    let Survivor {
        sealer,
        account,
        state,
    } = survivor(data_dir, sealing, on_damage)?;
    let id = account.replica_id;
    let me = account.members.iter().find(|member| member.id == id);
    let node = me.map(PeerNode::from).unwrap_or_default();
    let identity = Identity {
        cluster_id: cluster_id.to_owned(),
        replica_id: id,
    };
    let dir = DataDir::create(to, &identity)?.sealed_by(sealer);
    let revision = account.revision + REVISION_STEP;
    let origin = Origin {
        revision,
        compacted: revision,
        ..state.origin()
    };
    // Only lost replicas can have voted in a later term, and they no longer matter.
    let last = LogId {
        term: account.term.max(account.last.term),
        ..account.last
    };
    let meta = Meta {
        origin,
        applied: Some(last),
        membership: types::encode(&types::alone(id, node, last)).into(),
    };
    let snapshot = state.snapshot();
    let objects = snapshot.objects().cloned();
    archive::found(&dir, &meta, last, objects.collect(), id)?;
    Ok(account)
}

fn survivor(data_dir: &Path, sealing: &Sealing, on_damage: OnDamage) -> Result<Survivor, Error> {
    let (dir, identity) = DataDir::existing(data_dir)?;
    let sealer = Sealer::open(sealing)?;
    let dir = dir.sealed_by(sealer.clone());
    let damaged = |reason: &dyn std::fmt::Display| Error::Damaged {
        path: data_dir.to_owned(),
        reason: reason.to_string(),
    };
    // First the state: its lock shows a replica that still runs, which must not be mistaken for a damaged log.
    let stored = StateStore::open(&dir)?;
    let (meta, objects) = (stored.meta(), stored.objects()?);
    stored.close();
    let (log, salvaged) = match LogStore::open(&dir) {
        Ok(log) => (log, None),
        Err(error) if on_damage == OnDamage::Salvage && salvage::is_damage(&error) => {
            let (log, salvaged) = salvage::open(&dir, &identity, &error)?;
            (log, Some(salvaged))
        }
        Err(error) => return Err(error),
    };
    // A salvaged log may end before the state does.
    let last = log.last().max(meta.applied).ok_or_else(|| match salvaged {
        Some(_) => damaged(&"neither the log nor the state has any data left"),
        None => damaged(&"nothing was ever written"),
    })?;
    let state = State::load(meta.origin, objects);
    let mut state = state.map_err(|error| damaged(&error))?;
    let membership = types::stored_membership(&meta.membership);
    let mut membership = membership.map_err(|error| damaged(&error))?;
    let mut next = meta.applied.map_or(0, |id| id.index + 1);
    while next <= last.index {
        let entries = log.entries(next..last.index + 1, REPLAY_BYTES)?;
        if entries.first().is_none_or(|entry| entry.id.index != next) {
            return Err(damaged(&format!("entry {next} is missing")));
        }
        for entry in &entries {
            let id = entry.id;
            match types::decode(&entry.payload).map_err(|error| damaged(&error))? {
                Payload::Blank => {}
                Payload::Membership(changed) => {
                    membership = Membership::new(Some(types::log_id(id)), changed);
                }
                Payload::Normal(data) => {
                    let command = Command::decode(data.command());
                    let command = command.map_err(|error| damaged(&error))?;
                    state.apply(id.index, id.term, command);
                }
            }
            next = id.index + 1;
        }
    }
    let account = Account {
        cluster_id: identity.cluster_id,
        replica_id: identity.replica_id,
        term: log.vote().map_or(last.term, |vote| vote.term),
        last,
        committed_index: log.committed().map_or(0, |id| id.index),
        revision: state.origin().revision,
        n_objects: state.snapshot().objects().count(),
        members: types::members(&membership),
        log_damage: salvaged.as_ref().map(|salvaged| salvaged.damage.clone()),
    };
    log.close();
    Ok(Survivor {
        sealer,
        account,
        state,
    })
}
