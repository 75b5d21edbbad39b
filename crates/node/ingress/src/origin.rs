//! Determines where a request comes from. Anyone can send `X-Forwarded-*` headers, so they only
//! count from trusted proxies.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::uri::Authority;
use ipnet::IpNet;
use kontiki_routes::policy::contains;
use kontiki_routes::{ClientValidation, PortRoutes, Table, Transport};

use crate::headers::{
    self, X_FORWARDED_FOR, X_FORWARDED_HOST, X_FORWARDED_PORT, X_FORWARDED_PROTO, X_REAL_IP,
};
use crate::listener::{Slot, StreamQuota};

/// The maximum number of addresses that are taken from `X-Forwarded-For`.
const MAX_HOPS: usize = 32;

/// Where a connection has arrived.
#[derive(Debug, Clone, Copy)]
pub struct Local {
    pub address: IpAddr,
    /// The port as Ingresses and Gateways name it.
    pub port: u16,
}

impl Local {
    pub fn routes(self, table: &Table, transport: Transport) -> Option<PortRoutes<'_>> {
        table.port(self.address, self.port, transport)
    }
}

/// The settings of a client's TLS handshake.
#[derive(Debug)]
pub struct ClientTls {
    /// In lower case. Empty if the client has sent none.
    pub server_name: String,
    pub validation: Option<Arc<ClientValidation>>,
}

/// The peer of a connection, or the client that a load balancer has named by the PROXY protocol.
#[derive(Debug)]
pub struct Client {
    pub address: IpAddr,
    pub local: Local,
    /// Set if the client speaks HTTPS.
    pub tls: Option<Arc<ClientTls>>,
    /// Set once the port has admitted the connection.
    pub slot: Option<Arc<Slot>>,
    /// Set if the client speaks HTTP/2.
    pub streams: Option<Arc<StreamQuota>>,
    is_trusted: bool,
    /// `address`, formatted once for all requests of the connection.
    address_text: HeaderValue,
}

impl Client {
    pub fn new(address: IpAddr, local: Local, trusted: &[IpNet]) -> Self {
        let address_text = header_value(&address.to_string());
        Self {
            address,
            local,
            tls: None,
            slot: None,
            streams: None,
            is_trusted: contains(trusted, address),
            address_text,
        }
    }

    /// Counts the connection against a namespace. Returns false if the namespace has no room for
    /// it.
    pub fn assign(&self, namespace: &str) -> bool {
        self.slot.as_ref().is_none_or(|slot| slot.assign(namespace))
    }

    /// The address to which limits apply. A trusted proxy has none, as it carries many clients.
    pub fn limited_address(&self) -> Option<IpAddr> {
        (!self.is_trusted).then_some(self.address)
    }
}

/// The client that has made a request, and the URL that it has used.
#[derive(Debug, Clone)]
pub struct Origin {
    pub address: IpAddr,
    pub is_https: bool,
    address_text: HeaderValue,
    /// The client's address, followed by those of the trusted proxies in between.
    forwarded_for: HeaderValue,
    authority: HeaderValue,
    port: u16,
}

impl Origin {
    pub fn new(
        peer: &Client,
        fields: &HeaderMap,
        authority: &Authority,
        trusted: &[IpNet],
    ) -> Self {
        let mut origin = Self {
            address: peer.address,
            is_https: peer.tls.is_some(),
            address_text: peer.address_text.clone(),
            forwarded_for: peer.address_text.clone(),
            authority: header_value(authority.as_str()),
            port: 0,
        };
        let mut port = authority.port_u16();
        if peer.is_trusted {
            origin.follow_hops(fields, trusted);
            let first =
                |name: HeaderName| str::from_utf8(headers::items(fields, name).next()?).ok();
            if let Some(scheme) = first(X_FORWARDED_PROTO) {
                origin.is_https = ["https", "wss"].iter().any(|it| scheme.eq_ignore_ascii_case(it));
            }
            if let Some(host) = first(X_FORWARDED_HOST).and_then(|it| it.parse::<Authority>().ok())
            {
                origin.authority = header_value(host.as_str());
                port = host.port_u16();
            }
            port = first(X_FORWARDED_PORT).and_then(|it| it.parse().ok()).or(port);
        }
        origin.port = port.unwrap_or(if origin.is_https { 443 } else { 80 });
        origin
    }

    /// Finds the client's address in `X-Forwarded-For`. Each proxy appends the address of its peer,
    /// so this walks the list backwards to the first address that is not a trusted proxy. Earlier
    /// entries could be forged.
    fn follow_hops(&mut self, fields: &HeaderMap, trusted: &[IpNet]) {
        let hops: Vec<&[u8]> = headers::items(fields, X_FORWARDED_FOR).collect();
        let mut forwarded_for = self.address.to_string();
        for hop in hops.into_iter().rev().take(MAX_HOPS).map_while(parse_address) {
            self.address = hop;
            forwarded_for = format!("{hop}, {forwarded_for}");
            if !contains(trusted, hop) {
                break;
            }
        }
        self.address_text = header_value(&self.address.to_string());
        self.forwarded_for = header_value(&forwarded_for);
    }

    pub fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    /// Sets the `X-Forwarded-*` and `X-Real-IP` headers, and overwrites those that the request came
    /// with.
    pub fn set_forwarded_headers(&self, fields: &mut HeaderMap) {
        let port = match self.port {
            80 => HeaderValue::from_static("80"),
            443 => HeaderValue::from_static("443"),
            port => port.into(),
        };
        fields.reserve(5);
        fields.insert(X_FORWARDED_FOR, self.forwarded_for.clone());
        fields.insert(X_REAL_IP, self.address_text.clone());
        fields.insert(X_FORWARDED_PROTO, HeaderValue::from_static(self.scheme()));
        fields.insert(X_FORWARDED_HOST, self.authority.clone());
        fields.insert(X_FORWARDED_PORT, port);
    }
}

fn header_value(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).expect("addresses and authorities have no control characters")
}

/// Parses an item of `X-Forwarded-For`. Some load balancers add the client's port to the address.
fn parse_address(item: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(item).ok()?;
    let with_port = || text.parse::<SocketAddr>().ok().map(|it| it.ip());
    let address = text.parse::<IpAddr>().ok().or_else(with_port)?;
    Some(address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filters::set_header;

    fn forwarded(peer: &str, forwarded_for: &'static str) -> String {
        let mut headers = HeaderMap::new();
        set_header(&mut headers, "x-forwarded-for", forwarded_for);
        set_header(&mut headers, "x-forwarded-proto", "https");
        set_header(&mut headers, "x-forwarded-host", "public.io");
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        let local = Local { address: [10, 0, 0, 9].into(), port: 80 };
        let peer = Client::new(peer.parse().unwrap(), local, &trusted);
        let origin = Origin::new(&peer, &headers, &Authority::from_static("a.io"), &trusted);
        origin.set_forwarded_headers(&mut headers);
        let names = [
            "x-real-ip",
            "x-forwarded-for",
            "x-forwarded-proto",
            "x-forwarded-host",
            "x-forwarded-port",
        ];
        names.map(|name| headers[name].to_str().unwrap()).join("|")
    }

    #[test]
    fn only_trusted_proxies_can_name_the_client() {
        assert_eq!(forwarded("192.0.2.1", "10.0.0.5"), "192.0.2.1|192.0.2.1|http|a.io|80");
        assert_eq!(
            forwarded("10.0.0.1", "10.6.6.6, 192.0.2.7:5000, 10.0.0.2"),
            "192.0.2.7|192.0.2.7, 10.0.0.2, 10.0.0.1|https|public.io|443"
        );
        assert_eq!(
            forwarded("10.0.0.1", "192.0.2.7, unknown"),
            "10.0.0.1|10.0.0.1|https|public.io|443"
        );
    }
}
