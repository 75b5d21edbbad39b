//! Typed calls between replicas.
//!
//! A [`PeerMethod`] declares the name of a call and the encodings of its messages. Replicas of
//! different releases call each other during an upgrade, so a declaration must never change. A
//! replica that does not know a method answers with [`CallError::UnknownMethod`].

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use kontiki_base::task::{TaskKind, spawn};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use crate::{CallError, CallHandler, CallStream, Peers, ReplicaId};

type DecodeError = Box<dyn std::error::Error + Send + Sync>;

/// How a message is turned into bytes and back.
pub struct Codec<T> {
    pub encode: fn(&T) -> Bytes,
    pub decode: fn(Bytes) -> Result<T, DecodeError>,
}

impl Codec<()> {
    /// Sends no bytes, and ignores any that it receives.
    pub const EMPTY: Self = Self { encode: |()| Bytes::new(), decode: |_| Ok(()) };
}

impl Codec<Bytes> {
    /// Sends the bytes as they are.
    pub const RAW: Self = Self { encode: Bytes::clone, decode: Ok };
}

impl<T: Serialize + DeserializeOwned> Codec<T> {
    pub const JSON: Self = Self {
        encode: |value| serde_json::to_vec(value).expect("a message serializes to JSON").into(),
        decode: |bytes| Ok(serde_json::from_slice(&bytes)?),
    };
}

impl<T: prost::Message + Default> Codec<T> {
    pub const PROTOBUF: Self = Self {
        encode: |value| value.encode_to_vec().into(),
        decode: |bytes| Ok(T::decode(bytes)?),
    };
}

/// A method that replicas call on each other. A call has one request and any number of responses.
pub struct PeerMethod<Request, Response> {
    name: &'static str,
    request: Codec<Request>,
    response: Codec<Response>,
}

impl<Request, Response> PeerMethod<Request, Response>
where
    Request: Send + Sync + 'static,
    Response: Send + 'static,
{
    pub const fn new(
        name: &'static str,
        request: Codec<Request>,
        response: Codec<Response>,
    ) -> Self {
        Self { name, request, response }
    }

    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Calls a replica, which may be this one, and returns the first response.
    pub async fn call(
        &self,
        peers: &dyn Peers,
        to: ReplicaId,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, CallError> {
        self.call_through(|name, payload| peers.call(to, name, payload), request, timeout).await
    }

    /// Like `call`, but `send` delivers the call. The Raft layer uses this to reach a replica at an
    /// address that is not in the cluster's member list yet.
    pub async fn call_through<F: Future<Output = Result<CallStream, CallError>>>(
        &self,
        send: impl FnOnce(&'static str, Bytes) -> F,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, CallError> {
        let sending = send(self.name, (self.request.encode)(request));
        let first =
            tokio::time::timeout(timeout, async { sending.await?.next().await.transpose() });
        match first.await {
            Ok(Ok(Some(bytes))) => decode(self.name, self.response.decode, bytes),
            Ok(Ok(None)) => Err(CallError::Unreachable("the replica sent no response".to_owned())),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(CallError::Unreachable(format!("no answer in {timeout:?}"))),
        }
    }

    /// Calls a replica, and returns all responses as a stream. The caller sets the time limit.
    pub async fn call_streaming(
        &self,
        peers: &dyn Peers,
        to: ReplicaId,
        request: &Request,
    ) -> Result<BoxStream<'static, Result<Response, CallError>>, CallError> {
        let responses = peers.call(to, self.name, (self.request.encode)(request)).await?;
        let name = self.name;
        let decode_response = self.response.decode;
        Ok(responses.map(move |bytes| decode(name, decode_response, bytes?)).boxed())
    }

    /// Answers each call with one response.
    pub fn serve<S, F>(
        &self,
        peers: &dyn Peers,
        state: impl HandlerState<S>,
        respond: impl Fn(Arc<S>, Request) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<Response, CallError>> + Send + 'static,
    {
        self.serve_streaming(peers, state, move |state, request| {
            respond(state, request).map_ok(|response| vec![response])
        });
    }

    /// Answers each call with any number of responses.
    pub fn serve_streaming<S, F>(
        &self,
        peers: &dyn Peers,
        state: impl HandlerState<S>,
        respond: impl Fn(Arc<S>, Request) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<Vec<Response>, CallError>> + Send + 'static,
    {
        let handler = self.handler(state, move |state, _, request| respond(state, request));
        peers.handle_calls(self.name, handler);
    }

    /// Builds a handler without registering it. `respond` also gets the ID of the caller.
    pub fn handler<S, F>(
        &self,
        state: impl HandlerState<S>,
        respond: impl Fn(Arc<S>, ReplicaId, Request) -> F + Send + Sync + 'static,
    ) -> Arc<dyn CallHandler>
    where
        F: Future<Output = Result<Vec<Response>, CallError>> + Send + 'static,
    {
        let name = self.name;
        let decode_request = self.request.decode;
        let encode = self.response.encode;
        Arc::new(Handler(Box::new(move |from, payload| {
            let state = state.get().ok_or_else(stopping)?;
            let responding = respond(state, from, decode(name, decode_request, payload)?);
            let to_stream = move |responses: Vec<Response>| {
                stream::iter(responses).map(move |response| Ok(encode(&response))).boxed()
            };
            Ok(responding.map_ok(to_stream).boxed())
        })))
    }
}

/// The state that a handler works on.
///
/// The Raft layer owns the registered handlers. If the state in turn owns the Raft layer, pass a
/// `Weak` to avoid a reference cycle. Calls are refused once that state has been dropped.
pub trait HandlerState<S>: Send + Sync + 'static {
    fn get(&self) -> Option<Arc<S>>;
}

impl<S: Send + Sync + 'static> HandlerState<S> for Arc<S> {
    fn get(&self) -> Option<Arc<S>> {
        Some(Arc::clone(self))
    }
}

impl<S: Send + Sync + 'static> HandlerState<S> for Weak<S> {
    fn get(&self) -> Option<Arc<S>> {
        self.upgrade()
    }
}

/// Computes a response on another runtime. Calls arrive on Raft's threads, so a handler that reads
/// files or does other slow work must move that work elsewhere.
pub async fn respond_on<T: Send + 'static>(
    runtime: Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, CallError> {
    let task = {
        let _entered = runtime.enter();
        spawn(TaskKind::Request, work)
    };
    task.await.map_err(|_| stopping())
}

type Responding = BoxFuture<'static, Result<CallStream, CallError>>;
type Respond = dyn Fn(ReplicaId, Bytes) -> Result<Responding, CallError> + Send + Sync;

struct Handler(Box<Respond>);

impl CallHandler for Handler {
    fn call(&self, from: ReplicaId, payload: Bytes) -> Responding {
        (self.0)(from, payload).unwrap_or_else(|error| std::future::ready(Err(error)).boxed())
    }
}

fn decode<T>(
    method: &str,
    decode: fn(Bytes) -> Result<T, DecodeError>,
    bytes: Bytes,
) -> Result<T, CallError> {
    decode(bytes)
        .map_err(|error| CallError::Refused(format!("malformed message in {method:?}: {error}")))
}

fn stopping() -> CallError {
    CallError::Refused("the replica is stopping".to_owned())
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt as _;

    use super::*;
    use crate::testing::SoleReplica;

    const ADD: PeerMethod<Vec<u32>, u32> = PeerMethod::new("add", Codec::JSON, Codec::JSON);
    const TIMEOUT: Duration = Duration::from_secs(2);

    async fn add(offset: Arc<u32>, numbers: Vec<u32>) -> Result<u32, CallError> {
        Ok(*offset + numbers.iter().sum::<u32>())
    }

    #[tokio::test]
    async fn messages_have_no_envelope_and_malformed_ones_are_refused() {
        let replica = SoleReplica::new("c");
        ADD.serve(&*replica, Arc::new(10), add);
        assert_eq!(ADD.call(&*replica, 1, &vec![1, 2], TIMEOUT).await, Ok(13));
        let responses = replica.call(1, "add", "[1,2]".into()).await.unwrap();
        assert_eq!(responses.try_collect::<Vec<_>>().await.unwrap(), ["13"]);
        let refused = replica.call(1, "add", "[1,".into()).await.err().unwrap();
        assert!(refused.to_string().starts_with("malformed message in \"add\""), "{refused}");
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_stopped_and_silent_callees_give_different_errors() {
        let replica = SoleReplica::new("c");
        let call = async || ADD.call(&*replica, 1, &Vec::new(), TIMEOUT).await.unwrap_err();
        assert_eq!(call().await, CallError::UnknownMethod("add".into()));
        ADD.serve(&*replica, Weak::new(), add);
        assert_eq!(call().await, stopping());
        ADD.serve(&*replica, Arc::new(()), |_, _| std::future::pending());
        assert_eq!(call().await, CallError::Unreachable("no answer in 2s".into()));
    }
}
