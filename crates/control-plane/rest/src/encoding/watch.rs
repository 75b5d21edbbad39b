//! Encodes watches: JSON with one event per line, or protobuf with a length before each event.
//! Events that are ready at the same time are sent together; a single event uses bytes that all
//! watches share.

mod frame_cache;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
pub use frame_cache::FrameCache;
use frame_cache::FrameVariant;
use futures::stream::{self, BoxStream, Fuse};
use futures::{Stream, StreamExt as _};
use http::{HeaderName, StatusCode};
use kontiki_apimachinery::protobuf;
use kontiki_apiserver::{WatchEvent, WatchStream};
use kontiki_base::status::{Reason, Status};
use kontiki_state::Object;
use kontiki_streaming::read_only::Message;
use serde_json::json;

use crate::encoding::accept::{Format, Transform};
use crate::encoding::respond::{self, Response};
use crate::encoding::transform::Transformer;

/// A batch is flushed at this size, even if more events are ready.
const FLUSH_BYTES: usize = 64 * 1024;

/// Responds with a watch, or with the error that prevented it.
pub fn serve(
    started: Result<WatchStream, Status>,
    encoder: EventEncoder,
) -> Result<Response, Status> {
    let format = encoder.format;
    let frames = frames(events(started)?, encoder);
    let body = Body::from_stream(frames.map(Ok::<_, Infallible>));
    let content_type = format.stream_type().unwrap_or(format.content_type());
    Ok(respond::with_body(StatusCode::OK, content_type, body))
}

/// Converts the errors that clients expect in the stream into an event.
fn events(started: Result<WatchStream, Status>) -> Result<WatchStream, Status> {
    match started {
        // Clients expect the error for a compacted revision in the stream, as upstream's watch
        // cache sends it.
        Err(status) if matches!(status.reason, Reason::Expired | Reason::Gone) => {
            Ok(stream::iter([Err(status)]).boxed())
        }
        started => started,
    }
}

/// Encodes each event as a WebSocket message: JSON as text, and protobuf as binary without the
/// length prefix.
pub fn messages(
    started: Result<WatchStream, Status>,
    encoder: EventEncoder,
) -> Result<BoxStream<'static, Message>, Status> {
    let message = move |event: Event| {
        let frame = encoder.frame(&event);
        if encoder.format == Format::Protobuf {
            Message::Binary(frame.slice(LENGTH_BYTES.min(frame.len())..))
        } else {
            Message::Text(frame)
        }
    };
    Ok(events(started)?.map(message).boxed())
}

/// Responds with the initial events of a watch that a gateway will continue, and with the revision
/// to resume from.
pub fn serve_initial_events(
    started: Result<(u64, WatchStream), Status>,
    encoder: EventEncoder,
) -> Result<Response, Status> {
    let (from, started) = match started {
        Ok((from, events)) => (Some(from), Ok(events)),
        Err(status) => (None, Err(status)),
    };
    let mut response = serve(started, encoder)?;
    if let Some(from) = from {
        response.headers_mut().insert(RESUME_FROM, from.into());
    }
    Ok(response)
}

/// Tells a gateway the revision after which it continues a watch. Clients never see this header.
pub const RESUME_FROM: HeaderName = HeaderName::from_static("kontiki-watch-goes-on");

/// Encodes events in the negotiated format, and batches those that are ready together.
pub fn frames(
    events: WatchStream,
    encoder: EventEncoder,
) -> impl Stream<Item = Bytes> + Send + 'static {
    Frames { events: events.fuse(), encoder }
}

type Event = Result<WatchEvent, Status>;

struct Frames {
    events: Fuse<WatchStream>,
    encoder: EventEncoder,
}

impl Stream for Frames {
    type Item = Bytes;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let Self { events, encoder } = self.get_mut();
        let mut frames = Vec::new();
        let mut n_bytes = 0;
        while n_bytes < FLUSH_BYTES {
            let frame = match events.poll_next_unpin(context) {
                Poll::Ready(Some(event)) => encoder.frame(&event),
                Poll::Pending if frames.is_empty() => return Poll::Pending,
                Poll::Ready(None) | Poll::Pending => break,
            };
            n_bytes += frame.len();
            frames.push(frame);
        }
        Poll::Ready(if frames.len() > 1 {
            Some(frames.concat().into())
        } else {
            // A single frame is sent without copying it.
            frames.pop()
        })
    }
}

pub struct EventEncoder {
    pub transformer: Transformer,
    pub format: Format,
    pub frame_cache: Arc<FrameCache>,
}

impl EventEncoder {
    /// Encodes an event. Watches that send the same event share its bytes.
    fn frame(&self, event: &Event) -> Bytes {
        let is_protobuf = self.format == Format::Protobuf;
        let encode = || {
            let mut frame = Vec::new();
            if is_protobuf {
                write_protobuf(event, &self.transformer, &mut frame);
            } else {
                write_json(event, &self.transformer, &mut frame);
            }
            Bytes::from(frame)
        };
        let Transformer { transform, meta_version, .. } = self.transformer;
        match object(event) {
            // Not shared for Tables, because their rows contain ages.
            Some(object) if transform != Transform::Table => {
                let variant = FrameVariant {
                    event: event_type(event),
                    is_protobuf,
                    is_full_object: transform == Transform::Object,
                    meta_version,
                };
                self.frame_cache.frame(object, variant, encode)
            }
            _ => encode(),
        }
    }
}

fn object(event: &Event) -> Option<&Arc<Object>> {
    match event {
        Ok(
            WatchEvent::Added(object) | WatchEvent::Modified(object) | WatchEvent::Deleted(object),
        ) => Some(object),
        Ok(WatchEvent::Bookmark { .. }) | Err(_) => None,
    }
}

/// Appends the `object` field of an event as JSON.
fn write_payload(event: &Event, transformer: &Transformer, out: &mut Vec<u8>) {
    match event {
        Ok(
            WatchEvent::Added(object) | WatchEvent::Modified(object) | WatchEvent::Deleted(object),
        ) => transformer.write(object, out),
        Ok(WatchEvent::Bookmark { revision, initial_end }) => {
            write_bookmark(*revision, *initial_end, transformer, out)
        }
        Err(status) => out.extend_from_slice(status.to_json().to_string().as_bytes()),
    }
}

fn write_json(event: &Event, transformer: &Transformer, out: &mut Vec<u8>) {
    for part in ["{\"type\":\"", event_type(event), "\",\"object\":"] {
        out.extend_from_slice(part.as_bytes());
    }
    write_payload(event, transformer, out);
    out.extend_from_slice(b"}\n");
}

fn write_protobuf(event: &Event, transformer: &Transformer, out: &mut Vec<u8>) {
    let mut json = Vec::new();
    write_payload(event, transformer, &mut json);
    match respond::to_protobuf(&json) {
        Ok(object) => write_frame(event_type(event), &object, out),
        // The client must learn that it has missed an event.
        Err(status) => {
            tracing::error!(%status, "failed to encode a watch event as protobuf");
            write_error(&status, out);
        }
    }
}

fn write_error(status: &Status, out: &mut Vec<u8>) {
    if let Ok(status) = protobuf::encode(&status.to_json()) {
        write_frame(ERROR, &status, out);
    }
}

/// The size of the length prefix of a protobuf frame.
const LENGTH_BYTES: usize = 4;

/// Appends a length-prefixed `WatchEvent` message.
fn write_frame(kind: &str, object: &[u8], out: &mut Vec<u8>) {
    let event = protobuf::watch_event(kind, object);
    // The cast is lossless, because the store limits the size of objects.
    out.extend_from_slice(&(event.len() as u32).to_be_bytes());
    out.extend_from_slice(&event);
}

const ERROR: &str = "ERROR";

const fn event_type(event: &Event) -> &'static str {
    match event {
        Ok(WatchEvent::Added(_)) => "ADDED",
        Ok(WatchEvent::Modified(_)) => "MODIFIED",
        Ok(WatchEvent::Deleted(_)) => "DELETED",
        Ok(WatchEvent::Bookmark { .. }) => "BOOKMARK",
        Err(_) => ERROR,
    }
}

fn write_bookmark(revision: u64, initial_end: bool, transformer: &Transformer, out: &mut Vec<u8>) {
    let revision = revision.to_string();
    let mut metadata = json!({"resourceVersion": revision, "creationTimestamp": null});
    if initial_end {
        metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
    }
    let object = json!({
        "kind": transformer.kind.kind(),
        "apiVersion": transformer.kind.api_version(),
        "metadata": metadata,
    });
    if transformer.transform == Transform::Table {
        // A Table's own metadata has no annotations, so the object of a row marks the end of the
        // initial events.
        let row = json!({"cells": [], "object": object});
        let rows = if initial_end { vec![row] } else { Vec::new() };
        let table = json!({
            "kind": "Table", "apiVersion": transformer.meta_version,
            "metadata": {"resourceVersion": revision}, "columnDefinitions": null, "rows": rows,
        });
        out.extend_from_slice(table.to_string().as_bytes());
    } else {
        transformer.write_json(object.to_string().as_bytes(), &revision, out);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::PODS;
    use kontiki_kinds::built_in;
    use kontiki_state::{Header, Key};

    use super::*;
    use crate::encoding::accept::Negotiated;
    use crate::routing::query::Query;

    fn object(revision: u64) -> Arc<Object> {
        let key = Key::new(PODS, "default", "a");
        let bytes = Bytes::from_static(br#"{"metadata":{}}"#);
        Arc::new(Object::new(key, revision, 1, Header::default(), bytes))
    }

    /// Returns the chunks that a watch sends if modifications of these objects are all ready at
    /// once.
    async fn collect_chunks(
        objects: &[Arc<Object>],
        transform: Transform,
        frame_cache: &Arc<FrameCache>,
    ) -> Vec<Bytes> {
        let kind = built_in::by_resource(PODS).unwrap().clone();
        let negotiated = Negotiated { transform, ..Negotiated::default() };
        let query = Query::parse(None).unwrap();
        let transformer = Transformer::new(kind, negotiated, &query, 0).unwrap();
        let changes: Vec<Event> =
            objects.iter().cloned().map(|object| Ok(WatchEvent::Modified(object))).collect();
        let changes = stream::iter(changes).boxed();
        let encoder =
            EventEncoder { transformer, format: Format::Json, frame_cache: frame_cache.clone() };
        frames(changes, encoder).collect().await
    }

    #[tokio::test]
    async fn identical_events_share_one_encoded_frame() {
        let frame_cache = Arc::default();
        let one = [object(7)];
        let first = collect_chunks(&one, Transform::Object, &frame_cache).await;
        let frame =
            "{\"type\":\"MODIFIED\",\"object\":{\"metadata\":{\"resourceVersion\":\"7\"}}}\n";
        assert_eq!(first, [frame]);
        let second = collect_chunks(&one, Transform::Object, &frame_cache).await;
        assert_eq!(first[0].as_ptr(), second[0].as_ptr());
        let metadata = collect_chunks(&one, Transform::PartialMetadata, &frame_cache).await;
        let head = br#"{"type":"MODIFIED","object":{"kind":"PartialObjectMetadata""#;
        assert!(metadata[0].starts_with(head));
    }

    #[tokio::test]
    async fn ready_events_are_batched() {
        let objects: Vec<_> = (1..=3).map(object).collect();
        let collect_chunks = collect_chunks(&objects, Transform::Object, &Arc::default()).await;
        let n_lines = |batch: &Bytes| batch.iter().filter(|byte| **byte == b'\n').count();
        assert_eq!(collect_chunks.iter().map(n_lines).collect::<Vec<_>>(), [3]);
    }
}
