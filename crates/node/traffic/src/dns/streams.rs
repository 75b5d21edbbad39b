//! Serves DNS over TCP.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kontiki_base::task::{TaskKind, spawn};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::metrics::{self, Limit};
use super::responder::Responder;
use super::shares::Shares;
use super::wire::{self, Received};

/// The connections of all clients together.
const MAX_CONNECTIONS: usize = 1024;
/// The maximum number of queries of one connection that are resolved at the same time.
const MAX_PIPELINED_QUERIES: usize = 8;
/// Timeout between two queries on a connection, and for writing a response.
const IDLE: Duration = Duration::from_secs(10);
/// How long connections may still send queries when the server stops. A client repeats a query if
/// a used connection closes, but not if a new one does.
const LAST_QUERY_GRACE: Duration = Duration::from_secs(1);
/// The pause after an accept error such as running out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub async fn serve(
    listener: TcpListener,
    responder: Arc<Responder>,
    tasks: TaskTracker,
    stop: CancellationToken,
) {
    let shares = Shares::new(MAX_CONNECTIONS);
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, client) = match accepted {
            Ok((stream, client)) => (stream, client.ip()),
            Err(error) => {
                tracing::warn!(%error, "failed to accept a DNS connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(share) = shares.acquire(responder.client(client)) else {
            metrics::count_refusal(Limit::Connections);
            continue;
        };
        let responder = Arc::clone(&responder);
        let stop = stop.clone();
        let serving = async move {
            let _share = share;
            if let Err(error) = serve_stream(stream, client, &responder, stop).await {
                tracing::debug!(%error, "a DNS client disconnected");
            }
        };
        drop(spawn(TaskKind::Connection, tasks.track_future(serving)));
    }
}

/// Answers the queries of a connection in the order in which they finish, so that a slow one holds
/// up no other (RFC 7766).
async fn serve_stream(
    stream: TcpStream,
    client: IpAddr,
    responder: &Responder,
    stop: CancellationToken,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (reader, mut writer) = stream.into_split();
    let received = futures::stream::unfold(reader, |mut reader| async move {
        let bytes = timeout(IDLE, wire::read(&mut reader)).await.ok()?.ok()??;
        Some((Received::read(&bytes)?, reader))
    });
    let closing = async move {
        stop.cancelled().await;
        sleep(LAST_QUERY_GRACE).await;
    };
    let mut responses = received
        .take_until(closing)
        .map(|received| responder.answer_over_tcp(received, client))
        .buffer_unordered(MAX_PIPELINED_QUERIES)
        .boxed();
    while let Some(response) = responses.next().await {
        timeout(IDLE, wire::write(&mut writer, response.bytes())).await??;
    }
    Ok(())
}
