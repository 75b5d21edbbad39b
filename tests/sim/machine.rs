//! Tells the history what the replicas' state machines apply, and makes the known bugs of applying.

use std::collections::BTreeSet;
use std::sync::Arc;

use kontiki_state::{Applied, Command, Event, Op, Proposal, Revision, Store};
use kontiki_storage::Entry;

use crate::bug::Bug;
use crate::client::governed;
use crate::history::{Change, content};
use crate::life::Life;
use crate::wire;
use crate::world::World;

/// What the clients write.
pub const RESOURCE: &str = "things";
/// One batch of entries in so many is followed by a look at the whole state.
const VALIDATE_ONE_IN: u64 = 8;

/// Notes a batch of entries that took a store from the revision `before` to the log index `index`.
pub fn note_applied(life: &Life, store: &Store, before: Revision, index: u64, batch: &[Applied]) {
    let world = &life.world;
    if world.below(VALIDATE_ONE_IN) == 0 {
        store.validate().unwrap();
    }
    let touched: BTreeSet<&str> = batch
        .iter()
        .flat_map(|applied| {
            applied
                .puts
                .iter()
                .map(|it| &it.key)
                .chain(&applied.deletes)
        })
        .map(|key| &*key.resource)
        .collect();
    let events: Vec<_> = touched
        .into_iter()
        .flat_map(|resource| store.events_since(resource, before, usize::MAX).unwrap())
        .collect();
    let n_revisions = store.revision() - before;
    assert_eq!(events.len() as u64, n_revisions, "one event a revision");
    let change = |event: &Arc<Event>| {
        let change = Change {
            kind: event.kind,
            key: event.object.key.clone(),
            uid: event.object.header.uid.to_string(),
            content: content(&event.object.key, &event.object.bytes()),
        };
        (event.revision, change)
    };
    let changes = events.iter().map(change).collect();
    let (place, hash) = ((life.id, index), store.hash());
    world.trace((place, hash));
    world
        .history
        .applied(place, world.begun.elapsed(), hash, changes);
}

/// Notes in which term the fenced proposals of an entry took effect.
pub fn note_fences(world: &World, entry: &Entry, applied: &Applied) {
    if let Some(Command::Batch { proposals }) = wire::command(entry) {
        let governed = governed(&proposals, &applied.results, entry.id.term);
        world.history.note(|seen| seen.governed.extend(governed));
    }
}

/// The entry that a correct state machine must apply to behave like one with the bug of this run.
pub fn with_bug(life: &Life, entry: Entry) -> Entry {
    let world = &life.world;
    let command = world.has_any_bug().then(|| wire::command(&entry)).flatten();
    let Some(Command::Batch { mut proposals }) = command else {
        return entry;
    };
    for proposal in &mut proposals {
        mangle(world, life.id, proposal);
    }
    let payload = if world.has(Bug::EntrySkipped) && world.below(60) == 0 {
        wire::blank()
    } else {
        wire::payload(&Command::Batch { proposals })
    };
    Entry { payload, ..entry }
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
