//! Reads Kubernetes' channels, and combines data of the same channel that has already arrived.
//!
//! kubectl sends messages of 32 KiB, which arrive in several parts. Without this, every part would
//! cause a separate message, frame and write on the whole way to the process. It never waits for
//! more data, so characters from a terminal are not delayed.

use bytes::{Bytes, BytesMut};
use futures::FutureExt as _;
use kontiki_base::limits::TUNNEL_CHUNK_BYTES;
use tokio::io::AsyncRead;
use tokio::sync::mpsc;

use super::channels::{ChannelDecoder, ChannelEvent};
use super::{ControlFrame, Reader, code};

pub struct ChannelReader<R> {
    reader: Reader<R>,
    channels: ChannelDecoder,
    /// An event that was read ahead, and is returned next.
    next: Option<Result<ChannelEvent, u16>>,
}

impl<R: AsyncRead + Unpin> ChannelReader<R> {
    pub fn new(reader: Reader<R>, is_base64: bool) -> Self {
        Self { reader, channels: ChannelDecoder::new(is_base64), next: None }
    }

    /// The next data, at most `limits::TUNNEL_CHUNK_BYTES`, or the code to close the WebSocket with
    /// if there is no more. Answers pings in the meantime.
    pub async fn next(
        &mut self,
        control_tx: &mpsc::Sender<ControlFrame>,
    ) -> Result<ChannelEvent, u16> {
        let (channel, data) = match self.read(control_tx).await? {
            ChannelEvent::Data(channel, data) => (channel, data),
            closed @ ChannelEvent::Closed(_) => return Ok(closed),
        };
        // Copied, so that the reader can reuse its buffer.
        let mut chunk = BytesMut::with_capacity(TUNNEL_CHUNK_BYTES);
        self.append(&mut chunk, channel, data);
        while chunk.len() < TUNNEL_CHUNK_BYTES
            && let Some(received) = self.read(control_tx).now_or_never()
        {
            match received {
                Ok(ChannelEvent::Data(same, data)) if same == channel => {
                    self.append(&mut chunk, channel, data);
                }
                other => {
                    self.next = Some(other);
                    break;
                }
            }
        }
        Ok(ChannelEvent::Data(channel, chunk.freeze()))
    }

    /// Adds data to a chunk. The part that does not fit is returned next.
    fn append(&mut self, chunk: &mut BytesMut, channel: u8, mut data: Bytes) {
        let n_bytes = data.len().min(TUNNEL_CHUNK_BYTES - chunk.len());
        let rest = data.split_off(n_bytes);
        chunk.extend_from_slice(&data);
        if !rest.is_empty() {
            self.next = Some(Ok(ChannelEvent::Data(channel, rest)));
        }
    }

    /// Reads one chunk of a message. This is cancel safe.
    async fn read(&mut self, control_tx: &mpsc::Sender<ControlFrame>) -> Result<ChannelEvent, u16> {
        if let Some(next) = self.next.take() {
            return next;
        }
        loop {
            let message_chunk = self.reader.next_chunk(control_tx).await?;
            match self.channels.push(message_chunk) {
                Ok(Some(event)) => return Ok(event),
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(%error, "received a malformed WebSocket message");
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

    /// Encodes a client's message, with an all-zero mask.
    fn message(channel: u8, data: &[u8]) -> Vec<u8> {
        let [high, low] = (data.len() as u16 + 1).to_be_bytes();
        let head = [0x82, 0x80 | 126, high, low, 0, 0, 0, 0, channel];
        [&head[..], data].concat()
    }

    #[tokio::test]
    async fn data_of_one_channel_is_coalesced_in_order() {
        let input: Vec<u8> = (0..100_000_u32).map(|idx| (idx % 251) as u8).collect();
        let messages = input.chunks(32 * 1024).flat_map(|part| message(0, part));
        let mut sent: Vec<u8> = messages.collect();
        for (channel, data) in [(4, "size"), (0, "end"), (255, "\0"), (0, "more")] {
            sent.extend(message(channel, data.as_bytes()));
        }
        let (control_tx, _control_rx) = mpsc::channel(1);
        let mut incoming = ChannelReader::new(Reader::new(&sent[..], b""), false);
        let mut received = Vec::new();
        let code = loop {
            match incoming.next(&control_tx).await {
                Ok(event) => received.push(event),
                Err(code) => break code,
            }
        };
        let (first, second) = input.split_at(TUNNEL_CHUNK_BYTES);
        let expected = [
            ChannelEvent::Data(0, Bytes::copy_from_slice(first)),
            ChannelEvent::Data(0, Bytes::copy_from_slice(second)),
            ChannelEvent::Data(4, "size".into()),
            ChannelEvent::Data(0, "end".into()),
            ChannelEvent::Closed(0),
            ChannelEvent::Data(0, "more".into()),
        ];
        assert!(received == expected, "got {} events", received.len());
        assert_eq!(code, code::NORMAL);
    }

    #[tokio::test]
    async fn available_data_is_returned_without_waiting() {
        let (mut client, server) = tokio::io::duplex(64);
        let (control_tx, _control_rx) = mpsc::channel(1);
        let mut incoming = ChannelReader::new(Reader::new(server, b""), false);
        for letter in ["a", "b"] {
            let sent = message(0, letter.as_bytes());
            client.write_all(&sent).await.unwrap();
            let received = incoming.next(&control_tx).await.unwrap();
            assert_eq!(received, ChannelEvent::Data(0, letter.into()));
        }
    }
}
