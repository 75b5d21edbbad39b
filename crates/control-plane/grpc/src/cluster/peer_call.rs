//! Calls to other replicas that send no request body and receive a single response.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use kontiki_consensus::Consensus;
use kontiki_replication::{CallError, ReplicaId};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("no answer in {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("the response is empty")]
    Empty,
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
}

pub async fn call(
    consensus: &Consensus,
    replica: ReplicaId,
    method: &'static str,
    timeout: Duration,
) -> Result<Bytes, Error> {
    let response = async {
        let mut stream = consensus.call(replica, method, Bytes::new()).await?;
        Ok(stream.next().await.ok_or(Error::Empty)??)
    };
    tokio::time::timeout(timeout, response).await.unwrap_or(Err(Error::Timeout(timeout)))
}

pub async fn call_proto<T: prost::Message + Default>(
    consensus: &Consensus,
    replica: ReplicaId,
    method: &'static str,
    timeout: Duration,
) -> Result<T, Error> {
    Ok(T::decode(call(consensus, replica, method, timeout).await?)?)
}
