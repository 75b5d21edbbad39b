//! Decides which sockets the proxy needs for the ports in its routes.
//!
//! A port of the shared addresses gets one wildcard socket, which also receives the connections to
//! Gateways' dedicated addresses. A port that only a dedicated address uses gets a socket for that
//! address alone, so that other programs can use the port at the machine's other addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use kontiki_routes::{HTTP_PORT, HTTPS_PORT, OpenPort, Transport};

use crate::IngressPorts;
use crate::protocol::PortStatus;
use crate::socket::{Protocol, SocketKey};

#[derive(Default)]
pub struct WantedPorts {
    /// Each socket with the port whose routes it serves at the shared addresses.
    pub sockets: BTreeMap<SocketKey, u16>,
    /// The sockets for dedicated addresses that are only needed while the wildcard socket cannot be
    /// opened.
    pub fallbacks: Vec<SocketKey>,
    /// Gateway ports that collide with `ingress-http-port` or `ingress-https-port`.
    pub conflicts: Vec<PortStatus>,
}

impl WantedPorts {
    pub fn new(open: &[OpenPort], node: IngressPorts) -> Self {
        let mapping = [(HTTP_PORT, node.http), (HTTPS_PORT, node.https)];
        let mut wanted = Self::default();
        for port in open.iter().filter(|port| port.address.is_none()) {
            let protocol = protocol(port);
            let number = port.number;
            let mapping = if protocol == Protocol::Tcp { &mapping[..] } else { &[] };
            let mapped = mapping.iter().find(|(named, _)| *named == number);
            let socket = SocketKey::wildcard(protocol, mapped.map_or(number, |(_, bound)| *bound));
            match mapping.iter().find(|(_, bound)| mapped.is_none() && *bound == number) {
                Some((named, _)) => wanted.conflicts.push(PortStatus {
                    socket,
                    error: Some(format!(
                        "a Gateway asks for this port, but the node's config already maps port \
                         {named} to it"
                    )),
                }),
                None => {
                    wanted.sockets.insert(socket, number);
                }
            }
        }
        for port in open {
            let protocol = protocol(port);
            let number = port.number;
            let Some(own) = port.address else {
                continue;
            };
            let key = SocketKey { protocol, address: SocketAddr::new(own, number) };
            if wanted.sockets.contains_key(&SocketKey::wildcard(protocol, number)) {
                wanted.fallbacks.push(key);
            } else {
                wanted.sockets.insert(key, number);
            }
        }
        wanted
    }
}

fn protocol(port: &OpenPort) -> Protocol {
    match port.protocol.transport() {
        Transport::Tcp => Protocol::Tcp,
        Transport::Udp => Protocol::Udp,
    }
}

/// Whether two sockets conflict, so that the kernel refuses one while the other is open.
pub fn overlap(one: SocketKey, two: SocketKey) -> bool {
    (one.protocol, one.address.port()) == (two.protocol, two.address.port())
        && (one.address.ip().is_unspecified() || two.address.ip().is_unspecified())
}

#[cfg(test)]
mod tests {
    use kontiki_routes::PortProtocol::{Http, Tcp, Tls, Udp};

    use super::*;

    #[test]
    fn dedicated_address_has_its_own_socket_unless_the_port_is_open_at_all_addresses() {
        let open = [
            ("", 80, Http),
            ("", 80, Udp),
            ("", 443, Tls),
            ("", 8080, Tcp),
            ("192.0.2.1", 22, Tcp),
            ("192.0.2.1", 80, Http),
            ("192.0.2.1", 443, Tcp),
        ]
        .map(|(own, number, protocol)| OpenPort {
            address: own.parse().ok(),
            number,
            protocol,
        });
        let wanted = WantedPorts::new(&open, IngressPorts { http: 8080, https: 443 });
        let describe =
            |(key, port): (&SocketKey, &u16)| format!("{:?} {} {port}", key.protocol, key.address);
        assert_eq!(
            wanted.sockets.iter().map(describe).collect::<Vec<_>>(),
            [
                "Tcp 192.0.2.1:22 22",
                "Tcp 192.0.2.1:80 80",
                "Tcp [::]:443 443",
                "Tcp [::]:8080 80",
                "Udp [::]:80 80",
            ]
        );
        let conflicts: Vec<_> =
            wanted.conflicts.iter().map(|it| it.socket.address.port()).collect();
        assert_eq!(conflicts, [8080]);
        let fallbacks: Vec<_> = wanted.fallbacks.iter().map(|it| it.address.to_string()).collect();
        assert_eq!(fallbacks, ["192.0.2.1:443"]);
    }
}
