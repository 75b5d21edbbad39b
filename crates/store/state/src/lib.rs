//! The replicated state machine: stores objects as bytes, assigns revisions, checks preconditions,
//! and keeps indexes and recent events.
//!
//! `State::apply` is a pure function of the state and a log entry, so all replicas reach exactly
//! the same state. Times, uids and generated names are therefore part of the entry. An entry passes
//! through the modules in this order: `command` (its format) → `machine` (applies it) → `tree` and
//! `snapshot` (copy-on-write objects and indexes) → `ring` (recent events for watches) → `store`
//! (the handle through which the rest of a replica reads and watches). `relay` holds the recent
//! events of a store in another process. `history` keeps the changes that users made, `format` says
//! what all replicas can read, and `quota` decides whether there is room for a write.
//!
//! Where resources are treated differently, this crate follows the `StoragePolicy` of their id.
//!
//! Not here: tokio, a clock, randomness, disk, Kubernetes kinds, and objects stored as
//! `serde_json::Value`.

mod collection;
pub mod command;
mod conflicts;
mod fields;
pub mod format;
pub mod history;
mod indexed;
mod interest;
mod intern;
mod key;
mod labels;
mod machine;
mod object;
mod outcome;
pub mod quota;
mod relay;
pub mod resource_set;
mod ring;
mod snapshot;
mod store;
mod strings;
mod tree;
mod wire;

pub use collection::{Collection, Difference};
pub use command::{Command, Op, Precondition, Proposal};
pub use fields::Fields;
pub use indexed::{IndexedCollection, Query, Superseded};
pub use interest::{FanOut, Interest, Listener, Subscription, Waker};
pub use key::{Header, Key, Labels};
pub use labels::LabelTerm;
pub use machine::{Applied, State, StatePosition};
pub use object::{JsonMembers, Object, find_member};
pub use outcome::OpResult;
pub use relay::{History, RemoteHistories, RemoteHistory};
pub use ring::{Event, EventKind, Hold, TRIM_INTERVAL, TooOld, WATCH_HISTORY};
pub use snapshot::Snapshot;
pub use store::Store;
pub use wire::DecodeError;

/// The counter of all writes to the store. Clients see it as `resourceVersion`.
pub type Revision = u64;
/// A Raft term.
pub type Term = u64;
/// A position in the Raft log.
pub type LogIndex = u64;

/// Field paths that have an index. The scheduler and the dispatcher look up pods by node name.
pub const INDEXED_FIELDS: &[&str] = &["spec.nodeName"];
