//! A feed of all events of a kind for a separate gateway process, which serves any number of
//! watchers from it.
//!
//! A feed has no selectors and no authorization: the caller must have verified that the client is a
//! gateway. Objects are sent in the version of the kind, so they are converted once for all
//! watchers.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use kontiki_base::limits::{FEED_BYTES, WATCH_BATCH};
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_state::{Event, Interest, Object, Revision};
use tokio::sync::Notify;

use crate::errors::too_old_revision;
use crate::request::Context;
use crate::server::ApiServer;
use crate::versions::converted_size;

/// How often an idle feed reports its current revision.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The most past events that a feed begins with. A gateway's watchers get no new event until these
/// have been sent.
const REPLAY_EVENTS: usize = 1 << 15;

/// Where a feed begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// At the oldest retained event, or at a later one if there are many.
    Oldest,
    After(Revision),
    /// With the current objects.
    CurrentState,
}

/// One message of a feed.
#[derive(Debug, Clone, Default)]
pub struct FeedChunk {
    /// Initial objects. They precede all events.
    pub objects: Vec<Arc<Object>>,
    /// Events, oldest first.
    pub events: Vec<Event>,
    /// All changes up to this revision have been sent.
    pub revision: Revision,
}

pub struct Feed {
    /// The revision after which its events begin.
    pub start_revision: Revision,
    /// Ends after an error.
    pub chunks: BoxStream<'static, Result<FeedChunk, Status>>,
}

impl ApiServer {
    /// Starts a feed of all events of a kind.
    pub async fn feed(&self, kind: &Kind, start: Start) -> Result<Feed, Status> {
        let permit = self.0.watches.try_acquire(None)?;
        let resource = kind.resource().clone();
        let woken = Arc::new(Notify::new());
        let waker = Arc::clone(&woken);
        let interest = Interest::resource(resource.clone());
        let wake = Arc::new(move || waker.notify_one());
        let subscription = self.store().subscribe(&interest, wake);
        let since = |after| self.store().events_since(&resource, after, 1);
        let mut present = None;
        let floor = match start {
            Start::Oldest => self.store().replay_start(&resource, REPLAY_EVENTS),
            Start::After(revision) => {
                self.wait_revision(revision).await?;
                since(revision).map_err(|error| too_old_revision(revision, error.oldest))?;
                revision
            }
            Start::CurrentState => {
                self.read_barrier(&Context::default()).await?;
                let snapshot = self.store().snapshot();
                present = Some(snapshot.list(&resource, None, None).collect::<Vec<_>>());
                snapshot.revision()
            }
        };
        let hold = self.store().hold(&resource, floor);
        let server = self.clone();
        let kind = kind.clone();
        let pieces = async_stream::try_stream! {
            let _held = (permit, subscription);
            let mut cursor = floor;
            let mut hold = Some(hold);
            for chunk in chunk_by_size(present.unwrap_or_default(), |object| converted_size(&kind, object)) {
                yield FeedChunk { objects: server.convert_feed_objects(&kind, chunk).await?, ..FeedChunk::default() };
            }
            yield FeedChunk { revision: cursor, ..FeedChunk::default() };
            let mut reported = cursor;
            loop {
                let now = server.store().revision();
                let events = server.store().events_since(&resource, cursor, WATCH_BATCH);
                let events = events.map_err(|error| too_old_revision(cursor, error.oldest))?;
                let is_caught_up = events.len() < WATCH_BATCH;
                for chunk in chunk_by_size(events, |event| event_bytes(event)) {
                    cursor = chunk.last().map_or(cursor, |last| last.revision);
                    let events = server.convert_feed_events(&kind, chunk).await?;
                    reported = cursor;
                    yield FeedChunk { events, revision: cursor, ..FeedChunk::default() };
                }
                if !is_caught_up {
                    continue;
                }
                drop(hold.take());
                cursor = cursor.max(now);
                if tokio::time::timeout(PROGRESS_INTERVAL, woken.notified()).await.is_err() {
                    // End the feed if its kind is no longer served, even without events.
                    server.current_kind(&kind)?;
                    if cursor > reported {
                        reported = cursor;
                        yield FeedChunk { revision: cursor, ..FeedChunk::default() };
                    }
                }
            }
        };
        Ok(Feed { start_revision: floor, chunks: Box::pin(pieces) })
    }

    pub(crate) async fn convert_feed_objects(
        &self,
        kind: &Kind,
        objects: Vec<Arc<Object>>,
    ) -> Result<Vec<Arc<Object>>, Status> {
        if kind.is_stored() && kind.definition().is_none() {
            return Ok(objects);
        }
        let kind = self.current_kind(kind)?;
        self.to_version_all(&kind, objects).await
    }

    async fn convert_feed_events(
        &self,
        kind: &Kind,
        events: Vec<Arc<Event>>,
    ) -> Result<Vec<Event>, Status> {
        let mut converted_events = Vec::with_capacity(events.len());
        for event in events {
            let mut event = (*event).clone();
            let objects = std::iter::once(event.object.clone()).chain(event.previous.clone());
            let mut converted =
                self.convert_feed_objects(kind, objects.collect()).await?.into_iter();
            event.object = converted.next().unwrap_or(event.object);
            event.previous = converted.next();
            converted_events.push(event);
        }
        Ok(converted_events)
    }
}

fn event_bytes(event: &Event) -> usize {
    let previous = event.previous.as_ref();
    event.object.size_bytes() + previous.map_or(0, |object| object.size_bytes())
}

/// Splits items into chunks. Each chunk ends with the item that makes it reach `FEED_BYTES`.
pub(crate) fn chunk_by_size<T>(items: Vec<T>, size_bytes: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut pieces = Vec::new();
    let mut n_bytes = FEED_BYTES;
    for item in items {
        if n_bytes >= FEED_BYTES {
            pieces.push(Vec::new());
            n_bytes = 0;
        }
        n_bytes += size_bytes(&item);
        if let Some(chunk) = pieces.last_mut() {
            chunk.push(item);
        }
    }
    pieces
}
