//! Parses the head of an HTTP/1 response, and determines where its body ends (RFC 9112, 6.3).

use std::mem::MaybeUninit;

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode, Version};
use httparse::{ParserConfig, Status};
use hyper::ext::ReasonPhrase;

use super::decode::Decoder;
use super::invalid;
use crate::error::Error;
use crate::header_case::ResponseNames;
use crate::headers::{has_connection_option, items};
use crate::upstream::MAX_HEADER_BYTES;

/// Maximum number of a response's headers, and of its trailers.
pub const MAX_HEADERS: usize = 1000;
/// Maximum number of interim responses to one request. Some servers send `102 Processing`
/// periodically.
const MAX_INTERIM_RESPONSES: usize = 1000;
/// Maximum total size of the empty lines that may precede the responses to one request. Each read
/// counts as progress, so no timeout would end an endless stream of empty lines.
const MAX_BLANK_BYTES: usize = 16 * 1024;

pub struct Head {
    pub response: Response<()>,
    pub decoder: Decoder,
    /// Whether the connection may carry another request.
    pub is_persistent: bool,
}

#[derive(Default)]
pub struct HeadParser {
    is_head_request: bool,
    keeps_case: bool,
    names: ResponseNames,
    /// The length of the input when it was last found to be incomplete.
    n_scanned: usize,
    n_interim: usize,
    /// The bytes of empty lines that have been skipped.
    n_blank: usize,
}

impl HeadParser {
    pub fn start(&mut self, is_head_request: bool, keeps_case: bool) {
        self.is_head_request = is_head_request;
        self.keeps_case = keeps_case;
        self.n_scanned = 0;
        self.n_interim = 0;
        self.n_blank = 0;
    }

    /// Takes the head of the final response from the input. `None` if more input is needed.
    pub fn parse(&mut self, input: &mut BytesMut) -> Result<Option<Head>, Error> {
        loop {
            let n_blank = input.iter().take_while(|byte| matches!(**byte, b'\r' | b'\n')).count();
            input.advance(n_blank);
            self.n_blank += n_blank;
            if self.n_blank > MAX_BLANK_BYTES {
                return Err(invalid("the response begins with too many empty lines"));
            }
            // Parsing again after each read would take quadratic time for a head that trickles in.
            let is_worth_parsing = match self.n_scanned {
                0 => !input.is_empty(),
                n_scanned => has_empty_line(&input[n_scanned.saturating_sub(2)..]),
            };
            let limited = &input[..input.len().min(MAX_HEADER_BYTES)];
            let parsed = if is_worth_parsing { self.parse_one(limited)? } else { None };
            let Some((response, length)) = parsed else {
                self.n_scanned = input.len();
                if input.len() >= MAX_HEADER_BYTES {
                    return Err(invalid("the headers are too large"));
                }
                return Ok(None);
            };
            input.advance(length);
            self.n_scanned = 0;
            let status = response.status();
            if !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS {
                return self.frame(response).map(Some);
            }
            self.n_interim += 1;
            if self.n_interim > MAX_INTERIM_RESPONSES {
                return Err(invalid("the pod sent too many interim responses"));
            }
        }
    }

    /// Returns the first head of the input, and its length.
    fn parse_one(&mut self, input: &[u8]) -> Result<Option<(Response<()>, usize)>, Error> {
        let mut fields = [const { MaybeUninit::uninit() }; MAX_HEADERS];
        let mut parsed = httparse::Response::new(&mut []);
        // Browsers accept all of these, and the client only gets the headers in their valid form.
        let status = ParserConfig::default()
            .allow_multiple_spaces_in_response_status_delimiters(true)
            .allow_spaces_after_header_name_in_responses(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .parse_response_with_uninit_headers(&mut parsed, input, &mut fields);
        let Status::Complete(length) = status.map_err(|error| invalid(&error.to_string()))? else {
            return Ok(None);
        };
        let status = parsed.code.and_then(|code| StatusCode::from_u16(code).ok());
        let status = status.ok_or_else(|| invalid("the status code is invalid"))?;
        let mut response = Response::new(());
        *response.status_mut() = status;
        *response.headers_mut() = header_map(&input[..length], parsed.headers)?;
        if parsed.version == Some(0) {
            *response.version_mut() = Version::HTTP_10;
        }
        if self.keeps_case {
            *response.extensions_mut() = self.names.extensions(parsed.headers);
        }
        let reason = parsed.reason.unwrap_or_default();
        if status.canonical_reason().is_none_or(|usual| !reason.is_empty() && reason != usual)
            && let Ok(reason) = ReasonPhrase::try_from(reason.as_bytes())
        {
            response.extensions_mut().insert(reason);
        }
        Ok(Some((response, length)))
    }

    fn frame(&self, mut response: Response<()>) -> Result<Head, Error> {
        let status = response.status();
        let version = response.version();
        let headers = response.headers_mut();
        let mut is_persistent = !has_connection_option(headers, "close")
            && (version == Version::HTTP_11 || has_connection_option(headers, "keep-alive"));
        let decoder = if status == StatusCode::SWITCHING_PROTOCOLS {
            Decoder::UntilClose
        } else if status == StatusCode::NO_CONTENT {
            is_persistent &= headers.remove(header::CONTENT_LENGTH).is_none_or(|it| it == "0");
            Decoder::Ended
        } else if self.is_head_request || status == StatusCode::NOT_MODIFIED {
            Decoder::Ended
        } else if is_chunked(headers)? {
            is_persistent &= headers.remove(header::CONTENT_LENGTH).is_none();
            Decoder::ChunkSize
        } else {
            content_length(headers)?.map_or(Decoder::UntilClose, Decoder::remaining)
        };
        is_persistent &= decoder != Decoder::UntilClose;
        Ok(Head { response, decoder, is_persistent })
    }
}

/// Whether the input contains the end of a line, followed by an empty line.
pub fn has_empty_line(input: &[u8]) -> bool {
    input.windows(2).any(|it| it == b"\n\n") || input.windows(3).any(|it| it == b"\n\r\n")
}

/// Converts headers that were parsed from `raw`. The values share one copy of `raw` instead of the
/// larger read buffer, because HPACK's table may keep them alive for a long time.
pub fn header_map(raw: &[u8], fields: &[httparse::Header<'_>]) -> Result<HeaderMap, Error> {
    let copy = Bytes::copy_from_slice(raw);
    let mut headers = HeaderMap::with_capacity(fields.len());
    for field in fields {
        let start =
            field.value.first().map_or(0, |_| field.value.as_ptr().addr() - raw.as_ptr().addr());
        let value = HeaderValue::from_maybe_shared(copy.slice(start..start + field.value.len()))
            .or_else(|_| HeaderValue::try_from(unfold(field.value)));
        let (Ok(name), Ok(value)) = (HeaderName::from_bytes(field.name.as_bytes()), value) else {
            return Err(invalid("a header is invalid"));
        };
        headers.append(name, value);
    }
    Ok(headers)
}

/// Joins the lines of a value that is continued on further lines.
fn unfold(value: &[u8]) -> Vec<u8> {
    let lines: Vec<&[u8]> = value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).collect();
    lines.join(&b' ')
}

fn is_chunked(headers: &HeaderMap) -> Result<bool, Error> {
    let mut is_chunked = false;
    for coding in items(headers, header::TRANSFER_ENCODING) {
        if coding.eq_ignore_ascii_case(b"chunked") {
            is_chunked = true;
        } else if !coding.eq_ignore_ascii_case(b"identity") {
            return Err(invalid("the Transfer-Encoding is not supported"));
        }
    }
    Ok(is_chunked)
}

/// Reads `Content-Length`, and merges repetitions of the same value.
fn content_length(headers: &mut HeaderMap) -> Result<Option<u64>, Error> {
    let mut length = None;
    let mut n_items = 0;
    for item in items(headers, header::CONTENT_LENGTH) {
        let digits = str::from_utf8(item).ok().filter(|it| !it.starts_with('+'));
        let number = digits.and_then(|digits| digits.parse::<u64>().ok());
        if number.is_none() || (length.is_some() && length != number) {
            return Err(invalid("the Content-Length is invalid"));
        }
        length = number;
        n_items += 1;
    }
    if n_items > 1
        && let Some(length) = length
    {
        headers.insert(header::CONTENT_LENGTH, length.into());
    }
    Ok(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses input that arrives in pieces of `step` bytes.
    fn parse(text: &str, step: usize) -> Result<Head, Error> {
        let mut parser = HeadParser::default();
        let mut input = BytesMut::new();
        for piece in text.as_bytes().chunks(step) {
            input.extend_from_slice(piece);
            if let Some(head) = parser.parse(&mut input)? {
                return Ok(head);
            }
        }
        panic!("the head is incomplete: {text}");
    }

    #[test]
    fn framing_follows_the_status_and_the_headers() {
        use Decoder::{ChunkSize, Ended, Length, UntilClose};
        for (head, expected) in [
            ("1.1 200 OK|Content-Length: 2", Some((Length(2), true))),
            ("1.1  200|Content-Length : 2, 2|X(: 1", Some((Length(2), true))),
            ("1.1 200 OK|Content-Length: 0|Connection: x, Close", Some((Ended, false))),
            ("1.0 200 OK|Content-Length: 2", Some((Length(2), false))),
            ("1.0 200 OK|Content-Length: 2|Connection: Keep-Alive", Some((Length(2), true))),
            ("1.1 200 OK", Some((UntilClose, false))),
            ("1.1 200 OK|Transfer-Encoding: Chunked", Some((ChunkSize, true))),
            ("1.1 200 OK|Content-Length: 2|Transfer-Encoding: chunked", Some((ChunkSize, false))),
            ("1.1 204 No Content|Content-Length: 2", Some((Ended, false))),
            ("1.1 304 Not Modified|Content-Length: 2", Some((Ended, true))),
            ("1.1 100 Continue|||HTTP/1.1 103 Early Hints||HTTP/1.1 204", Some((Ended, true))),
            ("1.1 101 Switching Protocols|Content-Length: 0", Some((UntilClose, false))),
            ("1.1 200 OK|Content-Length: 2|Content-Length: 3", None),
            ("1.1 200 OK|Content-Length: +2", None),
            ("1.1 200 OK|Transfer-Encoding: gzip, chunked", None),
            ("1.1 099 Low", None),
            ("3 200 OK", None),
        ] {
            for (step, line_end) in [(1, "\r\n"), (1, "\n"), (7, "\r\n"), (1000, "\r\n")] {
                let parsed = parse(&format!("HTTP/{head}||").replace('|', line_end), step);
                assert_eq!(
                    parsed.ok().map(|it| (it.decoder, it.is_persistent)),
                    expected,
                    "{head}"
                );
            }
        }
    }

    #[test]
    fn values_are_unfolded_and_limited() {
        let head = |fields: &str| parse(&format!("HTTP/1.1 200 OK\r\n{fields}\r\n"), 4096);
        let response = head("A: 1\r\n\t2\r\nB:\r\n").unwrap().response;
        assert_eq!([&response.headers()["a"], &response.headers()["b"]], ["1 2", ""]);
        assert!(head(&"A: 1\r\n".repeat(MAX_HEADERS)).is_ok());
        assert!(head(&"A: 1\r\n".repeat(MAX_HEADERS + 1)).is_err());
        assert!(head(&format!("A: {}\r\n", "a".repeat(MAX_HEADER_BYTES))).is_err());
        assert!(parse(&"HTTP/1.1 102\r\n\r\n".repeat(MAX_INTERIM_RESPONSES + 1), 4096).is_err());
    }

    #[test]
    fn empty_lines_before_a_response_are_limited() {
        let response = |n_lines| "\r\n".repeat(n_lines) + "HTTP/1.1 204\r\n\r\n";
        for step in [100, usize::MAX] {
            assert!(parse(&response(MAX_BLANK_BYTES / 2), step).is_ok());
            assert!(parse(&response(MAX_BLANK_BYTES / 2 + 1), step).is_err());
        }
    }
}
