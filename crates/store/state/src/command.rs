//! The format of log entries. An entry knows nothing about Kubernetes kinds: an operation consists of a key, a precondition and
//! bytes.
//!
//! Entries are persisted and sent between replicas, so variants and fields may only be appended. `tests/golden/state-v1-*.bin`
//! contains entries that must stay readable forever.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::limits;
use serde::{Deserialize, Serialize};

use crate::{DecodeError, Header, Key, Revision, Term, wire};

/// Conditions on the stored object. If none is set, the object only has to exist.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precondition {
    /// The object's uid.
    pub uid: Option<Arc<str>>,
    /// The object's revision.
    pub revision: Option<Revision>,
}

impl Precondition {
    /// Nothing but existence.
    pub const NONE: Self = Self {
        uid: None,
        revision: None,
    };

    /// The object must have this uid; its revision does not matter.
    pub fn uid(uid: impl Into<Arc<str>>) -> Self {
        Self {
            uid: Some(uid.into()),
            revision: None,
        }
    }

    /// The object must have this revision.
    pub const fn revision(revision: Revision) -> Self {
        Self {
            uid: None,
            revision: Some(revision),
        }
    }

    fn size_bytes(&self) -> usize {
        self.uid.as_ref().map_or(0, |uid| uid.len())
    }
}

/// One operation. Tags are persisted: append only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Adds an object. If an object with the same uid exists already, this is a retry, and it succeeds.
    Create {
        /// Where.
        key: Key,
        /// Header of the new object.
        header: Header,
        /// Canonical JSON without `resourceVersion`.
        bytes: Bytes,
    },
    /// Replaces an object; equal content keeps the revision.
    Update {
        /// Which.
        key: Key,
        /// What must hold.
        pre: Precondition,
        /// New header; its uid is the stored one.
        header: Header,
        /// New content.
        bytes: Bytes,
    },
    /// Removes an object.
    Delete {
        /// Which.
        key: Key,
        /// What must hold.
        pre: Precondition,
    },
    /// Writes nothing, but makes the transaction fail unless the object exists and meets the conditions.
    Check {
        /// Which.
        key: Key,
        /// What must hold.
        pre: Precondition,
        /// Also refuse an object that is being deleted.
        not_deleting: bool,
    },
}

impl Op {
    /// The object that the operation is about.
    pub fn key(&self) -> &Key {
        match self {
            Op::Create { key, .. }
            | Op::Update { key, .. }
            | Op::Delete { key, .. }
            | Op::Check { key, .. } => key,
        }
    }

    /// Whether it may change its object.
    pub fn writes(&self) -> bool {
        !matches!(self, Op::Check { .. })
    }

    /// Upper bound of the encoded size. This must include every string whose length clients control.
    pub fn size_bytes(&self) -> usize {
        let key = self.key();
        let named = key.resource.len() + key.namespace.len() + key.name.len() + 64;
        let said = match self {
            Op::Create { header, bytes, .. } => header.size_bytes() + bytes.len(),
            Op::Update {
                pre, header, bytes, ..
            } => pre.size_bytes() + header.size_bytes() + bytes.len(),
            Op::Delete { pre, .. } | Op::Check { pre, .. } => pre.size_bytes(),
        };
        named + said
    }
}

/// Operations that are proposed together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// In order.
    pub ops: Vec<Op>,
    /// Whether this is a transaction: all operations are applied, or none. Each is then checked against the state before the
    /// transaction, and no two may write the same key.
    pub atomic: bool,
    /// If set, the proposal is refused in any other term.
    pub fence: Option<Term>,
    /// Chosen by the proposer, to find the results when the entry is applied.
    pub id: u64,
}

impl Proposal {
    /// Independent operations.
    pub fn batch(ops: Vec<Op>) -> Self {
        Self {
            ops,
            ..Self::default()
        }
    }

    /// One transaction.
    pub fn transaction(ops: Vec<Op>) -> Self {
        Self {
            ops,
            atomic: true,
            ..Self::default()
        }
    }

    /// Makes the proposal valid only in the term in which it was computed.
    pub fn fenced(mut self, term: Term) -> Self {
        self.fence = Some(term);
        self
    }

    /// About as many bytes as it takes in an entry.
    pub fn size_bytes(&self) -> usize {
        16 + self.ops.iter().map(Op::size_bytes).sum::<usize>()
    }

    /// Checks the limits. Called before proposing, never while applying.
    pub fn admissible(&self) -> Result<(), DecodeError> {
        let refuse = |why: String| Err(DecodeError::Refused(why));
        if self.ops.len() > limits::PROPOSAL_OPS {
            return refuse(format!(
                "{} operations, at most {}",
                self.ops.len(),
                limits::PROPOSAL_OPS
            ));
        }
        let (size_bytes, limit_bytes) = (self.size_bytes(), limits::PROPOSAL_BYTES);
        if size_bytes > limit_bytes {
            return Err(DecodeError::TooLarge {
                size_bytes,
                limit_bytes,
            });
        }
        for op in &self.ops {
            let key = op.key();
            if key.resource.is_empty() || key.name.is_empty() {
                return refuse(format!("{key:?} names no object"));
            }
            if let Op::Create { bytes, .. } | Op::Update { bytes, .. } = op
                && bytes.len() > limits::OBJECT_BYTES
            {
                let (size_bytes, limit_bytes) = (bytes.len(), limits::OBJECT_BYTES);
                return Err(DecodeError::TooLarge {
                    size_bytes,
                    limit_bytes,
                });
            }
        }
        Ok(())
    }

    /// Bytes for forwarding to the leader.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self, self.size_bytes())
    }

    /// Reads a forwarded proposal.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let proposal: Self = wire::decode(bytes)?;
        proposal.admissible()?;
        Ok(proposal)
    }
}

/// A log entry. Tags are persisted: append only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Proposals, each applied on its own, in order.
    Batch {
        /// In order of arrival.
        proposals: Vec<Proposal>,
    },
    /// Deletes events below a revision. Only earlier versions wrote this: the number of events is limited anyway.
    Compact {
        /// The first revision that stays readable.
        below: Revision,
    },
    /// Sets a cluster-wide setting, which is stored as the object `CONFIGURATION/name`. Only earlier versions wrote this:
    /// settings are now written by operations.
    Configure {
        /// Name of the setting.
        name: Arc<str>,
        /// Its value, in JSON.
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
pub const CONFIGURATION: &str = "configurations.internal";

impl Command {
    /// About as many bytes as it takes in the log.
    pub fn size_bytes(&self) -> usize {
        match self {
            Command::Batch { proposals } => proposals.iter().map(Proposal::size_bytes).sum(),
            Command::Compact { .. } => 16,
            Command::Configure { name, value } => 16 + name.len() + value.len(),
        }
    }

    /// The persisted form.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self, self.size_bytes())
    }

    /// Encodes a batch of proposals that are encoded already. The result begins with `room` bytes for the caller to fill.
    pub fn encode_batch(proposals: &[Bytes], room: usize) -> Vec<u8> {
        let size_bytes = proposals.iter().map(Bytes::len).sum();
        // The tag of `Batch`, and the number of proposals.
        let mut out = wire::encode_behind(&(0_u32, proposals.len()), room, size_bytes);
        for proposal in proposals {
            // Each without its version, which is the batch's.
            out.extend_from_slice(&proposal[1..]);
        }
        out
    }

    /// Decodes an entry. No limits are checked: what was committed must be applied, even if this version would not accept it.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        wire::decode(bytes)
    }
}

#[cfg(test)]
mod tests;
