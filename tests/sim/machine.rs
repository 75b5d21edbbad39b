//! The state machine under test: `kontiki_state::State`, made durable only now and then, so that replay matters.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use kontiki_state::{Command, Object, Op, OpResult, Origin, Proposal, State, Store};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;

use crate::bug::Bug;
use crate::client::governed;
use crate::disk::{Disk, Image};
use crate::history::{Change, content};
use crate::types::{Answer, LogId, Membership, Snapshot, SnapshotMeta, TypeConfig};
use crate::world::World;

/// What the clients write.
pub const RESOURCE: &str = "things";
/// One batch of entries in so many is followed by a flush of the machine.
const FLUSH_ONE_IN: u64 = 12;
/// One entry in so many is followed by a look at the whole state.
const VALIDATE_ONE_IN: u64 = 8;

/// State and how far it is applied.
pub struct Replica {
    pub store: Store,
    pub origin: Origin,
    pub applied: Option<LogId>,
    pub membership: Membership,
}

impl Replica {
    /// As it was on disk.
    pub fn load(image: &Image) -> Self {
        Self {
            store: Store::new(state(image)),
            origin: image.origin,
            applied: image.applied,
            membership: image.membership.clone(),
        }
    }

    /// As it goes to disk.
    pub fn image(&self) -> Image {
        Image {
            origin: self.origin,
            objects: self.store.snapshot().objects().cloned().collect(),
            applied: self.applied,
            membership: self.membership.clone(),
        }
    }
}

fn state(image: &Image) -> State {
    let objects = image.objects.iter();
    let objects = objects.map(|object| Object::decode(&object.encode()).unwrap());
    State::load(image.origin, objects).unwrap()
}

/// openraft's face of it.
#[derive(Clone)]
pub struct Machine {
    pub replica: Arc<Mutex<Replica>>,
    pub disk: Disk,
}

impl Machine {
    /// Applies an entry and tells the history what it did. Answers the results of its only proposal.
    fn apply_entry(
        &self,
        id: LogId,
        payload: EntryPayload<crate::types::Data, u64, openraft::impls::EmptyNode>,
    ) -> Answer {
        let world = &self.disk.world;
        let mut replica = self.replica.lock();
        let before = replica.origin.revision;
        replica.applied = Some(id);
        let mut answer = Answer::default();
        let mut touched = BTreeSet::new();
        match payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => {
                replica.membership = Membership::new(Some(id), membership);
            }
            EntryPayload::Normal(_) if world.has(Bug::EntrySkipped) && world.below(60) == 0 => {}
            EntryPayload::Normal(data) => {
                let Command::Batch { mut proposals } = Command::decode(&data.0).unwrap() else {
                    unreachable!("clients send batches");
                };
                let asked = proposals.clone();
                let ops = asked.iter().flat_map(|proposal| &proposal.ops);
                touched.extend(ops.map(|op| op.key().resource.clone()));
                proposals
                    .iter_mut()
                    .for_each(|it| mangle(world, self.disk.id, it));
                let term = id.leader_id.term;
                let applied = replica
                    .store
                    .apply(id.index, term, &Command::Batch { proposals });
                replica.origin = applied.origin;
                let governed = governed(&asked, &applied.results, term);
                world.history.note(|seen| seen.governed.extend(governed));
                answer = Answer(OpResult::encode_all(&applied.results[0]));
            }
        }
        if world.below(VALIDATE_ONE_IN) == 0 {
            replica.store.validate().unwrap();
        }
        let since = |resource: &Arc<str>| {
            let events = replica.store.events_since(resource, before, usize::MAX);
            events.unwrap()
        };
        let events: Vec<_> = touched.iter().flat_map(since).collect();
        let n_revisions = replica.origin.revision - before;
        assert_eq!(events.len() as u64, n_revisions, "one event a revision");
        let change = |event: &Arc<kontiki_state::Event>| {
            let change = Change {
                kind: event.kind,
                key: event.object.key.clone(),
                uid: event.object.header.uid.to_string(),
                content: content(&event.object.key, &event.object.bytes()),
            };
            (event.revision, change)
        };
        let changes = events.iter().map(change).collect();
        let hash = replica.store.hash();
        world.trace((self.disk.id, id.index, hash));
        let (place, now) = ((self.disk.id, id.index), world.begun.elapsed());
        world.history.applied(place, now, hash, changes);
        answer
    }
}

/// What a replica with a bug makes of a proposal.
fn mangle(world: &World, id: u64, proposal: &mut Proposal) {
    if world.has(Bug::FenceIgnored) {
        proposal.fence = None;
    }
    if world.has(Bug::HalfTransactions) {
        proposal.atomic = false;
    }
    for op in &mut proposal.ops {
        if let Op::Update { pre, .. } | Op::Delete { pre, .. } = op {
            if world.has(Bug::RevisionIgnored) {
                pre.revision = None;
            }
            if world.has(Bug::UidIgnored) {
                pre.uid = None;
            }
        }
        if let Op::Create { bytes, .. } = op
            && world.has(Bug::ApplyDependsOnReplica)
        {
            let text = String::from_utf8_lossy(bytes).replacen('{', &format!("{{\"by\":{id},"), 1);
            *bytes = text.into();
        }
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = Image;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), io::Error> {
        let replica = self.replica.lock();
        Ok((replica.applied, replica.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let answer = self.apply_entry(entry.log_id, entry.payload);
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        if self.disk.world.below(FLUSH_ONE_IN) == 0 {
            self.disk.flush(self.replica.lock().image());
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        snapshot: Image,
    ) -> Result<(), io::Error> {
        let installed = snapshot.clone();
        self.disk
            .write_durable(move |disk| {
                disk.machine = installed.clone();
                disk.snapshot = Some(installed.clone());
            })
            .await;
        let mut replica = self.replica.lock();
        let installed = match self.disk.world.has(Bug::SnapshotNotInstalled) {
            true => Image {
                objects: replica.image().objects,
                ..snapshot
            },
            false => snapshot,
        };
        replica.store.replace(state(&installed));
        (replica.origin, replica.applied) = (installed.origin, installed.applied);
        replica.membership = installed.membership;
        self.disk.world.history.note(|seen| seen.snapshots += 1);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.disk.read(|disk| disk.snapshot.clone()).map(snapshot))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Machine {
    type SnapshotData = Image;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let image = self.replica.lock().image();
        let built = image.clone();
        if !self.disk.world.has(Bug::PurgedTooEarly) {
            self.disk
                .write_durable(move |disk| disk.snapshot = Some(built.clone()))
                .await;
        }
        Ok(snapshot(image))
    }
}

fn snapshot(image: Image) -> Snapshot {
    let meta = SnapshotMeta {
        last_log_id: image.applied,
        last_membership: image.membership.clone(),
    };
    Snapshot {
        meta,
        snapshot: image,
    }
}
