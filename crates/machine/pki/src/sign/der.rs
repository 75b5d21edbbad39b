//! The small part of DER that certificates need, and its PEM encoding.

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use time::OffsetDateTime;

pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const TRUE: &[u8] = &[0x01, 1, 0xff];
/// Characters in a line of PEM.
const LINE: usize = 64;

/// Tag, length, value.
pub(super) fn tlv(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len();
    let mut out = vec![tag];
    if length < 0x80 {
        out.push(length as u8);
    } else {
        let bytes = length.to_be_bytes();
        let significant = &bytes[length.leading_zeros() as usize / 8..];
        out.push(0x80 | significant.len() as u8);
        out.extend_from_slice(significant);
    }
    out.extend_from_slice(content);
    out
}

/// An extension of a certificate; `id` is DER already.
pub(super) fn extension(id: &[u8], is_critical: bool, value: &[u8]) -> Vec<u8> {
    let critical = if is_critical { TRUE } else { &[] };
    let value = tlv(OCTET_STRING, value);
    tlv(SEQUENCE, &[id, critical, &value].concat())
}

/// A time, as UTCTime until 2049 and as GeneralizedTime from then on (RFC 5280).
pub(super) fn encode_time(unix_s: i64) -> Result<Vec<u8>> {
    let at = OffsetDateTime::from_unix_timestamp(unix_s)?;
    let month = u8::from(at.month());
    let (hour, minute, second) = at.to_hms();
    let rest = format!("{month:02}{:02}{hour:02}{minute:02}{second:02}Z", at.day());
    let year = at.year();
    Ok(if year < 2050 {
        tlv(UTC_TIME, format!("{:02}{rest}", year % 100).as_bytes())
    } else {
        tlv(GENERALIZED_TIME, format!("{year:04}{rest}").as_bytes())
    })
}

/// A block of PEM.
pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let mut out = format!("-----BEGIN {label}-----\n");
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let (line, after) = rest.split_at(rest.len().min(LINE));
        out.push_str(line);
        out.push('\n');
        rest = after;
    }
    out.push_str(&format!("-----END {label}-----\n"));
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_and_times_use_the_shortest_form() {
        assert_eq!(tlv(4, &[7; 3]), [4, 3, 7, 7, 7]);
        assert_eq!(tlv(4, &[0; 200])[..3], [4, 0x81, 200]);
        assert_eq!(tlv(4, &[0; 300])[..4], [4, 0x82, 1, 44]);
        assert_eq!(encode_time(0).unwrap()[2..], *b"700101000000Z");
        assert_eq!(encode_time(2_524_608_000).unwrap()[2..], *b"20500101000000Z");
    }
}
