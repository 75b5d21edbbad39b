//! The watchers' side: as little work an event as possible, since the client shares the processor with the server.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use kontiki_base::task::{TaskKind, spawn};
use memchr::memmem::Finder;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::SEQUENCE;
use crate::bench::operations::STREAMS;
use crate::https::Client;

/// Lateness is counted in steps of so long, up to so many.
const STEP: Duration = Duration::from_micros(100);
const STEPS: usize = 600_000;
/// Digits of an event's number.
const DIGITS: usize = 10;

/// When events were sent, and how late they came.
pub struct Seen {
    start: Instant,
    /// Microseconds after the start.
    sent: Vec<AtomicU64>,
    late: Vec<AtomicU32>,
    n_seen: AtomicUsize,
}

/// Watchers end when this is dropped.
pub struct Watchers(Vec<JoinHandle<()>>);

impl Drop for Watchers {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

impl Seen {
    pub fn new(n_events: usize) -> Self {
        Self {
            start: Instant::now(),
            sent: (0..n_events).map(|_| AtomicU64::new(0)).collect(),
            late: (0..STEPS).map(|_| AtomicU32::new(0)).collect(),
            n_seen: AtomicUsize::new(0),
        }
    }

    pub fn n_events(&self) -> usize {
        self.sent.len()
    }

    /// An event is on its way from now.
    pub fn sends(&self, idx: usize) {
        let now = self.start.elapsed().as_micros() as u64;
        self.sent[idx].store(now, Ordering::Relaxed);
    }

    fn sees(&self, idx: usize, now: Duration) {
        let Some(sent) = self.sent.get(idx) else {
            return;
        };
        let sent = Duration::from_micros(sent.load(Ordering::Relaxed));
        let step = now.saturating_sub(sent).as_micros() / STEP.as_micros();
        self.late[(step as usize).min(STEPS - 1)].fetch_add(1, Ordering::Relaxed);
        self.n_seen.fetch_add(1, Ordering::Relaxed);
    }

    pub fn count(&self) -> usize {
        self.n_seen.load(Ordering::Relaxed)
    }

    /// The lateness that `percent` of all that came do not exceed.
    pub fn percentile(&self, percent: usize) -> Duration {
        let wanted = (self.count() * percent).div_ceil(100);
        let mut n_seen = 0;
        let step = self.late.iter().position(|late| {
            n_seen += late.load(Ordering::Relaxed) as usize;
            n_seen >= wanted
        });
        STEP * (step.unwrap_or(0) as u32 + 1)
    }
}

/// Opens watches, `STREAMS` a connection.
pub async fn open(
    client: &Client,
    n_watchers: usize,
    path: impl Fn(usize) -> String,
    seen: &Arc<Seen>,
) -> Result<Watchers> {
    let mut watchers = Watchers(Vec::new());
    let mut connection = client.connect_many().await?;
    for idx in 0..n_watchers {
        if idx > 0 && idx.is_multiple_of(STREAMS) {
            connection = client.connect_many().await?;
        }
        let body = connection.body(&path(idx)).await?;
        let watcher = spawn(TaskKind::Command, follow(body, Arc::clone(seen)));
        watchers.0.push(watcher);
    }
    Ok(watchers)
}

async fn follow(mut body: Incoming, seen: Arc<Seen>) {
    let key = format!("\"{SEQUENCE}\":\"");
    let key = Finder::new(&key);
    let n_kept = key.needle().len() + DIGITS;
    // The end of the last piece and the beginning of this one: a number may be cut in two.
    let mut seam: Vec<u8> = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        let Ok(piece) = frame.into_data() else {
            continue;
        };
        let now = seen.start.elapsed();
        if !seam.is_empty() {
            let cut = seam.len();
            seam.extend_from_slice(&piece[..piece.len().min(n_kept)]);
            let in_two = numbers(&key, &seam).filter(|(at, _)| at.start < cut && at.end >= cut);
            in_two.for_each(|(_, idx)| seen.sees(idx, now));
            seam.clear();
        }
        numbers(&key, &piece).for_each(|(_, idx)| seen.sees(idx, now));
        // Most pieces end with their last event.
        if !piece.ends_with(b"\n") {
            seam.extend_from_slice(&piece[piece.len().saturating_sub(n_kept)..]);
        }
    }
}

/// The numbers of events, found without decoding these, and where each stands with its key, up to the quote behind it.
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
    fn events_are_told_apart_by_their_numbers() {
        let key = Finder::new("\"n\":\"");
        let text = br#"{"n":"42"}{"n":"x"}{"n":"7"}{"n":"1"#;
        let found: Vec<_> = numbers(&key, text).map(|(_, idx)| idx).collect();
        assert_eq!(found, [42, 7]);
    }

    #[test]
    fn a_percentile_is_told_in_steps() {
        let seen = Seen::new(4);
        for (idx, late_ms) in [1, 2, 3, 50].into_iter().enumerate() {
            seen.sees(idx, Duration::from_millis(late_ms));
        }
        assert_eq!(seen.percentile(50), Duration::from_millis(2) + STEP);
        assert_eq!(seen.percentile(99), Duration::from_millis(50) + STEP);
    }
}
