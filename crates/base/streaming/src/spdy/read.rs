//! Reads the peer's frames. Data is returned as it arrives; control frames are collected, because
//! they are small.

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::frame::{self, FrameHeader, FrameType, HEADER_BYTES, kind};
use super::headers::{Decoder, Headers};
use super::{Error, StreamId};

/// The number of bytes to read at once.
const READ_BYTES: usize = 64 * 1024;
/// The size of what precedes the headers of a new stream: the stream, its parent, and its priority.
const SYN_STREAM_BYTES: usize = 10;

#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// The client opens a stream.
    Open { stream: StreamId, headers: Headers },
    /// The server accepts a stream.
    Reply(StreamId),
    Data {
        stream: StreamId,
        /// May be empty.
        data: Bytes,
        /// FIN: the peer will not send more data on this stream.
        is_last: bool,
    },
    /// The peer aborts a stream.
    Reset(StreamId),
    /// Has to be answered with the same ID.
    Ping(u32),
    /// The peer will not open any further streams.
    GoAway,
}

/// The reading side of a connection.
pub struct Reader<R> {
    io: R,
    buffer: BytesMut,
    decoder: Decoder,
    /// The data frame that is being read: its stream, the number of remaining bytes, and its FIN
    /// flag.
    data: Option<(StreamId, usize, bool)>,
    last_stream: StreamId,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    /// `buffered` holds bytes that were already read from `io`.
    pub fn new(io: R, buffered: &[u8]) -> Self {
        Self {
            io,
            buffer: BytesMut::from(buffered),
            decoder: Decoder::default(),
            data: None,
            last_stream: 0,
        }
    }

    /// The next event. `None` at the end of the connection.
    pub async fn next(&mut self) -> Result<Option<Event>, Error> {
        loop {
            if let Some(event) = self.parse_buffered()? {
                return Ok(Some(event));
            }
            self.buffer.reserve(READ_BYTES);
            if self.io.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
        }
    }

    /// Like `next`, but logs an error and treats it as the end of the connection.
    pub async fn next_or_log(&mut self) -> Option<Event> {
        let log = |error: &Error| tracing::debug!(%error, "failed to read from a SPDY client");
        self.next().await.inspect_err(log).ok()?
    }

    fn parse_buffered(&mut self) -> Result<Option<Event>, Error> {
        loop {
            if let Some((stream, remaining, is_last)) = self.data {
                if remaining > 0 && self.buffer.is_empty() {
                    return Ok(None);
                }
                let n_available = remaining.min(self.buffer.len());
                let data = self.buffer.split_to(n_available).freeze();
                let remaining = remaining - data.len();
                self.data = (remaining > 0).then_some((stream, remaining, is_last));
                return Ok(Some(Event::Data { stream, data, is_last: is_last && remaining == 0 }));
            }
            let Some(header) = self.buffer.first_chunk::<HEADER_BYTES>() else {
                return Ok(None);
            };
            let header = FrameHeader::parse(*header)?;
            match header.frame_type {
                FrameType::Data(stream) => {
                    self.buffer.advance(HEADER_BYTES);
                    self.data = Some((stream, header.length, header.is_fin));
                }
                FrameType::Control(kind) => {
                    if self.buffer.len() < HEADER_BYTES + header.length {
                        return Ok(None);
                    }
                    self.buffer.advance(HEADER_BYTES);
                    let body = self.buffer.split_to(header.length);
                    if let Some(event) = self.control(kind, header.is_fin, &body)? {
                        return Ok(Some(event));
                    }
                }
            }
        }
    }

    fn control(&mut self, kind: u16, is_fin: bool, body: &[u8]) -> Result<Option<Event>, Error> {
        Ok(Some(match kind {
            kind::SYN_STREAM => {
                let stream = frame::stream(body)?;
                let block = body
                    .get(SYN_STREAM_BYTES..)
                    .ok_or(Error::Protocol("a control frame is too short"))?;
                let headers = self.decoder.decode(block)?;
                if stream % 2 == 0 || stream <= self.last_stream {
                    return Err(Error::Protocol("stream IDs must be odd and increasing"));
                }
                self.last_stream = stream;
                Event::Open { stream, headers }
            }
            // Decode their headers anyway: all headers share one compressed stream.
            kind::SYN_REPLY | kind::HEADERS => {
                let stream = frame::stream(body)?;
                self.decoder.decode(body.get(4..).unwrap_or_default())?;
                if !is_fin {
                    return Ok((kind == kind::SYN_REPLY).then_some(Event::Reply(stream)));
                }
                Event::Data { stream, data: Bytes::new(), is_last: true }
            }
            kind::RST_STREAM => Event::Reset(frame::stream(body)?),
            kind::PING => Event::Ping(frame::number(body, 0)?),
            kind::GOAWAY => Event::GoAway,
            // Ignore SETTINGS, WINDOW_UPDATE and unknown types.
            _ => return Ok(None),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::control;
    use super::super::testing::{Encoder, data};
    use super::*;

    fn open(encoder: &mut Encoder, stream: u32, streamtype: &str) -> Vec<u8> {
        encoder.open(stream, &[("Streamtype", streamtype)])
    }

    async fn read(bytes: &[u8], step: usize) -> Result<Vec<String>, Error> {
        let chunks: Vec<std::io::Result<Bytes>> =
            bytes.chunks(step).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
        let io = tokio_util::io::StreamReader::new(futures::stream::iter(chunks));
        let mut reader = Reader::new(io, b"");
        let mut events: Vec<String> = Vec::new();
        while let Some(event) = reader.next().await? {
            match event {
                Event::Data { stream, data, is_last } => {
                    let text = String::from_utf8_lossy(&data).into_owned();
                    let name = format!("{stream}:");
                    match events.last_mut().filter(|last| last.starts_with(&name)) {
                        Some(last) => last.push_str(&text),
                        None => events.push(format!("{name}{text}")),
                    }
                    if is_last {
                        events.push("fin".into());
                    }
                }
                Event::Open { stream, headers } => {
                    events.push(format!("open {stream} {}={}", headers[0].0, headers[0].1))
                }
                Event::Reply(stream) => events.push(format!("reply {stream}")),
                Event::Reset(stream) => events.push(format!("reset {stream}")),
                Event::Ping(id) => events.push(format!("ping {id}")),
                Event::GoAway => events.push("goaway".into()),
            }
        }
        Ok(events)
    }

    #[tokio::test]
    async fn frames_are_parsed_across_read_boundaries() {
        let mut encoder = Encoder::default();
        let window = control(9, &[0, 0, 0, 1, 0, 0, 0, 9]);
        let settings = control(4, &[0; 12]);
        let all = [
            settings,
            open(&mut encoder, 1, "error"),
            open(&mut encoder, 3, "stdin"),
            data(3, b"hello", false),
            window,
            control(kind::PING, &[0, 0, 0, 5]),
            data(3, b"!", true),
            control(kind::RST_STREAM, &[0, 0, 0, 1, 0, 0, 0, 5]),
            control(kind::GOAWAY, &[0; 8]),
        ]
        .concat();
        for step in [1, 2, 3, 5, 7, 64, 4096] {
            let expected = [
                "open 1 streamtype=error",
                "open 3 streamtype=stdin",
                "3:hello",
                "ping 5",
                "3:!",
                "fin",
                "reset 1",
                "goaway",
            ];
            assert_eq!(read(&all, step).await.unwrap(), expected, "{step}");
        }
    }

    #[tokio::test]
    async fn malformed_frames_are_protocol_errors() {
        let open_two = |first: u32, second: u32| {
            let mut encoder = Encoder::default();
            [first, second].map(|stream| open(&mut encoder, stream, "a")).concat()
        };
        for (reason, bytes) in [
            ("an even stream", open_two(1, 2)),
            ("a stream twice", open_two(3, 3)),
            ("backwards", open_two(3, 1)),
            ("a short SYN_STREAM", control(kind::SYN_STREAM, &[0; 9])),
            ("a short PING", control(kind::PING, &[0; 3])),
            ("HTTP", b"GET / HTTP/1.1\r\n\xFF".map(|byte| byte | 0x80).to_vec()),
        ] {
            let result = read(&bytes, 4096).await;
            assert!(matches!(result, Err(Error::Protocol(_))), "{reason}");
        }
    }

    #[tokio::test]
    async fn large_frames_are_streamed_in_bounded_chunks() {
        let header = FrameHeader::new(FrameType::Data(1), false, (1 << 24) - 1);
        let bytes = [&header.encode()[..], &vec![7; 8 * READ_BYTES]].concat();
        let mut reader = Reader::new(&bytes[..], b"");
        while let Some(Event::Data { data, is_last, .. }) = reader.next().await.unwrap() {
            assert!(data.len() <= 2 * READ_BYTES && !is_last);
        }
    }
}
