//! Operations on a data directory while no replica uses it: restoring an archive, and recovering
//! from the loss of a quorum.

mod salvage;

use std::path::Path;

use kontiki_replication::{Member, ReplicaId};
use kontiki_state::resource_set::ResourceSet;
use kontiki_state::{Command, Revision, Snapshot, State, StatePosition};
use kontiki_storage::archive::{self, RestoreOptions};
pub use kontiki_storage::archive::{Keys, Summary, header, status};
use kontiki_storage::{DataDir, EncryptionConfig, Encryptor, Identity, LogStore, Meta, StateStore};
pub use kontiki_storage::{Error, LogId};
pub use salvage::is_damage;

use crate::types::{self, Membership, Payload, PeerNode, wire};

/// Bytes of log that a recovery reads at a time.
const REPLAY_BYTES: usize = 16 << 20;

/// A restore adds this to the revision, so that no client ever sees revisions go backwards.
/// Clients' caches would otherwise ignore all changes until the old revision is reached again.
///
/// The step covers more than three years of 10,000 writes per second between archive and restore.
/// After eight thousand restores, revisions would leave the range of integers that JSON numbers
/// represent exactly. `kontiki_volume_copies::epoch` uses this step to count restores.
pub const REVISION_STEP: u64 = 1 << 40;

/// Restores an archive into an empty directory, as the data directory of a new cluster's only
/// replica. Returns the archive's summary and its key files.
pub fn restore(
    from: &Path,
    data_dir: &Path,
    cluster_id: &str,
    member: &Member,
) -> Result<(Summary, Keys), Error> {
    let identity = Identity { cluster_id: cluster_id.to_owned(), replica_id: member.id };
    let restore = RestoreOptions { identity, revision_step: REVISION_STEP };
    let node = PeerNode::from(member);
    let membership = |since: LogId| wire::encode(&types::single_voter(member.id, node, since));
    archive::restore(from, data_dir, &restore, membership)
}

/// What a stopped replica has on disk. After the loss of a quorum, operators use this to choose the
/// replica to recover from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskSummary {
    pub cluster_id: String,
    pub replica_id: ReplicaId,
    /// The highest term in which the replica voted.
    pub term: u64,
    /// The last entry of the log.
    pub last: LogId,
    /// The last index known to be committed. It is saved lazily, so later entries may be committed
    /// too.
    pub committed_index: u64,
    /// The revision after applying the whole log.
    pub revision: Revision,
    /// The number of objects at that revision.
    pub n_objects: usize,
    /// The last membership in the log.
    pub members: Vec<Member>,
    /// If the log was salvaged, why it could not be read completely. Acknowledged writes after
    /// `last` are then lost.
    pub log_damage: Option<String>,
}

/// What to do about a damaged log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDamage {
    Fail,
    /// Use the stored state, and the log as far as it can be read.
    Salvage,
}

/// A stopped replica after applying its whole log, including entries that may not have been
/// committed.
struct Replayed {
    encryptor: Encryptor,
    summary: DiskSummary,
    state: State,
}

/// Summarizes the data directory of a stopped replica, without changing it.
pub fn inspect(data_dir: &Path, encryption: &EncryptionConfig) -> Result<DiskSummary, Error> {
    inspect_with(data_dir, encryption, OnDamage::Fail)
}

/// The state of a stopped replica after applying its whole log.
pub fn read_state(data_dir: &Path, keyring: &Path) -> Result<Snapshot, Error> {
    let encryption = EncryptionConfig { keyring: keyring.to_owned(), resources: ResourceSet::NONE };
    let replayed = replay(data_dir, &encryption, OnDamage::Fail)?;
    Ok(replayed.state.snapshot())
}

/// Like `inspect`, for a replica whose log may be damaged.
pub fn inspect_with(
    data_dir: &Path,
    encryption: &EncryptionConfig,
    on_damage: OnDamage,
) -> Result<DiskSummary, Error> {
    replay(data_dir, encryption, on_damage).map(|replay| replay.summary)
}

/// Recovers from the permanent loss of a quorum: creates a single-voter cluster in the empty
/// directory `to`, from the data of one stopped replica, whose directory is not changed. Entries
/// that only the lost replicas had are gone, and all entries of this one take effect, acknowledged
/// or not. The cluster gets a new id, so that old replicas are rejected if they come back.
pub fn recover(
    data_dir: &Path,
    encryption: &EncryptionConfig,
    to: &Path,
    cluster_id: &str,
) -> Result<DiskSummary, Error> {
    recover_with(data_dir, encryption, to, cluster_id, OnDamage::Fail)
}

/// Like `recover`, for a replica whose log may be damaged.
pub fn recover_with(
    data_dir: &Path,
    encryption: &EncryptionConfig,
    to: &Path,
    cluster_id: &str,
    on_damage: OnDamage,
) -> Result<DiskSummary, Error> {
    let Replayed { encryptor, summary, state } = replay(data_dir, encryption, on_damage)?;
    let id = summary.replica_id;
    let me = summary.members.iter().find(|member| member.id == id);
    let node = me.map(PeerNode::from).unwrap_or_default();
    let identity = Identity { cluster_id: cluster_id.to_owned(), replica_id: id };
    let dir = DataDir::create(to, &identity)?.with_encryptor(encryptor);
    let revision = summary.revision + REVISION_STEP;
    let position = StatePosition { revision, compacted: revision, ..state.position() };
    // Only lost replicas can have voted in a later term, and they no longer matter.
    let last = LogId { term: summary.term.max(summary.last.term), ..summary.last };
    let meta = Meta {
        position,
        applied: Some(last),
        membership: wire::encode(&types::single_voter(id, node, last)),
    };
    let snapshot = state.snapshot();
    let objects = snapshot.stored().cloned();
    archive::init_data_dir(&dir, &meta, last, objects.collect(), id)?;
    Ok(summary)
}

fn replay(
    data_dir: &Path,
    encryption: &EncryptionConfig,
    on_damage: OnDamage,
) -> Result<Replayed, Error> {
    let (dir, identity) = DataDir::open_existing(data_dir)?;
    let encryptor = Encryptor::open(encryption)?;
    let dir = dir.with_encryptor(encryptor.clone());
    let damaged = |reason: &str| Error::damaged(data_dir, reason);
    // Open the state first: its lock detects a running replica, which must not be mistaken for a
    // damaged log.
    let stored = StateStore::open(&dir)?;
    let meta = stored.meta();
    let objects = stored.objects()?;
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
        Some(_) => damaged("neither the log nor the state has any data left"),
        None => damaged("nothing was ever written"),
    })?;
    let mut state = State::load(meta.position, objects)
        .map_err(Error::undecodable(data_dir, "invalid state"))?;
    let mut membership = types::stored_membership(&meta.membership)
        .map_err(Error::undecodable(data_dir, "invalid membership"))?;
    let mut next = meta.applied.map_or(0, |id| id.index + 1);
    while next <= last.index {
        let entries = log.entries(next..last.index + 1, REPLAY_BYTES)?;
        if entries.first().is_none_or(|entry| entry.id.index != next) {
            return Err(damaged(&format!("entry {next} is missing")));
        }
        for entry in &entries {
            let id = entry.id;
            let invalid = Error::undecodable(data_dir, "invalid log entry");
            match types::entry(entry).map_err(invalid)?.payload {
                Payload::Blank => {}
                Payload::Membership(changed) => {
                    membership = Membership::new(Some(types::log_id(id)), changed);
                }
                Payload::Normal(data) => {
                    let command = Command::decode(data.command())
                        .map_err(Error::undecodable(data_dir, "invalid command"))?;
                    state.apply(id.index, id.term, command);
                }
            }
            next = id.index + 1;
        }
    }
    let summary = DiskSummary {
        cluster_id: identity.cluster_id,
        replica_id: identity.replica_id,
        term: log.vote().map_or(last.term, |vote| vote.term),
        last,
        committed_index: log.committed().map_or(0, |id| id.index),
        revision: state.position().revision,
        n_objects: state.snapshot().objects().count(),
        members: types::members(&membership),
        log_damage: salvaged.as_ref().map(|salvaged| salvaged.damage.clone()),
    };
    log.close();
    Ok(Replayed { encryptor, summary, state })
}
