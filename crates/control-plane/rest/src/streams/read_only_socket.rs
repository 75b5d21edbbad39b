//! Watches and followed logs over a WebSocket, on which the client only reads, as browsers use it
//! (upstream's `HandleWS`).

use axum::extract::Request;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _};
use http::Method;
use http::header::UPGRADE;
use hyper::upgrade::OnUpgrade;
use kontiki_streaming::read_only::{self, Delivery, Message};

use super::upgrade::{self, Rejection, UpgradeRequest};
use crate::encoding::respond::Response;
use crate::server::graceful_shutdown::Draining;

/// The supported protocols: unchanged messages, or base64 for clients that can only read text.
const PROTOCOLS: &[&str] = &["", "binary.k8s.io", BASE64];
const BASE64: &str = "base64.binary.k8s.io";

/// A request to receive the response over a WebSocket.
pub struct ReadOnlySocket {
    connection: OnUpgrade,
    requested: UpgradeRequest,
    protocol: &'static str,
    draining: Option<Draining>,
    delivery: Delivery,
}

impl ReadOnlySocket {
    /// Returns `None` if the request does not ask for a WebSocket.
    pub fn from_request(request: &mut Request) -> Option<Result<Self, Rejection>> {
        let method = request.method();
        let headers = request.headers();
        // Without the header, `parse` would render a rejection that nobody reads.
        if *method != Method::GET || !headers.contains_key(UPGRADE) {
            return None;
        }
        match upgrade::parse(method, headers) {
            Ok(requested @ UpgradeRequest::WebSocket(..)) => Some(Self::new(request, requested)),
            // Other upgrades are ignored, and the client gets an ordinary response.
            Ok(UpgradeRequest::Spdy(_)) | Err(_) => None,
        }
    }

    fn new(request: &mut Request, requested: UpgradeRequest) -> Result<Self, Rejection> {
        Ok(Self {
            protocol: requested.protocol(PROTOCOLS, &[])?,
            connection: upgrade::connection(request)?,
            draining: request.extensions_mut().remove(),
            requested,
            delivery: Delivery::Resumable,
        })
    }

    /// Waits for a slow client, instead of disconnecting it.
    pub fn with_complete_delivery(self) -> Self {
        Self { delivery: Delivery::Complete, ..self }
    }

    /// Switches protocols, and sends data as it arrives. `context` is kept until the connection
    /// ends.
    pub fn send_bytes(
        self,
        context: impl Send + 'static,
        chunks: BoxStream<'static, Bytes>,
    ) -> Response {
        let is_base64 = self.protocol == BASE64;
        let message = move |chunk: Bytes| {
            if is_base64 {
                Message::Text(STANDARD.encode(chunk).into())
            } else {
                Message::Binary(chunk)
            }
        };
        // Like upstream, begin with an empty message, so that the client notices immediately that
        // it is connected.
        let first = futures::stream::iter([message(Bytes::new())]);
        self.send(context, first.chain(chunks.map(message)).boxed())
    }

    /// Switches protocols, and sends messages. `context` is kept until the connection ends.
    pub fn send(
        self,
        context: impl Send + 'static,
        messages: BoxStream<'static, Message>,
    ) -> Response {
        let messages = messages.take_until(Draining::wait(self.draining)).boxed();
        let serve = move |_, io, buffered: Bytes| async move {
            read_only::run(io, &buffered, messages, self.delivery).await
        };
        upgrade::switch(self.connection, self.requested, self.protocol, context, serve)
    }
}
