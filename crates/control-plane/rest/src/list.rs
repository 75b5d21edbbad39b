//! Encodes lists from stored bytes and sends them in chunks, so that a list of any length only needs the memory of one chunk.
//!
//! This module produces JSON, which is converted if the client wants YAML. `protobuf` does the same for protobuf.

mod protobuf;

use std::io::Write as _;

use axum::body::Body;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::stream;
use http::StatusCode;
use kontiki_apiserver::{Page, Walk};
use kontiki_base::status::Status;
use serde_json::{Value, json};

use crate::accept::Format;
use crate::respond::{self, GZIP_BYTES, Response, Style};
use crate::shape::Shaper;

/// Bytes of one chunk of a streamed list.
const CHUNK_BYTES: usize = 64 * 1024;

/// A page as an answer.
pub async fn answer(page: Page, shaper: Shaper, style: Style) -> Result<Response, Status> {
    if style.format == Format::Protobuf {
        return protobuf::answer(page, shaper, style).await;
    }
    let size_bytes = json_bytes(&page, GZIP_BYTES);
    let chunks = Chunks::new(page, shaper);
    if !style.is_verbatim() {
        let whole: Vec<u8> = chunks.flatten().collect();
        return Ok(respond::json_bytes(StatusCode::OK, whole.into(), style));
    }
    if size_bytes <= CHUNK_BYTES {
        let whole: Vec<u8> = chunks.flatten().collect();
        let content_type = style.format.content_type();
        return Ok(respond::plain(
            StatusCode::OK,
            content_type,
            Body::from(whole),
        ));
    }
    Ok(streamed(chunks.map(Ok), size_bytes, style))
}

/// A page's JSON as a whole, unless it takes more than `max_bytes`.
pub fn within(page: &Page, shaper: Shaper, max_bytes: usize) -> Option<Vec<u8>> {
    if json_bytes(page, max_bytes) > max_bytes {
        return None;
    }
    let whole: Vec<u8> = Chunks::new(page.clone(), shaper).flatten().collect();
    (whole.len() <= max_bytes).then_some(whole)
}

/// The stored size of a page's objects in bytes. Stops counting above `enough`, so that the first byte of a long list is not
/// delayed.
fn json_bytes(page: &Page, enough: usize) -> usize {
    let mut n_bytes = 0;
    for object in page.items.walk() {
        n_bytes += object.size_bytes();
        if n_bytes > enough {
            break;
        }
    }
    n_bytes
}

/// `metadata` of a page.
fn metadata(page: &Page) -> Value {
    let mut metadata = match page.revision {
        // Of no store.
        0 => json!({}),
        revision => json!({"resourceVersion": revision.to_string()}),
    };
    if !page.continue_.is_empty() {
        metadata["continue"] = page.continue_.as_str().into();
    }
    if let Some(remaining) = page.remaining.filter(|remaining| *remaining > 0) {
        metadata["remainingItemCount"] = remaining.into();
    }
    metadata
}

/// Sends chunks as they are produced, compressed if the answer is large. An error ends the body prematurely.
fn streamed(
    chunks: impl Iterator<Item = Result<Vec<u8>, Status>> + Send + 'static,
    size_bytes: usize,
    style: Style,
) -> Response {
    let content_type = style.format.content_type();
    if style.gzip && size_bytes > GZIP_BYTES {
        let packed = Packed {
            chunks,
            encoder: Some(GzEncoder::new(Vec::new(), Compression::fast())),
        };
        let mut response = respond::plain(StatusCode::OK, content_type, body(packed));
        respond::mark_gzip(&mut response);
        return response;
    }
    respond::plain(StatusCode::OK, content_type, body(chunks))
}

fn body(chunks: impl Iterator<Item = Result<Vec<u8>, Status>> + Send + 'static) -> Body {
    let chunks = chunks.filter(|chunk| !matches!(chunk, Ok(chunk) if chunk.is_empty()));
    Body::from_stream(stream::iter(chunks.map(|chunk| {
        chunk.map(Bytes::from).map_err(|status| {
            tracing::error!(%status, "a list was aborted");
            std::io::Error::other(status)
        })
    })))
}

/// The parts of a list's JSON, in order.
struct Chunks {
    head: Option<Vec<u8>>,
    items: Walk,
    shaper: Shaper,
    is_first: bool,
    is_done: bool,
}

impl Chunks {
    fn new(page: Page, shaper: Shaper) -> Self {
        let mut head = Vec::new();
        shaper.write_list_head(&metadata(&page), &mut head);
        let items = page.items.walk();
        Self {
            head: Some(head),
            items,
            shaper,
            is_first: true,
            is_done: false,
        }
    }
}

impl Iterator for Chunks {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        if self.is_done {
            return None;
        }
        let mut chunk = self.head.take().unwrap_or_default();
        while chunk.len() < CHUNK_BYTES {
            let Some(object) = self.items.next() else {
                chunk.extend_from_slice(b"]}");
                self.is_done = true;
                break;
            };
            if !std::mem::take(&mut self.is_first) {
                chunk.push(b',');
            }
            self.shaper.write_item(&object, &mut chunk);
        }
        Some(chunk)
    }
}

/// The same, compressed.
struct Packed<C> {
    chunks: C,
    encoder: Option<GzEncoder<Vec<u8>>>,
}

impl<C: Iterator<Item = Result<Vec<u8>, Status>>> Iterator for Packed<C> {
    type Item = Result<Vec<u8>, Status>;

    fn next(&mut self) -> Option<Self::Item> {
        let encoder = self.encoder.as_mut()?;
        // Writing to memory does not fail. If it did, the body would end prematurely.
        let failed = |error: std::io::Error| Status::internal(format!("compressing: {error}"));
        Some(match self.chunks.next() {
            Some(Ok(chunk)) => match encoder.write_all(&chunk) {
                Ok(()) => Ok(std::mem::take(encoder.get_mut())),
                Err(error) => Err(failed(error)),
            },
            Some(Err(status)) => Err(status),
            None => self.encoder.take()?.finish().map_err(failed),
        })
    }
}
