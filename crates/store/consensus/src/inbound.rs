//! Handles the requests of other replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_stream::stream;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use kontiki_replication::{CallError, CallStream, ReplicaId};
use kontiki_storage::Manifest;
use openraft::raft::StreamAppendResult;
use serde::Serialize;

use crate::disk::Snapshot;
use crate::membership::{self, Change};
use crate::replica::Replica;
use crate::transport::{Chunk, Inbound, Messages, Request, RequestKind, TransportError};
use crate::types::TypeConfig;
use crate::{MembershipError, forward, machine, reads, types};

type Answer = Result<Bytes, TransportError>;

impl Inbound for Arc<Replica> {
    fn request(&self, _from: ReplicaId, request: Request) -> BoxFuture<'static, Answer> {
        let replica = Arc::clone(self);
        async move { answer(&replica, request).await }.boxed()
    }

    fn append_stream(&self, _from: ReplicaId, mut requests: Messages) -> Messages {
        if let Err(error) = check_admitted(self) {
            return futures::stream::iter([Err(error)]).boxed();
        }
        let decoded = stream! {
            while let Some(Ok(bytes)) = requests.next().await {
                let Ok(request) = types::append_request(&bytes) else { break };
                yield request;
            }
        };
        news(self.raft.stream_append(decoded))
            .map(|answer| encode(answer.map_err(refused)?))
            .boxed()
    }

    fn install_snapshot(
        &self,
        from: ReplicaId,
        vote: Bytes,
        keyring: Bytes,
        manifest: Manifest,
        chunks: BoxStream<'static, Result<Chunk, TransportError>>,
    ) -> BoxFuture<'static, Answer> {
        let replica = Arc::clone(self);
        async move {
            check_admitted(&replica)?;
            let vote: types::Vote = types::decode(&vote).map_err(refused)?;
            let meta = machine::snapshot_meta(&manifest).map_err(refused)?;
            tracing::info!(from, bytes = manifest.size_bytes(), "receiving a snapshot");
            // Keeps the snapshot's keys until the snapshot is installed.
            let arriving = replica.machine.sealer.arriving(&keyring);
            let _arriving = arriving.map_err(refused)?;
            let snapshot = receive(&replica, manifest, chunks).await?;
            let snapshot = openraft::Snapshot { meta, snapshot };
            let installed = replica.raft.install_full_snapshot(vote, snapshot).await;
            encode(installed.map_err(refused)?)
        }
        .boxed()
    }

    fn call(
        &self,
        from: ReplicaId,
        method: String,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<CallStream, CallError>> {
        let handler = self.calls.read().get(&method).cloned();
        match handler {
            Some(handler) => handler.call(from, payload),
            None => futures::future::ready(Err(CallError::UnknownMethod(method))).boxed(),
        }
    }

    fn disconnected(&self, from: ReplicaId) {
        // If the queue is full, the leader is going to be checked anyway.
        let _ = self.broken.try_send(from);
    }
}

/// Leaves out answers that repeat the previous one. The leader announces each commit immediately by a message without entries.
/// Answering that too would cost it as much as an answer to entries, and tell it nothing new.
fn news<E>(
    answers: impl Stream<Item = Result<StreamAppendResult<TypeConfig>, E>>,
) -> impl Stream<Item = Result<StreamAppendResult<TypeConfig>, E>> {
    let mut told = None;
    answers.filter(move |answer| {
        let repeats = match answer {
            Ok(Ok(matching)) => told.replace(*matching) == Some(*matching),
            _ => false,
        };
        futures::future::ready(!repeats)
    })
}

/// A founder with an empty disk must not vote or answer until it is certain that it never took part before (see `replica_ids`).
fn check_admitted(replica: &Replica) -> Result<(), TransportError> {
    if replica.admitted.load(Ordering::Acquire) {
        Ok(())
    } else {
        Err(refused("this replica takes no part yet"))
    }
}

async fn answer(replica: &Arc<Replica>, request: Request) -> Answer {
    check_admitted(replica)?;
    let payload = &request.payload;
    let raft = &replica.raft;
    match request.kind {
        RequestKind::Append => {
            let rpc = types::append_request(payload).map_err(refused)?;
            encode(raft.append_entries(rpc).await.map_err(refused)?)
        }
        RequestKind::Vote => {
            let rpc = types::decode(payload).map_err(refused)?;
            encode(raft.vote(rpc).await.map_err(refused)?)
        }
        RequestKind::PreVote => {
            let rpc = types::decode(payload).map_err(refused)?;
            encode(raft.pre_vote(rpc).await.map_err(refused)?)
        }
        RequestKind::TransferLeader => {
            let rpc = types::decode(payload).map_err(refused)?;
            encode(raft.handle_transfer_leader(rpc).await.map_err(refused)?)
        }
        RequestKind::Propose => forward::accept(replica, request.payload)
            .await
            .map_err(refused),
        RequestKind::ReadIndex => encode(reads::confirm(replica).await),
        RequestKind::ChangeMembership => {
            let change: Change = types::decode(payload).map_err(refused)?;
            let leads = replica.leadership.borrow().leader == Some(replica.config.replica_id);
            encode(if leads {
                membership::change_here(replica, &change).await
            } else {
                Err(MembershipError::NoLeader)
            })
        }
    }
}

/// Writes the chunks of a snapshot to disk and verifies them, one by one and as a whole. The files are deleted again unless the
/// snapshot is installed.
async fn receive(
    replica: &Replica,
    manifest: Manifest,
    mut chunks: BoxStream<'static, Result<Chunk, TransportError>>,
) -> Result<Snapshot, TransportError> {
    let machine::Shared { state, host, .. } = &replica.machine;
    let mut receiver = state.receive_snapshot(manifest).map_err(refused)?;
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk?;
        let write = move || receiver.write(&chunk).map(|()| receiver);
        let written = host.blocking(write).await;
        receiver = written.map_err(refused)?.map_err(refused)?;
    }
    let finished = host.blocking(move || receiver.finish()).await;
    finished.map_err(refused)?.map_err(|error| {
        tracing::warn!(%error, "a received snapshot was refused");
        refused(error)
    })
}

fn encode<T: Serialize>(value: T) -> Answer {
    Ok(types::encode(&value).into())
}

fn refused(error: impl std::fmt::Display) -> TransportError {
    TransportError::Refused(error.to_string())
}

#[cfg(test)]
mod tests {
    use kontiki_storage::LogId;

    use super::*;

    #[tokio::test]
    async fn what_was_told_is_not_told_again() {
        let at = |index| Some(types::log_id(LogId { term: 1, index }));
        let answers = [None, None, at(3), at(3), at(5), at(5)];
        let answers = answers.map(|matching| Ok::<_, ()>(Ok(matching)));
        let told = news(futures::stream::iter(answers));
        let told: Vec<_> = told.map(|answer| answer.unwrap().unwrap()).collect().await;
        assert_eq!(told, [None, at(3), at(5)]);
    }
}
