//! The `exec` and `attach` subresources: authorizes the request, negotiates the protocol, and
//! connects to the pod's agent.

use std::sync::Arc;

use axum::extract::Request;
use bytes::Bytes;
use http::StatusCode;
use kontiki_apiserver::{Context, NodeRequest, NodeStreamRequest, RemoteOptions, Target};
use kontiki_base::status::Status;
use kontiki_streaming::remote_command::{Dialect, over_spdy, over_websocket};

use super::upgrade::{self, Rejection, UpgradeRequest};
use crate::encoding::respond::Response;
use crate::routing::query::Query;
use crate::routing::route::ParsedRequest;
use crate::state::AppState;

/// The supported WebSocket protocols. The client's order of preference decides.
const WEBSOCKET_PROTOCOLS: &[&str] = &[
    "v5.channel.k8s.io",
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
    "channel.k8s.io",
    "base64.channel.k8s.io",
    "",
];
/// The supported stream protocols over SPDY.
const SPDY_PROTOCOLS: &[&str] =
    &["v4.channel.k8s.io", "v3.channel.k8s.io", "v2.channel.k8s.io", "channel.k8s.io"];

pub async fn serve(
    state: &Arc<AppState>,
    target: &Target,
    parsed: &ParsedRequest,
    context: Context,
    request: Request,
) -> Result<Response, Status> {
    let verb = parsed.verb(request.method());
    let on_node = state.api.remote_command(&context, target, verb, options(&parsed.query)).await?;
    Ok(switch(state, on_node, context, request).await.unwrap_or_else(Rejection::into_response))
}

fn options(query: &Query) -> RemoteOptions {
    RemoteOptions {
        container: query.text("container"),
        command: query.all("command").map(str::to_owned).collect(),
        stdin: query.flag("stdin"),
        stdout: query.flag("stdout"),
        stderr: query.flag("stderr"),
        tty: query.flag("tty"),
    }
}

async fn switch(
    state: &AppState,
    on_node: NodeStreamRequest,
    context: Context,
    mut request: Request,
) -> Result<Response, Rejection> {
    let requested = upgrade::parse(request.method(), request.headers())?;
    let NodeRequest::RemoteCommand(command) = &on_node.request else {
        return Err(Status::internal("expected an exec or attach request for the node").into());
    };
    if !(command.stdin || command.stdout || command.stderr) {
        let message = "you must specify at least 1 of stdin, stdout, stderr";
        return Err(Rejection::text(StatusCode::BAD_REQUEST, message));
    }
    let protocol = requested.protocol(WEBSOCKET_PROTOCOLS, SPDY_PROTOCOLS)?;
    let dialect = Dialect {
        stdin: command.stdin,
        stdout: command.stdout,
        // A terminal only has one output. Like upstream's kubelet, ignore the other one.
        stderr: command.stderr && !command.tty,
        tty: command.tty,
        is_base64: protocol.contains("base64."),
        has_close: protocol.starts_with("v5."),
        has_text_errors: !(protocol.starts_with("v4.") || protocol.starts_with("v5.")),
        has_resize: !matches!(protocol, "v2.channel.k8s.io" | "channel.k8s.io"),
    };
    let connection = upgrade::connection(&mut request)?;
    let tunnel = state.api.connect_node(&context.user.name, on_node).await?;
    let serve = move |requested, io, buffered: Bytes| async move {
        match requested {
            UpgradeRequest::WebSocket(..) => {
                over_websocket::run(io, &buffered, dialect, tunnel).await
            }
            UpgradeRequest::Spdy(_) => over_spdy::run(io, &buffered, dialect, tunnel).await,
        }
    };
    Ok(upgrade::switch(connection, requested, protocol, context, serve))
}
