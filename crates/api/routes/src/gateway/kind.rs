//! The kinds of routes.

use kontiki_base::resources::ResourceId;

use super::{GRPC_ROUTES, HTTP_ROUTES, TCP_ROUTES, TLS_ROUTES, UDP_ROUTES};
use crate::{ListenerProtocol, Transport};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteKind {
    Http,
    Grpc,
    Tls,
    Tcp,
    Udp,
}

impl RouteKind {
    pub const ALL: [Self; 5] = [Self::Http, Self::Grpc, Self::Tls, Self::Tcp, Self::Udp];

    pub fn from_resource(resource: &ResourceId) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.resource() == resource)
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// The `kind` of its objects.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "HTTPRoute",
            Self::Grpc => "GRPCRoute",
            Self::Tls => "TLSRoute",
            Self::Tcp => "TCPRoute",
            Self::Udp => "UDPRoute",
        }
    }

    pub fn resource(self) -> &'static ResourceId {
        match self {
            Self::Http => HTTP_ROUTES,
            Self::Grpc => GRPC_ROUTES,
            Self::Tls => TLS_ROUTES,
            Self::Tcp => TCP_ROUTES,
            Self::Udp => UDP_ROUTES,
        }
    }

    /// The kinds that a listener's protocol can carry.
    pub(super) fn for_protocol(protocol: ListenerProtocol) -> &'static [Self] {
        match protocol {
            ListenerProtocol::Http | ListenerProtocol::Https | ListenerProtocol::MutualHttps => {
                &[Self::Http, Self::Grpc]
            }
            ListenerProtocol::TlsTerminate | ListenerProtocol::TlsPassthrough => &[Self::Tls],
            ListenerProtocol::Tcp => &[Self::Tcp],
            ListenerProtocol::Udp => &[Self::Udp],
        }
    }

    /// The protocol of the Service ports that it sends traffic to.
    pub(super) fn transport(self) -> Transport {
        if self == Self::Udp { Transport::Udp } else { Transport::Tcp }
    }

    /// Whether its traffic names a host.
    pub(super) fn has_hosts(self) -> bool {
        !matches!(self, Self::Tcp | Self::Udp)
    }
}
