//! Validation of IP addresses and networks in fields that are older than upstream's strict rules.
//!
//! Since Kubernetes 1.36 these fields reject spellings that programs interpret differently: leading
//! zeros, IPv4-mapped IPv6 addresses, and networks with host bits. Unlike newer fields, they accept
//! every spelling of an IPv6 address.

use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::ip;

/// Validates an address, and returns it if it is valid.
pub fn validate_ip(errors: &mut Errors, path: Path<'_>, text: &str) -> Option<IpAddr> {
    let address = text.parse::<IpAddr>().ok().filter(|address| address.to_canonical() == *address);
    if address.is_none() {
        errors.check(path, text, ip::validate_strict);
    }
    address
}

/// Validates a network, and returns it if it is valid.
pub fn validate_cidr(errors: &mut Errors, path: Path<'_>, text: &str) -> Option<IpNet> {
    let cidr = ip::parse_strict_cidr(text).filter(|cidr| cidr.addr() == cidr.network());
    if cidr.is_none() {
        errors.check(path, text, ip::validate_strict_cidr);
    }
    cidr
}

/// Validates an address that other machines must be able to reach, and returns it if it is an
/// address at all.
pub fn validate_endpoint_ip(errors: &mut Errors, path: Path<'_>, text: &str) -> Option<IpAddr> {
    let address = validate_ip(errors, path, text)?;
    if address.is_unspecified() {
        errors.invalid(path, text, format!("may not be unspecified ({text})"));
    }
    if address.is_loopback() {
        let detail = "may not be in the loopback range (127.0.0.0/8, ::1/128)";
        errors.invalid(path, text, detail);
    }
    let (link_local, link_local_multicast) = match address {
        IpAddr::V4(v4) => (v4.is_link_local(), matches!(v4.octets(), [224, 0, 0, _])),
        IpAddr::V6(v6) => (v6.is_unicast_link_local(), v6.segments()[0] & 0xff0f == 0xff02),
    };
    if link_local {
        let detail = "may not be in the link-local range (169.254.0.0/16, fe80::/10)";
        errors.invalid(path, text, detail);
    }
    if link_local_multicast {
        let detail = "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)";
        errors.invalid(path, text, detail);
    }
    Some(address)
}
