//! The log of a container as plain text, sent as it arrives.

use axum::body::Body;
use futures::StreamExt as _;
use http::StatusCode;
use kontiki_apiserver::{Context, LogStream};
use kontiki_base::status::Status;

use crate::respond::{self, Response};
use crate::streams;
use crate::streams::one_way::Listener;

/// Sends a log over a WebSocket. A failure while it is sent ends the connection.
pub fn over_websocket(
    listener: Listener,
    context: Context,
    started: Result<LogStream, Status>,
) -> Response {
    match started {
        Ok(stream) => {
            let chunks = stream.take_while(|chunk| std::future::ready(chunk.is_ok()));
            let chunks = chunks.filter_map(|chunk| std::future::ready(chunk.ok()));
            listener.send_bytes(context, chunks.boxed())
        }
        Err(status) => streams::refuse(&status),
    }
}

/// Answers with a log. A failure while it is sent ends the body early.
pub fn answer(started: Result<LogStream, Status>) -> Result<Response, Status> {
    let stream = started?.map(|chunk| {
        chunk.map_err(|status| {
            tracing::debug!(%status, "a log stream broke off");
            std::io::Error::other(status)
        })
    });
    Ok(respond::plain(
        StatusCode::OK,
        "text/plain",
        Body::from_stream(stream),
    ))
}
