//! Kubernetes' channel protocol over a WebSocket. The first byte of a message is the channel
//! number. In the base64 variant, it is an ASCII digit.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf as _, Bytes};
use tokio::io::AsyncWrite;

use super::{Chunk, Error, Writer};

/// In v5, the client closes a channel by a message on this one: the second byte is the number of
/// the channel to close.
const CLOSE_CHANNEL: u8 = 255;
/// Four base64 characters encode three bytes.
const BASE64_GROUP: usize = 4;

/// A decoded chunk of a message.
#[derive(Debug, PartialEq, Eq)]
pub enum ChannelEvent {
    /// A channel number and its data.
    Data(u8, Bytes),
    /// The client closes a channel.
    Closed(u8),
}

pub struct ChannelDecoder {
    is_base64: bool,
    /// The channel of the current message. `None` before its first byte.
    channel: Option<u8>,
    /// The beginning of an incomplete group of base64 characters.
    rest: Vec<u8>,
}

impl ChannelDecoder {
    pub fn new(is_base64: bool) -> Self {
        Self { is_base64, channel: None, rest: Vec::with_capacity(BASE64_GROUP) }
    }

    pub fn push(&mut self, chunk: Chunk) -> Result<Option<ChannelEvent>, Error> {
        let mut data = chunk.data;
        if chunk.is_first {
            self.channel = None;
            self.rest.clear();
        }
        if self.channel.is_none() && !data.is_empty() {
            let first = data.get_u8();
            self.channel = Some(match first {
                digit if self.is_base64 => digit.wrapping_sub(b'0'),
                number => number,
            });
        }
        let Some(channel) = self.channel else {
            return Ok(None);
        };
        if channel == CLOSE_CHANNEL && !self.is_base64 {
            return Ok(data.first().map(|closed| ChannelEvent::Closed(*closed)));
        }
        let data = if self.is_base64 { self.decode(&data, chunk.is_last)? } else { data };
        // Empty messages are allowed and ignored.
        Ok((!data.is_empty()).then_some(ChannelEvent::Data(channel, data)))
    }

    fn decode(&mut self, text: &[u8], is_last: bool) -> Result<Bytes, Error> {
        let mut all = std::mem::take(&mut self.rest);
        all.extend_from_slice(text);
        if !is_last {
            self.rest = all.split_off(all.len() / BASE64_GROUP * BASE64_GROUP);
        }
        STANDARD
            .decode(&all)
            .map(Bytes::from)
            .map_err(|_| Error::Protocol("a message is not valid base64"))
    }
}

/// Writes a message on a channel.
pub async fn write<W: AsyncWrite + Unpin>(
    writer: &mut Writer<W>,
    is_base64: bool,
    channel: u8,
    data: &[u8],
) -> std::io::Result<()> {
    if is_base64 {
        let text = STANDARD.encode(data);
        let digit = b'0'.wrapping_add(channel);
        return writer.text(&[&[digit], text.as_bytes()]).await;
    }
    writer.binary(&[&[channel], data]).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_in_chunks(
        channels: &mut ChannelDecoder,
        message: &[u8],
        step: usize,
    ) -> Vec<ChannelEvent> {
        let n_chunks = message.len().div_ceil(step);
        let chunks = message.chunks(step).enumerate().map(|(idx, data)| Chunk {
            data: Bytes::copy_from_slice(data),
            is_first: idx == 0,
            is_last: idx + 1 == n_chunks,
        });
        chunks.filter_map(|chunk| channels.push(chunk).unwrap()).collect()
    }

    fn joined(events: Vec<ChannelEvent>) -> (u8, Vec<u8>) {
        let mut all = (u8::MAX, Vec::new());
        for event in events {
            let ChannelEvent::Data(channel, data) = event else {
                panic!("expected data, got {event:?}");
            };
            all.0 = channel;
            all.1.extend_from_slice(&data);
        }
        all
    }

    #[test]
    fn binary_and_base64_messages_decode_across_chunk_boundaries() {
        let text = b"\x00some\xFFbytes";
        let base64 = format!("0{}", STANDARD.encode(text));
        for step in 1..20 {
            let mut channels = ChannelDecoder::new(false);
            let binary = [&[0], &text[..]].concat();
            let events = decode_in_chunks(&mut channels, &binary, step);
            assert_eq!(joined(events), (0, text.to_vec()), "{step}");
            let mut channels = ChannelDecoder::new(true);
            let events = decode_in_chunks(&mut channels, base64.as_bytes(), step);
            assert_eq!(joined(events), (0, text.to_vec()), "{step}");
        }
    }

    #[test]
    fn close_messages_are_decoded_and_invalid_base64_is_rejected() {
        let mut channels = ChannelDecoder::new(false);
        let events = decode_in_chunks(&mut channels, &[255, 0], 2);
        assert_eq!(events, [ChannelEvent::Closed(0)]);
        assert_eq!(decode_in_chunks(&mut channels, &[0], 1), []);
        let mut channels = ChannelDecoder::new(true);
        let invalid = Chunk { data: Bytes::from_static(b"0!!!!"), is_first: true, is_last: true };
        assert!(channels.push(invalid).is_err());
    }
}
