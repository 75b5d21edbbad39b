//! One session's position in a table of the feed. The reader returns small parts, as fast as the
//! agent takes them.
//!
//! A pass goes from the position to the end of the table. The node has the state of a single
//! revision only at the end of a pass. Whenever possible, a reader uses a pass that is already
//! encoded: the last round's, or the pass over the whole table.
//!
//! ```text
//! no position ─▶ Resetting ─ first part ─▶ Syncing ◀─ the agent's position, or `prepare_complete`
//!                                           │   ▲
//!                                  last part│   │a pass of the table has further parts
//!                                           ▼   │
//!                                      FollowingRounds ─ `catch_up` ─▶ CatchingUp
//! ```
//!
//! From any phase, reading the table leads to `FollowingRounds` if the part is the last of its
//! pass, and otherwise to `Syncing`.

use std::sync::Arc;

use kontiki_internal_proto::node::{Change, FeedRequest, change};
use kontiki_proto::node::{AssignmentChange, FeedPosition, FeedUpdate};
use kontiki_state::Revision;
use prost::Message as _;

use super::form::Form;
use super::pass::SharedPass;
use super::table::{Content, Entry, Place, Table};
use crate::assignment::{PART_BYTES, removal};

pub(crate) struct Reader {
    table: Arc<Table>,
    epoch: u64,
    accepts_compression: bool,
    /// The revision at which the last pass ended, or at which the current shared pass will end; 0
    /// if the node has no objects.
    known: Revision,
    /// The last entry that was read.
    cursor: Place,
    /// Deletions up to this revision are of objects that the node has never had.
    start: Revision,
    /// The shared pass that is being read, and the index of its next part.
    shared: Option<(Arc<SharedPass>, usize)>,
    phase: Phase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The node has yet to be told to forget its objects.
    Resetting,
    /// The node waits for the position at the end of the pass, even if the pass finds nothing.
    Syncing,
    /// The node has the state at `known`, and needs changes that are newer than the last round.
    CatchingUp,
    /// The node has exactly the state at `known`, so the changes of a round apply to it. A node
    /// that resumes is not in this phase, because it may have parts of a later state.
    FollowingRounds,
}

pub(crate) struct Part {
    pub(crate) changes: Vec<Change>,
    /// Whether this part ends the pass.
    pub(crate) is_last: bool,
}

/// The table no longer knows all deletions that the reader has missed.
#[derive(Debug)]
pub(crate) struct Outdated;

impl Reader {
    pub(super) fn new(table: Arc<Table>, epoch: u64, request: FeedRequest) -> Self {
        table.catch_up();
        let state = table.read();
        let start = state.revision;
        let resumable = state.floor..=state.revision;
        drop(state);
        let known = request
            .position
            .filter(|it| it.epoch == epoch && resumable.contains(&it.revision))
            .map(|position| position.revision);
        let mut reader = Self {
            table,
            epoch,
            accepts_compression: request.accepts_compression,
            known: known.unwrap_or(0),
            cursor: (known.unwrap_or(0), u64::MAX),
            start: known.unwrap_or(start),
            shared: None,
            phase: if known.is_some() { Phase::Syncing } else { Phase::Resetting },
        };
        if reader.phase == Phase::Resetting && reader.accepts_compression {
            let pass = reader.table.full_pass();
            reader.start = pass.to;
            reader.advance_to(pass.to);
            reader.shared = Some((pass, 0));
        }
        reader
    }

    /// Makes the next pass send everything.
    pub(crate) fn rewind(&mut self) {
        let request = FeedRequest { position: None, accepts_compression: self.accepts_compression };
        *self = Self::new(Arc::clone(&self.table), self.epoch, request);
    }

    /// Prepares the next pass for a complete assignment. Only an agent that reads the compact form
    /// keeps its objects across such an assignment.
    pub(crate) fn prepare_complete(&mut self) {
        match self.table.form {
            Form::Compact => {
                self.catch_up();
                if self.phase == Phase::CatchingUp {
                    self.phase = Phase::Syncing;
                }
            }
            Form::Whole => self.rewind(),
        }
    }

    /// Makes the pass include everything that the store has now.
    pub(crate) fn catch_up(&mut self) {
        self.table.catch_up();
        if self.phase == Phase::FollowingRounds {
            self.phase = Phase::CatchingUp;
        }
    }

    /// Whether the store may have a change of a Service that the node lacks.
    pub(crate) fn lacks_services(&self) -> bool {
        self.table.has_services_after(self.known)
    }

    /// The next entries, of about [`PART_BYTES`].
    pub(crate) fn read(&mut self) -> Result<Part, Outdated> {
        if self.shared.is_none()
            && self.phase == Phase::FollowingRounds
            && let Some(round) = self.table.round().filter(|it| it.from <= self.known)
        {
            let has_news = round.last_change > self.known;
            self.advance_to(round.to.max(self.known));
            if !has_news {
                return Ok(Part { changes: Vec::new(), is_last: true });
            }
            self.shared = Some((round, 0));
        }
        self.read_shared().map_or_else(|| self.read_table(), Ok)
    }

    fn advance_to(&mut self, revision: Revision) {
        debug_assert!(revision >= self.known, "a reader only moves forward");
        self.known = revision;
        self.cursor = (revision, u64::MAX);
    }

    fn read_shared(&mut self) -> Option<Part> {
        let (pass, idx) = self.shared.take()?;
        let mut changes = vec![pass.parts.get(idx)?.clone()];
        if self.phase == Phase::Resetting {
            changes.insert(0, self.wrap(Vec::new(), false));
            self.phase = Phase::Syncing;
        }
        if idx + 1 < pass.parts.len() {
            self.shared = Some((pass, idx + 1));
        }
        // The session may have been woken for another round meanwhile, and will not be woken for
        // that round again.
        let is_last = self.shared.is_none()
            && self.phase == Phase::FollowingRounds
            && self.table.round().is_some_and(|it| it.to <= self.known);
        Some(Part { changes, is_last })
    }

    fn read_table(&mut self) -> Result<Part, Outdated> {
        let table = Arc::clone(&self.table);
        let state = table.read();
        if state.floor > self.cursor.0.max(self.start) {
            return Err(Outdated);
        }
        let mut changes = Vec::new();
        let mut update = Vec::new();
        let mut n_bytes = 0;
        let mut is_last = true;
        for (place, entry) in state.entries_after(self.cursor) {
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
                    entry.encode_since(self.known, &mut update);
                    n_bytes = update.len();
                }
                Form::Whole => {
                    let change = Change::from(whole(entry, place.0));
                    n_bytes += change.encoded_len();
                    changes.push(change);
                }
            }
        }
        if is_last {
            self.advance_to(state.revision);
        }
        drop(state);
        let awaits_position = matches!(self.phase, Phase::Resetting | Phase::Syncing);
        if table.form == Form::Compact && (awaits_position || !update.is_empty()) {
            changes.push(self.wrap(update, is_last));
        }
        self.phase = if is_last { Phase::FollowingRounds } else { Phase::Syncing };
        Ok(Part { changes, is_last })
    }

    /// Adds the reset and the position to an encoded `FeedUpdate`, if they are due.
    fn wrap(&self, mut update: Vec<u8>, is_last: bool) -> Change {
        let progress = FeedUpdate {
            reset: self.phase == Phase::Resetting,
            position: is_last.then_some(FeedPosition { epoch: self.epoch, revision: self.known }),
            ..FeedUpdate::default()
        };
        update.extend(progress.encode_to_vec());
        change::Content::FeedUpdate(update.into()).into()
    }
}

/// The change for an entry in the whole form. A removal has no uid, because the node may still have
/// an earlier object with the same name as the deleted one.
fn whole(entry: &Entry, revision: Revision) -> AssignmentChange {
    match entry.content.json() {
        Some((uid, json)) => {
            AssignmentChange { object_json: json.clone(), ..removal(&entry.key, uid, revision) }
        }
        None => removal(&entry.key, "", revision),
    }
}
