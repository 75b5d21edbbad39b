//! Validates advertised addresses. An error contains only the reason; the caller adds the name of
//! the setting.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

const NAME_CHARS: usize = 253;
const LABEL_CHARS: usize = 63;

/// Checks `host:port`.
pub fn check_endpoint(endpoint: &str) -> Result<(), &'static str> {
    const NO_PORT: &str = "expected host:port with a port from 1 to 65535";
    if endpoint.contains('/') {
        return Err("expected host:port, without a scheme or a path");
    }
    if let Ok(address) = endpoint.parse::<SocketAddr>() {
        if address.port() == 0 {
            return Err(NO_PORT);
        }
        return check_ip(address.ip());
    }
    let (host, port) = endpoint.rsplit_once(':').ok_or(NO_PORT)?;
    if endpoint.parse::<Ipv6Addr>().is_ok() || host.parse::<Ipv6Addr>().is_ok() {
        return Err("expected an IPv6 address in brackets and a port, such as [fd00::1]:6443");
    }
    if port.starts_with('+') || !matches!(port.parse::<u16>(), Ok(1..)) {
        return Err(NO_PORT);
    }
    check_host(host)
}

/// Checks an IP address or a DNS name.
pub fn check_host(host: &str) -> Result<(), &'static str> {
    if let Ok(ip) = host.parse() {
        return check_ip(ip);
    }
    let name = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        (1..=LABEL_CHARS).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    // A name that ends in a number is a mistyped IPv4 address.
    let last_label = name.rsplit('.').next().unwrap_or_default();
    let is_numeric = last_label.bytes().all(|byte| byte.is_ascii_digit());
    if name.len() > NAME_CHARS || is_numeric || !name.split('.').all(is_label) {
        return Err("the host is neither an IP address nor a DNS name");
    }
    Ok(())
}

/// Checks that an IP address can be the address of one machine.
pub fn check_ip(ip: IpAddr) -> Result<(), &'static str> {
    match ip.to_canonical() {
        ip if ip.is_unspecified() => {
            Err("the wildcard address can only be used for listening. Specify the address of a \
                 machine.")
        }
        ip if ip.is_multicast() => Err("a multicast address is not the address of a machine"),
        IpAddr::V4(ip) if ip.is_broadcast() => {
            Err("the broadcast address is not the address of a machine")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usable_endpoints_are_accepted() {
        for endpoint in [
            "10.0.0.1:6443",
            "127.0.0.1:1",
            "[fd00::1]:65535",
            "localhost:6443",
            "Server-1.example.com.:443",
            "compose_server_1:6444",
        ] {
            assert_eq!(check_endpoint(endpoint), Ok(()), "{endpoint}");
        }
    }

    #[test]
    fn unusable_endpoints_are_rejected_with_the_reason() {
        for (endpoint, reason) in [
            ("", "a port"),
            ("10.0.0.1", "a port"),
            ("10.0.0.1:0", "a port"),
            ("10.0.0.1:65536", "a port"),
            ("server:+1", "a port"),
            ("server:6443 ", "a port"),
            ("[fd00::1]", "a port"),
            ("https://10.0.0.1:6443", "scheme"),
            ("fd00::1", "brackets"),
            ("fd00::1:6443", "brackets"),
            ("0.0.0.0:6444", "wildcard"),
            ("[::]:6444", "wildcard"),
            ("224.0.0.1:6444", "multicast"),
            ("255.255.255.255:6444", "broadcast"),
            (":6443", "DNS name"),
            ("10.0.0.256:6443", "DNS name"),
            ("10.0.1:6443", "DNS name"),
            ("a b:6443", "DNS name"),
            ("a:1,b:2", "DNS name"),
        ] {
            let error = check_endpoint(endpoint).unwrap_err();
            assert!(error.contains(reason), "{endpoint}: {error}");
        }
    }
}
