//! Serves an OpenAPI document without ever holding all of it in memory. As a JSON tree, the
//! document would need ten times as much memory as the CRDs that it describes, and no quota would
//! limit that memory.
//!
//! A document is generated in chunks. A compressed copy is cached if it fits into a fixed memory
//! budget. Otherwise each response generates the chunks again.

use std::io::{self, Cursor, Read as _, Write as _};
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use futures::StreamExt as _;
use http::header::{ETAG, HeaderValue, IF_NONE_MATCH, VARY};
use http::{HeaderMap, StatusCode};
use kontiki_base::status::Status;
use sha2::{Digest as _, Sha256};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use crate::encoding::accept::Format;
use crate::encoding::respond::{self, Encoding, Response};

/// The memory for the compressed documents of one OpenAPI version. An outdated document still
/// counts against this limit while it is being sent to a client.
const CACHE_BYTES: usize = 16 << 20;
/// How much is decompressed at a time for a client that does not accept gzip.
const CHUNK_BYTES: u64 = 64 << 10;

pub type Chunks = Box<dyn Iterator<Item = Vec<u8>> + Send>;

/// The memory budget for compressed documents. Each permit of the semaphore is one byte.
pub struct Budget(Arc<Semaphore>);

impl Default for Budget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(CACHE_BYTES)))
    }
}

impl Budget {
    /// Charges `bytes` to the budget until the last clone of the result is dropped. `None` if they
    /// do not fit.
    fn charge(&self, bytes: Vec<u8>) -> Option<Bytes> {
        let size = u32::try_from(bytes.len()).ok()?;
        let _permit = Arc::clone(&self.0).try_acquire_many_owned(size).ok()?;
        Some(Bytes::from_owner(Charged { bytes: bytes.into(), _permit }))
    }
}

struct Charged {
    bytes: Box<[u8]>,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub struct Document {
    pub hash: String,
    generate: Box<dyn Fn() -> Chunks + Send + Sync>,
    gzip: Option<Bytes>,
}

impl Document {
    /// Creates a document. `generate` must yield the same bytes each time.
    pub fn new(budget: &Budget, generate: impl Fn() -> Chunks + Send + Sync + 'static) -> Self {
        let mut hasher = Sha256::new();
        let mut encoder = Some(GzEncoder::new(Vec::new(), Compression::new(3)));
        for chunk in generate() {
            hasher.update(&chunk);
            encoder.take_if(|encoder| {
                encoder.write_all(&chunk).is_err()
                    || encoder.get_ref().len() > budget.0.available_permits()
            });
        }
        let gzip = encoder.and_then(|encoder| budget.charge(encoder.finish().ok()?));
        Self { hash: hex::encode_upper(hasher.finalize()), generate: Box::new(generate), gzip }
    }

    /// Responds with the document, or with 304 if `If-None-Match` has its ETag.
    pub fn respond(&self, request: &HeaderMap, content_type: &'static str) -> Response {
        let ok = |body| respond::with_body(StatusCode::OK, content_type, body);
        with_etag(request, &self.hash, || match self.gzip.clone() {
            Some(gzip) if Encoding::new(request, Format::Json, None).gzip => {
                let mut response = ok(gzip.into());
                respond::mark_gzip(&mut response);
                response
            }
            Some(gzip) => ok(stream(decompress(gzip))),
            None => ok(stream((self.generate)().map(Ok))),
        })
    }
}

/// Calls `respond` and adds an ETag to the response. If `If-None-Match` already has that ETag,
/// returns 304 instead.
pub fn with_etag(request: &HeaderMap, hash: &str, respond: impl FnOnce() -> Response) -> Response {
    let etag = format!("\"{hash}\"");
    let mut response = if request.get(IF_NONE_MATCH).is_some_and(|tag| *tag == etag) {
        respond::text(StatusCode::NOT_MODIFIED, "")
    } else {
        respond()
    };
    let headers = response.headers_mut();
    if let Ok(etag) = HeaderValue::try_from(etag) {
        headers.insert(ETAG, etag);
    }
    headers.insert(VARY, HeaderValue::from_static("Accept"));
    response
}

/// Locks `cache` and runs `work` on a blocking thread, because building a document can take
/// seconds. The work continues if the client gives up, so that the client's next attempt succeeds.
pub async fn with_cache<C: Send + 'static, T: Send + 'static>(
    cache: &Arc<Mutex<C>>,
    work: impl FnOnce(&mut C) -> T + Send + 'static,
) -> Result<T, Status> {
    let mut cache = Arc::clone(cache).lock_owned().await;
    let result = tokio::task::spawn_blocking(move || work(&mut cache)).await;
    result
        .map_err(|error| Status::internal(format!("failed to build an OpenAPI document: {error}")))
}

fn decompress(gzip: Bytes) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    let mut decoder = GzDecoder::new(Cursor::new(gzip));
    std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        let read = (&mut decoder).take(CHUNK_BYTES).read_to_end(&mut chunk);
        read.map(|n_bytes| (n_bytes > 0).then_some(chunk)).transpose()
    })
}

/// A body that lets other tasks run between its chunks.
fn stream(chunks: impl Iterator<Item = io::Result<Vec<u8>>> + Send + 'static) -> Body {
    Body::from_stream(futures::stream::iter(chunks).then(|chunk| async {
        tokio::task::yield_now().await;
        chunk
    }))
}

#[cfg(test)]
mod tests {
    use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING};
    use http_body_util::BodyExt as _;

    use super::*;

    /// 96,000 bytes that cannot be compressed.
    fn chunks() -> Chunks {
        Box::new((0..3000_u32).map(|idx| Sha256::digest(idx.to_be_bytes()).to_vec()))
    }

    #[tokio::test]
    async fn documents_beyond_the_budget_are_served_but_not_kept() {
        let budget = Budget(Arc::new(Semaphore::new(150_000)));
        let [kept, other] = [(); 2].map(|()| Document::new(&budget, chunks));
        assert!(kept.gzip.is_some() && other.gzip.is_none() && kept.hash == other.hash);
        for document in [&kept, &other] {
            let body = document.respond(&HeaderMap::new(), "text/plain").into_body();
            assert_eq!(
                body.collect().await.unwrap().to_bytes(),
                Vec::from_iter(chunks().flatten())
            );
        }

        let headers = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static("gzip"))]);
        let unread = kept.respond(&headers, "text/plain");
        assert_eq!(unread.headers()[CONTENT_ENCODING], "gzip");
        let headers = HeaderMap::from_iter([(IF_NONE_MATCH, unread.headers()[ETAG].clone())]);
        assert_eq!(other.respond(&headers, "text/plain").status(), StatusCode::NOT_MODIFIED);
        drop(kept);
        assert!(Document::new(&budget, chunks).gzip.is_none(), "a response still has the bytes");
        drop(unread);
        assert!(Document::new(&budget, chunks).gzip.is_some());
    }
}
