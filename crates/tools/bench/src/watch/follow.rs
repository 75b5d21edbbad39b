//! The watchers. They do as little work per event as possible, because the client shares the CPU
//! with the server.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::https::Client;
use memchr::memmem::Finder;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::SEQUENCE;
use crate::operations::STREAMS;

/// Width and number of the latency histogram's buckets.
const BUCKET_WIDTH: Duration = Duration::from_micros(100);
const BUCKETS: usize = 600_000;
/// Maximum digits of a sequence number.
const DIGITS: usize = 10;

/// Send times and delivery latencies of events.
pub struct Latencies {
    start: Instant,
    /// Send time of each event, in microseconds after `start`.
    sent: Vec<AtomicU64>,
    buckets: Vec<AtomicU32>,
    n_seen: AtomicUsize,
}

/// Aborts the watchers when dropped.
pub struct Watchers(Vec<JoinHandle<()>>);

impl Drop for Watchers {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

impl Latencies {
    pub fn new(n_events: usize) -> Self {
        Self {
            start: Instant::now(),
            sent: (0..n_events).map(|_| AtomicU64::new(0)).collect(),
            buckets: (0..BUCKETS).map(|_| AtomicU32::new(0)).collect(),
            n_seen: AtomicUsize::new(0),
        }
    }

    pub fn n_events(&self) -> usize {
        self.sent.len()
    }

    pub fn record_sent(&self, idx: usize) {
        let now = self.start.elapsed().as_micros() as u64;
        self.sent[idx].store(now, Ordering::Relaxed);
    }

    fn record_received(&self, idx: usize, now: Duration) {
        let Some(sent) = self.sent.get(idx) else {
            return;
        };
        let sent = Duration::from_micros(sent.load(Ordering::Relaxed));
        let bucket = now.saturating_sub(sent).as_micros() / BUCKET_WIDTH.as_micros();
        self.buckets[(bucket as usize).min(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
        self.n_seen.fetch_add(1, Ordering::Relaxed);
    }

    pub fn count(&self) -> usize {
        self.n_seen.load(Ordering::Relaxed)
    }

    /// A percentile of the delivery latency.
    pub fn percentile(&self, percent: usize) -> Duration {
        let rank = (self.count() * percent).div_ceil(100);
        let mut n_seen = 0;
        let bucket = self.buckets.iter().position(|buckets| {
            n_seen += buckets.load(Ordering::Relaxed) as usize;
            n_seen >= rank
        });
        BUCKET_WIDTH * (bucket.unwrap_or(0) as u32 + 1)
    }
}

/// Opens the watches, `STREAMS` per connection.
pub async fn open(
    client: &Client,
    n_watchers: usize,
    path: impl Fn(usize) -> String,
    latencies: &Arc<Latencies>,
) -> Result<Watchers> {
    let mut watchers = Watchers(Vec::new());
    let mut connection = client.connect_http2().await?;
    for idx in 0..n_watchers {
        if idx > 0 && idx.is_multiple_of(STREAMS) {
            connection = client.connect_http2().await?;
        }
        let body = connection.body(&path(idx)).await?;
        let watcher = spawn(TaskKind::Command, follow(body, Arc::clone(latencies)));
        watchers.0.push(watcher);
    }
    Ok(watchers)
}

async fn follow(mut body: Incoming, latencies: Arc<Latencies>) {
    let key = format!("\"{SEQUENCE}\":\"");
    let key = Finder::new(&key);
    let mut tail = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        let Ok(chunk) = frame.into_data() else {
            continue;
        };
        let now = latencies.start.elapsed();
        scan(&key, &mut tail, &chunk, |idx| latencies.record_received(idx, now));
    }
}

/// Calls `found` for each sequence number that ends in `chunk`. `tail` keeps the last bytes of the
/// stream, because a number may span several chunks.
fn scan(key: &Finder<'_>, tail: &mut Vec<u8>, chunk: &[u8], mut found: impl FnMut(usize)) {
    let n_kept = key.needle().len() + DIGITS;
    let cut = tail.len();
    if cut > 0 {
        tail.extend_from_slice(&chunk[..chunk.len().min(n_kept)]);
        numbers(key, tail)
            .filter(|(range, _)| range.start < cut && range.end >= cut)
            .for_each(|(_, idx)| found(idx));
        tail.truncate(cut);
    }
    numbers(key, chunk).for_each(|(_, idx)| found(idx));
    // Most chunks end at an event boundary.
    if chunk.ends_with(b"\n") {
        tail.clear();
    } else {
        tail.extend_from_slice(&chunk[chunk.len().saturating_sub(n_kept)..]);
        tail.drain(..tail.len().saturating_sub(n_kept));
    }
}

/// Finds sequence numbers without decoding the JSON. Each comes with its range, from the key to the
/// closing quote.
fn numbers(key: &Finder<'_>, text: &[u8]) -> impl Iterator<Item = (Range<usize>, usize)> {
    key.find_iter(text).filter_map(move |start| {
        let from = start + key.needle().len();
        let end = from + text[from..].iter().position(|byte| *byte == b'"')?;
        let number = std::str::from_utf8(&text[from..end]).ok()?.parse().ok()?;
        Some((start..end, number))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_complete_sequence_numbers() {
        let key = Finder::new("\"n\":\"");
        let text = br#"{"n":"42"}{"n":"x"}{"n":"7"}{"n":"1"#;
        let found: Vec<_> = numbers(&key, text).map(|(_, idx)| idx).collect();
        assert_eq!(found, [42, 7]);
    }

    #[test]
    fn each_number_is_found_once_in_chunks_of_any_size() {
        let key = Finder::new("\"n\":\"");
        let text = b"{\"n\":\"4711\"}\n{\"n\":\"8\"}\n";
        for size in 1..=text.len() {
            let mut tail = Vec::new();
            let mut found = Vec::new();
            for chunk in text.chunks(size) {
                scan(&key, &mut tail, chunk, |idx| found.push(idx));
            }
            assert_eq!(found, [4711, 8], "{size}");
        }
    }

    #[test]
    fn percentile_is_rounded_up_to_a_bucket() {
        let latencies = Latencies::new(4);
        for (idx, late_ms) in [1, 2, 3, 50].into_iter().enumerate() {
            latencies.record_received(idx, Duration::from_millis(late_ms));
        }
        for (percent, ms) in [(50, 2), (99, 50)] {
            let expected = Duration::from_millis(ms) + BUCKET_WIDTH;
            assert_eq!(latencies.percentile(percent), expected);
        }
    }
}
