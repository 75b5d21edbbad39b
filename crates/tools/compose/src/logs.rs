//! Prints the output of a project's containers, each line with the name of its container.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http_body_util::{BodyExt as _, Limited};
use kontiki_client::api::ApiClient;
use kontiki_client::https::Response;
use kontiki_client::typed::{last_terminated, running, terminated, unix_ms, waiting};
use kontiki_io::output;

use crate::cluster::{Cluster, Replica};
use crate::units;

/// How often new containers are looked for while following.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A longer line is printed in parts.
const MAX_LINE_BYTES: usize = 1 << 20;
const MAX_ERROR_BYTES: usize = 1 << 16;

pub struct Options {
    pub follow: bool,
    /// The number of earlier lines of each container.
    pub tail: Option<u64>,
    /// A duration or a time in the format of RFC 3339.
    pub since: Option<String>,
    pub timestamps: bool,
    pub has_prefix: bool,
    /// Selects one container of each service.
    pub index: Option<usize>,
}

/// Prints the logs of these services, or of all if none is named. Following includes containers
/// that start later.
pub async fn run(
    cluster: &Cluster,
    api: &ApiClient,
    services: &[String],
    options: &Options,
) -> Result<()> {
    let format = format!("&follow={}&timestamps={}", options.follow, options.timestamps);
    let mut query = format.clone();
    if let Some(since) = &options.since {
        query += &match kontiki_apimachinery::time::parse(since) {
            Some(ms) => format!("&sinceTime={}", kontiki_apimachinery::time::rfc3339(ms)),
            None => {
                let seconds = units::seconds(since).context(
                    "--since takes a duration such as 10m, or a time such as 2026-01-02T15:04:05Z",
                )?;
                format!("&sinceSeconds={}", seconds.max(1))
            }
        };
    }
    let mut tail = options.tail.map(|lines| format!("&tailLines={lines}"));
    let (mut seen, mut width) = (BTreeMap::new(), 0);
    let mut streams = FuturesUnordered::new();
    loop {
        let mut replicas = cluster.replicas(services).await?;
        replicas.retain(|it| options.index.is_none_or(|index| it.index == index));
        width = replicas.iter().map(|it| it.name().len()).fold(width, usize::max);
        let tail = tail.take().unwrap_or_default();
        let before = std::mem::take(&mut seen);
        for replica in &replicas {
            let Some(id) = container_id(replica) else {
                continue;
            };
            let (restart_count, started_ms) = latest_run(replica);
            seen.insert(id.to_owned(), restart_count);
            let query = match before.get(id) {
                None => query.clone(),
                Some(count) if *count == restart_count => continue,
                // The container was started again, and its log still has the earlier runs.
                Some(_) => {
                    format!(
                        "{format}&sinceTime={}",
                        kontiki_apimachinery::time::rfc3339(started_ms)
                    )
                }
            };
            let prefix = options.has_prefix.then(|| format!("{:<width$}  | ", replica.name()));
            let path = replica.path("log") + &query + &tail;
            let stream = print(api, replica.name(), path, prefix.unwrap_or_default());
            if options.follow {
                streams.push(stream);
            } else if let Err(error) = stream.await {
                return if is_closed(&error) { Ok(()) } else { Err(error) };
            }
        }
        if !options.follow {
            return Ok(());
        }
        let mut pause = std::pin::pin!(tokio::time::sleep(POLL_INTERVAL));
        loop {
            tokio::select! {
                () = &mut pause => break,
                Some(ended) = streams.next() => match ended {
                    Err(error) if is_closed(&error) => return Ok(()),
                    Err(error) => output::warn(&format!("{error:#}")),
                    Ok(()) => {}
                },
            }
        }
    }
}

/// The id of the container whose log the node serves; `None` until one has started.
fn container_id(replica: &Replica) -> Option<&str> {
    let status = replica.status()?;
    let id = match waiting(status) {
        None => &status.container_id,
        Some(_) => &last_terminated(status)?.container_id,
    };
    id.as_deref().filter(|id| !id.is_empty())
}

/// The restart count of a container, and when its latest run has started.
fn latest_run(replica: &Replica) -> (i32, u64) {
    let Some(status) = replica.status() else {
        return (0, 0);
    };
    let started_at = match running(status) {
        Some(run) => run.started_at.as_ref(),
        None => {
            terminated(status).or(last_terminated(status)).and_then(|it| it.started_at.as_ref())
        }
    };
    (status.restart_count, unix_ms(started_at).unwrap_or(0))
}

/// Whether the reader of the output has gone, as `head` does.
fn is_closed(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<io::Error>();
    error.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

async fn print(api: &ApiClient, name: String, path: String, prefix: String) -> Result<()> {
    let failed = || format!("failed to read the log of {name}");
    let response = api.forward(http::Request::get(path).body(Bytes::new())?).await?;
    if !response.status().is_success() {
        return Err(refusal(response).await.context(failed()));
    }
    let (mut body, mut pending) = (response.into_body(), Vec::new());
    while let Some(frame) = body.frame().await {
        pending.extend_from_slice(&frame.with_context(failed)?.into_data().unwrap_or_default());
        let end = match pending.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => last + 1,
            None if pending.len() > MAX_LINE_BYTES => pending.len(),
            None => continue,
        };
        io::stdout().write_all(lines(&prefix, &pending[..end]).as_bytes())?;
        pending.drain(..end);
    }
    Ok(io::stdout().write_all(lines(&prefix, &pending).as_bytes())?)
}

/// The error in a response whose body has not been read.
pub(crate) async fn refusal<B>(response: http::Response<B>) -> anyhow::Error
where
    B: hyper::body::Body<Error: Into<Box<dyn std::error::Error + Send + Sync>>>,
{
    let code = response.status().as_u16();
    let body = Limited::new(response.into_body(), MAX_ERROR_BYTES)
        .collect()
        .await
        .map(|body| body.to_bytes())
        .unwrap_or_default();
    let error = Response { code, body, warnings: Vec::new() }.check().err();
    error.unwrap_or_else(|| anyhow::anyhow!("unexpected response with status {code}"))
}

/// Lines for a terminal: colours are removed, and other control characters are escaped.
fn lines(prefix: &str, bytes: &[u8]) -> String {
    let mut printed = String::new();
    for line in String::from_utf8_lossy(bytes).lines() {
        let mut parts = line.split("\u{1b}[");
        printed.extend([prefix, parts.next().unwrap_or_default()]);
        for part in parts {
            let rest = part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
            match rest.strip_prefix('m') {
                Some(rest) => printed.push_str(rest),
                None => printed.extend(["\u{1b}[", part]),
            }
        }
        printed.push('\n');
    }
    output::printable(&printed)
}

#[cfg(test)]
mod tests {
    use super::lines;

    #[test]
    fn lines_are_prefixed_and_cannot_control_the_terminal() {
        assert_eq!(
            lines("db-1 | ", b"\x1b[1;32mok\x1b[0m\r\n\x1b[2Jgone"),
            "db-1 | ok\ndb-1 | \\u001b[2Jgone\n"
        );
    }
}
