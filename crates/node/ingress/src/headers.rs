//! The headers that the proxy sets itself, and those that it must not forward.

use http::header::{self, HeaderMap, HeaderName};

pub const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
pub const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The headers whose values the proxy determines for every request.
const RESERVED: [&str; 8] = [
    "content-length",
    "host",
    "transfer-encoding",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-proto",
    "x-real-ip",
];

/// The items of a header whose values are lists.
pub fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    headers
        .get_all(name)
        .into_iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii)
}

/// Whether the header `Connection` lists an option.
pub fn has_connection_option(headers: &HeaderMap, option: &str) -> bool {
    items(headers, header::CONNECTION).any(|item| item.eq_ignore_ascii_case(option.as_bytes()))
}

/// Removes headers by name. Without a match, this neither hashes nor allocates.
pub fn remove_where(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let unwanted: Vec<HeaderName> =
        headers.keys().filter(|name| is_unwanted(name.as_str())).cloned().collect();
    for name in unwanted {
        headers.remove(name);
    }
}

/// Removes the headers that apply to a single connection.
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = items(headers, header::CONNECTION)
        .filter(|item| !item.eq_ignore_ascii_case(b"keep-alive"))
        .filter_map(|item| HeaderName::from_bytes(item).ok())
        .collect();
    for name in named {
        headers.remove(name);
    }
    let keeps_te = headers.get_all(header::TE).iter().all(|te| te == "trailers");
    remove_where(headers, |name| match name {
        "connection" | "expect" | "keep-alive" | "proxy-connection" | "transfer-encoding"
        | "upgrade" => true,
        "te" => !keeps_te,
        _ => false,
    });
}

/// Whether a name has other characters than letters, digits and hyphens.
pub fn is_unusual(name: &str) -> bool {
    name.bytes().any(|byte| !byte.is_ascii_alphanumeric() && byte != b'-')
}

/// Whether an application may take two names for the same header. CGI, and with it WSGI, PHP and
/// Rack, turn `X-User`, `X_User` and sometimes `X.User` into `HTTP_X_USER`.
pub fn is_same_variable(one: &str, two: &str) -> bool {
    let fold =
        |byte: u8| if byte.is_ascii_alphanumeric() { byte.to_ascii_uppercase() } else { b'_' };
    one.len() == two.len() && one.bytes().map(fold).eq(two.bytes().map(fold))
}

/// Whether an application may take a name for that of a header which the proxy determines.
pub fn is_reserved(name: &str) -> bool {
    RESERVED.iter().any(|reserved| is_same_variable(name, reserved))
}
