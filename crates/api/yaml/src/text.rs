//! Decodes the bytes of a file: UTF-8 with or without a byte order mark, and the UTF-16 that
//! PowerShell writes.

use std::borrow::Cow;

use crate::{Error, Problem};

pub(crate) fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?.into(),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?.into(),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => Cow::Borrowed(utf8(rest)?),
    };
    // UTF-16 without a byte order mark, and UTF-32, get this far.
    match text.find('\0') {
        Some(position) => Err(error_after(&text.as_bytes()[..position])),
        None => Ok(text),
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, Error> {
    str::from_utf8(bytes).map_err(|error| error_after(&bytes[..error.valid_up_to()]))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, Error> {
    let (pairs, rest) = bytes.as_chunks();
    let mut text = String::with_capacity(pairs.len());
    for decoded in char::decode_utf16(pairs.iter().copied().map(unit)) {
        text.push(decoded.map_err(|_| error_after(text.as_bytes()))?);
    }
    if rest.is_empty() { Ok(text) } else { Err(error_after(text.as_bytes())) }
}

fn error_after(valid: &[u8]) -> Error {
    Problem::Encoding.at(count_line_feeds(valid) + 1)
}

pub(crate) fn count_line_feeds(text: &[u8]) -> usize {
    text.iter().filter(|byte| **byte == b'\n').count()
}
