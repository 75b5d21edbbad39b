//! Decodes the body of an HTTP/1 response (RFC 9112, 6 and 7.1).

use bytes::{Buf as _, Bytes, BytesMut};
use http_body::Frame;
use httparse::Status;

use super::head::{MAX_HEADERS, has_empty_line, header_map};
use super::invalid;
use crate::error::Error;

/// Maximum size of the line with a chunk's size and extensions.
const MAX_CHUNK_LINE_BYTES: usize = 4096;
/// Maximum size of the trailers, which are scanned again after each read.
const MAX_TRAILER_BYTES: usize = 16 * 1024;

/// The part of the body that comes next. Numbers are the bytes that remain of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decoder {
    Length(u64),
    UntilClose,
    ChunkSize,
    ChunkData(u64),
    ChunkEnd,
    Trailers,
    Ended,
}

impl Decoder {
    pub fn remaining(n_bytes: u64) -> Self {
        if n_bytes == 0 { Self::Ended } else { Self::Length(n_bytes) }
    }

    /// Takes the next frame from the input. `None` if the body has ended, or more input is needed.
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Frame<Bytes>>, Error> {
        while !input.is_empty() {
            match *self {
                Self::Ended => break,
                Self::UntilClose => return Ok(Some(Frame::data(input.split().freeze()))),
                Self::Length(remaining) => {
                    let (frame, remaining) = take_data(input, remaining);
                    *self = Self::remaining(remaining);
                    return Ok(Some(frame));
                }
                Self::ChunkData(remaining) => {
                    let (frame, remaining) = take_data(input, remaining);
                    *self =
                        if remaining == 0 { Self::ChunkEnd } else { Self::ChunkData(remaining) };
                    return Ok(Some(frame));
                }
                Self::ChunkSize => match take_chunk_size(input)? {
                    None => break,
                    Some(0) => *self = Self::Trailers,
                    Some(size) => *self = Self::ChunkData(size),
                },
                Self::ChunkEnd | Self::Trailers if input[..] == *b"\r" => break,
                Self::ChunkEnd | Self::Trailers if input.starts_with(b"\r\n") => {
                    input.advance(2);
                    *self = if *self == Self::ChunkEnd { Self::ChunkSize } else { Self::Ended };
                }
                Self::ChunkEnd => return Err(invalid("a chunk is longer than its declared size")),
                Self::Trailers => {
                    let trailers = take_trailers(input)?;
                    if trailers.is_some() {
                        *self = Self::Ended;
                    }
                    return Ok(trailers);
                }
            }
        }
        Ok(None)
    }
}

/// Takes up to `wanted` bytes, and returns how many are still missing.
fn take_data(input: &mut BytesMut, wanted: u64) -> (Frame<Bytes>, u64) {
    let n_bytes = wanted.min(input.len() as u64);
    (Frame::data(input.split_to(n_bytes as usize).freeze()), wanted - n_bytes)
}

fn take_chunk_size(input: &mut BytesMut) -> Result<Option<u64>, Error> {
    // httparse takes a line without digits for the last chunk.
    let has_digit = input.first().is_some_and(u8::is_ascii_hexdigit);
    match httparse::parse_chunk_size(&input[..input.len().min(MAX_CHUNK_LINE_BYTES)]) {
        Ok(Status::Complete((length, size))) if has_digit => {
            input.advance(length);
            Ok(Some(size))
        }
        Ok(Status::Partial) if input.len() < MAX_CHUNK_LINE_BYTES => Ok(None),
        _ => Err(invalid("the size of a chunk is invalid")),
    }
}

fn take_trailers(input: &mut BytesMut) -> Result<Option<Frame<Bytes>>, Error> {
    if !has_empty_line(input) && input.len() < MAX_TRAILER_BYTES {
        return Ok(None);
    }
    let mut fields = vec![httparse::EMPTY_HEADER; MAX_HEADERS];
    let limited = &input[..input.len().min(MAX_TRAILER_BYTES)];
    let Ok(Status::Complete((length, fields))) = httparse::parse_headers(limited, &mut fields)
    else {
        return Err(invalid("the trailers are invalid or too large"));
    };
    let trailers = header_map(&limited[..length], fields)?;
    input.advance(length);
    Ok(Some(Frame::trailers(trailers)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a chunked body that arrives in pieces of `step` bytes. Returns its data, its
    /// trailers and the input that follows it.
    fn decode(text: &str, step: usize) -> Result<String, Error> {
        let mut decoder = Decoder::ChunkSize;
        let mut input = BytesMut::new();
        let mut decoded = String::new();
        for piece in text.as_bytes().chunks(step) {
            input.extend_from_slice(piece);
            while let Some(frame) = decoder.decode(&mut input)? {
                decoded.extend(frame.data_ref().map(|data| str::from_utf8(data).unwrap()));
                decoded.extend(frame.trailers_ref().map(|trailers| format!("{trailers:?}")));
            }
        }
        assert_eq!(decoder, Decoder::Ended, "{text}");
        Ok(format!("{decoded}+{}", str::from_utf8(&input).unwrap()))
    }

    #[test]
    fn chunks_are_decoded_however_they_arrive() {
        let long_line = format!("1;{}", "x".repeat(MAX_CHUNK_LINE_BYTES));
        let long_trailer = format!("0|a: {}||", "x".repeat(MAX_TRAILER_BYTES));
        for (text, expected) in [
            ("0||", Some("+")),
            ("2|ab|A;x=y|0123|6789|00||next", Some("ab0123\r\n6789+next")),
            ("1|a|0|T: 1||next", Some(r#"a{"t": "1"}+next"#)),
            ("1|ab|0||", None),
            ("|0||", None),
            ("x|", None),
            ("10000000000000000|", None),
            ("0|no colon||", None),
            (long_line.as_str(), None),
        ] {
            let text = text.replace('|', "\r\n");
            for step in [1, 2, 3, 5, 1000] {
                assert_eq!(decode(&text, step).ok().as_deref(), expected, "{text} by {step}");
            }
        }
        assert!(decode(&long_trailer.replace('|', "\r\n"), 1000).is_err());
    }

    #[test]
    fn limit_of_a_chunks_line_does_not_depend_on_the_reads() {
        let body =
            |line_bytes: usize| format!("1;{}\r\na\r\n0\r\n\r\n", "x".repeat(line_bytes - 4));
        for step in [100, usize::MAX] {
            assert_eq!(decode(&body(MAX_CHUNK_LINE_BYTES), step).unwrap(), "a+");
            assert!(decode(&body(MAX_CHUNK_LINE_BYTES + 1), step).is_err());
        }
    }
}
