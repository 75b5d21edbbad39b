//! One session's position in a table of the feed. It reads in small parts, as fast as its agent takes them.
//!
//! A pass goes from the position to the end of the table. Only at its end does the node have the state of one revision.

use std::ops::Bound;
use std::sync::Arc;

use kontiki_base::resources::{NODES, SERVICES};
use kontiki_feed::UPDATE_RESOURCE;
use kontiki_proto::node::{AssignmentChange, FeedObject, FeedPosition, FeedSlice, FeedUpdate};
use kontiki_state::Revision;
use prost::Message as _;

use super::form::Form;
use super::table::{Content, Entry, Place, Table};
use crate::assignment::{PART_BYTES, removal};

pub(crate) struct Reader {
    table: Arc<Table>,
    epoch: u64,
    /// The revision at which the last pass ended; 0 if the node has nothing.
    known: Revision,
    /// The last entry that was read.
    cursor: Place,
    /// Deletions up to this revision are of objects that the node has never had.
    start: Revision,
    /// Whether the node has yet to be told to forget what it has.
    must_reset: bool,
    /// Whether the node has to be told the position at the end of this pass.
    must_report: bool,
}

pub(crate) struct Part {
    pub(crate) changes: Vec<AssignmentChange>,
    /// Whether this part ends the pass.
    pub(crate) is_last: bool,
}

/// The table no longer knows all deletions that the reader has missed.
#[derive(Debug)]
pub(crate) struct Outdated;

impl Reader {
    pub(super) fn new(table: Arc<Table>, epoch: u64, position: Option<FeedPosition>) -> Self {
        table.catch_up();
        let state = table.read();
        let (start, resumable) = (state.revision, state.floor..=state.revision);
        drop(state);
        let resumed = position.filter(|it| it.epoch == epoch && resumable.contains(&it.revision));
        let known = resumed.map(|position| position.revision);
        Self {
            table,
            epoch,
            known: known.unwrap_or(0),
            cursor: (known.unwrap_or(0), u64::MAX),
            start: known.unwrap_or(start),
            must_reset: known.is_none(),
            must_report: true,
        }
    }

    /// Makes the next pass send everything.
    pub(crate) fn rewind(&mut self) {
        *self = Self::new(Arc::clone(&self.table), self.epoch, None);
    }

    /// Makes the next pass fit for a complete assignment, after which only an agent of the compact form keeps its objects.
    pub(crate) fn prepare_complete(&mut self) {
        match self.table.form {
            Form::Compact => {
                self.catch_up();
                self.must_report = true;
            }
            Form::Whole => self.rewind(),
        }
    }

    /// Makes the pass include everything that the store has now.
    pub(crate) fn catch_up(&self) {
        self.table.catch_up();
    }

    /// The next entries, of about [`PART_BYTES`].
    pub(crate) fn read(&mut self) -> Result<Part, Outdated> {
        let table = Arc::clone(&self.table);
        let state = table.read();
        if state.floor > self.cursor.0.max(self.start) {
            return Err(Outdated);
        }
        let (mut changes, mut update, mut n_bytes) = (Vec::new(), Vec::new(), 0);
        let mut is_last = true;
        let unread = (Bound::Excluded(self.cursor), Bound::Unbounded);
        for (place, entry) in state.entries.range(unread) {
            if n_bytes >= PART_BYTES {
                is_last = false;
                break;
            }
            self.cursor = *place;
            if matches!(entry.content, Content::Deleted) && place.0 <= self.start {
                continue;
            }
            match table.form {
                Form::Compact => {
                    encode(entry, self.known, &mut update);
                    n_bytes = update.len();
                }
                Form::Whole => {
                    let change = whole(entry, place.0);
                    n_bytes += change.encoded_len();
                    changes.push(change);
                }
            }
        }
        if is_last {
            self.known = state.revision;
            self.cursor = (state.revision, u64::MAX);
        }
        drop(state);
        if table.form == Form::Compact {
            changes.extend(self.wrap(update, is_last));
        }
        Ok(Part { changes, is_last })
    }

    /// Completes an encoded `FeedUpdate`. Returns `None` for a pass that has found nothing.
    fn wrap(&mut self, mut update: Vec<u8>, is_last: bool) -> Option<AssignmentChange> {
        if update.is_empty() && !self.must_report {
            return None;
        }
        self.must_report = !is_last;
        let progress = FeedUpdate {
            reset: std::mem::take(&mut self.must_reset),
            position: is_last.then_some(FeedPosition {
                epoch: self.epoch,
                revision: self.known,
            }),
            ..FeedUpdate::default()
        };
        update.extend(progress.encode_to_vec());
        Some(AssignmentChange {
            resource: UPDATE_RESOURCE.to_owned(),
            object_json: update.into(),
            ..AssignmentChange::default()
        })
    }
}

/// Appends an entry to an encoded `FeedUpdate`.
fn encode(entry: &Entry, known: Revision, encoded: &mut Vec<u8>) {
    if let Content::Slice(slice) = &entry.content {
        return slice.encode_since(known, encoded);
    }
    let json = entry.content.json().map(|(_, json)| json.clone());
    let object = FeedObject {
        namespace: entry.key.namespace.to_string(),
        name: entry.key.name.to_string(),
        json: json.unwrap_or_default(),
    };
    let mut update = FeedUpdate::default();
    match &entry.key.resource {
        SERVICES => update.services.push(object),
        NODES => update.nodes.push(object),
        _ => update.slices.push(FeedSlice {
            namespace: object.namespace,
            name: object.name,
            deleted: true,
            ..FeedSlice::default()
        }),
    }
    encoded.extend(update.encode_to_vec());
}

/// A removal has no uid, because the node may have an earlier object of that name than the one that was deleted last.
fn whole(entry: &Entry, revision: Revision) -> AssignmentChange {
    match entry.content.json() {
        Some((uid, json)) => AssignmentChange {
            object_json: json.clone(),
            ..removal(&entry.key, uid, revision)
        },
        None => removal(&entry.key, "", revision),
    }
}
