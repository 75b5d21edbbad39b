//! Chooses between REST and gRPC for each request on the shared port.

use axum::Router;
use axum::extract::Request;
use axum::middleware::from_fn;
use kontiki_apiserver::authn::revocation::OpenConnections;

use crate::encoding::codec;
use crate::handlers::layers;

/// The APIs that are served on one port: REST, and optionally gRPC.
#[derive(Clone)]
pub struct Routers {
    rest: Router,
    grpc: Option<Router>,
    pub(crate) connections: OpenConnections,
}

impl From<Router> for Routers {
    fn from(rest: Router) -> Self {
        Self { rest, grpc: None, connections: OpenConnections::default() }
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
        match &self.grpc {
            Some(grpc) if codec::is_grpc(request.headers()) => grpc,
            _ => &self.rest,
        }
    }
}
