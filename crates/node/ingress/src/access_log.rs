//! The access log, with one line of JSON for each request or session.
//!
//! A separate thread writes the lines, and requests never wait for it. If a namespace has used up
//! its share of the queue, its further lines are dropped and counted.
//!
//! The log omits the query string, and all headers except `User-Agent` and `X-Request-ID`, because
//! they may contain tokens and signatures.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Method, Uri, Version};
use kontiki_base::clock::{SharedClock, SystemClock};
use kontiki_base::fair_quota::{Quota, Share};
use kontiki_base::metrics::{FAMILIES, Metric};
use serde::Serialize;

use crate::headers::X_REQUEST_ID;
use crate::metrics::RouteName;
use crate::throttle::Throttle;

/// The lines that one write may contain.
const MAX_BATCH_LINES: usize = 256;
/// Longer paths are cut.
const MAX_PATH_BYTES: usize = 1024;
/// Other text from the client is cut at this length.
const MAX_TEXT_BYTES: usize = 256;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A queued line, and its share of the quota. The share is held until the line has been written.
type Queued = (Vec<u8>, Share);

pub struct AccessLog {
    queue: Sender<Queued>,
    /// Limits the lines in `queue`.
    quota: Arc<Quota>,
    dropped: Arc<Metric>,
    clock: SharedClock,
}

impl AccessLog {
    /// Starts the writer thread. When the log is dropped, the thread writes the remaining lines and
    /// drops `sink`.
    pub fn start(sink: Box<dyn Write + Send>, max_lines: u64) -> io::Result<Self> {
        let (queue, lines) = channel();
        let dropped = FAMILIES.proxy_access_log_dropped.with_labels(&[]);
        let lost = Arc::clone(&dropped);
        let thread = std::thread::Builder::new().name("access log".into());
        thread.spawn(move || write_lines(&lines, sink, &lost))?;
        Ok(Self { queue, quota: Quota::new(max_lines), dropped, clock: SystemClock::shared() })
    }

    pub fn write_session(&self, session: SessionLine<'_>) {
        self.write(Some(session.route), &Timed { time: self.time(), session });
    }

    fn time(&self) -> Option<String> {
        let now = DateTime::from_timestamp_millis(self.clock.unix_ms() as i64)?;
        Some(now.to_rfc3339_opts(SecondsFormat::Millis, true))
    }

    /// Queues a line. All lines without a route count against the namespace with the empty name.
    fn write(&self, route: Option<&RouteName>, line: &impl Serialize) {
        let mut share = self.quota.share(None).of(route.map_or("", |it| &it.namespace));
        let is_queued = share.resize(1).is_ok() && {
            let mut line = serde_json::to_vec(line).expect("a line has only strings and numbers");
            line.push(b'\n');
            self.queue.send((line, share)).is_ok()
        };
        if !is_queued {
            self.dropped.inc();
        }
    }
}

fn write_lines(lines: &Receiver<Queued>, mut sink: Box<dyn Write + Send>, lost: &Metric) {
    let warnings = Throttle::new(WARNING_INTERVAL);
    while let Ok(first) = lines.recv() {
        let (batch, _shares): (Vec<Vec<u8>>, Vec<Share>) =
            std::iter::once(first).chain(lines.try_iter()).take(MAX_BATCH_LINES).unzip();
        if let Err(error) = sink.write_all(&batch.concat()).and_then(|()| sink.flush()) {
            lost.add(batch.len() as u64);
            if warnings.admit().is_some() {
                tracing::warn!(%error, "failed to write the access log");
            }
        }
    }
}

/// The line of a TCP, TLS or UDP session.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SessionLine<'a> {
    pub client: IpAddr,
    /// The server name of a TLS session, which rustls has validated.
    pub host: &'a str,
    pub protocol: &'static str,
    /// The number of bytes sent to the client.
    pub bytes: u64,
    pub bytes_received: u64,
    pub duration_ms: f64,
    pub route: &'a RouteName,
    pub upstream: Option<SocketAddr>,
    pub attempts: u32,
    pub cause: Option<&'static str>,
}

#[derive(Serialize)]
struct Timed<'a> {
    time: Option<String>,
    #[serde(flatten)]
    session: SessionLine<'a>,
}

/// The part of a log line that is known when the request arrives.
pub struct Entry {
    log: Arc<AccessLog>,
    pub client: IpAddr,
    pub host: String,
    pub request_id: Option<HeaderValue>,
    method: Method,
    uri: Uri,
    version: Version,
    user_agent: Option<HeaderValue>,
}

/// The part of a line that is known when the response has ended.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Ending<'a> {
    pub status: u16,
    /// The size of the response's body.
    pub bytes: u64,
    pub duration_ms: f64,
    pub route: Option<&'a RouteName>,
    pub upstream: Option<SocketAddr>,
    pub attempts: u32,
    pub cause: Option<&'static str>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Line<'a> {
    time: Option<String>,
    client: IpAddr,
    method: String,
    host: String,
    path: String,
    protocol: &'static str,
    #[serde(flatten)]
    ending: Ending<'a>,
    request_id: Option<String>,
    user_agent: Option<String>,
}

impl Entry {
    pub fn new(log: Arc<AccessLog>, client: IpAddr, request: &Parts) -> Box<Self> {
        Box::new(Self {
            log,
            client,
            host: String::new(),
            request_id: request.headers.get(X_REQUEST_ID).cloned(),
            method: request.method.clone(),
            uri: request.uri.clone(),
            version: request.version,
            user_agent: request.headers.get(header::USER_AGENT).cloned(),
        })
    }

    pub fn write(&self, ending: Ending<'_>) {
        let header_text = |value: &HeaderValue| text(value.as_bytes(), MAX_TEXT_BYTES);
        let line = Line {
            time: self.log.time(),
            client: self.client,
            method: text(self.method.as_str().as_bytes(), MAX_TEXT_BYTES),
            host: text(self.host.as_bytes(), MAX_TEXT_BYTES),
            path: text(self.uri.path().as_bytes(), MAX_PATH_BYTES),
            protocol: match self.version {
                Version::HTTP_10 => "HTTP/1.0",
                Version::HTTP_2 => "HTTP/2.0",
                _ => "HTTP/1.1",
            },
            ending,
            request_id: self.request_id.as_ref().map(header_text),
            user_agent: self.user_agent.as_ref().map(header_text),
        };
        self.log.write(line.ending.route, &line);
    }
}

/// Truncates text from a client, and replaces control characters, because JSON would leave some of
/// them unescaped.
fn text(bytes: &[u8], max_bytes: usize) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(max_bytes)])
        .replace(char::is_control, "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Blocks until the sender of its channel is dropped.
    struct Stuck(Receiver<()>);

    impl Write for Stuck {
        fn write(&mut self, data: &[u8]) -> io::Result<usize> {
            let _ = self.0.recv();
            Ok(data.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn full_queue_drops_and_counts_lines() {
        let (_keeps_stuck, stuck) = channel();
        let log = AccessLog::start(Box::new(Stuck(stuck)), 8).unwrap();
        for _ in 0..12 {
            log.write(None, &"line");
        }
        assert!(log.dropped.get() >= 5);
    }
}
