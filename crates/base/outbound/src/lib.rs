//! Outgoing HTTP: [`direct`] sends requests to URLs that the operator has configured, and [`Trust`]
//! decides which servers a TLS client accepts. The API server's client for webhooks and aggregated
//! APIs builds on the same TLS settings and errors.

mod authorities;
pub mod direct;
mod insecure;
mod pool;
mod proxy;
pub mod tcp;
#[cfg(test)]
mod tests;
mod tls;
mod verifier;

use std::error::Error as _;
use std::fmt;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use kontiki_base::limits::{HEADER_BYTES, RESPONSE_HEADERS};

pub use self::insecure::insecure_client_config;
pub use self::pool::Pool;
pub use self::proxy::Proxies;
pub use self::tls::{Identity, InvalidCaBundle, Trust};

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// The connection or the TLS handshake failed.
    Unreachable(String),
    Timeout,
    /// The response body exceeds this many bytes.
    TooLarge(usize),
    /// The response has this unsuccessful status code.
    Code(u16),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(message) => f.write_str(message),
            Self::Timeout => f.write_str("context deadline exceeded"),
            Self::TooLarge(limit) => write!(f, "the response is larger than {limit} bytes"),
            Self::Code(404) => f.write_str("the server could not find the requested resource"),
            Self::Code(401) => {
                f.write_str("the server has asked for the client to provide credentials")
            }
            Self::Code(code @ 500..) => write!(
                f,
                "an error on the server (code {code}) has prevented the request from succeeding"
            ),
            Self::Code(code) => write!(
                f,
                "the server responded with the status code {code} but did not return more information"
            ),
        }
    }
}

impl std::error::Error for Error {}

/// The value of an environment variable, unless it is blank.
pub fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|it| !it.trim().is_empty())
}

/// The settings of outgoing HTTP/1 connections. Like Go's client, they tolerate folded header lines
/// and a space before a header's colon. hyper removes both, so neither is forwarded.
pub fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .max_headers(RESPONSE_HEADERS)
        .max_buf_size(HEADER_BYTES)
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true);
    builder
}

/// Converts an error, and includes its source in the message.
pub fn with_cause(message: &hyper::Error) -> Error {
    let cause = message.source().map(|source| format!(": {source}"));
    Error::Unreachable(format!("{message}{}", cause.unwrap_or_default()))
}

/// Reads a whole body of at most `limit` bytes.
pub async fn read_body(mut body: Incoming, limit: usize) -> Result<Bytes, Error> {
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Error::Unreachable(error.to_string()))?;
        if let Ok(data) = frame.into_data() {
            if bytes.len() + data.len() > limit {
                return Err(Error::TooLarge(limit));
            }
            bytes.extend_from_slice(&data);
        }
    }
    Ok(bytes.freeze())
}
