//! Encodes an HTTP/1.1 request. Its framing comes from the body alone and never from a header, so
//! no client can make a pod see two requests in one.

use std::fmt::Write as _;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, header};
use http_body::Frame;

use crate::error::Error;
use crate::header_case::RequestNames;
use crate::upstream::Outgoing;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoder {
    /// This many bytes remain.
    Length(u64),
    Chunked,
    Ended,
}

impl Encoder {
    /// Encodes the head of a request whose body has `length` bytes.
    pub fn start(request: &Outgoing<'_>, length: Option<u64>, output: &mut BytesMut) -> Self {
        let Outgoing { parts, authority, raw_head } = *request;
        let names = raw_head.map(RequestNames::new).unwrap_or_default();
        put(output, [parts.method.as_str().as_bytes(), b" ", parts.uri.path().as_bytes()]);
        if let Some(query) = parts.uri.query() {
            put(output, [b"?", query.as_bytes()]);
        }
        output.extend_from_slice(b" HTTP/1.1\r\n");
        put_header(output, names.spell("host"), authority.as_str().as_bytes());
        let mut has_length = false;
        let mut has_cookies = false;
        for (name, value) in &parts.headers {
            match name.as_str() {
                "content-length" => has_length = true,
                "cookie" => has_cookies = true,
                "host" | "transfer-encoding" => {}
                name => put_header(output, names.spell(name), value.as_bytes()),
            }
        }
        if has_cookies {
            put_cookies(output, names.spell("cookie"), &parts.headers);
        }
        match length {
            None => put_header(output, names.spell("transfer-encoding"), b"chunked"),
            Some(0) if !has_length => {}
            Some(length) => {
                output.extend_from_slice(names.spell("content-length"));
                let _ = write!(output, ": {length}\r\n");
            }
        }
        output.extend_from_slice(b"\r\n");
        length.map_or(Self::Chunked, Self::remaining)
    }

    fn remaining(n_bytes: u64) -> Self {
        if n_bytes == 0 { Self::Ended } else { Self::Length(n_bytes) }
    }

    /// Encodes a frame of the body, or its end.
    pub fn encode(
        &mut self,
        frame: Option<Frame<Bytes>>,
        output: &mut BytesMut,
    ) -> Result<(), Error> {
        match (*self, frame.as_ref().and_then(Frame::data_ref)) {
            (Self::Length(remaining), Some(data)) => {
                let remaining =
                    remaining.checked_sub(data.len() as u64).ok_or(Error::InvalidBody)?;
                output.extend_from_slice(data);
                *self = Self::remaining(remaining);
            }
            // An empty chunk would end the body.
            (Self::Chunked, Some(data)) if data.is_empty() => {}
            (Self::Chunked, Some(data)) => {
                let _ = write!(output, "{:x}\r\n", data.len());
                put(output, [&data[..], b"\r\n"]);
            }
            (Self::Chunked, None) => {
                output.extend_from_slice(b"0\r\n");
                for (name, value) in frame.iter().filter_map(Frame::trailers_ref).flatten() {
                    put_header(output, name.as_str().as_bytes(), value.as_bytes());
                }
                output.extend_from_slice(b"\r\n");
                *self = Self::Ended;
            }
            (Self::Length(_), None) | (Self::Ended, _) => return Err(Error::InvalidBody),
        }
        Ok(())
    }
}

fn put<const N: usize>(output: &mut BytesMut, parts: [&[u8]; N]) {
    for part in parts {
        output.extend_from_slice(part);
    }
}

fn put_header(output: &mut BytesMut, name: &[u8], value: &[u8]) {
    put(output, [name, b": ", value, b"\r\n"]);
}

/// HTTP/2 may split cookies over several headers, but HTTP/1.1 requires a single one (RFC 9113,
/// 8.2.3).
fn put_cookies(output: &mut BytesMut, name: &[u8], headers: &HeaderMap) {
    output.extend_from_slice(name);
    for (idx, cookie) in headers.get_all(header::COOKIE).iter().enumerate() {
        let separator = if idx == 0 { ": " } else { "; " };
        put(output, [separator.as_bytes(), cookie.as_bytes()]);
    }
    output.extend_from_slice(b"\r\n");
}
