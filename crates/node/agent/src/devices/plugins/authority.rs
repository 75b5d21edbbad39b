//! Replaces the request headers of an HTTP/2 connection, so that common device plugins can
//! register.
//!
//! gRPC clients that dial a Unix socket by its path send that path as `:authority`, which the `h2`
//! crate rejects as malformed (<https://github.com/hyperium/h2/pull/487>). The registration service
//! has a single method and reads no metadata. So each header block is replaced as a whole, which
//! needs no decoder for HPACK.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::messages::REGISTER;

/// The lengths of the connection preface and of a frame's header, the frame types, and the flags
/// (RFC 9113).
const PREFACE_BYTES: u64 = 24;
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;

/// Copies a client's frames to the server, and replaces each header block with the headers of a
/// `Register` call. Returns when the connection ends.
pub async fn replace_headers(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    tokio::io::copy(&mut (&mut client).take(PREFACE_BYTES), &mut server).await?;
    loop {
        let mut header = [0; FRAME_HEADER_BYTES];
        client.read_exact(&mut header).await?;
        let [l1, l2, l3, kind, flags, stream @ ..] = header;
        let mut payload = (&mut client).take(u32::from_be_bytes([0, l1, l2, l3]).into());
        if kind == HEADERS {
            let block = header_block("localhost");
            let flags = flags & END_STREAM | END_HEADERS;
            server.write_all(&frame(HEADERS, flags, stream, &block)).await?;
        }
        if matches!(kind, HEADERS | CONTINUATION) {
            tokio::io::copy(&mut payload, &mut tokio::io::sink()).await?;
        } else {
            server.write_all(&header).await?;
            tokio::io::copy(&mut payload, &mut server).await?;
        }
    }
}

/// The headers as literals without indexing (RFC 7541, section 6.2.2). Each string is shorter than
/// 127 bytes, so its length takes one byte.
pub(super) fn header_block(authority: &str) -> Vec<u8> {
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", REGISTER),
        (":authority", authority),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    let mut block = Vec::new();
    for (name, value) in headers {
        block.push(0);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.as_bytes());
        }
    }
    block
}

pub(super) fn frame(kind: u8, flags: u8, stream: [u8; 4], payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream, payload].concat()
}
