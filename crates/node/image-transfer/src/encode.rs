//! Encodes a blob for a transfer, which is the stream in which an image is sent to another machine.
//! Each blob becomes one tar entry, compressed as one zstd frame.

use std::io::{self, Write as _};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use ring::digest::{Context, SHA256};

use crate::config::{digest, format_digest};
use crate::{ByteStream, Error, oci};

/// zstd's default level, which compresses faster than most networks can send.
const COMPRESSION_LEVEL: i32 = 3;

/// Encodes a config or an uncompressed layer as one entry of a transfer.
///
/// If the content does not match the digest, the stream fails before the entry is complete. A
/// backup stores entries without decoding them, and would otherwise keep a damaged entry.
pub fn encode_blob(digest: &str, size: u64, content: ByteStream) -> ByteStream {
    let entry = Entry::begin(digest, size, content);
    let chunks = stream::try_unfold(Some(entry), |entry| async move {
        let Some(entry) = entry else {
            return Ok(None);
        };
        entry?.next().await.map(|(chunk, rest)| Some((chunk, rest.map(Ok))))
    });
    chunks.boxed()
}

pub(crate) fn encode_bytes(content: Bytes) -> ByteStream {
    let digest = digest(&content);
    let size = content.len() as u64;
    encode_blob(&digest, size, stream::iter([Ok(content)]).boxed())
}

struct Entry {
    digest: String,
    size: u64,
    content: ByteStream,
    hash: Context,
    encoder: zstd::Encoder<'static, Vec<u8>>,
}

impl Entry {
    fn begin(digest: &str, size: u64, content: ByteStream) -> io::Result<Self> {
        let mut encoder = zstd::Encoder::new(Vec::new(), COMPRESSION_LEVEL)?;
        encoder.write_all(&oci::header(&oci::blob_path(digest), size))?;
        Ok(Self { digest: digest.into(), size, content, hash: Context::new(&SHA256), encoder })
    }

    /// Returns the next compressed bytes, together with `self` if more bytes follow.
    async fn next(mut self) -> io::Result<(Bytes, Option<Self>)> {
        while let Some(chunk) = self.content.try_next().await? {
            self.hash.update(&chunk);
            self.encoder.write_all(&chunk)?;
            // Yield to other tasks, because this loop would occupy the thread if the content stream
            // is always ready.
            tokio::task::yield_now().await;
            if !self.encoder.get_ref().is_empty() {
                return Ok((std::mem::take(self.encoder.get_mut()).into(), Some(self)));
            }
        }
        if format_digest(self.hash.finish()) != self.digest {
            return Err(io::Error::other(Error::DigestMismatch(self.digest)));
        }
        self.encoder.write_all(&oci::padding(self.size))?;
        Ok((self.encoder.finish()?.into(), None))
    }
}
