//! Connections between clients and nodes: exec, attach and port-forward over WebSocket and SPDY/3.1, and the proxy subresources.
//!
//! ```text
//! request ─▶ authorize, find the node ─▶ check the upgrade ─▶ connect to the agent ─▶ answer 101 ─▶ copy bytes
//! ```
//! A request is only answered with 101 when everything works. Refused requests get an ordinary response, and their connection is
//! closed, so that nothing that the client sends afterwards can reach an agent.
//!
//! Deliberately absent: authorization and the choice of the container (`kontiki-apiserver`), and running processes (the agent).

mod io;
pub mod one_way;
mod port_forward;
mod proxy;
mod remote_command;
mod resizes;
mod spdy;
pub mod token;
mod upgrade;
mod websocket;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use http::header::{CONNECTION, HeaderValue};
pub use io::Io;
use kontiki_apiserver::Context;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Subresource;

use crate::path::{self, Resource};
use crate::respond::{self, Response};
use crate::route::Parsed;
use crate::router::Gateway;

/// After the last message, a client has this much time to read it and to close the connection.
const LINGER: Duration = Duration::from_secs(5);

/// Serves a request for a subresource that connects.
pub async fn serve(
    gateway: &Arc<Gateway>,
    resource: &Resource,
    parsed: &Parsed,
    context: Context,
    request: Request,
) -> Response {
    let target = &resource.target;
    let answered = match target.subresource {
        Some(Subresource::Exec | Subresource::Attach) => {
            remote_command::serve(gateway, target, parsed, context, request).await
        }
        Some(Subresource::PortForward) => {
            port_forward::serve(gateway, target, parsed, context, request).await
        }
        Some(Subresource::Proxy) => {
            // Boxed, because the futures of all other requests would need as much memory.
            Box::pin(proxy::serve(gateway, target, parsed, context, request)).await
        }
        _ => Err(path::no_such_resource()),
    };
    answered.unwrap_or_else(|status| refuse(&status))
}

/// Refuses a request and closes the connection: what follows on it was meant for the other protocol.
pub fn refuse(status: &Status) -> Response {
    closing(respond::status(status))
}

fn closing(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    response
}
