//! Frame headers, and the numeric fields of control frames.

use super::{Error, StreamId};

pub const HEADER_BYTES: usize = 8;
/// The maximum size of a control frame. Those of real clients have a few hundred bytes.
pub const MAX_CONTROL_BYTES: usize = 16 * 1024;
/// The sender will not send anything else on this stream.
pub const FLAG_FIN: u8 = 1;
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

/// The header of a frame. `length` is the size of the payload that follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameHeader {
    Data {
        stream: StreamId,
        is_last: bool,
        length: usize,
    },
    Control {
        kind: u16,
        flags: u8,
        length: usize,
    },
}

impl FrameHeader {
    pub fn parse(bytes: [u8; HEADER_BYTES]) -> Result<Self, Error> {
        let first = u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
        let flags = bytes[4];
        let length = u32::from_be_bytes([0, bytes[5], bytes[6], bytes[7]]) as usize;
        if first & !STREAM_BITS == 0 {
            return Ok(Self::Data {
                stream: first,
                is_last: flags & FLAG_FIN != 0,
                length,
            });
        }
        if (first >> 16) as u16 & 0x7FFF != VERSION {
            return Err(Error::Protocol("unsupported SPDY version"));
        }
        if length > MAX_CONTROL_BYTES {
            return Err(Error::Protocol("a control frame is too long"));
        }
        Ok(Self::Control {
            kind: first as u16,
            flags,
            length,
        })
    }

    pub fn encode(self) -> [u8; HEADER_BYTES] {
        let (first, flags, length) = match self {
            Self::Data {
                stream,
                is_last,
                length,
            } => (stream & STREAM_BITS, u8::from(is_last), length),
            Self::Control {
                kind,
                flags,
                length,
            } => {
                let first = (u32::from(0x8000 | VERSION) << 16) | u32::from(kind);
                (first, flags, length)
            }
        };
        debug_assert!(length < 1 << 24, "a frame's length has three bytes");
        let [a, b, c, d] = first.to_be_bytes();
        let [_, x, y, z] = (length as u32).to_be_bytes();
        [a, b, c, d, flags, x, y, z]
    }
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
            FrameHeader::Data {
                stream: 7,
                is_last: true,
                length: 70_000,
            },
            FrameHeader::Control {
                kind: kind::PING,
                flags: 0,
                length: 4,
            },
        ] {
            assert_eq!(FrameHeader::parse(header.encode()).unwrap(), header);
        }
        assert!(
            FrameHeader::parse([0x80, 2, 0, 1, 0, 0, 0, 0]).is_err(),
            "SPDY/2"
        );
        assert!(
            FrameHeader::parse([0x80, 3, 0, 1, 0, 0xFF, 0, 0]).is_err(),
            "too long"
        );
        assert!(number(&[0; 7], 1).is_err());
    }
}
