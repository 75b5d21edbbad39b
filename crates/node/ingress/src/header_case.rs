//! Keeps the case of HTTP/1 header names, as nginx does. Some programs only understand
//! `SOAPAction` or `ETag` in exactly that spelling.
//!
//! `HeaderMap` holds names in lower case. hyper can record their case, but only in a private type
//! that the proxy's own HTTP/1 client can neither read nor create. So the names of a request are
//! looked up in the bytes that the client has sent, and hyper parses those of a response again.

use std::cell::Cell;
use std::convert::Infallible;

use bytes::Bytes;
use futures::FutureExt as _;
use http::{Extensions, Request, Response};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

/// The number of a message's headers whose case is kept. Further names are sent in lower case.
const MAX_NAMES: usize = 128;

/// How ingress-nginx spells the request headers that it sets.
const REQUEST_NAMES: [&str; 14] = [
    "Connection",
    "Content-Length",
    "Host",
    "Transfer-Encoding",
    "Upgrade",
    "X-Forwarded-For",
    "X-Forwarded-Host",
    "X-Forwarded-Port",
    "X-Forwarded-Prefix",
    "X-Forwarded-Proto",
    "X-Forwarded-Scheme",
    "X-Real-IP",
    "X-Request-ID",
    "X-Scheme",
];
/// The headers that hyper or the proxy may add to a pod's response, with values that hyper accepts.
const ADDED_TO_RESPONSES: &[u8] =
    b"Connection:0\r\nContent-Length:0\r\nDate:0\r\nSet-Cookie:0\r\nTransfer-Encoding:chunked\r\n";

/// The names in a request's head. The default has none.
#[derive(Default)]
pub struct RequestNames<'a>(Vec<&'a [u8]>);

impl<'a> RequestNames<'a> {
    /// `raw_head` may be incomplete or wrong, because it affects nothing but the case.
    pub fn new(raw_head: &'a [u8]) -> Self {
        let sent = raw_head
            .trim_ascii_start()
            .split(|byte| *byte == b'\n')
            .skip(1)
            .take_while(|line| line.len() > 1)
            .filter_map(|line| line.split(|byte| *byte == b':').next())
            .take(MAX_NAMES);
        Self(REQUEST_NAMES.iter().map(|name| name.as_bytes()).chain(sent).collect())
    }

    pub fn spell<'b>(&'b self, name: &'b str) -> &'b [u8] {
        let known = self.0.iter().copied().find(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        known.unwrap_or(name.as_bytes())
    }
}

/// Creates the extensions that make hyper spell a response's headers as the pod has. It remembers
/// the last result, because a pod's responses mostly have the same names.
#[derive(Default)]
pub struct ResponseNames {
    head: Vec<u8>,
    extensions: Extensions,
}

impl ResponseNames {
    pub fn extensions(&mut self, headers: &[httparse::Header<'_>]) -> Extensions {
        let mut head = Vec::with_capacity(self.head.len());
        head.extend_from_slice(b"GET / HTTP/1.1\r\n");
        for header in headers.iter().take(MAX_NAMES) {
            if !header.name.eq_ignore_ascii_case("transfer-encoding") {
                head.extend_from_slice(header.name.as_bytes());
                head.extend_from_slice(b":0\r\n");
            }
        }
        head.extend_from_slice(ADDED_TO_RESPONSES);
        head.extend_from_slice(b"\r\n");
        if head != self.head {
            self.extensions = record_case(&head);
            self.head = head;
        }
        self.extensions.clone()
    }
}

/// Lets hyper parse a request's head from memory, and returns the extensions that it attaches.
fn record_case(head: &[u8]) -> Extensions {
    let recorded = Cell::new(Extensions::new());
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        recorded.set(request.into_parts().0.extensions);
        std::future::pending::<Result<Response<Empty<Bytes>>, Infallible>>()
    });
    let io = TokioIo::new(tokio::io::join(head, tokio::io::sink()));
    let connection = Builder::new()
        .preserve_header_case(true)
        .max_headers(2 * MAX_NAMES)
        .serve_connection(io, service);
    // The first poll calls the service, and nothing after that matters.
    drop(connection.now_or_never());
    let mut extensions = recorded.take();
    extensions.remove::<OnUpgrade>();
    extensions
}
