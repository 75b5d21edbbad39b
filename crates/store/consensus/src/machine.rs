//! The state machine behind openraft: applies commands to the store in memory, passes the changes to the database on disk, and
//! reports results to the callers that wait for them.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use kontiki_base::metrics::METRICS;
use kontiki_state::{Applied, Command, OpResult, Revision, State, Store, Term};
use kontiki_storage::{Meta, Sealer, SnapshotDir};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::disk::{Disk, Host, Snapshot, StateStorage, files};
use crate::types::{self, LogId, Membership, SnapshotMeta, TypeConfig};
use crate::watch;

type RaftSnapshot = openraft::alias::SnapshotOf<TypeConfig, Snapshot>;

/// How far this replica has applied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Entries applied: the index after the last one.
    pub next_index: u64,
    /// Term of the last entry applied.
    pub term: Term,
    /// Revision of the store.
    pub revision: Revision,
    /// Snapshots installed: entries may have been skipped.
    pub installs: u64,
}

/// The part of `Progress` that seldom changes. Waiting proposals and the leadership task watch this, as watching `Progress`
/// would wake them for every entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Era {
    /// Term of the last entry applied.
    pub term: Term,
    /// Snapshots installed: entries may have been skipped.
    pub installs: u64,
}

/// Proposals of this replica's callers, by id, until their entry is applied here.
#[derive(Default)]
pub(crate) struct Waiters(Mutex<HashMap<u64, oneshot::Sender<Vec<OpResult>>>>);

impl Waiters {
    /// Waits for a proposal until the guard is dropped.
    pub(crate) fn register(self: &Arc<Self>, id: u64) -> Waiter {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().insert(id, sender);
        Waiter {
            id,
            waiters: Arc::clone(self),
            receiver,
        }
    }

    fn resolve(&self, id: u64, results: Vec<OpResult>) {
        if let Some(sender) = self.0.lock().remove(&id) {
            let _ = sender.send(results);
        }
    }

    fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

/// One waiting caller.
pub(crate) struct Waiter {
    id: u64,
    waiters: Arc<Waiters>,
    pub(crate) receiver: oneshot::Receiver<Vec<OpResult>>,
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.waiters.0.lock().remove(&self.id);
    }
}

/// What the machine shares with the rest of the replica.
#[derive(Clone)]
pub(crate) struct Shared {
    pub host: Arc<dyn Host>,
    pub sealer: Sealer,
    pub store: Store,
    pub state: Arc<dyn StateStorage>,
    pub waiters: Arc<Waiters>,
    pub progress: Arc<watch::Sender<Progress>>,
    pub era: Arc<watch::Sender<Era>>,
    current: Arc<Mutex<Option<Snapshot>>>,
    /// Held while a snapshot is built and installed, so that a later snapshot always has the later state.
    building: Arc<Mutex<()>>,
}

pub(crate) struct Machine {
    shared: Shared,
    applied: Option<LogId>,
    membership: Membership,
    /// The same, encoded for storage.
    stored_membership: Bytes,
}

impl Machine {
    /// The machine as it was stored. It takes the snapshot out of `disk`, because a snapshot that is held is never deleted.
    pub(crate) fn open(disk: &mut Disk) -> io::Result<(Self, Shared)> {
        let meta = disk.state.meta();
        let shared = Shared {
            host: Arc::clone(&disk.host),
            sealer: disk.sealer.clone(),
            store: disk.store.clone(),
            state: Arc::clone(&disk.state),
            waiters: Arc::default(),
            progress: Arc::new(watch::Sender::new(progress(&meta, 0))),
            era: Arc::new(watch::Sender::new(era(&progress(&meta, 0)))),
            current: Arc::new(Mutex::new(disk.snapshot.take())),
            building: Arc::default(),
        };
        let (applied, membership) = (
            meta.applied.map(types::log_id),
            types::stored_membership(&meta.membership)?,
        );
        Ok((
            Self {
                shared: shared.clone(),
                applied,
                membership,
                stored_membership: meta.membership,
            },
            shared,
        ))
    }

    fn meta(&self, origin: kontiki_state::Origin) -> Meta {
        Meta {
            origin,
            applied: self.applied.as_ref().map(types::stored_id),
            membership: self.stored_membership.clone(),
        }
    }

    /// Applies one entry to the store in memory. Returns the changes, and the ids of proposals that callers may be waiting for.
    fn apply_entry(
        &mut self,
        id: LogId,
        payload: EntryPayload<types::EntryData, u64, types::PeerNode>,
    ) -> io::Result<Option<(Applied, Vec<u64>)>> {
        self.applied = Some(id);
        match payload {
            EntryPayload::Blank => Ok(None),
            EntryPayload::Membership(membership) => {
                self.membership = Membership::new(Some(id), membership);
                self.stored_membership = types::encode(&self.membership).into();
                Ok(None)
            }
            EntryPayload::Normal(data) => {
                let command = Command::decode(data.command()).map_err(io::Error::other)?;
                let ids = match &command {
                    Command::Batch { proposals } if !self.shared.waiters.is_empty() => {
                        proposals.iter().map(|proposal| proposal.id).collect()
                    }
                    _ => Vec::new(),
                };
                let applied = self
                    .shared
                    .store
                    .apply(id.index, id.leader_id.term, command);
                Ok(Some((applied, ids)))
            }
        }
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = Snapshot;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let (mut changes, mut ids, mut responders) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            if let Some((applied, waiting)) = self.apply_entry(entry.log_id, entry.payload)? {
                ids.push(waiting);
                changes.push(applied);
            }
            responders.extend(responder);
        }
        let origin = changes.last().map_or_else(
            || self.shared.state.meta().origin,
            |applied: &Applied| applied.origin,
        );
        let meta = self.meta(origin);
        self.shared.state.apply(&changes, meta.clone());
        for (ids, applied) in ids.into_iter().zip(changes) {
            for (id, results) in ids.into_iter().zip(applied.results) {
                self.shared.waiters.resolve(id, results);
            }
        }
        let installs = self.shared.progress.borrow().installs;
        self.shared.publish(progress(&meta, installs));
        responders
            .into_iter()
            .for_each(|responder| responder.send(()));
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder(self.shared.clone())
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        snapshot: Snapshot,
    ) -> Result<(), io::Error> {
        let shared = self.shared.clone();
        // On a blocking thread, because it takes long if the state is large.
        let install = move || shared.install(&snapshot);
        let meta = self.shared.host.blocking(install).await??;
        self.applied = meta.applied.map(types::log_id);
        self.membership = types::stored_membership(&meta.membership)?;
        self.stored_membership = meta.membership.clone();
        let installs = self.shared.progress.borrow().installs + 1;
        self.shared.publish(progress(&meta, installs));
        METRICS.snapshots_installed_total.inc();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        let current = self.shared.current.lock().clone();
        current.map(snapshot_of).transpose()
    }
}

/// Makes snapshots while the machine goes on.
pub(crate) struct Builder(Shared);

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Snapshot;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        let shared = self.0.clone();
        let built = self.0.host.blocking(move || shared.rebuild_snapshot());
        let snapshot = built.await?.map_err(io::Error::other)?;
        METRICS.snapshots_total.inc();
        snapshot_of(snapshot)
    }
}

impl Shared {
    fn publish(&self, now: Progress) {
        let now_era = era(&now);
        self.era.send_if_modified(|known| {
            let changed = *known != now_era;
            *known = now_era;
            changed
        });
        self.progress.send_replace(now);
    }

    /// Replaces the state on disk and in memory by a received snapshot, which from now on is also the one sent to other
    /// replicas. Returns where that state stands.
    fn install(&self, snapshot: &Snapshot) -> io::Result<Meta> {
        let (meta, objects) = self.state.install_snapshot(snapshot)?;
        self.make_current(snapshot);
        let state = State::load(meta.origin, objects).map_err(io::Error::other)?;
        self.store.replace(state);
        Ok(meta)
    }

    /// Makes this the current snapshot. The previous one is deleted as soon as nobody reads it any more.
    fn make_current(&self, snapshot: &Snapshot) {
        let mut current = self.current.lock();
        let applied = |snapshot: &Snapshot| snapshot.manifest().applied;
        // A snapshot from another replica may have arrived while this one was being built.
        if current
            .as_ref()
            .is_some_and(|now| applied(now) > applied(snapshot))
        {
            return;
        }
        snapshot.keep();
        let old = current.replace(snapshot.clone());
        // Deleting the old snapshot takes a while, so release the lock first.
        drop(current);
        if let Some(old) = old
            && !Arc::ptr_eq(&old, snapshot)
        {
            old.retire();
        }
    }
}

impl Shared {
    /// Builds a snapshot for an archive. It is deleted when it is dropped.
    pub(crate) fn archive(&self) -> io::Result<SnapshotDir> {
        let snapshot = self.build().map_err(io::Error::other)?;
        files::directory(&snapshot).cloned()
    }

    /// Builds a new snapshot and makes it the current one.
    pub(crate) fn rebuild_snapshot(&self) -> Result<Snapshot, kontiki_storage::Error> {
        let _alone = self.building.lock();
        let snapshot = self.build()?;
        self.make_current(&snapshot);
        Ok(snapshot)
    }

    fn build(&self) -> Result<Snapshot, kontiki_storage::Error> {
        let before = self.current.lock().clone();
        self.state.build_snapshot(before.as_ref())
    }
}

fn snapshot_of(snapshot: Snapshot) -> io::Result<RaftSnapshot> {
    Ok(RaftSnapshot {
        meta: snapshot_meta(snapshot.manifest())?,
        snapshot,
    })
}

pub(crate) fn snapshot_meta(manifest: &kontiki_storage::Manifest) -> io::Result<SnapshotMeta> {
    Ok(SnapshotMeta {
        last_log_id: manifest.applied.map(types::log_id),
        last_membership: types::stored_membership(&manifest.membership)?,
    })
}

fn era(progress: &Progress) -> Era {
    Era {
        term: progress.term,
        installs: progress.installs,
    }
}

fn progress(meta: &Meta, installs: u64) -> Progress {
    Progress {
        next_index: meta.applied.map_or(0, |id| id.index + 1),
        term: meta.applied.map_or(0, |id| id.term),
        revision: meta.origin.revision,
        installs,
    }
}
