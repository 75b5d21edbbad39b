//! The client's side of a connection, for tests.

use std::collections::BTreeMap;

use super::frame::{FrameHeader, FrameType, control, kind};
use super::{Event, StreamId, headers};

#[derive(Default)]
pub struct Encoder(headers::Encoder);

impl Encoder {
    /// Encodes a SYN_STREAM frame.
    pub fn open(&mut self, stream: u32, headers: &[(&str, &str)]) -> Vec<u8> {
        let block = self.0.encode(headers);
        let body = [&stream.to_be_bytes()[..], &[0; 6], &block].concat();
        control(kind::SYN_STREAM, &body)
    }
}

/// Encodes a data frame.
pub fn data(stream: u32, data: &[u8], is_last: bool) -> Vec<u8> {
    let header = FrameHeader::new(FrameType::Data(stream), is_last, data.len());
    [&header.encode()[..], data].concat()
}

/// The data that a client has received on each stream, and the streams that the server has ended or
/// reset.
#[derive(Default)]
pub struct Received {
    pub data: BTreeMap<StreamId, Vec<u8>>,
    pub ended: Vec<StreamId>,
    pub reset: Vec<StreamId>,
}

impl Received {
    pub fn record(&mut self, event: Event) {
        match event {
            Event::Data { stream, data, is_last } => {
                if !data.is_empty() {
                    self.data.entry(stream).or_default().extend(data);
                }
                self.ended.extend(is_last.then_some(stream));
            }
            Event::Reset(stream) => self.reset.push(stream),
            _ => {}
        }
    }
}
