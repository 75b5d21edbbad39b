//! The gRPC connection to containerd's socket, which serves both CRI and containerd's own API.

use std::error::Error as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::Uri;
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use super::Cri;
use super::lists::Lists;
use crate::{Error, Result};

/// containerd keeps everything that belongs to CRI in this namespace.
const NAMESPACE: &str = "k8s.io";
/// The largest message that containerd sends by default.
const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// How much of a response is buffered while nobody reads it. That happens when a layer is exported
/// to a slow receiver.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// All calls share the connection, so its window must be large enough that unread responses cannot
/// use it up.
const CONNECTION_WINDOW_BYTES: u32 = 1024 * STREAM_WINDOW_BYTES;

/// Connects on first use, and again whenever the connection is lost. Clones share the connection.
#[derive(Clone)]
pub(super) struct Connection {
    socket: Arc<Path>,
    channel: Arc<OnceLock<Channel>>,
    pub lists: Arc<Lists>,
}

impl Connection {
    pub fn new(socket: &Path) -> Self {
        Self { socket: socket.into(), channel: Arc::default(), lists: Arc::default() }
    }

    /// A client that is ready for one call.
    pub async fn grpc(&self) -> Result<Grpc<Channel>> {
        let channel = self.channel.get_or_init(|| connect_lazily(self.socket.to_path_buf()));
        let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        grpc.ready().await.map_err(|error| Error::Unreachable(error.to_string()))?;
        Ok(grpc)
    }

    /// Like [`Self::unary`], for callers that need the status code of a failure.
    pub async fn call<Q, R>(
        &self,
        path: &'static str,
        message: Q,
        timeout: Duration,
    ) -> std::result::Result<R, Status>
    where
        Q: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        let call = async {
            let mut grpc = self.grpc().await.map_err(|it| Status::unavailable(it.to_string()))?;
            let path = PathAndQuery::from_static(path);
            let codec = ProstCodec::<Q, R>::default();
            Ok(grpc.unary(request(message), path, codec).await?.into_inner())
        };
        tokio::time::timeout(timeout, call).await.unwrap_or_else(|_| {
            let seconds = timeout.as_secs();
            Err(Status::unavailable(format!("containerd did not answer {path} within {seconds}s")))
        })
    }

    pub async fn unary<Q, R>(&self, path: &'static str, message: Q, timeout: Duration) -> Result<R>
    where
        Q: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        Ok(self.call(path, message, timeout).await?)
    }
}

fn connect_lazily(socket: PathBuf) -> Channel {
    let connector = tower::service_fn(move |_: Uri| {
        let socket = socket.clone();
        async move {
            UnixStream::connect(&socket).await.map(TokioIo::new).map_err(|error| {
                std::io::Error::new(error.kind(), format!("{}: {error}", socket.display()))
            })
        }
    });
    Endpoint::from_static("http://containerd")
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .connect_with_connector_lazy(connector)
}

impl Cri {
    pub(crate) async fn unary<Q, R>(
        &self,
        path: &'static str,
        request: Q,
        timeout: Duration,
    ) -> Result<R>
    where
        Q: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        self.connection.unary(path, request, timeout).await
    }

    /// A client that is ready for one call, such as a streaming one.
    pub(crate) async fn grpc(&self) -> Result<Grpc<Channel>> {
        self.connection.grpc().await
    }
}

/// Wraps a message with the header that containerd's own API requires.
pub(crate) fn request<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("containerd-namespace", MetadataValue::from_static(NAMESPACE));
    request
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        let message = status.message().to_owned();
        match status.code() {
            // Only a failure of the connection has a source; containerd's answers have none.
            _ if status.source().is_some() => Self::Unreachable(message),
            Code::Unavailable | Code::Cancelled => Self::Unreachable(message),
            // containerd 1.7 reports this without a code while it recovers its state.
            _ if message == "server is not initialized yet" => Self::Unreachable(message),
            Code::NotFound => Self::NotFound(message),
            Code::AlreadyExists | Code::FailedPrecondition => Self::Conflict(message),
            _ => Self::Refused(message),
        }
    }
}
