//! Finds the ports at which the machine's programs accept TCP connections or UDP datagrams, so that
//! no Service takes them.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader, ErrorKind};
use std::net::IpAddr;

use kontiki_base::procfs::socket_address;
use nix::ifaddrs::getifaddrs;

use super::sweep::ip_of;
use crate::Protocol;
use crate::services::ownership::Socket;

/// The states of a listening TCP socket and of an unconnected UDP socket, as `/proc` writes them.
const TCP_LISTEN: &str = "0A";
const UDP_UNCONNECTED: &str = "07";
/// The control plane decides whether a Service or the Ingress proxy gets these ports. The proxy
/// listens in either case. Its sockets are known here, because the agent holds duplicates of them.
const PROXY_PORTS: [u16; 2] = [80, 443];

/// The machine's listening sockets at the ports in `wanted`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Listeners {
    /// The ports that were looked for.
    pub wanted: BTreeSet<(Protocol, u16)>,
    pub sockets: BTreeSet<Socket<IpAddr>>,
    /// The addresses of the machine's interfaces, except for the link-local ones, which come and go
    /// with pods.
    pub own_ips: BTreeSet<IpAddr>,
}

impl Listeners {
    pub fn find(wanted: BTreeSet<(Protocol, u16)>) -> Self {
        if wanted.is_empty() {
            return Self::default();
        }
        let is_proxy = |protocol, port| {
            protocol == Protocol::Tcp
                && PROXY_PORTS.contains(&port)
                && kontiki_handover::listens_at(port)
        };
        let sockets = [Protocol::Tcp, Protocol::Udp]
            .into_iter()
            .flat_map(|protocol| ["", "6"].map(|family| read(protocol, family)))
            .flatten()
            .map(|(socket, _)| socket)
            .filter(|&(_, protocol, port)| {
                wanted.contains(&(protocol, port)) && !is_proxy(protocol, port)
            })
            .collect();
        let own_ips = getifaddrs()
            .inspect_err(|error| tracing::warn!(%error, "failed to list the machine's addresses"))
            .into_iter()
            .flatten()
            .filter_map(|interface| ip_of(&interface.address?))
            .filter(|ip| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()))
            .collect();
        Self { wanted, sockets, own_ips }
    }
}

/// The listening sockets of this process. They include those of the traffic process, because the
/// agent holds duplicates of them.
pub fn of_this_process() -> std::io::Result<BTreeSet<Socket<IpAddr>>> {
    let inode = |entry: std::fs::DirEntry| {
        let target = entry.path().read_link().ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse::<u64>().ok()
    };
    let own: BTreeSet<u64> =
        std::fs::read_dir("/proc/self/fd")?.flatten().filter_map(inode).collect();
    Ok([Protocol::Tcp, Protocol::Udp]
        .into_iter()
        .flat_map(|protocol| ["", "6"].map(|family| read(protocol, family)))
        .flatten()
        .filter_map(|(socket, inode)| own.contains(&inode).then_some(socket))
        .collect())
}

/// The listening sockets, each with its inode.
fn read(protocol: Protocol, family: &str) -> Vec<(Socket<IpAddr>, u64)> {
    let path = format!("/proc/thread-self/net/{}{family}", protocol.as_str());
    let file = match File::open(&path) {
        Ok(file) => file,
        // The kernel has no IPv6.
        Err(error) if error.kind() == ErrorKind::NotFound => return Vec::new(),
        Err(error) => {
            tracing::warn!(%error, path, "failed to list the machine's sockets");
            return Vec::new();
        }
    };
    let mut sockets = Vec::new();
    for line in BufReader::new(file).lines().map_while(Result::ok).skip(1) {
        let mut fields = line.split_ascii_whitespace();
        let local = fields.nth(1);
        let state = fields.nth(1);
        match (protocol, state) {
            (Protocol::Tcp, Some(TCP_LISTEN)) | (Protocol::Udp, Some(UDP_UNCONNECTED)) => {
                let address = local.and_then(socket_address);
                let inode = fields.nth(5).and_then(|it| it.parse::<u64>().ok());
                let socket = address.map(|it| (it.ip(), protocol, it.port()));
                sockets.extend(socket.zip(inode));
            }
            // The kernel lists listeners first. There may be very many connections after them.
            (Protocol::Tcp, _) => break,
            _ => {}
        }
    }
    sockets
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};

    use super::*;

    #[test]
    fn listeners_are_found_and_connections_are_not() {
        let ip = Ipv4Addr::new(127, 0, 0, 9);
        let tcp = TcpListener::bind((ip, 0));
        let udp = UdpSocket::bind((ip, 0));
        let tcp = tcp.unwrap();
        let udp = udp.unwrap();
        let client = TcpStream::connect(tcp.local_addr().unwrap()).unwrap();
        let [tcp_at, udp_at, client_at] =
            [tcp.local_addr(), udp.local_addr(), client.local_addr()].map(Result::unwrap);
        let [tcp, udp, client] = [
            (tcp_at.ip(), Protocol::Tcp, tcp_at.port()),
            (udp_at.ip(), Protocol::Udp, udp_at.port()),
            (client_at.ip(), Protocol::Tcp, client_at.port()),
        ];
        let found = Listeners::find([tcp, udp, client].map(|it| (it.1, it.2)).into());
        let is_found = [tcp, udp, client].map(|it| found.sockets.contains(&it));
        assert_eq!(is_found, [true, true, false]);
        let own = of_this_process().unwrap();
        assert_eq!([tcp, udp, client].map(|it| own.contains(&it)), is_found);
    }
}
