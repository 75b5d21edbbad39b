//! The result of an operation. Each replica computes it itself when it applies the entry. Only the
//! simulation's clients use the encoded form, which is covered by golden files: variants may only
//! be appended.

use std::sync::Arc;

use kontiki_base::limits;
use serde::{Deserialize, Serialize};

use crate::{DecodeError, Object, Revision, Term, wire};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpResult {
    /// The operation was applied, or had been already.
    Done {
        /// The object's revision; for a deletion, the revision of the deletion.
        revision: Revision,
        /// The new or deleted object. It is not encoded, so it is only available on the replica
        /// that applied the entry.
        #[serde(skip)]
        object: Option<Arc<Object>>,
    },
    /// There is another object with this name and a different uid.
    AlreadyExists {
        /// The revision of the existing object.
        current: Revision,
    },
    NotFound,
    /// The precondition does not hold.
    Conflict {
        /// The revision of the existing object.
        current: Revision,
        /// Whether the existing object has a different uid.
        uid_mismatch: bool,
    },
    /// The object is being deleted.
    Deleting,
    /// The proposal was computed in another term.
    Fenced {
        /// The term in which the entry was committed.
        term: Term,
    },
    /// Another operation of the transaction failed.
    Aborted,
}

impl OpResult {
    pub fn is_done(&self) -> bool {
        matches!(self, OpResult::Done { .. })
    }

    /// The new or deleted object, if this replica applied the operation itself.
    pub fn object(&self) -> Option<&Arc<Object>> {
        match self {
            OpResult::Done { object, .. } => object.as_ref(),
            _ => None,
        }
    }

    pub fn encode_all(results: &[OpResult]) -> Vec<u8> {
        debug_assert!(results.len() <= limits::PROPOSAL_OPS);
        wire::encode(&results, results.len() * 12)
    }

    pub fn decode_all(bytes: &[u8]) -> Result<Vec<OpResult>, DecodeError> {
        let results: Vec<OpResult> = wire::decode(bytes)?;
        if results.len() > limits::PROPOSAL_OPS {
            return Err(DecodeError::Invalid(format!("too many results: {}", results.len())));
        }
        Ok(results)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_round_trip_without_their_objects() {
        let results = vec![
            OpResult::Done { revision: 9, object: None },
            OpResult::Conflict { current: 3, uid_mismatch: true },
            OpResult::Fenced { term: 2 },
            OpResult::Aborted,
        ];
        let bytes = OpResult::encode_all(&results);
        assert_eq!(OpResult::decode_all(&bytes).unwrap(), results);
        assert!(OpResult::decode_all(&bytes[..bytes.len() - 1]).is_err());
        assert!(OpResult::decode_all(&[1, 1, 99]).is_err(), "an unknown tag is an error");
    }
}
