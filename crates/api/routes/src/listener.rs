//! Where a proxy listens, and the TLS settings of its connections with clients and backends.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::Host;

/// The HTTP port of Ingresses. A node may be configured to bind another port in its place.
pub const HTTP_PORT: u16 = 80;
/// The HTTPS port of Ingresses. A node may be configured to bind another port in its place.
pub const HTTPS_PORT: u16 = 443;

/// A port of the proxy and a host pattern. A request is only handled by the most specific listener.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Listener {
    /// HTTPS on port 443 rather than HTTP on port 80, both at the shared addresses. It has no
    /// meaning if `frontend` is set.
    pub secure: bool,
    pub host: Host,
    /// Set if the listener has other addresses, another port or another protocol than Ingresses
    /// have. Older agents ignore this field, so such a listener is never in `Routes::rules`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub frontend: Option<Frontend>,
}

/// The addresses, the port and the protocol of a listener.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Frontend {
    /// A Gateway's dedicated addresses. If this is empty, the listener is at the shared addresses,
    /// which are all addresses that no Gateway owns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    pub protocol: ListenerProtocol,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ListenerProtocol {
    Http,
    Https,
    /// HTTPS with validation of client certificates. This is a separate protocol for safety: a rule
    /// may reach a proxy before its Gateway's settings do, and must not be served without
    /// validation.
    MutualHttps,
    /// The proxy ends TLS, and forwards the decrypted bytes.
    TlsTerminate,
    /// The proxy reads the server name, and forwards the encrypted bytes.
    TlsPassthrough,
    Tcp,
    Udp,
}

/// The protocol with which clients open a connection to a port. All listeners of a port must agree
/// on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortProtocol {
    Http,
    /// The server name selects the listener, whose protocol is any that begins with TLS.
    Tls,
    Tcp,
    Udp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Transport {
    Tcp,
    Udp,
}

impl Listener {
    /// A listener on port 80 or 443 of the shared addresses.
    pub fn shared(secure: bool, host: Host) -> Self {
        Self { secure, host, frontend: None }
    }

    /// Creates a listener for any frontend. If possible, it uses the form without `frontend`, which
    /// older agents understand.
    pub fn new(frontend: Frontend, host: Host) -> Self {
        match (frontend.addresses.is_empty(), frontend.port, frontend.protocol) {
            (true, HTTP_PORT, ListenerProtocol::Http) => Self::shared(false, host),
            (true, HTTPS_PORT, ListenerProtocol::Https) => Self::shared(true, host),
            _ => Self { secure: false, host, frontend: Some(frontend) },
        }
    }

    pub fn port(&self) -> u16 {
        let shared = if self.secure { HTTPS_PORT } else { HTTP_PORT };
        self.frontend.as_ref().map_or(shared, |frontend| frontend.port)
    }

    pub fn protocol(&self) -> ListenerProtocol {
        let shared = if self.secure { ListenerProtocol::Https } else { ListenerProtocol::Http };
        self.frontend.as_ref().map_or(shared, |frontend| frontend.protocol)
    }

    /// The listener's dedicated addresses, or a single `None` for the shared ones.
    pub fn addresses(&self) -> impl Iterator<Item = Option<IpAddr>> {
        let own = self.frontend.as_ref().map_or(&[][..], |it| it.addresses.as_slice());
        own.iter().copied().map(Some).chain(own.is_empty().then_some(None))
    }
}

impl ListenerProtocol {
    pub fn port_protocol(self) -> PortProtocol {
        match self {
            Self::Http => PortProtocol::Http,
            Self::Https | Self::MutualHttps | Self::TlsTerminate | Self::TlsPassthrough => {
                PortProtocol::Tls
            }
            Self::Tcp => PortProtocol::Tcp,
            Self::Udp => PortProtocol::Udp,
        }
    }

    pub fn transport(self) -> Transport {
        self.port_protocol().transport()
    }

    /// Whether the proxy needs a certificate.
    pub fn terminates_tls(self) -> bool {
        matches!(self, Self::Https | Self::MutualHttps | Self::TlsTerminate)
    }
}

impl PortProtocol {
    pub fn transport(self) -> Transport {
        if self == Self::Udp { Transport::Udp } else { Transport::Tcp }
    }
}

impl Transport {
    /// The `protocol` of a Service's port.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        }
    }
}

/// A listener of a Gateway or a ListenerSet. It takes the traffic for its host even if it has no
/// routes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeclaredListener {
    pub listener: Listener,
    /// The Secrets with its certificates, as `namespace/name`. Some may not exist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<String>,
    /// Set if and only if the protocol is `MutualHttps`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_validation: Option<ClientValidation>,
}

/// How the certificates of clients are validated.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClientValidation {
    /// The names of the trusted `CaBundle`s.
    pub ca_bundles: Vec<String>,
    /// Whether clients without a valid certificate are admitted too.
    pub allows_insecure_fallback: bool,
}

/// The TLS settings that a BackendTLSPolicy gives the connections to a backend.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackendTls {
    /// The server name to send. The certificate must be valid for it, unless there are
    /// `subject_alt_names`.
    pub hostname: String,
    /// The names of the trusted `CaBundle`s.
    pub ca_bundles: Vec<String>,
    /// Whether the CA certificates of the node's operating system are trusted instead.
    pub trusts_system: bool,
    /// If this is not empty, the certificate must contain one of these names.
    pub subject_alt_names: Vec<SubjectAltName>,
    /// The Secret with the certificate that the proxy presents, as `namespace/name`.
    pub client_certificate: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SubjectAltName {
    /// A DNS name, which may begin with `*.`.
    Hostname(String),
    Uri(String),
}

/// The CA certificates of a ConfigMap. They are sent once, however many listeners and backends
/// trust them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CaBundle {
    /// The ConfigMap as `namespace/name`.
    pub name: String,
    /// Its key `ca.crt`.
    pub pem: String,
}
