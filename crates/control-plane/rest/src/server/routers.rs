//! Chooses between REST and gRPC for each request on the shared port.

use axum::Router;
use axum::extract::Request;
use axum::middleware::from_fn;
use http::StatusCode;
use kontiki_apiserver::authn::revocation::OpenConnections;
use kontiki_base::limits::REQUEST_HEADERS;

use crate::encoding::codec;
use crate::encoding::respond::{self, Response};
use crate::handlers::layers;

/// The APIs that are served on one port: REST, and optionally gRPC.
#[derive(Clone)]
pub struct Routers {
    rest: Router,
    grpc: Option<Router>,
    too_many_headers: Router,
    pub(crate) connections: OpenConnections,
}

impl From<Router> for Routers {
    fn from(rest: Router) -> Self {
        let too_many_headers = Router::new().fallback(reject_too_many_headers);
        Self { rest, grpc: None, too_many_headers, connections: OpenConnections::default() }
    }
}

impl Routers {
    pub fn with_grpc(rest: Router, grpc: Router) -> Self {
        // gRPC needs tracing and panic recovery too: over HTTP/1.1, a panic in a handler would end
        // the process.
        let grpc = Some(grpc.layer(from_fn(layers::trace_and_recover_middleware)));
        Self { grpc, ..rest.into() }
    }

    /// Registers the connections that present a client certificate, so that a revocation can close
    /// them.
    pub fn track_connections(self, connections: OpenConnections) -> Self {
        Self { connections, ..self }
    }

    /// Selects the router by `Content-Type`, regardless of the path.
    pub(crate) fn select(&self, request: &Request) -> &Router {
        // hyper limits only the size of HTTP/2 headers, not their number.
        if request.headers().len() > REQUEST_HEADERS {
            return &self.too_many_headers;
        }
        match &self.grpc {
            Some(grpc) if codec::is_grpc(request.headers()) => grpc,
            _ => &self.rest,
        }
    }
}

async fn reject_too_many_headers() -> Response {
    let message = format!("the request has more than {REQUEST_HEADERS} headers\n");
    respond::text(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, message)
}
