//! The format of log entries. An entry knows nothing about Kubernetes kinds: an operation consists
//! of a key, a precondition and bytes.
//!
//! Entries are persisted and sent between replicas, so variants and fields may only be appended.
//! `tests/golden/state-*.bin` contains entries that must stay readable forever.

mod compressed;

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use kontiki_base::limits;
use kontiki_base::resources::ResourceId;
use serde::{Deserialize, Serialize};

use crate::history::Attribution;
use crate::{DecodeError, Header, Key, Revision, Term, wire};

/// Conditions on the stored object. If none is set, the object only has to exist.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precondition {
    pub uid: Option<Arc<str>>,
    pub revision: Option<Revision>,
}

impl Precondition {
    /// Only requires that the object exists.
    pub const NONE: Self = Self { uid: None, revision: None };

    /// The object must have this uid; its revision does not matter.
    pub fn uid(uid: impl Into<Arc<str>>) -> Self {
        Self { uid: Some(uid.into()), revision: None }
    }

    /// The object must have this revision.
    pub const fn revision(revision: Revision) -> Self {
        Self { uid: None, revision: Some(revision) }
    }

    fn size_bytes(&self) -> usize {
        self.uid.as_ref().map_or(0, |uid| uid.len())
    }
}

/// An operation on one object. Persisted: only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Adds an object. If an object with the same uid exists already, this is a retry, and it
    /// succeeds.
    Create {
        key: Key,
        header: Header,
        /// Canonical JSON without `resourceVersion`.
        bytes: Bytes,
    },
    /// Replaces an object. If the content is unchanged, the object keeps its revision.
    Update {
        key: Key,
        pre: Precondition,
        /// The UID in this header must equal the UID of the stored object.
        header: Header,
        bytes: Bytes,
    },
    Delete {
        key: Key,
        pre: Precondition,
    },
    /// Writes nothing, but makes the transaction fail unless the object exists and meets the
    /// conditions.
    Check {
        key: Key,
        pre: Precondition,
        /// Also fail if the object is being deleted.
        not_deleting: bool,
    },
    /// Records another operation of the same proposal in the history. Never fails. Since format 2.
    Attribute(Attribution),
    /// Removes the changes from before this time from the history. Never fails. Since format 2.
    Expire {
        before_unix_ms: u64,
    },
}

/// The key of an operation that is about the history as a whole.
static HISTORY: LazyLock<Key> = LazyLock::new(|| Key::new(CONFIGURATION, "", "history"));

impl Op {
    pub fn key(&self) -> &Key {
        match self {
            Op::Create { key, .. }
            | Op::Update { key, .. }
            | Op::Delete { key, .. }
            | Op::Check { key, .. }
            | Op::Attribute(Attribution { key, .. }) => key,
            Op::Expire { .. } => &HISTORY,
        }
    }

    /// Whether the operation may change its object.
    pub fn writes(&self) -> bool {
        matches!(self, Op::Create { .. } | Op::Update { .. } | Op::Delete { .. })
    }

    /// Upper bound of the encoded size. This must include every string whose length clients
    /// control.
    pub fn size_bytes(&self) -> usize {
        let key = self.key();
        let key_bytes = key.resource.len() + key.namespace.len() + key.name.len() + 64;
        let payload_bytes = match self {
            Op::Create { header, bytes, .. } => header.size_bytes() + bytes.len(),
            Op::Update { pre, header, bytes, .. } => {
                pre.size_bytes() + header.size_bytes() + bytes.len()
            }
            Op::Delete { pre, .. } | Op::Check { pre, .. } => pre.size_bytes(),
            Op::Attribute(attribution) => attribution.size_bytes(),
            Op::Expire { .. } => 0,
        };
        key_bytes + payload_bytes
    }
}

/// Operations that are proposed together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    pub ops: Vec<Op>,
    /// Whether this is a transaction: all operations are applied, or none. Each is then checked
    /// against the state before the transaction, and no two may write the same key.
    pub atomic: bool,
    /// If set, the proposal is rejected in any other term.
    pub fence: Option<Term>,
    /// Chosen by the proposer, to find the results when the entry is applied.
    pub id: u64,
}

impl Proposal {
    /// A proposal whose operations succeed or fail independently.
    pub fn batch(ops: Vec<Op>) -> Self {
        Self { ops, ..Self::default() }
    }

    /// A proposal whose operations are applied atomically.
    pub fn transaction(ops: Vec<Op>) -> Self {
        Self { ops, atomic: true, ..Self::default() }
    }

    /// Makes the proposal valid only in the term in which it was computed.
    pub fn fenced(mut self, term: Term) -> Self {
        self.fence = Some(term);
        self
    }

    /// The resources of all operations. The result may contain repetitions.
    pub fn resources(&self) -> Vec<ResourceId> {
        let mut resources = Vec::new();
        for op in &self.ops {
            if resources.last() != Some(&op.key().resource) {
                resources.push(op.key().resource.clone());
            }
        }
        resources
    }

    /// An estimate of the encoded size.
    pub fn size_bytes(&self) -> usize {
        16 + self.ops.iter().map(Op::size_bytes).sum::<usize>()
    }

    /// Checks the limits. Called before proposing, never while applying.
    pub fn check_limits(&self) -> Result<(), DecodeError> {
        let invalid = |reason: String| Err(DecodeError::Invalid(reason));
        if self.ops.len() > limits::PROPOSAL_OPS {
            return invalid(format!(
                "{} operations, but at most {} are allowed",
                self.ops.len(),
                limits::PROPOSAL_OPS
            ));
        }
        let size_bytes = self.size_bytes();
        let limit_bytes = limits::PROPOSAL_BYTES;
        if size_bytes > limit_bytes {
            return Err(DecodeError::TooLarge { size_bytes, limit_bytes });
        }
        for op in &self.ops {
            let key = op.key();
            if key.resource.is_empty() || key.name.is_empty() {
                return invalid(format!("key {key:?} has an empty resource or name"));
            }
            if let Op::Create { bytes, .. } | Op::Update { bytes, .. } = op
                && bytes.len() > limits::OBJECT_BYTES
            {
                let size_bytes = bytes.len();
                let limit_bytes = limits::OBJECT_BYTES;
                return Err(DecodeError::TooLarge { size_bytes, limit_bytes });
            }
        }
        Ok(())
    }

    /// Encodes the proposal for forwarding to the leader.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self, self.size_bytes())
    }

    /// Decodes a forwarded proposal and checks its limits.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let proposal: Self = wire::decode(bytes)?;
        proposal.check_limits()?;
        Ok(proposal)
    }
}

/// The payload of a log entry. Persisted: only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Proposals that are applied independently, in order.
    Batch { proposals: Vec<Proposal> },
    /// Deletes events below a revision. Only older versions write this: the number of events is
    /// limited anyway.
    Compact {
        /// The first revision that stays readable.
        below: Revision,
    },
    /// Sets a cluster-wide setting, which is stored as the object `CONFIGURATION/name`. Only older
    /// versions write this; settings are otherwise written by ordinary operations.
    Configure {
        name: Arc<str>,
        /// JSON.
        value: Bytes,
    },
}

/// For callers that need the command after applying it.
impl From<&Command> for Command {
    fn from(command: &Command) -> Self {
        command.clone()
    }
}

/// The resource of cluster-wide settings. The API does not serve it.
pub const CONFIGURATION: &ResourceId = kontiki_base::resources::CONFIGURATIONS;

impl Command {
    /// An estimate of the encoded size.
    pub fn size_bytes(&self) -> usize {
        match self {
            Command::Batch { proposals } => proposals.iter().map(Proposal::size_bytes).sum(),
            Command::Compact { .. } => 16,
            Command::Configure { name, value } => 16 + name.len() + value.len(),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self, self.size_bytes())
    }

    /// Encodes a batch of proposals that are encoded already. The result begins with `prefix_bytes`
    /// bytes for the caller to fill.
    pub fn encode_batch(proposals: &[Bytes], prefix_bytes: usize) -> Vec<u8> {
        let size_bytes = proposals.iter().map(Bytes::len).sum();
        // The tag of `Batch`, and the number of proposals.
        let mut out = wire::encode_with_prefix(&(0_u32, proposals.len()), prefix_bytes, size_bytes);
        for proposal in proposals {
            // Skip each proposal's version byte: the batch has one of its own.
            out.extend_from_slice(&proposal[1..]);
        }
        out
    }

    /// Decodes an entry, which may be compressed. The limits of proposals are not checked: what was
    /// committed must be applied, even if this version would not accept it.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::decode_with(bytes, &mut Vec::new())
    }

    /// Like `decode`, but expands a compressed entry in a buffer that the caller reuses. Page
    /// faults in fresh memory would take longer than expanding does.
    pub fn decode_with(bytes: &[u8], buffer: &mut Vec<u8>) -> Result<Self, DecodeError> {
        match bytes.split_first() {
            Some((&compressed::VERSION, body)) => wire::decode(compressed::expand(body, buffer)?),
            _ => wire::decode(bytes),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
