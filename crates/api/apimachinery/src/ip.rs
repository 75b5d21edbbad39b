//! Parses addresses and networks like upstream: leniently in fields that existed before 1.33,
//! strictly in newer ones.
//!
//! Lenient parsing accepts leading zeros in IPv4, IPv4-mapped IPv6 addresses, and networks with
//! host bits, with a warning each.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::field_error::go_quote;

/// The addresses of cloud metadata services that are not link-local: AWS over IPv6, Alibaba and
/// Oracle. These services return credentials.
pub const METADATA_SERVICES: [IpAddr; 3] = [
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
];

pub(crate) const BAD_IP: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
const BAD_CIDR: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

/// Parses a network leniently, and keeps its host bits. As in Go, an IPv4-mapped IPv6 address
/// becomes an IPv4 address.
pub fn parse_cidr(text: &str) -> Option<IpNet> {
    let (address, bits) = text.split_once('/')?;
    let is_digits = !bits.is_empty() && bits.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits {
        return None;
    }
    let mut prefix: u8 = bits.parse().ok()?;
    let ip = parse(address)?;
    let written_bits = if address.contains(':') { 128 } else { 32 };
    if prefix > written_bits {
        return None;
    }
    if ip.is_ipv4() && written_bits == 128 {
        prefix = prefix.saturating_sub(96);
    }
    IpNet::new(ip, prefix).ok()
}

/// Parses a network like Go's `netip.ParsePrefix`, and also rejects IPv4-mapped IPv6 addresses.
/// Host bits are allowed.
pub fn parse_strict_cidr(text: &str) -> Option<IpNet> {
    if has_leading_zeros(text) || has_mapped_address(text) {
        return None;
    }
    parse_cidr(text)
}

/// Parses an address leniently.
pub fn parse(text: &str) -> Option<IpAddr> {
    if !text.contains(':') {
        return parse_lenient_v4(text).map(IpAddr::V4);
    }
    let (head, tail) = text.rsplit_once(':')?;
    let ip: Ipv6Addr = if tail.contains('.') {
        format!("{head}:{}", parse_lenient_v4(tail)?).parse().ok()?
    } else {
        text.parse().ok()?
    };
    Some(ip.to_canonical())
}

fn parse_lenient_v4(text: &str) -> Option<Ipv4Addr> {
    let mut octets = [0; 4];
    let mut parts = text.split('.');
    for octet in &mut octets {
        let part = parts.next()?;
        if part.is_empty() || !part.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let digits = part.trim_start_matches('0');
        *octet = if digits.is_empty() { 0 } else { digits.parse().ok()? };
    }
    parts.next().is_none().then(|| octets.into())
}

fn is_mapped(text: &str) -> bool {
    text.parse::<Ipv6Addr>().is_ok_and(|ip| ip.to_ipv4_mapped().is_some())
}

/// Validates an address in a strictly parsed field, and returns the error messages.
pub fn validate_strict(text: &str) -> Vec<String> {
    let Some(ip) = parse(text) else {
        return vec![BAD_IP.to_owned()];
    };
    if text.parse::<IpAddr>().is_err() {
        return vec!["must not have leading 0s".to_owned()];
    }
    if is_mapped(text) {
        return vec!["must not be an IPv4-mapped IPv6 address".to_owned()];
    }
    require_canonical(text, &ip.to_string())
}

/// Validates a network in a strictly parsed field, and returns the error messages.
pub fn validate_strict_cidr(text: &str) -> Vec<String> {
    let Some(cidr) = parse_cidr(text) else {
        return vec![BAD_CIDR.to_owned()];
    };
    if has_leading_zeros(text) {
        return vec!["must not have leading 0s in IP or prefix length".to_owned()];
    }
    if has_mapped_address(text) {
        return vec!["must not have an IPv4-mapped IPv6 address".to_owned()];
    }
    if cidr.addr() != cidr.network() {
        return vec!["must not have bits set beyond the prefix length".to_owned()];
    }
    require_canonical(text, &cidr.to_string())
}

/// Validates an interface address with its prefix length, such as `192.168.1.5/24`, and returns the
/// error messages.
pub fn validate_interface_address(text: &str) -> Vec<String> {
    let Some(cidr) = parse_cidr(text) else {
        let message = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)";
        return vec![message.to_owned()];
    };
    require_canonical(text, &cidr.to_string())
}

fn require_canonical(text: &str, canonical: &str) -> Vec<String> {
    if canonical == text {
        return Vec::new();
    }
    vec![format!("must be in canonical form ({})", go_quote(canonical))]
}

fn has_mapped_address(cidr: &str) -> bool {
    cidr.split_once('/').is_some_and(|(address, _)| is_mapped(address))
}

fn has_leading_zeros(cidr: &str) -> bool {
    cidr.split_once('/').is_none_or(|(address, bits)| {
        let padded = bits.len() > 1 && bits.starts_with('0');
        padded || address.parse::<IpAddr>().is_err()
    })
}

/// Warnings for an address in a leniently parsed field that a future Kubernetes release will
/// reject.
pub fn warnings(path: &str, text: &str) -> Vec<String> {
    let Some(ip) = parse(text) else {
        return Vec::new();
    };
    let quoted = go_quote(text);
    let canonical = ip.to_string();
    if text.parse::<IpAddr>().is_err() || is_mapped(text) {
        return vec![format!(
            "{path}: non-standard IP address {quoted} will be considered invalid in a future Kubernetes release: \
             use {}",
            go_quote(&canonical)
        )];
    }
    if ip.is_ipv6() && canonical != text {
        return vec![format!(
            "{path}: IPv6 address {quoted} should be in RFC 5952 canonical format ({})",
            go_quote(&canonical)
        )];
    }
    Vec::new()
}

/// Warnings for a network in a leniently parsed field that a future Kubernetes release will reject.
pub fn cidr_warnings(path: &str, text: &str) -> Vec<String> {
    let Some(cidr) = parse_cidr(text) else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    let quoted = go_quote(text);
    let canonical = go_quote(&cidr.trunc().to_string());
    if cidr.addr() != cidr.network() {
        let bits = if cidr.addr().is_ipv4() { 32 } else { 128 };
        let single = go_quote(&format!("{}/{bits}", cidr.addr()));
        warnings.push(format!(
            "{path}: CIDR value {quoted} is ambiguous in this context (should be {canonical} or {single}?)"
        ));
    }
    if has_leading_zeros(text) || has_mapped_address(text) {
        warnings.push(format!(
            "{path}: non-standard CIDR value {quoted} will be considered invalid in a future Kubernetes release: use \
             {canonical}"
        ));
    }
    if warnings.is_empty() && cidr.addr().is_ipv6() && cidr.to_string() != text {
        warnings.push(format!(
            "{path}: IPv6 CIDR value {quoted} should be in RFC 5952 canonical format ({canonical})"
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strict_validation_rejects_non_canonical_values() {
        for (text, message) in [
            ("1.2.3.4", ""),
            ("::", ""),
            ("1.1.1.01", "must not have leading 0s"),
            ("::ffff:1.1.1.1", "must not be an IPv4-mapped IPv6 address"),
            ("1234::ABCD", "must be in canonical form (\"1234::abcd\")"),
            ("0:0:0:0:0:0:0:0", "must be in canonical form (\"::\")"),
            ("1.2.3", BAD_IP),
            ("1.2.3.0/24", BAD_IP),
        ] {
            assert_eq!(validate_strict(text).join("|"), message, "{text}");
        }
        for (text, message) in [
            ("10.0.0.0/8", ""),
            ("2001:db8::/64", ""),
            ("10.0.0.1/8", "must not have bits set beyond the prefix length"),
            ("10.0.0.0/08", "must not have leading 0s in IP or prefix length"),
            ("::ffff:10.0.0.0/104", "must not have an IPv4-mapped IPv6 address"),
            ("2001:DB8::/64", "must be in canonical form (\"2001:db8::/64\")"),
            ("10.0.0.0/33", BAD_CIDR),
            ("10.0.0.0/+8", BAD_CIDR),
        ] {
            assert_eq!(validate_strict_cidr(text).join("|"), message, "{text}");
        }
    }

    #[test]
    fn legacy_fields_are_parsed_leniently_with_warnings() {
        let cidr = parse_cidr("192.012.002.8/024").unwrap();
        assert_eq!(cidr.network().to_string(), "192.12.2.0");
        assert!(cidr.contains(&parse("192.12.2.200").unwrap()));
        assert!(!cidr.contains(&parse("::1").unwrap()));
        assert_eq!(
            cidr_warnings("p", "192.12.2.8/24"),
            [
                "p: CIDR value \"192.12.2.8/24\" is ambiguous in this context (should be \"192.12.2.0/24\" or \
                 \"192.12.2.8/32\"?)"
            ]
        );
        assert_eq!(
            warnings("p", "05.06.07.08"),
            [
                "p: non-standard IP address \"05.06.07.08\" will be considered invalid in a future Kubernetes release: \
                 use \"5.6.7.8\""
            ]
        );
        assert_eq!(warnings("p", "::ffff:1.2.3.4")[0].rsplit(' ').next(), Some("\"1.2.3.4\""));
        assert!(warnings("p", "10.0.0.1").is_empty());
    }
}
