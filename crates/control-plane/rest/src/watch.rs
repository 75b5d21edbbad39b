//! Encodes watches: JSON with one event per line, or protobuf with a length before each event. Events that are ready at the
//! same time are sent together; a single event uses bytes that all watches share.

mod encoded;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
pub use encoded::Encoded;
use encoded::Form;
use futures::stream::{self, BoxStream, Fuse};
use futures::{Stream, StreamExt as _};
use http::{HeaderName, StatusCode};
use kontiki_apimachinery::protobuf;
use kontiki_apiserver::{WatchEvent, WatchStream};
use kontiki_base::status::{Reason, Status};
use kontiki_state::Object;
use serde_json::json;

use crate::accept::{Format, Shape};
use crate::respond::{self, Response};
use crate::shape::Shaper;
use crate::streams::one_way::Message;

/// Bytes after which a batch leaves even when more is ready.
const FLUSH_BYTES: usize = 64 * 1024;

/// Answers with a watch, or with the error that prevented it.
pub fn answer(
    started: Result<WatchStream, Status>,
    shaper: Shaper,
    format: Format,
    encoded: Arc<Encoded>,
) -> Result<Response, Status> {
    let frames = frames(events(started)?, shaper, format, encoded);
    let body = Body::from_stream(frames.map(Ok::<_, Infallible>));
    let content_type = format.stream_type().unwrap_or(format.content_type());
    Ok(respond::plain(StatusCode::OK, content_type, body))
}

/// The events of a watch. Some errors are sent as an event.
fn events(started: Result<WatchStream, Status>) -> Result<WatchStream, Status> {
    match started {
        // Clients expect the error for a compacted revision in the stream, as upstream's watch cache sends it.
        Err(status) if matches!(status.reason, Reason::Expired | Reason::Gone) => {
            Ok(stream::iter([Err(status)]).boxed())
        }
        started => started,
    }
}

/// A watch as messages of a WebSocket, one an event: JSON is text, protobuf bytes without a length before them.
pub fn messages(
    started: Result<WatchStream, Status>,
    shaper: Shaper,
    format: Format,
    encoded: Arc<Encoded>,
) -> Result<BoxStream<'static, Message>, Status> {
    let writer = Writer {
        shaper,
        format,
        encoded,
    };
    let message = move |event: Event| {
        let frame = writer.frame(&event);
        if format == Format::Protobuf {
            Message::Binary(frame.slice(LENGTH_BYTES.min(frame.len())..))
        } else {
            Message::Text(frame)
        }
    };
    Ok(events(started)?.map(message).boxed())
}

/// Answers with the initial events of a watch that a `kontiki gateway` will continue, and with the revision after which it has
/// to continue.
pub fn beginning(
    started: Result<(u64, WatchStream), Status>,
    shaper: Shaper,
    format: Format,
    encoded: Arc<Encoded>,
) -> Result<Response, Status> {
    let (from, started) = match started {
        Ok((from, events)) => (Some(from), Ok(events)),
        Err(status) => (None, Err(status)),
    };
    let mut response = answer(started, shaper, format, encoded)?;
    if let Some(from) = from {
        response.headers_mut().insert(GOES_ON, from.into());
    }
    Ok(response)
}

/// The header that contains this revision. Clients never see it.
pub const GOES_ON: HeaderName = HeaderName::from_static("kontiki-watch-goes-on");

/// The frames of events, in the form that was negotiated.
pub fn frames(
    events: WatchStream,
    shaper: Shaper,
    format: Format,
    encoded: Arc<Encoded>,
) -> impl Stream<Item = Bytes> + Send + 'static {
    Frames {
        events: events.fuse(),
        writer: Writer {
            shaper,
            format,
            encoded,
        },
    }
}

type Event = Result<WatchEvent, Status>;

struct Frames {
    events: Fuse<WatchStream>,
    writer: Writer,
}

impl Stream for Frames {
    type Item = Bytes;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let Self { events, writer } = self.get_mut();
        let (mut alone, mut piece) = (None, Vec::new());
        while piece.len() < FLUSH_BYTES {
            let event = match events.poll_next_unpin(context) {
                Poll::Ready(Some(event)) => event,
                Poll::Pending if alone.is_none() && piece.is_empty() => return Poll::Pending,
                Poll::Ready(None) | Poll::Pending => break,
            };
            if let Some(first) = alone.take() {
                piece.extend_from_slice(&writer.frame(&first));
            } else if piece.is_empty() {
                alone = Some(event);
                continue;
            }
            piece.extend_from_slice(&writer.frame(&event));
        }
        Poll::Ready(match alone {
            Some(event) => Some(writer.frame(&event)),
            None => (!piece.is_empty()).then(|| piece.into()),
        })
    }
}

/// Writes events in the form that was negotiated.
struct Writer {
    shaper: Shaper,
    format: Format,
    encoded: Arc<Encoded>,
}

impl Writer {
    /// The encoded event. Watches that send the same event share its bytes.
    fn frame(&self, event: &Event) -> Bytes {
        let is_protobuf = self.format == Format::Protobuf;
        let make = || {
            let mut frame = Vec::new();
            if is_protobuf {
                write_protobuf(event, &self.shaper, &mut frame);
            } else {
                write_json(event, &self.shaper, &mut frame);
            }
            Bytes::from(frame)
        };
        let Shaper { shape, meta, .. } = self.shaper;
        match object(event) {
            // Not shared for Tables, because their rows contain ages.
            Some(object) if shape != Shape::Table => {
                let form = Form {
                    event: kind(event),
                    is_protobuf,
                    is_whole: shape == Shape::Object,
                    meta,
                };
                self.encoded.frame(object, form, make)
            }
            _ => make(),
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

fn write_json(event: &Event, shaper: &Shaper, out: &mut Vec<u8>) {
    for part in ["{\"type\":\"", kind(event), "\",\"object\":"] {
        out.extend_from_slice(part.as_bytes());
    }
    match event {
        Ok(
            WatchEvent::Added(object) | WatchEvent::Modified(object) | WatchEvent::Deleted(object),
        ) => shaper.write(object, out),
        Ok(WatchEvent::Bookmark {
            revision,
            initial_end,
        }) => write_bookmark(*revision, *initial_end, shaper, out),
        Err(status) => out.extend_from_slice(status.to_json().to_string().as_bytes()),
    }
    out.extend_from_slice(b"}\n");
}

fn write_protobuf(event: &Event, shaper: &Shaper, out: &mut Vec<u8>) {
    let mut json = Vec::new();
    match event {
        Ok(
            WatchEvent::Added(object) | WatchEvent::Modified(object) | WatchEvent::Deleted(object),
        ) => shaper.write(object, &mut json),
        Ok(WatchEvent::Bookmark {
            revision,
            initial_end,
        }) => write_bookmark(*revision, *initial_end, shaper, &mut json),
        Err(status) => return write_failure(status, out),
    }
    match respond::to_protobuf(&json) {
        Ok(object) => write_frame(kind(event), &object, out),
        // The client must learn that it has missed an event.
        Err(status) => {
            tracing::error!(%status, "an event cannot be encoded as protobuf");
            write_failure(&status, out);
        }
    }
}

fn write_failure(status: &Status, out: &mut Vec<u8>) {
    if let Ok(status) = protobuf::encode(&status.to_json()) {
        write_frame(ERROR, &status, out);
    }
}

/// Bytes of the length before a frame of protobuf.
const LENGTH_BYTES: usize = 4;

/// Appends the frame of an event: its length in four bytes, then the event around its object.
fn write_frame(kind: &str, object: &[u8], out: &mut Vec<u8>) {
    let event = protobuf::event(kind, object);
    // It fits: an object is no larger than the store takes.
    out.extend_from_slice(&(event.len() as u32).to_be_bytes());
    out.extend_from_slice(&event);
}

const ERROR: &str = "ERROR";

const fn kind(event: &Event) -> &'static str {
    match event {
        Ok(WatchEvent::Added(_)) => "ADDED",
        Ok(WatchEvent::Modified(_)) => "MODIFIED",
        Ok(WatchEvent::Deleted(_)) => "DELETED",
        Ok(WatchEvent::Bookmark { .. }) => "BOOKMARK",
        Err(_) => ERROR,
    }
}

fn write_bookmark(revision: u64, initial_end: bool, shaper: &Shaper, out: &mut Vec<u8>) {
    let revision = revision.to_string();
    let mut metadata = json!({"resourceVersion": revision, "creationTimestamp": null});
    if initial_end {
        metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
    }
    let object = json!({
        "kind": shaper.kind.kind(),
        "apiVersion": shaper.kind.api_version(),
        "metadata": metadata,
    });
    if shaper.shape == Shape::Table {
        // A Table's own metadata has no annotations: the row's object carries the end of the initial events.
        let row = json!({"cells": [], "object": object});
        let rows = if initial_end { vec![row] } else { Vec::new() };
        let table = json!({
            "kind": "Table", "apiVersion": shaper.meta,
            "metadata": {"resourceVersion": revision}, "columnDefinitions": null, "rows": rows,
        });
        out.extend_from_slice(table.to_string().as_bytes());
    } else {
        shaper.write_json(object.to_string().as_bytes(), &revision, out);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::built_in;
    use kontiki_state::{Header, Key};

    use super::*;
    use crate::accept::Answer;
    use crate::query::Query;

    fn object(revision: u64) -> Arc<Object> {
        let key = Key::new("pods", "default", "a");
        let bytes = Bytes::from_static(br#"{"metadata":{}}"#);
        Arc::new(Object::new(key, revision, 1, Header::default(), bytes))
    }

    /// What a watch of these changes sends, all of them ready at once.
    async fn sent(objects: &[Arc<Object>], shape: Shape, encoded: &Arc<Encoded>) -> Vec<Bytes> {
        let kind = built_in::by_resource("pods").unwrap().clone();
        let accepted = Answer {
            shape,
            ..Answer::default()
        };
        let query = Query::parse(None).unwrap();
        let shaper = Shaper::new(kind, accepted, &query, 0).unwrap();
        let changes = objects.iter().cloned();
        let changes: Vec<Event> = changes.map(|it| Ok(WatchEvent::Modified(it))).collect();
        let changes = stream::iter(changes).boxed();
        let frames = frames(changes, shaper, Format::Json, encoded.clone());
        frames.collect().await
    }

    #[tokio::test]
    async fn an_event_is_written_once_for_all_who_are_sent_the_same() {
        let encoded = Arc::default();
        let one = [object(7)];
        let first = sent(&one, Shape::Object, &encoded).await;
        let frame =
            "{\"type\":\"MODIFIED\",\"object\":{\"metadata\":{\"resourceVersion\":\"7\"}}}\n";
        assert_eq!(first, [frame]);
        let second = sent(&one, Shape::Object, &encoded).await;
        assert_eq!(first[0].as_ptr(), second[0].as_ptr());
        let metadata = sent(&one, Shape::Partial, &encoded).await;
        let head = br#"{"type":"MODIFIED","object":{"kind":"PartialObjectMetadata""#;
        assert!(metadata[0].starts_with(head));
    }

    #[tokio::test]
    async fn events_that_are_ready_together_leave_together() {
        let objects: Vec<_> = (1..=3).map(object).collect();
        let sent = sent(&objects, Shape::Object, &Arc::default()).await;
        let n_lines = |piece: &Bytes| piece.iter().filter(|byte| **byte == b'\n').count();
        assert_eq!(sent.iter().map(n_lines).collect::<Vec<_>>(), [3]);
    }
}
