//! Frame headers, and the numeric fields of control frames.

use super::{Error, StreamId};

pub const HEADER_BYTES: usize = 8;
/// The maximum size of a control frame. Those of real clients have a few hundred bytes.
pub const MAX_CONTROL_BYTES: usize = 16 * 1024;
/// The sender will not send anything else on this stream.
const FLAG_FIN: u8 = 1;
const VERSION: u16 = 3;
const STREAM_BITS: u32 = 0x7FFF_FFFF;

/// Types of control frames.
pub mod kind {
    pub const SYN_STREAM: u16 = 1;
    pub const SYN_REPLY: u16 = 2;
    pub const RST_STREAM: u16 = 3;
    pub const PING: u16 = 6;
    pub const GOAWAY: u16 = 7;
    pub const HEADERS: u16 = 8;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHeader {
    pub frame_type: FrameType,
    pub is_fin: bool,
    /// The size of the payload that follows.
    pub length: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameType {
    Data(StreamId),
    /// Holds one of the constants in `kind`.
    Control(u16),
}

impl FrameHeader {
    pub fn new(frame_type: FrameType, is_fin: bool, length: usize) -> Self {
        Self { frame_type, is_fin, length }
    }

    pub fn parse(bytes: [u8; HEADER_BYTES]) -> Result<Self, Error> {
        let first = u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
        let is_fin = bytes[4] & FLAG_FIN != 0;
        let length = u32::from_be_bytes([0, bytes[5], bytes[6], bytes[7]]) as usize;
        if first & !STREAM_BITS == 0 {
            return Ok(Self::new(FrameType::Data(first), is_fin, length));
        }
        if (first >> 16) as u16 & 0x7FFF != VERSION {
            return Err(Error::Protocol("unsupported SPDY version"));
        }
        if length > MAX_CONTROL_BYTES {
            return Err(Error::Protocol("a control frame is too long"));
        }
        Ok(Self::new(FrameType::Control(first as u16), is_fin, length))
    }

    pub fn encode(self) -> [u8; HEADER_BYTES] {
        let first = match self.frame_type {
            FrameType::Data(stream) => stream & STREAM_BITS,
            FrameType::Control(kind) => (u32::from(0x8000 | VERSION) << 16) | u32::from(kind),
        };
        debug_assert!(self.length < 1 << 24, "a frame's length has three bytes");
        let [a, b, c, d] = first.to_be_bytes();
        let [_, x, y, z] = (self.length as u32).to_be_bytes();
        [a, b, c, d, u8::from(self.is_fin), x, y, z]
    }
}

/// Encodes a control frame without flags.
pub fn control(kind: u16, body: &[u8]) -> Vec<u8> {
    let header = FrameHeader::new(FrameType::Control(kind), false, body.len());
    [&header.encode(), body].concat()
}

/// Reads the 32-bit word at an index of a control frame's body.
pub fn number(body: &[u8], idx: usize) -> Result<u32, Error> {
    body.get(idx * 4..idx * 4 + 4)
        .and_then(|bytes| bytes.try_into().ok())
        .map(u32::from_be_bytes)
        .ok_or(Error::Protocol("a control frame is too short"))
}

/// Reads the stream ID at the beginning of a control frame's body.
pub fn stream(body: &[u8]) -> Result<StreamId, Error> {
    Ok(number(body, 0)? & STREAM_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_headers_round_trip() {
        for header in [
            FrameHeader::new(FrameType::Data(7), true, 70_000),
            FrameHeader::new(FrameType::Control(kind::PING), false, 4),
        ] {
            assert_eq!(FrameHeader::parse(header.encode()).unwrap(), header);
        }
        let spdy_2 = [0x80, 2, 0, 1, 0, 0, 0, 0];
        assert!(FrameHeader::parse(spdy_2).is_err());
        let too_long = [0x80, 3, 0, 1, 0, 0xFF, 0, 0];
        assert!(FrameHeader::parse(too_long).is_err());
        assert!(number(&[0; 7], 1).is_err());
    }
}
