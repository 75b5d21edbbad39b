//! Determines where a request comes from. Anyone can send `X-Forwarded-*` headers, so they only
//! count from trusted proxies.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use http::uri::Authority;
use ipnet::IpNet;
use kontiki_routes::policy::contains;

use crate::filters::set_header;

/// The maximum number of addresses that are taken from `X-Forwarded-For`.
const MAX_HOPS: usize = 32;

/// The peer of a connection.
#[derive(Debug, Clone, Copy)]
pub struct Client {
    pub address: IpAddr,
    /// Whether the client is connected over TLS.
    pub secure: bool,
}

/// The client that has made a request, and the URL that it has used.
#[derive(Debug, Clone)]
pub struct Origin {
    pub address: IpAddr,
    pub is_https: bool,
    /// The client's address, followed by those of the trusted proxies in between.
    forwarded_for: String,
    authority: Authority,
    port: u16,
}

impl Origin {
    pub fn new(
        peer: Client,
        headers: &HeaderMap,
        authority: &Authority,
        trusted: &[IpNet],
    ) -> Self {
        let is_trusted = contains(trusted, peer.address);
        let forwarded = |name: &'static str| {
            let lines = headers.get_all(name).iter().filter(move |_| is_trusted);
            let items = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
            items.map(|item| str::from_utf8(item).unwrap_or_default().trim())
        };
        // Each proxy appends its peer, so the last address that is not a trusted proxy is the
        // earliest one that cannot be forged.
        let (mut address, mut forwarded_for) = (peer.address, peer.address.to_string());
        for hop in forwarded("x-forwarded-for").rev().take(MAX_HOPS).map_while(parse_address) {
            (address, forwarded_for) = (hop, format!("{hop}, {forwarded_for}"));
            if !contains(trusted, hop) {
                break;
            }
        }
        let is_https = forwarded("x-forwarded-proto").next().map_or(peer.secure, |scheme| {
            scheme.eq_ignore_ascii_case("https") || scheme.eq_ignore_ascii_case("wss")
        });
        let host = forwarded("x-forwarded-host").next().and_then(|it| it.parse().ok());
        let authority: Authority = host.unwrap_or_else(|| authority.clone());
        let port = forwarded("x-forwarded-port").next().and_then(|it| it.parse().ok());
        let default_port = if is_https { 443 } else { 80 };
        Self {
            address,
            is_https,
            forwarded_for,
            port: port.or(authority.port_u16()).unwrap_or(default_port),
            authority,
        }
    }

    pub fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    /// Sets the `X-Forwarded-*` and `X-Real-IP` headers, and overwrites those that the request came
    /// with.
    pub fn set_forwarded_headers(&self, headers: &mut HeaderMap) {
        set_header(headers, "x-forwarded-for", &self.forwarded_for);
        set_header(headers, "x-real-ip", &self.address.to_string());
        set_header(headers, "x-forwarded-proto", self.scheme());
        set_header(headers, "x-forwarded-host", self.authority.as_str());
        set_header(headers, "x-forwarded-port", &self.port.to_string());
    }
}

/// Some load balancers add the client's port.
fn parse_address(text: &str) -> Option<IpAddr> {
    let with_port = || text.parse::<SocketAddr>().ok().map(|it| it.ip());
    let address = text.parse::<IpAddr>().ok().or_else(with_port)?;
    Some(address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forwarded(peer: &str, forwarded_for: &'static str) -> String {
        let mut headers = HeaderMap::new();
        set_header(&mut headers, "x-forwarded-for", forwarded_for);
        set_header(&mut headers, "x-forwarded-proto", "https");
        set_header(&mut headers, "x-forwarded-host", "public.io");
        let peer = Client { address: peer.parse().unwrap(), secure: false };
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        let origin = Origin::new(peer, &headers, &Authority::from_static("a.io"), &trusted);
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
