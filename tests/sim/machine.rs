//! Records what the replicas' state machines apply, and injects the known bugs of applying entries.

use std::collections::BTreeSet;
use std::sync::Arc;

use kontiki_state::{Applied, Command, Event, Op, OpResult, Proposal, Revision, Store};
use kontiki_storage::Entry;

use crate::bug::Bug;
use crate::history::{Change, FencedWrite, content};
use crate::process::Process;
use crate::wire;
use crate::world::World;

/// The resource that the simulated clients write.
pub const RESOURCE: &str = "things";
/// One in this many batches is followed by a validation of the whole state.
const VALIDATE_ONE_IN: u64 = 8;

/// Records a batch of entries that took a store from the revision `before` to the log index
/// `index`.
pub fn record_applied(
    process: &Process,
    store: &Store,
    before: Revision,
    index: u64,
    batch: &[Applied],
) {
    let world = &process.world;
    if world.below(VALIDATE_ONE_IN) == 0 {
        store.validate().unwrap();
    }
    let touched: BTreeSet<_> = batch
        .iter()
        .flat_map(|applied| {
            let written = applied.puts.iter().map(|it| &it.key);
            written.chain(&applied.deletes)
        })
        .map(|key| &key.resource)
        .collect();
    let events: Vec<_> = touched
        .into_iter()
        .flat_map(|resource| store.events_since(resource, before, usize::MAX).unwrap())
        .collect();
    let n_revisions = store.revision() - before;
    assert_eq!(events.len() as u64, n_revisions, "one event per revision");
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
    let position = (process.id, index);
    let hash = store.hash();
    world.trace((position, hash));
    let now = world.start_time.elapsed();
    world.history().record_applied(position, now, hash, changes);
}

/// Records the term in which the fenced proposals of an entry took effect.
pub fn record_fences(world: &World, entry: &Entry, applied: &Applied) {
    let Some(Command::Batch { proposals }) = wire::command(entry) else {
        return;
    };
    for (proposal, results) in proposals.iter().zip(&applied.results) {
        if let Some(computed_in) = proposal.fence
            && results.iter().any(OpResult::is_done)
        {
            world
                .history()
                .fenced_writes
                .push(FencedWrite { computed_in, applied_in: entry.id.term });
        }
    }
}

/// Alters an entry so that a correct state machine behaves like one with the injected bug.
pub fn with_bug(process: &Process, entry: Entry) -> Entry {
    let world = &process.world;
    let command = world.has_any_bug().then(|| wire::command(&entry)).flatten();
    let Some(Command::Batch { mut proposals }) = command else {
        return entry;
    };
    for proposal in &mut proposals {
        inject_bug(world, process.id, proposal);
    }
    let payload = if world.has(Bug::EntrySkipped) && world.below(60) == 0 {
        wire::blank()
    } else {
        wire::payload(&Command::Batch { proposals })
    };
    Entry { payload, ..entry }
}

fn inject_bug(world: &World, id: u64, proposal: &mut Proposal) {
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
