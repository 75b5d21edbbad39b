//! Middleware in front of the generated gRPC servers. It serves version 1 of the object service,
//! and decides which responses are compressed.

use std::task::{Context, Poll};

use http::{Request, Uri};
use tonic::server::NamedService;
use tower::Service;

/// A request extension that marks a call of version 1. Audit records and flow control use it to
/// name the method that the client called.
#[derive(Clone, Copy)]
pub struct CalledAsV1;

/// Serves `kontiki.api.v1.ObjectService` by forwarding its calls to the server of version 2. This
/// works because the two versions are compatible on the wire.
#[derive(Clone)]
pub struct ObjectsV1<S>(pub S);

impl<S> NamedService for ObjectsV1<S> {
    const NAME: &'static str = "kontiki.api.v1.ObjectService";
}

impl<B, S: Service<Request<B>> + NamedService> Service<Request<B>> for ObjectsV1<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> S::Future {
        if let Ok(uri) = Uri::try_from(request.uri().path().replacen(Self::NAME, S::NAME, 1)) {
            *request.uri_mut() = uri;
        }
        request.extensions_mut().insert(CalledAsV1);
        self.0.call(request)
    }
}

/// Compresses a response only if the request was compressed. Most clients always accept gzip, so
/// they would otherwise pay for compression that they did not ask for.
#[derive(Clone)]
pub struct CompressOnRequest<S>(pub S);

impl<S: NamedService> NamedService for CompressOnRequest<S> {
    const NAME: &'static str = S::NAME;
}

impl<B, S: Service<Request<B>>> Service<Request<B>> for CompressOnRequest<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> S::Future {
        if request.headers().get("grpc-encoding").is_none_or(|encoding| encoding != "gzip") {
            request.headers_mut().remove("grpc-accept-encoding");
        }
        self.0.call(request)
    }
}

/// Configures a generated server with the message size limits and the compression of the public
/// API.
macro_rules! public {
    ($server:expr) => {
        $crate::wire::CompressOnRequest(
            $server
                .max_decoding_message_size($crate::MAX_MESSAGE_BYTES)
                .max_encoding_message_size($crate::MAX_MESSAGE_BYTES)
                .accept_compressed(tonic::codec::CompressionEncoding::Gzip)
                .send_compressed(tonic::codec::CompressionEncoding::Gzip),
        )
    };
}
pub(crate) use public;
