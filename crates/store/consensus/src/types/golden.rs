//! Golden tests for the encoding of every Raft message, log entry and membership.
//!
//! Older versions read and write exactly these bytes. If an update of openraft changes its types,
//! adapt the conversions in `wire`. Do not change the bytes here, because that would break rolling
//! upgrades and rollbacks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse,
    TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::wire::{AppendResponse, Message, decode_append, encode_append};
use super::*;

/// Term 3, replica 2 (written as an `Option`), committed.
const VOTE: &[u8] = &[3, 1, 2, 1];
/// Term 3, index 300.
const LOG_ID: &[u8] = &[3, 0xac, 2];
/// A change from voter 1 to voters 1 and 2, followed by the name and both addresses of each.
const MEMBERSHIP: &[u8] = b"\x02\x01\x01\x02\x01\x02\x02\x01\x01a\x01p\x01q\x02\x01b\x01p\x01q";

fn sample_vote() -> Vote {
    vote(storage::Vote { term: 3, voted_for: 2, committed: true })
}

fn sample_id() -> LogId {
    log_id(storage::LogId { term: 3, index: 300 })
}

fn sample_membership() -> Members {
    let node =
        |name: &str| PeerNode { name: name.to_owned(), peer: "p".to_owned(), api: "q".to_owned() };
    let voters = vec![BTreeSet::from([1]), BTreeSet::from([1, 2])];
    let nodes = BTreeMap::from([(1, node("a")), (2, node("b"))]);
    Members::new(voters, nodes).unwrap()
}

fn sample_command() -> Payload {
    Payload::Normal(EntryData::with_header([&[0; HEADER_BYTES][..], b"xy"].concat()))
}

fn heartbeat(prev_log_id: Option<LogId>) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest { vote: sample_vote(), prev_log_id, entries: vec![], leader_commit: None }
}

/// Checks that a value is written as the concatenation of `parts`, and read from it.
#[track_caller]
fn check<T: Message + PartialEq + Debug>(value: T, parts: &[&[u8]]) {
    let bytes = parts.concat();
    assert_eq!(wire::encode(&value), bytes, "{value:?}");
    assert_eq!(wire::decode::<T>(&bytes).unwrap(), value);
}

#[track_caller]
fn check_payload(payload: Payload, parts: &[&[u8]]) {
    let written = Entry::new(sample_id(), payload);
    let stored = stored_entry(&written);
    assert_eq!(stored.payload, parts.concat());
    assert_eq!(entry(&stored).unwrap(), written);
}

/// Checks the response to a heartbeat whose previous entry is `sample_id`.
#[track_caller]
fn check_response(result: AppendResult<TypeConfig>, parts: &[&[u8]]) {
    let bytes = parts.concat();
    assert_eq!(encode(&AppendResponse::new(&result)), bytes);
    let read: AppendResponse = decode(&bytes).unwrap();
    assert_eq!(read.into_result(&heartbeat(Some(sample_id()))).unwrap(), result);
}

/// The receiver follows the leader of `sample_vote`.
#[track_caller]
fn check_vote_request(request: VoteRequest<TypeConfig>, parts: &[&[u8]]) {
    let bytes = parts.concat();
    assert_eq!(wire::encode_vote_request(&request), bytes);
    assert_eq!(wire::decode_vote_request(&bytes, Some(sample_vote())).unwrap(), request);
}

#[test]
fn stored_values_keep_their_bytes() {
    check_payload(Payload::Blank, &[&[0]]);
    check_payload(sample_command(), &[b"\x01\x02xy"]);
    let change = Payload::Membership(sample_membership());
    check_payload(change, &[&[2], MEMBERSHIP]);
    let stored = Membership::new(Some(sample_id()), sample_membership());
    check(stored, &[&[1], LOG_ID, MEMBERSHIP]);
    check(Membership::default(), &[&[0, 0, 0]]);
}

#[test]
fn replication_messages_keep_their_bytes() {
    let request = AppendEntriesRequest::<TypeConfig> {
        vote: sample_vote(),
        prev_log_id: Some(sample_id()),
        entries: vec![Entry::new(sample_id(), Payload::Blank)],
        leader_commit: None,
    };
    let bytes = Bytes::from([VOTE, &[1], LOG_ID, &[1], LOG_ID, &[0], &[0]].concat());
    assert_eq!(encode_append(&request), bytes);
    assert_eq!(encode_append(&decode_append(&bytes).unwrap()), bytes);

    let conflict = |hint| AppendError::Conflict { log_id: sample_id(), hint };
    let higher = || AppendError::HigherVote(sample_vote());
    check_response(Ok(Some(sample_id())), &[&[0]]);
    let partial = AppendResponse::PartialSuccess(Some(stored_id(&sample_id())));
    assert_eq!(encode(&partial), [&[1, 1], LOG_ID].concat());
    check_response(Err(conflict(None)), &[&[2]]);
    check_response(Err(higher()), &[&[3], VOTE]);

    type Streamed = AppendResult<TypeConfig>;
    check(Streamed::Ok(None), &[&[0, 0]]);
    check(Streamed::Ok(Some(sample_id())), &[&[0, 1], LOG_ID]);
    check(Streamed::Err(conflict(None)), &[&[1, 0], LOG_ID]);
    let hinted = Streamed::Err(conflict(Some(ConflictHint::new(vec![sample_id()]))));
    assert_eq!(wire::encode(&hinted), [&[1, 0], LOG_ID].concat());
    check(Streamed::Err(higher()), &[&[1, 1], VOTE]);

    check(sample_vote(), &[VOTE]);
    check(SnapshotResponse::<TypeConfig>::new(sample_vote()), &[VOTE]);
}

#[test]
fn election_messages_keep_their_bytes() {
    for leadership_transfer in [false, true] {
        let request = VoteRequest::<TypeConfig> {
            vote: sample_vote(),
            last_log_id: Some(sample_id()),
            leadership_transfer_from: leadership_transfer.then(sample_vote),
        };
        let flag = [u8::from(leadership_transfer)];
        check_vote_request(request, &[VOTE, &[1], LOG_ID, &flag]);
    }
    let refusal = VoteResponse::<TypeConfig>::new(sample_vote(), Some(sample_id()), false);
    check(refusal, &[VOTE, &[0, 1], LOG_ID]);

    let transfer = TransferLeaderRequest::<TypeConfig>::new(sample_vote(), 7, Some(sample_id()));
    check(transfer, &[VOTE, &[7, 1], LOG_ID]);

    type Response = TransferLeaderResponse<TypeConfig>;
    check(Response::Ok(()), &[&[0]]);
    let changed =
        TransferLeaderError::VoteChanged { expected: sample_vote(), actual: sample_vote() };
    check(Response::Err(changed), &[&[1, 0], VOTE, VOTE]);
    let behind = TransferLeaderError::LogNotFlushed { expected: Some(sample_id()), actual: None };
    check(Response::Err(behind), &[&[1, 1, 1], LOG_ID, &[0]]);
}

#[test]
fn append_request_keeps_its_bytes_with_every_kind_of_entry() {
    let payloads = [Payload::Blank, sample_command(), Payload::Membership(sample_membership())];
    let request = AppendEntriesRequest::<TypeConfig> {
        vote: sample_vote(),
        prev_log_id: None,
        entries: payloads.map(|payload| Entry::new(sample_id(), payload)).into(),
        leader_commit: Some(sample_id()),
    };
    let entries = [LOG_ID, &[0], LOG_ID, b"\x01\x02xy", LOG_ID, &[2], MEMBERSHIP].concat();
    let bytes = Bytes::from([VOTE, &[0, 3], &entries, &[1], LOG_ID].concat());
    assert_eq!(encode_append(&request), bytes);
    let read = decode_append(&bytes).unwrap();
    assert_eq!(read.entries, request.entries);
    assert_eq!(encode_append(&read), bytes);
}

#[test]
fn messages_without_log_ids_keep_their_bytes() {
    let candidate = vote(storage::Vote { term: 300, voted_for: 200, committed: false });
    let candidate_bytes: &[u8] = &[0xac, 2, 1, 0xc8, 1, 0];
    check_vote_request(VoteRequest::new(candidate, None), &[candidate_bytes, &[0, 0]]);
    check(VoteResponse::<TypeConfig>::new(candidate, None, true), &[candidate_bytes, &[1, 0]]);
    check(crate::election::pre_vote::refusal(), &[&[0, 1, 0, 0, 0, 0]]);
    check(TransferLeaderRequest::<TypeConfig>::new(sample_vote(), 2, None), &[VOTE, &[2, 0]]);
}

#[test]
fn errors_of_a_transfer_keep_the_order_of_their_fields() {
    type Response = TransferLeaderResponse<TypeConfig>;
    let actual = vote(storage::Vote { term: 4, voted_for: 1, committed: false });
    let changed = TransferLeaderError::VoteChanged { expected: sample_vote(), actual };
    check(Response::Err(changed), &[&[1, 0], VOTE, &[4, 1, 1, 0]]);
    let behind = TransferLeaderError::LogNotFlushed { expected: None, actual: Some(sample_id()) };
    check(Response::Err(behind), &[&[1, 1, 0, 1], LOG_ID]);
}

#[test]
fn membership_with_a_learner_keeps_its_bytes() {
    let nodes = BTreeMap::from([(1, PeerNode::default()), (200, PeerNode::default())]);
    let membership = Members::new(vec![BTreeSet::from([1])], nodes).unwrap();
    check_payload(
        Payload::Membership(membership),
        &[&[2, 1, 1, 1, 2, 1, 0, 0, 0, 0xc8, 1, 0, 0, 0]],
    );
}

#[test]
fn impossible_values_are_rejected() {
    assert!(wire::decode::<Vote>(&[3, 0, 1]).is_err(), "a vote for nobody");
    assert!(stored_membership(&[0, 1, 1, 1, 0]).is_err(), "a voter without addresses");
    assert!(AppendResponse::Conflict.into_result(&heartbeat(None)).is_err());
    assert!(AppendResponse::PartialSuccess(None).into_result(&heartbeat(None)).is_err());
}
