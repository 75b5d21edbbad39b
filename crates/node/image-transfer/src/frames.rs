//! Decompresses a transfer, which is an image that is sent as a series of zstd frames. The output
//! is read in chunks of a bounded size.

use bytes::{Buf as _, Bytes};
use futures::TryStreamExt as _;
use zstd::stream::raw::{DParameter, Decoder, Operation as _};

use crate::{ByteStream, Error, IDLE_TIMEOUT, MAX_IMAGE_BYTES, Result};

/// Limits the decoder's memory to 8 MiB, which suffices for zstd's levels up to 19.
const MAX_WINDOW_LOG: u32 = 23;

pub(crate) struct Frames {
    input: ByteStream,
    /// The input that the decoder has not consumed yet.
    pending: Bytes,
    /// The size of the input so far. The input is limited separately from the output, because a
    /// sender could otherwise send empty frames forever.
    n_received: u64,
    decoder: Decoder<'static>,
    is_in_frame: bool,
}

impl Frames {
    pub fn new(input: ByteStream) -> Result<Self> {
        let mut decoder = Decoder::new()?;
        decoder.set_parameter(DParameter::WindowLogMax(MAX_WINDOW_LOG))?;
        Ok(Self { input, pending: Bytes::new(), n_received: 0, decoder, is_in_frame: false })
    }

    /// Reads the next `size` bytes. Returns `None` if the transfer has already ended.
    pub async fn read(&mut self, size: usize) -> Result<Option<Bytes>> {
        let mut output = vec![0; size];
        let mut n_filled = 0;
        while n_filled < size {
            // Inside a frame, the decoder may have output left that needs no more input.
            if self.is_in_frame || !self.pending.is_empty() {
                let status = (self.decoder)
                    .run_on_buffers(&self.pending, &mut output[n_filled..])
                    .map_err(Error::Compression)?;
                self.pending.advance(status.bytes_read);
                self.is_in_frame = status.remaining > 0;
                n_filled += status.bytes_written;
                if status.bytes_read > 0 || status.bytes_written > 0 || !self.pending.is_empty() {
                    continue;
                }
            }
            if !self.receive().await? {
                let is_complete = n_filled == 0 && !self.is_in_frame;
                return if is_complete { Ok(None) } else { Err(Error::Truncated) };
            }
        }
        // Yield to other tasks, because a little input can decompress to a lot of output.
        tokio::task::yield_now().await;
        Ok(Some(output.into()))
    }

    pub async fn read_exact(&mut self, size: usize) -> Result<Bytes> {
        self.read(size).await?.ok_or(Error::Truncated)
    }

    /// Waits for the next chunk of input. Returns false at the end of the input.
    async fn receive(&mut self) -> Result<bool> {
        let next = tokio::time::timeout(IDLE_TIMEOUT, self.input.try_next()).await;
        let Some(chunk) = next.map_err(|_| Error::Stalled)?? else {
            return Ok(false);
        };
        self.n_received += chunk.len() as u64;
        if self.n_received > MAX_IMAGE_BYTES {
            return Err(Error::TooLarge { what: "the transfer", limit_bytes: MAX_IMAGE_BYTES });
        }
        self.pending = chunk;
        Ok(true)
    }
}
