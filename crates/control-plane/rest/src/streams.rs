//! The HTTP side of connections between clients and nodes: exec, attach, port-forward and the proxy
//! subresources.
//!
//! ```text
//! request ─▶ authorize, find the node ─▶ check the upgrade ─▶ connect to the agent ─▶ respond with 101 ─▶ copy bytes
//! ```
//! The server only switches protocols after all checks have passed. A rejected request gets an
//! ordinary response, and its connection is closed, so that nothing that the client sends
//! afterwards can reach an agent.
//!
//! Deliberately absent: the wire protocols (`kontiki-streaming`), authorization and the choice of
//! the container (`kontiki-apiserver`), and running processes (the agent).

pub mod io;
mod port_forward;
mod proxy;
pub mod read_only_socket;
mod remote_command;
pub mod token;
mod upgrade;

use std::sync::Arc;

use axum::extract::Request;
use http::header::{CONNECTION, HeaderValue};
use kontiki_apiserver::Context;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Subresource;

use crate::encoding::respond::{self, Response};
use crate::routing::path::{self, Resource};
use crate::routing::route::ParsedRequest;
use crate::state::AppState;

/// Serves a request for exec, attach, port-forward or proxy.
pub async fn serve(
    state: &Arc<AppState>,
    resource: &Resource,
    parsed: &ParsedRequest,
    context: Context,
    request: Request,
) -> Response {
    let target = &resource.target;
    let result = match target.subresource {
        Some(Subresource::Exec | Subresource::Attach) => {
            remote_command::serve(state, target, parsed, context, request).await
        }
        Some(Subresource::PortForward) => {
            port_forward::serve(state, target, parsed, context, request).await
        }
        Some(Subresource::Proxy) => {
            // Boxed, because the futures of all other requests would need as much memory.
            Box::pin(proxy::serve(state, target, parsed, context, request)).await
        }
        _ => Err(path::resource_not_found()),
    };
    result.unwrap_or_else(|status| reject(&status))
}

/// Rejects a request and closes the connection, because any further bytes on it belong to the other
/// protocol.
pub fn reject(status: &Status) -> Response {
    close_after(respond::status(status))
}

fn close_after(mut response: Response) -> Response {
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}
