//! Strict percent-decoding of paths and query strings.

use std::borrow::Cow;

use kontiki_base::status::Status;
use percent_encoding::percent_decode_str;

/// Decodes one path segment. Fails with 400 on malformed escapes and on bytes that are not UTF-8.
pub fn decode(text: &str) -> Result<Cow<'_, str>, Status> {
    if !text.contains('%') {
        return Ok(text.into());
    }
    // `percent_decode_str` passes malformed escapes through, but Go rejects them.
    let starts_with_hex = |rest: &str| matches!(rest.as_bytes(), [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit());
    if !text.split('%').skip(1).all(starts_with_hex) {
        return Err(invalid_escape());
    }
    percent_decode_str(text).decode_utf8().map_err(|_| invalid_escape())
}

/// Splits a query string into decoded pairs, in order; keys may repeat.
pub fn pairs(query: &str) -> Result<Vec<(String, String)>, Status> {
    query
        .split('&')
        .filter(|part| !part.is_empty())
        .map(|part| {
            let part = part.replace('+', " ");
            let (key, value) = part.split_once('=').unwrap_or((&part, ""));
            Ok((decode(key)?.into_owned(), decode(value)?.into_owned()))
        })
        .collect()
}

fn invalid_escape() -> Status {
    Status::bad_request("invalid URL escape")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded_and_malformed_ones_are_rejected() {
        assert_eq!(decode("a%2Fb+c").unwrap(), "a/b+c");
        for broken in ["%", "%2", "%zz", "%ff%fe", "%é"] {
            assert!(decode(broken).is_err(), "{broken}");
        }
        let expected = [("a", "1 2"), ("b", ""), ("", "x"), ("a", "=")];
        let expected: Vec<_> = expected.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        assert_eq!(pairs("a=1+2&b&&=x&a=%3D").unwrap(), expected);
    }
}
