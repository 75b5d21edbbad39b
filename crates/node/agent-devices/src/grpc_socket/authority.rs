//! Replaces the `:authority` of the requests on an HTTP/2 connection.
//!
//! gRPC clients that dial a Unix socket by its path send that path as `:authority`, which the `h2`
//! crate rejects as malformed (<https://github.com/hyperium/h2/pull/487>).
//!
//! Finding the field needs only the framing of HPACK (RFC 7541), and no table or Huffman code. The
//! new value is never longer than the old one, so the server's dynamic table keeps every entry that
//! the client's has, at the same index.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The lengths of the connection preface and of a frame's parts, the frame types, and the flags
/// (RFC 9113).
const PREFACE_BYTES: u64 = 24;
const FRAME_HEADER_BYTES: usize = 9;
const PRIORITY_BYTES: usize = 5;
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The largest header block. It fits into one frame of the default size.
const MAX_BLOCK_BYTES: usize = 16_384;
/// The index of `:authority` in the static table.
const AUTHORITY_INDEX: usize = 1;
/// The name and the new value as string literals.
const AUTHORITY_NAME: &[u8] = b"\x0a:authority";
const NEW_VALUE: &[u8] = b"\x01x";

/// Copies a client's frames to the server, with each header block as one frame. Returns when the
/// connection ends.
pub async fn replace(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    tokio::io::copy(&mut (&mut client).take(PREFACE_BYTES), &mut server).await?;
    let malformed = || io::Error::other("malformed HTTP/2 headers");
    let mut block = Vec::new();
    let mut end_stream = 0;
    loop {
        let mut header = [0; FRAME_HEADER_BYTES];
        client.read_exact(&mut header).await?;
        let [l1, l2, l3, kind, flags, stream @ ..] = header;
        let length = u32::from_be_bytes([0, l1, l2, l3]);
        if !matches!(kind, HEADERS | CONTINUATION) {
            server.write_all(&header).await?;
            tokio::io::copy(&mut (&mut client).take(length.into()), &mut server).await?;
            continue;
        }
        if block.len() + length as usize > MAX_BLOCK_BYTES {
            return Err(io::Error::other(format!("headers exceed {MAX_BLOCK_BYTES} bytes")));
        }
        let mut payload = vec![0; length as usize];
        client.read_exact(&mut payload).await?;
        if kind == HEADERS {
            end_stream = flags & END_STREAM;
            block = fragment(&payload, flags).ok_or_else(malformed)?.to_vec();
        } else {
            block.append(&mut payload);
        }
        if flags & END_HEADERS != 0 {
            let replaced = replace_in_block(&std::mem::take(&mut block)).ok_or_else(malformed)?;
            server.write_all(&frame(HEADERS, end_stream | END_HEADERS, stream, &replaced)).await?;
        }
    }
}

/// The payload of a HEADERS frame without its padding and priority.
fn fragment(mut payload: &[u8], flags: u8) -> Option<&[u8]> {
    if flags & PADDED != 0 {
        let (padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(*padding))?];
    }
    payload.get(if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES }..)
}

fn replace_in_block(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut replaced = Vec::with_capacity(rest.len());
    while let Some(&first) = rest.first() {
        // An indexed field, a literal with indexing, a table size, or a literal without indexing.
        let (prefix_bits, is_literal) = match first {
            0x80.. => (7, false),
            0x40..=0x7f => (6, true),
            0x20..=0x3f => (5, false),
            _ => (4, true),
        };
        let start = rest;
        let index = take_integer(&mut rest, prefix_bits)?;
        replaced.extend_from_slice(&start[..start.len() - rest.len()]);
        if is_literal {
            let name = if index == 0 { take_string(&mut rest)? } else { &[] };
            let value = take_string(&mut rest)?;
            let is_authority = index == AUTHORITY_INDEX || name == AUTHORITY_NAME;
            let is_replaced = is_authority && value.len() >= NEW_VALUE.len();
            replaced.extend_from_slice(name);
            replaced.extend_from_slice(if is_replaced { NEW_VALUE } else { value });
        }
    }
    Some(replaced)
}

fn take_integer(rest: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut value = usize::from(*rest.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *rest.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Takes a string literal, and returns it with its length prefix.
fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let start = *rest;
    let length = take_integer(rest, 7)?;
    let (literal, after) = start.split_at_checked(start.len() - rest.len() + length)?;
    *rest = after;
    Some(literal)
}

pub fn frame(kind: u8, flags: u8, stream: [u8; 4], payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream, payload].concat()
}

/// The headers of a call as literals without indexing. Each string is shorter than 127 bytes.
#[cfg(test)]
pub fn header_block(authority: &str, path: &str) -> Vec<u8> {
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_authority_changes_in_any_representation() {
        let replaced = replace_in_block(&header_block("/run/a.sock", "/v1.Service/Get"));
        assert_eq!(replaced, Some(header_block("x", "/v1.Service/Get")));
        // A table size, an indexed field, a path of 200 bytes, a Huffman-coded authority that is
        // added to the dynamic table, and a reference to that table.
        let before = [[0x3f, 0xe1, 0x1f, 0x83, 0x44, 0x7f, 73].as_slice(), &[b'/'; 200]].concat();
        let block = |value: &[u8]| [before.as_slice(), &[0x41], value, &[0xbe]].concat();
        assert_eq!(replace_in_block(&block(&[0x83, 1, 2, 3])), Some(block(NEW_VALUE)));
        assert_eq!(replace_in_block(&block(&[0])), Some(block(&[0])));
    }

    #[test]
    fn truncated_fields_and_endless_integers_are_malformed() {
        for block in [[0x41].as_slice(), &[0x41, 5, b'a'], &[0, 1], &[0xff; 12]] {
            assert_eq!(replace_in_block(block), None, "{block:?}");
        }
    }

    #[test]
    fn padding_and_priority_are_removed() {
        let payload = [2, 0, 0, 0, 0, 16, 0x83, 0, 0];
        assert_eq!(fragment(&payload, PADDED | PRIORITY), Some([0x83].as_slice()));
        assert_eq!(fragment(&[9, 0x83], PADDED), None);
    }
}
