//! Reads Kubernetes' channels, and combines data of the same channel that has already arrived.
//!
//! kubectl sends messages of 32 KiB, which arrive in several parts. Without this, every part would cause a separate message, frame
//! and write on the whole way to the process. It never waits for more data, so characters from a terminal are not delayed.

use bytes::{Bytes, BytesMut};
use futures::FutureExt as _;
use kontiki_base::limits::TUNNEL_CHUNK_BYTES;
use tokio::io::AsyncRead;
use tokio::sync::mpsc;

use super::channels::{Channels, Said};
use super::{Answer, Reader, code};

/// The channels of a client.
pub struct Incoming<R> {
    reader: Reader<R>,
    channels: Channels,
    /// Already decoded, and returned next.
    next: Option<Result<Said, u16>>,
}

impl<R: AsyncRead + Unpin> Incoming<R> {
    /// Decodes the messages of a reader. `is_base64` if they are text.
    pub fn new(reader: Reader<R>, is_base64: bool) -> Self {
        Self {
            reader,
            channels: Channels::new(is_base64),
            next: None,
        }
    }

    /// The next data, at most `limits::TUNNEL_CHUNK_BYTES`, or the code to close the WebSocket with if there is no more. Answers
    /// pings in the meantime.
    pub async fn next(&mut self, answers: &mpsc::Sender<Answer>) -> Result<Said, u16> {
        let (channel, data) = match self.read(answers).await? {
            Said::Data(channel, data) => (channel, data),
            closed @ Said::Closed(_) => return Ok(closed),
        };
        // Copied, so that the reader can reuse its buffer.
        let mut chunk = BytesMut::with_capacity(TUNNEL_CHUNK_BYTES);
        self.put(&mut chunk, channel, data);
        while chunk.len() < TUNNEL_CHUNK_BYTES
            && let Some(heard) = self.read(answers).now_or_never()
        {
            match heard {
                Ok(Said::Data(same, data)) if same == channel => {
                    self.put(&mut chunk, channel, data);
                }
                other => {
                    self.next = Some(other);
                    break;
                }
            }
        }
        Ok(Said::Data(channel, chunk.freeze()))
    }

    /// Adds data to a chunk. The part that does not fit is returned next.
    fn put(&mut self, chunk: &mut BytesMut, channel: u8, mut data: Bytes) {
        let n_bytes = data.len().min(TUNNEL_CHUNK_BYTES - chunk.len());
        let rest = data.split_off(n_bytes);
        chunk.extend_from_slice(&data);
        if !rest.is_empty() {
            self.next = Some(Ok(Said::Data(channel, rest)));
        }
    }

    /// Reads one part of a message. Nothing is lost if this future is dropped.
    async fn read(&mut self, answers: &mpsc::Sender<Answer>) -> Result<Said, u16> {
        if let Some(next) = self.next.take() {
            return next;
        }
        loop {
            let piece = self.reader.next_piece(answers).await?;
            match self.channels.take(piece) {
                Ok(Some(said)) => return Ok(said),
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(%error, "a client's message is malformed");
                    return Err(code::PROTOCOL);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// A client's message, with a mask that changes nothing.
    fn message(channel: u8, data: &[u8]) -> Vec<u8> {
        let [high, low] = (data.len() as u16 + 1).to_be_bytes();
        let head = [0x82, 0x80 | 126, high, low, 0, 0, 0, 0, channel];
        [&head[..], data].concat()
    }

    #[tokio::test]
    async fn messages_of_a_channel_are_joined_into_chunks_and_keep_their_place() {
        let input: Vec<u8> = (0..100_000_u32).map(|idx| (idx % 251) as u8).collect();
        let messages = input.chunks(32 * 1024).flat_map(|part| message(0, part));
        let mut sent: Vec<u8> = messages.collect();
        for (channel, data) in [(4, "size"), (0, "end"), (255, "\0"), (0, "more")] {
            sent.extend(message(channel, data.as_bytes()));
        }
        let (answers, _asked) = mpsc::channel(1);
        let mut incoming = Incoming::new(Reader::new(&sent[..], b""), false);
        let mut heard = Vec::new();
        let code = loop {
            match incoming.next(&answers).await {
                Ok(said) => heard.push(said),
                Err(code) => break code,
            }
        };
        let (first, second) = input.split_at(TUNNEL_CHUNK_BYTES);
        let expected = [
            Said::Data(0, Bytes::copy_from_slice(first)),
            Said::Data(0, Bytes::copy_from_slice(second)),
            Said::Data(4, "size".into()),
            Said::Data(0, "end".into()),
            Said::Closed(0),
            Said::Data(0, "more".into()),
        ];
        assert!(heard == expected, "{} pieces", heard.len());
        assert_eq!(code, code::NORMAL);
    }

    #[tokio::test]
    async fn what_has_come_waits_for_nothing_more() {
        let (mut client, server) = tokio::io::duplex(64);
        let (answers, _asked) = mpsc::channel(1);
        let mut incoming = Incoming::new(Reader::new(server, b""), false);
        for letter in ["a", "b"] {
            let sent = message(0, letter.as_bytes());
            client.write_all(&sent).await.unwrap();
            let heard = incoming.next(&answers).await.unwrap();
            assert_eq!(heard, Said::Data(0, letter.into()));
        }
    }
}
