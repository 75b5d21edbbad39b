//! Encodes lists from stored bytes and sends them in chunks, so that a list of any length only
//! needs the memory of one chunk.
//!
//! This module produces JSON, which is converted if the client wants YAML. `protobuf` does the same
//! for protobuf.

mod protobuf;

use std::io::Write as _;

use axum::body::Body;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::stream;
use http::StatusCode;
use kontiki_apiserver::{LazyItems, Page};
use kontiki_base::status::Status;
use serde_json::{Value, json};

use crate::encoding::accept::Format;
use crate::encoding::respond::{self, Encoding, GZIP_THRESHOLD_BYTES, Response};
use crate::encoding::transform::Transformer;

const CHUNK_BYTES: usize = 64 * 1024;

pub async fn encode(
    page: Page,
    transformer: Transformer,
    encoding: Encoding,
) -> Result<Response, Status> {
    if encoding.format == Format::Protobuf {
        return protobuf::encode(page, transformer, encoding).await;
    }
    let size_bytes = stored_size(&page, GZIP_THRESHOLD_BYTES);
    let chunks = Chunks::new(page, transformer);
    if !encoding.is_verbatim() {
        let json = chunks.into_json();
        return Ok(respond::json_bytes(StatusCode::OK, json.into(), encoding));
    }
    if size_bytes <= CHUNK_BYTES {
        let json = chunks.into_json();
        let content_type = encoding.format.content_type();
        return Ok(respond::with_body(StatusCode::OK, content_type, Body::from(json)));
    }
    Ok(streamed(chunks.map(Ok), size_bytes, encoding))
}

/// Encodes a page as JSON. Returns `None` if the result would exceed `max_bytes`.
pub fn to_json_within(page: &Page, transformer: Transformer, max_bytes: usize) -> Option<Vec<u8>> {
    if stored_size(page, max_bytes) > max_bytes {
        return None;
    }
    let json = Chunks::new(page.clone(), transformer).into_json();
    (json.len() <= max_bytes).then_some(json)
}

/// The stored size of a page's objects. Stops counting above `limit`, so that a long list starts
/// without delay.
fn stored_size(page: &Page, limit: usize) -> usize {
    let mut n_bytes = 0;
    for object in page.items.iter_lazy() {
        n_bytes += object.size_bytes();
        if n_bytes > limit {
            break;
        }
    }
    n_bytes
}

fn metadata(page: &Page) -> Value {
    let mut metadata = match page.revision {
        // The objects are computed, not stored.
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

/// Sends chunks as they are produced, compressed if the response is large. An error aborts the
/// body.
fn streamed(
    chunks: impl Iterator<Item = Result<Vec<u8>, Status>> + Send + 'static,
    size_bytes: usize,
    encoding: Encoding,
) -> Response {
    let content_type = encoding.format.content_type();
    if encoding.gzip && size_bytes > GZIP_THRESHOLD_BYTES {
        let compressed =
            GzipChunks { chunks, encoder: Some(GzEncoder::new(Vec::new(), Compression::fast())) };
        let mut response = respond::with_body(StatusCode::OK, content_type, body(compressed));
        respond::mark_gzip(&mut response);
        return response;
    }
    respond::with_body(StatusCode::OK, content_type, body(chunks))
}

fn body(chunks: impl Iterator<Item = Result<Vec<u8>, Status>> + Send + 'static) -> Body {
    let chunks =
        chunks.filter(|chunk| !matches!(chunk, Ok(chunk) if chunk.is_empty())).map(|chunk| {
            chunk.map(Bytes::from).map_err(|status| {
                tracing::error!(%status, "aborting a list response");
                std::io::Error::other(status)
            })
        });
    Body::from_stream(stream::iter(chunks))
}

/// Encodes a list as JSON, one chunk at a time.
struct Chunks {
    head: Option<Vec<u8>>,
    items: LazyItems,
    transformer: Transformer,
    is_first: bool,
    is_done: bool,
}

impl Chunks {
    fn new(page: Page, transformer: Transformer) -> Self {
        let mut head = Vec::new();
        transformer.write_list_head(&metadata(&page), &mut head);
        let items = page.items.iter_lazy();
        Self { head: Some(head), items, transformer, is_first: true, is_done: false }
    }

    /// Encodes the whole list at once.
    fn into_json(mut self) -> Vec<u8> {
        let mut json = self.next().unwrap_or_default();
        for chunk in self {
            json.extend_from_slice(&chunk);
        }
        json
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
            self.transformer.write_item(&object, &mut chunk);
        }
        Some(chunk)
    }
}

struct GzipChunks<C> {
    chunks: C,
    encoder: Option<GzEncoder<Vec<u8>>>,
}

impl<C: Iterator<Item = Result<Vec<u8>, Status>>> Iterator for GzipChunks<C> {
    type Item = Result<Vec<u8>, Status>;

    fn next(&mut self) -> Option<Self::Item> {
        let encoder = self.encoder.as_mut()?;
        // Writing to memory does not fail. If it did, the body would end prematurely.
        let failed =
            |error: std::io::Error| Status::internal(format!("failed to compress a list: {error}"));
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
