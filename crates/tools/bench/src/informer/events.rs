//! Reads the events of a watch, and tracks the revision from which an informer resumes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::{Buf as _, BytesMut};
use futures::TryStreamExt as _;
use http_body_util::{BodyDataStream, BodyExt as _};
use hyper::body::Incoming;
use hyper::{Response, StatusCode};

use super::InformerCounters;
use super::wire::{self, WatchEvent};

/// The body of a watch in protobuf.
pub struct Events {
    body: BodyDataStream<Incoming>,
    buffer: BytesMut,
}

/// The position of an informer in the history of its collection.
pub struct Cursor {
    counters: Arc<InformerCounters>,
    /// The latest revision that was seen. It is empty until the first list is complete.
    revision: String,
    must_list: bool,
}

impl Events {
    /// The next frame, or `None` if the server has ended the watch.
    async fn next_frame(&mut self) -> Result<Option<BytesMut>> {
        loop {
            if let Some(frame) = split_frame(&mut self.buffer) {
                return Ok(Some(frame));
            }
            if self.buffer.is_empty() {
                // Tens of thousands of idle watches must not keep a buffer each.
                self.buffer = BytesMut::new();
            }
            let Some(data) = self.body.try_next().await? else {
                return Ok(None);
            };
            self.buffer.extend_from_slice(&data);
        }
    }
}

impl Cursor {
    pub fn new(counters: Arc<InformerCounters>) -> Self {
        Self { counters, revision: String::new(), must_list: true }
    }

    pub fn revision(&self) -> &str {
        &self.revision
    }

    pub fn must_list(&self) -> bool {
        self.must_list
    }

    /// Records that a list is complete.
    pub fn listed(&mut self, revision: &str) {
        if self.revision.is_empty() {
            self.counters.n_synced.fetch_add(1, Ordering::Relaxed);
        }
        revision.clone_into(&mut self.revision);
        self.must_list = false;
    }

    /// Returns the events of a watch, unless the server has refused it.
    pub fn accept(&mut self, response: Response<Incoming>) -> Result<Events> {
        if !response.status().is_success() {
            return Err(self.watch_failed(response.status().as_u16().into()));
        }
        Ok(Events { body: response.into_body().into_data_stream(), buffer: BytesMut::new() })
    }

    /// Reads the initial events of a streaming list, and returns their number. Their revisions are
    /// in no order, so the cursor only moves at the end.
    pub async fn read_list(&mut self, events: &mut Events) -> Result<usize> {
        let mut n_objects = 0;
        while let Some(frame) = events.next_frame().await? {
            match wire::watch_event(&frame).context("malformed watch event")? {
                WatchEvent::Change(_) => n_objects += 1,
                WatchEvent::Bookmark(_) => {}
                WatchEvent::InitialEventsEnd(revision) => {
                    self.listed(revision);
                    return Ok(n_objects);
                }
                WatchEvent::Error(code) => return Err(self.watch_failed(code)),
            }
        }
        bail!("the server ended the watch during its initial events")
    }

    /// Reads events until the watch ends.
    pub async fn follow(&mut self, events: &mut Events) -> Result<()> {
        while let Some(frame) = events.next_frame().await? {
            let revision = match wire::watch_event(&frame).context("malformed watch event")? {
                WatchEvent::Change(revision) => {
                    self.counters.n_events.fetch_add(1, Ordering::Relaxed);
                    revision
                }
                WatchEvent::Bookmark(revision) | WatchEvent::InitialEventsEnd(revision) => revision,
                WatchEvent::Error(code) => return Err(self.watch_failed(code)),
            };
            revision.clone_into(&mut self.revision);
        }
        Ok(())
    }

    /// Like client-go, an informer lists again after any status but 429.
    fn watch_failed(&mut self, code: u64) -> anyhow::Error {
        if code == u64::from(StatusCode::TOO_MANY_REQUESTS.as_u16()) {
            self.counters.n_refused.fetch_add(1, Ordering::Relaxed);
        } else if !self.must_list {
            self.must_list = true;
            self.counters.n_relists.fetch_add(1, Ordering::Relaxed);
        }
        anyhow!("the watch failed with status {code}")
    }
}

/// Takes the first frame from the buffer, if it is complete.
fn split_frame(buffer: &mut BytesMut) -> Option<BytesMut> {
    let (length, rest) = buffer.split_first_chunk()?;
    let length = u32::from_be_bytes(*length) as usize;
    if rest.len() < length {
        return None;
    }
    buffer.advance(size_of::<u32>());
    Some(buffer.split_to(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_frame_stays_in_the_buffer() {
        let mut buffer = BytesMut::from(&b"\0\0\0\x02ab\0\0\0\x02c"[..]);
        assert_eq!(split_frame(&mut buffer).unwrap(), "ab");
        assert_eq!(split_frame(&mut buffer), None);
        buffer.extend_from_slice(b"d");
        assert_eq!(split_frame(&mut buffer).unwrap(), "cd");
        assert!(buffer.is_empty());
    }

    #[test]
    fn only_the_loss_of_a_complete_list_counts_as_a_relist() {
        let counters = Arc::new(InformerCounters::default());
        let counts = || {
            [&counters.n_synced, &counters.n_refused, &counters.n_relists]
                .map(|it| it.load(Ordering::Relaxed))
        };
        let mut cursor = Cursor::new(Arc::clone(&counters));
        drop(cursor.watch_failed(503));
        cursor.listed("7");
        drop(cursor.watch_failed(429));
        assert!(!cursor.must_list());
        assert_eq!(counts(), [1, 1, 0]);

        drop(cursor.watch_failed(410));
        drop(cursor.watch_failed(503));
        assert!(cursor.must_list());
        cursor.listed("9");
        assert_eq!(counts(), [1, 1, 1]);
    }
}
