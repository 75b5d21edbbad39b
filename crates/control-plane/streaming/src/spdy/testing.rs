//! Encodes the frames of a client, for tests.

use super::frame::{FrameHeader, kind};
use super::headers;

#[derive(Default)]
pub struct Encoder(headers::Encoder);

impl Encoder {
    /// Encodes a SYN_STREAM frame.
    pub fn open(&mut self, stream: u32, headers: &[(&str, &str)]) -> Vec<u8> {
        let block = self.0.encode(headers);
        let body = [&stream.to_be_bytes()[..], &[0; 6], &block].concat();
        let header = FrameHeader::Control {
            kind: kind::SYN_STREAM,
            flags: 0,
            length: body.len(),
        };
        [&header.encode()[..], &body].concat()
    }
}

/// Encodes a data frame.
pub fn data(stream: u32, data: &[u8], is_last: bool) -> Vec<u8> {
    let length = data.len();
    let header = FrameHeader::Data {
        stream,
        is_last,
        length,
    };
    [&header.encode()[..], data].concat()
}
