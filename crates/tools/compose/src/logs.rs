//! Prints the output of a project's containers, each line with the name of its container. The
//! output of containers that no longer exist comes first.

mod history;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use http_body_util::BodyExt as _;
use kontiki_apimachinery::time;
use kontiki_base::clock::SystemClock;
use kontiki_client::api::ApiClient;
use kontiki_client::error::refusal;
use kontiki_client::typed::{last_terminated, running, terminated, unix_ms, waiting};
use kontiki_io::output;

use crate::cluster::{Cluster, Replica, is_named};
use crate::units;

/// How often new containers are looked for while following.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A longer line is printed in parts.
const MAX_LINE_BYTES: usize = 1 << 20;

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
/// that start later. `with_history` includes the containers that no longer exist.
pub async fn run(
    cluster: &Cluster,
    api: &ApiClient,
    services: &[String],
    options: &Options,
    with_history: bool,
) -> Result<()> {
    let mut follower = Follower::new(api, options)?;
    // This is no error, because the container may be about to start.
    if let Some(index) = options.index
        && let Err(error) = check_index(&cluster.replicas(services).await?, services, index)
    {
        output::warn(&error.to_string());
    }
    let mut replicas = cluster.replicas(services).await?;
    // Earlier containers have no index.
    if with_history
        && options.index.is_none()
        && let Err(error) = follower.print_history(cluster, services, &replicas).await
    {
        return if is_closed(&error) { Ok(()) } else { Err(error) };
    }
    loop {
        replicas.retain(|it| options.index.is_none_or(|index| it.index == index));
        if !options.follow {
            for stream in follower.new_streams(replicas.iter()) {
                if let Err(error) = stream.await {
                    return if is_closed(&error) { Ok(()) } else { Err(error) };
                }
            }
            return Ok(());
        }
        follower.add(replicas.iter());
        follower.print_for(POLL_INTERVAL).await;
        if follower.is_closed {
            return Ok(());
        }
        replicas = cluster.replicas(services).await?;
    }
}

/// Fails unless each named service, or any service if none is named, has this container.
fn check_index(replicas: &[Replica], services: &[String], index: usize) -> Result<()> {
    let selected: Vec<&Replica> = replicas.iter().filter(|it| it.index == index).collect();
    for service in services {
        ensure!(
            selected.iter().any(|it| is_named(&it.service, service)),
            "service {service} has no container {index}. See `kontiki compose ps --all`."
        );
    }
    ensure!(
        !selected.is_empty(),
        "no service has a container {index}. See `kontiki compose ps --all`."
    );
    Ok(())
}

type Stream<'a> = LocalBoxFuture<'a, Result<()>>;

/// Prints the logs of a changing set of containers.
pub(crate) struct Follower<'a> {
    api: &'a ApiClient,
    options: &'a Options,
    /// The query that limits the earlier output of the first containers. Later ones have none.
    limits: String,
    /// The time that `--since` names, or 0.
    since_ms: u64,
    /// The start times of the containers that have a stream, by id. A container that is restarted
    /// in place keeps its id and its log, but needs a new stream.
    seen: BTreeMap<String, Option<u64>>,
    width: usize,
    streams: FuturesUnordered<Stream<'a>>,
    /// Whether the reader of the output has gone.
    is_closed: bool,
}

impl<'a> Follower<'a> {
    pub fn new(api: &'a ApiClient, options: &'a Options) -> Result<Self> {
        let mut limits = options.tail.map_or_else(String::new, |it| format!("&tailLines={it}"));
        let mut since_ms = 0;
        if let Some(since) = &options.since {
            limits += &match time::parse(since) {
                Some(ms) => {
                    since_ms = ms;
                    since_time(ms)
                }
                None => {
                    let seconds = units::seconds(since).context(
                        "--since takes a duration such as 10m, or a time such as \
                         2026-01-02T15:04:05Z",
                    )?;
                    let now_ms = SystemClock::shared().unix_ms();
                    since_ms = now_ms.saturating_sub(seconds.unsigned_abs() * 1000);
                    format!("&sinceSeconds={}", seconds.max(1))
                }
            };
        }
        let seen = BTreeMap::new();
        let streams = FuturesUnordered::new();
        Ok(Self { api, options, limits, since_ms, seen, width: 0, streams, is_closed: false })
    }

    /// Prints the output of the containers that no longer exist. With `--tail`, a service only gets
    /// as many of these lines as its `current` containers lack.
    async fn print_history(
        &mut self,
        cluster: &Cluster,
        services: &[String],
        current: &[Replica],
    ) -> Result<()> {
        let Options { tail, timestamps, has_prefix, .. } = *self.options;
        if tail == Some(0) {
            return Ok(());
        }
        let mut earlier = history::read(cluster, services, current, self.since_ms).await;
        if let Some(tail) = tail {
            for service in BTreeSet::from_iter(earlier.iter().map(|it| it.service.clone())) {
                let mut n_lacking = usize::try_from(tail).unwrap_or(usize::MAX);
                for replica in current.iter().filter(|it| it.service == service) {
                    n_lacking = n_lacking.saturating_sub(self.count_lines(replica).await?);
                }
                history::keep_last(&mut earlier, &service, n_lacking);
            }
        }
        let names = earlier.iter().map(|it| it.name.len());
        let width = names.chain(current.iter().map(|it| it.name().len())).max().unwrap_or(0);
        self.width = width;
        for line in earlier {
            let prefix =
                if has_prefix { format!("{:<width$}  | ", line.name) } else { String::new() };
            io::stdout()
                .write_all(lines(&prefix, line.to_text(timestamps).as_bytes()).as_bytes())?;
        }
        Ok(())
    }

    /// How many lines of a container's earlier output are going to be printed.
    async fn count_lines(&self, replica: &Replica) -> Result<usize> {
        if latest_run(replica).is_none() {
            return Ok(0);
        }
        let path = format!("{}{}", replica.path("log"), self.limits);
        let response = self.api.forward(http::Request::get(path).body(Bytes::new())?).await?;
        // The request that prints this log reports the refusal.
        if !response.status().is_success() {
            return Ok(0);
        }
        let mut body = response.into_body();
        let mut n_lines = 0;
        while let Some(frame) = body.frame().await {
            let data = frame?.into_data().unwrap_or_default();
            n_lines += data.iter().filter(|byte| **byte == b'\n').count();
        }
        Ok(n_lines)
    }

    /// Follows those of the current containers that are new, or have started again.
    pub fn add<'r>(&mut self, replicas: impl Iterator<Item = &'r Replica> + Clone) {
        let streams = self.new_streams(replicas);
        self.streams.extend(streams);
    }

    fn new_streams<'r>(
        &mut self,
        replicas: impl Iterator<Item = &'r Replica> + Clone,
    ) -> Vec<Stream<'a>> {
        let width = replicas.clone().map(|it| it.name().len()).fold(self.width, usize::max);
        self.width = width;
        let Options { follow, timestamps, has_prefix, .. } = *self.options;
        let limits = std::mem::take(&mut self.limits);
        let before = std::mem::take(&mut self.seen);
        let mut streams: Vec<Stream<'a>> = Vec::new();
        for replica in replicas {
            let Some((id, started_ms)) = latest_run(replica) else {
                continue;
            };
            self.seen.insert(id.to_owned(), started_ms);
            let limits = match (before.get(id), started_ms) {
                (None, _) => limits.clone(),
                (Some(earlier), Some(ms)) if *earlier != started_ms => since_time(ms),
                (Some(_), _) => continue,
            };
            let prefix = has_prefix.then(|| format!("{:<width$}  | ", replica.name()));
            let path =
                format!("{}&follow={follow}&timestamps={timestamps}{limits}", replica.path("log"));
            streams.push(Box::pin(print(
                self.api,
                replica.name(),
                path,
                prefix.unwrap_or_default(),
            )));
        }
        streams
    }

    /// Prints output for a period.
    pub async fn print_for(&mut self, period: Duration) {
        let end = tokio::time::Instant::now() + period;
        self.drain(period).await;
        tokio::time::sleep_until(end).await;
    }

    /// Prints output until all logs have ended, or the time is up.
    pub async fn drain(&mut self, timeout: Duration) {
        let printing = async {
            while let Some(ended) = self.streams.next().await {
                match ended {
                    Err(error) if is_closed(&error) => self.is_closed = true,
                    Err(error) => output::warn(&format!("{error:#}")),
                    Ok(()) => {}
                }
            }
        };
        // Unfinished streams stay for the next call.
        let _ = tokio::time::timeout(timeout, printing).await;
    }
}

fn since_time(unix_ms: u64) -> String {
    format!("&sinceTime={}", time::rfc3339(unix_ms))
}

/// The id and start time of the container whose log the node serves; `None` until one has started.
fn latest_run(replica: &Replica) -> Option<(&str, Option<u64>)> {
    let status = replica.status()?;
    let (id, started) = if let Some(run) = running(status) {
        (&status.container_id, &run.started_at)
    } else if waiting(status).is_some() {
        let end = last_terminated(status)?;
        (&end.container_id, &end.started_at)
    } else {
        (&status.container_id, &terminated(status)?.started_at)
    };
    Some((id.as_deref().filter(|id| !id.is_empty())?, unix_ms(started.as_ref())))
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
    let mut body = response.into_body();
    let mut pending = Vec::new();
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
    use k8s_openapi::api::core::v1::Pod;

    use super::{Replica, check_index, lines};

    #[test]
    fn index_must_select_a_container() {
        let replicas = [("db", 1), ("web", 1), ("web", 2)].map(|(service, index)| Replica {
            service: service.to_owned(),
            index,
            container: service.to_owned(),
            pod: Pod::default(),
        });
        let both = ["web".to_owned(), "db".to_owned()];
        assert!(check_index(&replicas, &both, 1).is_ok());
        let error = check_index(&replicas, &both, 2).unwrap_err().to_string();
        assert!(error.starts_with("service db has no container 2"), "{error}");
        assert!(check_index(&replicas, &[], 2).is_ok());
        assert!(check_index(&replicas, &[], 3).is_err());
    }

    #[test]
    fn lines_are_prefixed_and_cannot_control_the_terminal() {
        assert_eq!(
            lines("db-1 | ", b"\x1b[1;32mok\x1b[0m\r\n\x1b[2Jgone"),
            "db-1 | ok\ndb-1 | \\u001b[2Jgone\n"
        );
    }
}
