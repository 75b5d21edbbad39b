//! The formats in which Raft's messages, log entries and memberships are sent and stored.
//!
//! Replicas of different versions work together, and an upgrade can be rolled back, so the order of
//! fields and variants here must never change (the tests in `golden` check this). openraft is built
//! without its `serde` feature, so its own types cannot be serialized by mistake.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use kontiki_replication::ReplicaId;
use kontiki_storage::LogId;
use openraft::entry::RaftEntry as _;
use openraft::raft::{self, AppendEntriesRequest, AppendError, AppendResult};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{EntryData, PeerNode, TypeConfig, invalid, log_id, next, stored_id};
use crate::types;

/// Converts an openraft type to and from the wire type that is serialized in its place.
pub(crate) trait Message: Sized {
    type Wire: Serialize + DeserializeOwned;

    fn to_wire(&self) -> Self::Wire;
    fn from_wire(wire: Self::Wire) -> io::Result<Self>;
}

pub(crate) fn encode(message: &impl Message) -> Bytes {
    types::encode(&message.to_wire()).into()
}

pub(crate) fn decode<M: Message>(bytes: &[u8]) -> io::Result<M> {
    M::from_wire(types::decode(bytes)?)
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Vote {
    term: u64,
    /// Always `Some`.
    voted_for: Option<ReplicaId>,
    committed: bool,
}

impl Message for types::Vote {
    type Wire = Vote;

    fn to_wire(&self) -> Vote {
        let kontiki_storage::Vote { term, voted_for, committed } = types::stored_vote(self);
        Vote { term, voted_for: Some(voted_for), committed }
    }

    fn from_wire(Vote { term, voted_for, committed }: Vote) -> io::Result<Self> {
        let voted_for = voted_for.ok_or_else(|| invalid("a vote names no replica"))?;
        Ok(types::vote(kontiki_storage::Vote { term, voted_for, committed }))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Membership {
    /// One set, or two in a joint configuration.
    voters: Vec<BTreeSet<ReplicaId>>,
    /// Voters and learners.
    nodes: BTreeMap<ReplicaId, PeerNode>,
}

impl Message for types::Members {
    type Wire = Membership;

    fn to_wire(&self) -> Membership {
        let nodes = self.nodes().map(|(id, node)| (*id, node.clone()));
        Membership { voters: self.get_joint_config().clone(), nodes: nodes.collect() }
    }

    fn from_wire(Membership { voters, nodes }: Membership) -> io::Result<Self> {
        Self::new(voters, nodes).map_err(invalid)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredMembership {
    log_id: Option<LogId>,
    membership: Membership,
}

impl Message for types::Membership {
    type Wire = StoredMembership;

    fn to_wire(&self) -> StoredMembership {
        let log_id = self.log_id().as_ref().map(stored_id);
        StoredMembership { log_id, membership: self.membership().to_wire() }
    }

    fn from_wire(wire: StoredMembership) -> io::Result<Self> {
        Ok(Self::new(wire.log_id.map(log_id), Message::from_wire(wire.membership)?))
    }
}

#[derive(Serialize, Deserialize)]
enum Payload<'a> {
    Blank,
    /// This variant is only used for decoding. `EntryData` already holds a command in encoded form.
    Normal(&'a [u8]),
    Membership(Membership),
}

/// Encodes the payload of a log entry. A command is not copied.
pub(super) fn encode_payload(payload: &types::Payload) -> Bytes {
    let payload = match payload {
        types::Payload::Normal(data) => return data.payload.clone(),
        types::Payload::Blank => Payload::Blank,
        types::Payload::Membership(members) => Payload::Membership(members.to_wire()),
    };
    types::encode(&payload).into()
}

/// Decodes the payload at the beginning of `rest`, which must be a slice of `bytes`. A decoded
/// command points into `bytes` instead of being copied.
pub(super) fn next_payload(bytes: &Bytes, rest: &mut &[u8]) -> io::Result<types::Payload> {
    let from_here = *rest;
    Ok(match next(rest)? {
        Payload::Blank => types::Payload::Blank,
        Payload::Normal(command) => {
            let payload = bytes.slice_ref(&from_here[..from_here.len() - rest.len()]);
            let header_bytes = payload.len() - command.len();
            types::Payload::Normal(EntryData { payload, header_bytes })
        }
        Payload::Membership(members) => types::Payload::Membership(Message::from_wire(members)?),
    })
}

/// The fields of an append request before its entries. Each entry is a log id and a `Payload`, and
/// the leader's committed log id follows the last entry.
#[derive(Serialize, Deserialize)]
struct AppendHeader {
    vote: Vote,
    prev_log_id: Option<LogId>,
    n_entries: usize,
}

/// An upper bound on the encoded size of a request without its entries. The same bound holds for an
/// entry without its payload.
const IDS_BYTES: usize = 80;

/// Encodes a request into a buffer of sufficient size, so that the commands are not copied again
/// while the buffer grows.
pub(crate) fn encode_append(request: &AppendEntriesRequest<TypeConfig>) -> Bytes {
    let AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = request;
    let commands = entries.iter().map(|entry| match &entry.payload {
        types::Payload::Normal(data) => data.payload.len(),
        _ => 0,
    });
    let size_bytes = commands.sum::<usize>() + (entries.len() + 1) * IDS_BYTES;
    let header = AppendHeader {
        vote: vote.to_wire(),
        prev_log_id: prev_log_id.as_ref().map(stored_id),
        n_entries: entries.len(),
    };
    let mut out = types::encode_onto(&header, Vec::with_capacity(size_bytes));
    for entry in entries {
        out = types::encode_onto(&stored_id(&entry.log_id), out);
        out.extend_from_slice(&encode_payload(&entry.payload));
    }
    types::encode_onto(&leader_commit.as_ref().map(stored_id), out).into()
}

/// Decodes a request field by field, so that its commands share the message's bytes.
pub(crate) fn decode_append(message: &Bytes) -> io::Result<AppendEntriesRequest<TypeConfig>> {
    let mut rest = &message[..];
    let AppendHeader { vote, prev_log_id, n_entries } = next(&mut rest)?;
    let mut entries = Vec::new();
    for _ in 0..n_entries {
        let id = log_id(next(&mut rest)?);
        entries.push(types::Entry::new(id, next_payload(message, &mut rest)?));
    }
    let leader_commit: Option<LogId> = next(&mut rest)?;
    Ok(AppendEntriesRequest {
        vote: Message::from_wire(vote)?,
        prev_log_id: prev_log_id.map(log_id),
        entries,
        leader_commit: leader_commit.map(log_id),
    })
}

/// The response to an append request outside of a stream. The response names no log position, so it
/// can only be interpreted together with its request.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    /// Unused. No version of Kontiki sends this variant, but removing it would renumber the later
    /// variants.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    pub(crate) fn new(result: &AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.to_wire()),
        }
    }

    pub(crate) fn into_result(
        self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> io::Result<AppendResult<TypeConfig>> {
        match (self, request.prev_log_id) {
            (Self::Success, _) => Ok(Ok(request.last_log_id())),
            (Self::Conflict, Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            (Self::HigherVote(vote), _) => {
                Ok(Err(AppendError::HigherVote(Message::from_wire(vote)?)))
            }
            (response @ (Self::PartialSuccess(_) | Self::Conflict), _) => {
                Err(invalid(format!("{response:?} is not a valid response to {request}")))
            }
        }
    }
}

/// Why a request in a replication stream was rejected. The format has no field for openraft's
/// conflict hint, so the leader finds the last matching entry by binary search.
#[derive(Serialize, Deserialize)]
pub(crate) enum StreamError {
    Conflict(LogId),
    HigherVote(Vote),
}

/// The response to a request in a replication stream.
impl Message for AppendResult<TypeConfig> {
    type Wire = Result<Option<LogId>, StreamError>;

    fn to_wire(&self) -> Self::Wire {
        match self {
            Ok(matching) => Ok(matching.as_ref().map(stored_id)),
            Err(AppendError::Conflict { log_id, hint: _ }) => {
                Err(StreamError::Conflict(stored_id(log_id)))
            }
            Err(AppendError::HigherVote(vote)) => Err(StreamError::HigherVote(vote.to_wire())),
        }
    }

    fn from_wire(wire: Self::Wire) -> io::Result<Self> {
        Ok(match wire {
            Ok(matching) => Ok(matching.map(log_id)),
            Err(StreamError::Conflict(id)) => {
                Err(AppendError::Conflict { log_id: log_id(id), hint: None })
            }
            Err(StreamError::HigherVote(vote)) => {
                Err(AppendError::HigherVote(Message::from_wire(vote)?))
            }
        })
    }
}

impl Message for raft::SnapshotResponse<TypeConfig> {
    type Wire = Vote;

    fn to_wire(&self) -> Vote {
        let Self { vote } = self;
        vote.to_wire()
    }

    fn from_wire(vote: Vote) -> io::Result<Self> {
        Ok(Self { vote: Message::from_wire(vote)? })
    }
}

/// A request for a vote or a pre-vote.
#[derive(Serialize, Deserialize)]
struct VoteRequest {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// Whether a leader has asked the candidate to take over, in which case voters do not wait for
    /// the leader's lease to expire.
    leadership_transfer: bool,
}

pub(crate) fn encode_vote_request(request: &raft::VoteRequest<TypeConfig>) -> Bytes {
    let raft::VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
    let request = VoteRequest {
        vote: vote.to_wire(),
        last_log_id: last_log_id.as_ref().map(stored_id),
        leadership_transfer: leadership_transfer_from.is_some(),
    };
    types::encode(&request).into()
}

/// Decodes a request for a vote or a pre-vote.
///
/// To protect lease reads, openraft lets a leadership transfer override only the lease of the
/// leader that ordered the transfer. Our message does not name that leader, and our reads do not
/// rely on leases. So a transfer is treated as if the leader in the receiver's `own_vote` had
/// ordered it.
pub(crate) fn decode_vote_request(
    bytes: &[u8],
    own_vote: Option<types::Vote>,
) -> io::Result<raft::VoteRequest<TypeConfig>> {
    let VoteRequest { vote, last_log_id, leadership_transfer } = types::decode(bytes)?;
    Ok(raft::VoteRequest {
        vote: Message::from_wire(vote)?,
        last_log_id: last_log_id.map(log_id),
        leadership_transfer_from: if leadership_transfer { own_vote } else { None },
    })
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteResponse {
    vote: Vote,
    vote_granted: bool,
    last_log_id: Option<LogId>,
}

impl Message for raft::VoteResponse<TypeConfig> {
    type Wire = VoteResponse;

    fn to_wire(&self) -> VoteResponse {
        let Self { vote, vote_granted, last_log_id } = self;
        let last_log_id = last_log_id.as_ref().map(stored_id);
        VoteResponse { vote: vote.to_wire(), vote_granted: *vote_granted, last_log_id }
    }

    fn from_wire(wire: VoteResponse) -> io::Result<Self> {
        Ok(Self {
            vote: Message::from_wire(wire.vote)?,
            vote_granted: wire.vote_granted,
            last_log_id: wire.last_log_id.map(log_id),
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct TransferRequest {
    from_leader: Vote,
    to: ReplicaId,
    last_log_id: Option<LogId>,
}

impl Message for raft::TransferLeaderRequest<TypeConfig> {
    type Wire = TransferRequest;

    fn to_wire(&self) -> TransferRequest {
        TransferRequest {
            from_leader: self.from_leader().to_wire(),
            to: *self.to_node_id(),
            last_log_id: self.last_log_id().map(stored_id),
        }
    }

    fn from_wire(wire: TransferRequest) -> io::Result<Self> {
        Ok(Self::new(Message::from_wire(wire.from_leader)?, wire.to, wire.last_log_id.map(log_id)))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum TransferError {
    VoteChanged { expected: Vote, actual: Vote },
    LogNotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}

impl Message for raft::TransferLeaderResponse<TypeConfig> {
    type Wire = Result<(), TransferError>;

    fn to_wire(&self) -> Self::Wire {
        self.as_ref().copied().map_err(|error| match error {
            raft::TransferLeaderError::VoteChanged { expected, actual } => {
                TransferError::VoteChanged {
                    expected: expected.to_wire(),
                    actual: actual.to_wire(),
                }
            }
            raft::TransferLeaderError::LogNotFlushed { expected, actual } => {
                TransferError::LogNotFlushed {
                    expected: expected.as_ref().map(stored_id),
                    actual: actual.as_ref().map(stored_id),
                }
            }
        })
    }

    fn from_wire(wire: Self::Wire) -> io::Result<Self> {
        Ok(match wire {
            Ok(()) => Ok(()),
            Err(TransferError::VoteChanged { expected, actual }) => {
                Err(raft::TransferLeaderError::VoteChanged {
                    expected: Message::from_wire(expected)?,
                    actual: Message::from_wire(actual)?,
                })
            }
            Err(TransferError::LogNotFlushed { expected, actual }) => {
                Err(raft::TransferLeaderError::LogNotFlushed {
                    expected: expected.map(log_id),
                    actual: actual.map(log_id),
                })
            }
        })
    }
}
