//! A request without its body, after the checks that every request must pass.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::request::Parts;
use http::uri::Authority;
use http::{Method, Response, StatusCode, Uri, Version};
use kontiki_routes::{Handshake, MatchedRule, NoRule, PortProtocol, Table, Transport};

use crate::error::Cause;
use crate::origin::{Client, ClientTls, Local, Origin};
use crate::response::{Body, fail, respond};
use crate::{Proxy, headers, path, tunnel};

pub struct Head {
    /// The path has no dot segments when the rule is selected.
    pub parts: Parts,
    pub authority: Authority,
    /// The host that selects the rule: in lower case, without a port.
    pub host: String,
    /// Whether the rules of an HTTPS listener apply.
    pub secure: bool,
    pub local: Local,
    pub tls: Option<Arc<ClientTls>>,
    pub origin: Origin,
    /// Whether this is the proxy's own request to an authentication service.
    pub is_subrequest: bool,
    /// The protocol to which the client wants to switch.
    pub upgrade: Option<HeaderValue>,
    /// The URI as it was sent, if it has `.` segments but no `..`, and so is safe to forward.
    pub uri_with_dots: Option<Uri>,
    /// The bytes of an HTTP/1 request's head, as far as they are known.
    pub raw_head: Bytes,
}

impl Head {
    /// The error is the response to a request that cannot be forwarded.
    pub fn new(
        proxy: &Proxy,
        client: &Client,
        mut parts: Parts,
        raw_head: Bytes,
    ) -> Result<Self, Response<Body>> {
        if parts.method == Method::CONNECT {
            let text = "CONNECT is not supported: this is not a forward proxy";
            return Err(respond(StatusCode::METHOD_NOT_ALLOWED, text));
        }
        let Some(authority) = authority(&parts) else {
            return Err(respond(
                StatusCode::BAD_REQUEST,
                "the request needs one valid Host header",
            ));
        };
        // hyper ensures that the last coding is `chunked`, and would pass on the others' output.
        if headers::items(&parts.headers, header::TRANSFER_ENCODING).count() > 1 {
            return Err(fail(Cause::TransferEncoding));
        }
        let resolved = path::resolve(&parts.uri)
            .map_err(|error| respond(StatusCode::BAD_REQUEST, &error.to_string()))?;
        let uri_with_dots = resolved.and_then(|resolved| {
            let sent = std::mem::replace(&mut parts.uri, resolved.target);
            (!resolved.has_ascended).then_some(sent)
        });
        Ok(Self {
            origin: Origin::new(client, &parts.headers, &authority, &proxy.0.trusted_proxies),
            host: authority.host().trim_end_matches('.').to_ascii_lowercase(),
            secure: client.tls.is_some(),
            local: client.local,
            tls: client.tls.clone(),
            is_subrequest: false,
            upgrade: tunnel::requested_protocol(&parts),
            uri_with_dots,
            raw_head,
            authority,
            parts,
        })
    }

    pub fn find_rule(&self, table: &Table) -> Result<MatchedRule, NoRule> {
        let routes = self.local.routes(table, Transport::Tcp).ok_or(NoRule::NotFound)?;
        // The port may have changed its protocol since the connection was opened.
        if routes.protocol() != if self.secure { PortProtocol::Tls } else { PortProtocol::Http } {
            return Err(NoRule::Misdirected);
        }
        let handshake = self.tls.as_deref().map(|tls| Handshake {
            server_name: &tls.server_name,
            client_validation: tls.validation.as_deref(),
        });
        routes.find(&self.host, &self.parts, handshake.unwrap_or_default())
    }

    /// The host that has selected the rule, with the port that the client has named.
    pub fn host_and_port(&self) -> String {
        match self.authority.port_u16() {
            Some(port) => format!("{}:{port}", self.host),
            None => self.host.clone(),
        }
    }
}

/// The request's host and port, from the URI (HTTP/2) or else from the `Host` header.
fn authority(request: &Parts) -> Option<Authority> {
    let mut hosts = request.headers.get_all(header::HOST).iter();
    let authority = match (request.uri.authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) => return None,
        (Some(authority), ..) => authority.clone(),
        (None, Some(host), _) => Authority::try_from(host.as_bytes()).ok()?,
        // The health checks of many load balancers name no host. This is ingress-nginx's name for
        // such requests, and only rules for all hosts match it.
        (None, None, _) if request.version == Version::HTTP_10 => Authority::from_static("_"),
        (None, None, _) => return None,
    };
    // A pod might take the user in `user@host` for the host.
    (!authority.as_str().contains('@')).then_some(authority)
}
