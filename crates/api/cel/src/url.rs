//! URLs as Go's `net/url` reads them. The `url` crate follows the WHATWG standard instead, which
//! drops default ports, lowercases hosts and resolves `..`, so a policy and the program that it
//! protects would see different URLs.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use kontiki_apimachinery::field_error::go_quote;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// The bytes that Go escapes in a path.
const ESCAPED_IN_PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Url {
    pub(crate) scheme: String,
    /// The text after the scheme if it does not start with a slash, as in `mailto:a@example.com`.
    opaque: String,
    user: String,
    /// The host, including the port.
    pub(crate) host: String,
    /// The path, query and fragment are kept as they were written.
    path: String,
    query: String,
    fragment: String,
}

#[derive(Debug, thiserror::Error)]
#[error("parse {}: {reason}", go_quote(.url))]
pub(crate) struct Error {
    url: String,
    reason: Reason,
}

#[derive(Debug, thiserror::Error)]
enum Reason {
    #[error("empty url")]
    Empty,
    #[error("net/url: invalid control character in URL")]
    ControlCharacter,
    #[error("missing protocol scheme")]
    MissingScheme,
    #[error("invalid URI for request")]
    Relative,
    #[error("net/url: invalid userinfo")]
    User,
    #[error("missing ']' in host")]
    MissingBracket,
    #[error("invalid IP-literal")]
    Address,
    #[error("invalid port {} after host", go_quote(.0))]
    Port(String),
    #[error("invalid character {} in host name", go_quote(.0))]
    HostCharacter(String),
    #[error("invalid URL escape {}", go_quote(.0))]
    Escape(String),
}

/// Whether `text` is an absolute URL or an absolute path, which is what the format `uri` means
/// upstream.
pub fn is_request_uri(text: &str) -> bool {
    Url::parse_request_uri(text).is_ok()
}

impl Url {
    /// Parses an absolute URL or an absolute path. As in a request, `#` has no special meaning.
    pub(crate) fn parse_request_uri(text: &str) -> Result<Self, Error> {
        Self::split(text, false).map_err(|reason| Error { url: text.to_owned(), reason })
    }

    /// Accepts the same input as `parse_request_uri`, but separates the fragment, and the host of
    /// `//host/path`.
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        Self::parse_request_uri(text)?;
        let (rest, fragment) = text.split_once('#').unwrap_or((text, ""));
        let parsed = check_escapes(fragment).and_then(|()| Self::split(rest, true));
        let fragment = fragment.to_owned();
        parsed
            .map(|url| Self { fragment, ..url })
            .map_err(|reason| Error { url: text.to_owned(), reason })
    }

    fn split(text: &str, has_host_without_scheme: bool) -> Result<Self, Reason> {
        if text.bytes().any(|byte| byte.is_ascii_control()) {
            return Err(Reason::ControlCharacter);
        }
        let (scheme, rest) = match text.split_once(':') {
            _ if text.is_empty() => return Err(Reason::Empty),
            Some(("", _)) => return Err(Reason::MissingScheme),
            Some((scheme, rest)) if is_scheme(scheme) => (scheme, rest),
            _ => ("", text),
        };
        let (mut path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let mut url = Self {
            scheme: scheme.to_ascii_lowercase(),
            query: query.to_owned(),
            ..Self::default()
        };
        if !path.starts_with('/') && text != "*" {
            url.opaque = path.to_owned();
            return (!scheme.is_empty()).then_some(url).ok_or(Reason::Relative);
        }
        let has_host = !scheme.is_empty() || has_host_without_scheme && !path.starts_with("///");
        if has_host && let Some(rest) = path.strip_prefix("//") {
            let authority;
            (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
            url.host = parse_host(host)?;
            if !user.chars().all(|c| is_plain(c) || "%@".contains(c)) {
                return Err(Reason::User);
            }
            check_escapes(user)?;
            url.user = user.to_owned();
        }
        check_escapes(path)?;
        url.path = path.to_owned();
        Ok(url)
    }

    /// The size that determines the cost of reading a part of the URL.
    pub(crate) fn n_bytes(&self) -> usize {
        self.scheme.len() + self.host.len() + self.path.len() + self.query.len()
    }

    /// The host without brackets, and the port.
    pub(crate) fn hostname_and_port(&self) -> (&str, &str) {
        let split = self.host.rsplit_once(':');
        let (name, port) = split.filter(|(_, port)| is_port(port)).unwrap_or((&self.host, ""));
        let address = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
        (address.unwrap_or(name), port)
    }

    /// The path as it was written if that is a valid encoding, and otherwise encoded anew.
    pub(crate) fn escaped_path(&self) -> String {
        if self.path.chars().all(|c| is_plain(c) || "/@[]%".contains(c)) {
            return self.path.clone();
        }
        let bytes: Vec<u8> = percent_decode_str(&self.path).collect();
        percent_encode(&bytes, ESCAPED_IN_PATH).to_string()
    }

    /// The values of each parameter. Go skips malformed ones.
    pub(crate) fn parameters(&self) -> BTreeMap<String, Vec<String>> {
        let mut parameters: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for pair in self.query.split('&') {
            if pair.is_empty() || pair.contains(';') || check_escapes(pair).is_err() {
                continue;
            }
            let pair = pair.replace('+', " ");
            let (key, value) = pair.split_once('=').unwrap_or((&pair, ""));
            let values = parameters.entry(decoded(key)).or_default();
            values.push(decoded(value));
        }
        parameters
    }
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
}

/// Whether a character may stand unescaped in a user, a host and a path alike.
fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-._~!$&'()*+,;=:".contains(c)
}

fn is_port(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

fn parse_host(host: &str) -> Result<String, Reason> {
    let (name, port) = if let Some(rest) = host.strip_prefix('[') {
        let (address, port) = rest.rsplit_once(']').ok_or(Reason::MissingBracket)?;
        let (address, _zone) = address.split_once("%25").unwrap_or((address, ""));
        address.parse::<Ipv6Addr>().map_err(|_| Reason::Address)?;
        (address, port)
    } else {
        host.split_at(host.rfind(':').unwrap_or(host.len()))
    };
    if !port.is_empty() && !port.strip_prefix(':').is_some_and(is_port) {
        return Err(Reason::Port(port.to_owned()));
    }
    check_escapes(host)?;
    // Only the bytes of non-ASCII characters and the percent sign itself may be escaped.
    let mut escapes = name.split('%').skip(1).filter_map(|rest| rest.get(..2));
    if let Some(digits) = escapes.find(|digits| *digits < "80" && *digits != "25") {
        return Err(Reason::Escape(format!("%{digits}")));
    }
    let is_allowed = |c: char| !c.is_ascii() || is_plain(c) || "[]<>\"%".contains(c);
    match host.chars().find(|c| !is_allowed(*c)) {
        Some(c) => Err(Reason::HostCharacter(c.to_string())),
        None => Ok(decoded(host)),
    }
}

fn check_escapes(text: &str) -> Result<(), Reason> {
    for (offset, _) in text.match_indices('%') {
        let digits = text.as_bytes().get(offset + 1..offset + 3);
        if !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)) {
            return Err(Reason::Escape(text[offset..].chars().take(3).collect()));
        }
    }
    Ok(())
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
