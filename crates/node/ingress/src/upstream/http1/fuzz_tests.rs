//! Fuzzes the HTTP/1 client. The client parses untrusted responses from pods, and a panic would end
//! the process that proxies the node's traffic.

use bytes::{Bytes, BytesMut};
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, StatusCode};
use http_body::Frame;
use kontiki_base::fuzz;

use super::decode::Decoder;
use super::encode::Encoder;
use super::head::HeadParser;
use crate::error::Error;

const ROUNDS: u64 = 3000;

const RESPONSES: &[&str] = &[
    "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nETag: \"a\"\r\n\r\nhelloHTTP/1.1 200 OK\r\n",
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1;x=y\r\nc\r\n0\r\n\r\n",
    "HTTP/1.1 200\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nT: 1\r\n\r\n",
    "\r\nHTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103\nLink: </a>\n\nHTTP/1.1 204 Fine\n\n",
    "HTTP/1.0  404 Gone\r\nConnection: keep-alive\r\nContent-Length : 2, 2\r\n\r\nno",
    "HTTP/1.1 200 OK\r\nA: 1\r\n\t2\r\nB:\r\nX(: 1\r\n\r\nuntil the connection closes",
    "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\r\nframe",
    "HTTP/1.1 304 Not Modified\r\nContent-Length: 7\r\n\r\n",
];
const CHUNKED_BODIES: &[&str] = &[
    "0\r\n\r\n",
    "2\r\nab\r\nA ;x=\"y\"\r\n0123\r\n6789\r\n000\r\n\r\nnext",
    "1\r\na\r\n0\r\nGrpc-Status: 0\r\nEmpty:\r\n\r\nnext",
];
const TOKENS: &[&str] = &[
    "\r\n",
    "\r",
    "\n",
    "\r\n ",
    " ",
    "\t",
    "\0",
    "é",
    ":",
    ";",
    ",",
    "0",
    "+",
    "ffffffffffffffff",
    "1\r\nx\r\n",
    "Content-Length: 3\r\n",
    "Transfer-Encoding: chunked\r\n",
    "Connection: close\r\n",
    "HTTP/1.1 102\r\n\r\n",
];

/// The result of decoding a body.
#[derive(Debug, Default, PartialEq)]
struct Body {
    data: Vec<u8>,
    trailers: Option<HeaderMap>,
    /// The input after the body's end. `None` if the body is invalid or has not ended.
    rest: Option<BytesMut>,
}

#[derive(Debug, PartialEq)]
struct Response {
    status: StatusCode,
    headers: HeaderMap,
    framing: Decoder,
    is_persistent: bool,
    body: Body,
}

/// Parses a response that arrives in the given reads. Returns `None` if the head is invalid or
/// incomplete. The two cases are not distinguished, because how early the parser detects an invalid
/// head depends on how the input is split into reads.
fn read_response<'a>(
    is_head_request: bool,
    reads: impl IntoIterator<Item = &'a [u8]>,
) -> Option<Response> {
    let mut parser = HeadParser::default();
    let mut input = BytesMut::new();
    parser.start(is_head_request, true);
    let mut reads = reads.into_iter();
    let head = loop {
        input.extend_from_slice(reads.next()?);
        if let Some(head) = parser.parse(&mut input).ok()? {
            break head;
        }
    };
    Some(Response {
        status: head.response.status(),
        headers: head.response.headers().clone(),
        framing: head.decoder,
        is_persistent: head.is_persistent,
        body: read_body(head.decoder, input, reads),
    })
}

fn read_body<'a>(
    mut decoder: Decoder,
    mut input: BytesMut,
    reads: impl IntoIterator<Item = &'a [u8]>,
) -> Body {
    let mut body = Body::default();
    for read in std::iter::once(&[][..]).chain(reads) {
        input.extend_from_slice(read);
        if take_frames(&mut decoder, &mut input, &mut body).is_err() {
            return body;
        }
    }
    Body { rest: (decoder == Decoder::Ended).then_some(input), ..body }
}

fn take_frames(decoder: &mut Decoder, input: &mut BytesMut, body: &mut Body) -> Result<(), Error> {
    while let Some(frame) = decoder.decode(input)? {
        assert!(body.trailers.is_none(), "a frame follows the trailers");
        if let Some(data) = frame.data_ref() {
            assert!(!data.is_empty(), "a frame takes no input");
            body.data.extend_from_slice(data);
        }
        body.trailers = frame.into_trailers().ok();
    }
    Ok(())
}

#[test]
fn mutated_responses_are_read_alike_however_they_arrive() {
    fuzz::run(RESPONSES, TOKENS, ROUNDS, |input| {
        let is_head_request = input.len() % 8 == 0;
        let whole = read_response(is_head_request, [input]);
        assert_eq!(read_response(is_head_request, input.chunks(1)), whole);
        assert_eq!(read_response(is_head_request, fuzz::split(input)), whole);
    });
}

#[test]
fn headers_of_mutated_responses_agree_with_their_framing() {
    fuzz::run(RESPONSES, TOKENS, 3 * ROUNDS, |input| {
        let Some(response) = read_response(false, [input]) else {
            return;
        };
        let Response { status, headers, framing, is_persistent, body } = response;
        assert!(!status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS);
        let lengths = Vec::from_iter(headers.get_all(CONTENT_LENGTH));
        match framing {
            Decoder::Length(length) => {
                assert_eq!(lengths.len(), 1);
                assert_eq!(lengths[0].to_str().unwrap().trim().parse::<u64>(), Ok(length));
                assert!(body.data.len() as u64 <= length);
                assert_eq!(body.rest.is_some(), body.data.len() as u64 == length);
            }
            Decoder::ChunkSize => assert!(lengths.is_empty()),
            Decoder::UntilClose => assert!(!is_persistent && input.ends_with(&body.data)),
            other => assert!(other == Decoder::Ended && body.data.is_empty()),
        }
        assert!(body.rest.is_none_or(|rest| input.ends_with(&rest)));
    });
}

#[test]
fn mutated_chunks_are_read_alike_however_they_arrive() {
    fuzz::run(CHUNKED_BODIES, TOKENS, ROUNDS, |input| {
        let read = |reads| read_body(Decoder::ChunkSize, BytesMut::new(), reads);
        assert_eq!(read(fuzz::split(input)), read(vec![input]));
    });
}

#[test]
fn no_content_ends_a_chunked_request_early() {
    fuzz::run(CHUNKED_BODIES, TOKENS, ROUNDS, |input| {
        let mut encoder = Encoder::Chunked;
        let mut output = BytesMut::new();
        for piece in fuzz::split(input) {
            for data in [Bytes::copy_from_slice(piece), Bytes::new()] {
                encoder.encode(Some(Frame::data(data)), &mut output).unwrap();
            }
        }
        encoder.encode(None, &mut output).unwrap();
        let expected = Body { data: input.to_vec(), trailers: None, rest: Some(BytesMut::new()) };
        assert_eq!(read_body(Decoder::ChunkSize, output, []), expected);
    });
}
