//! Listening sockets, which pass between the agent and traffic processes.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use socket2::{Domain, Type};

/// The connections that can wait, for example while a process that has crashed is restarted.
const BACKLOG: i32 = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Tcp,
    Udp,
}

/// Identifies a listening socket. The address `::` stands for all addresses of both families, also
/// on a machine without IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SocketKey {
    pub protocol: Protocol,
    pub address: SocketAddr,
}

impl SocketKey {
    pub fn wildcard(protocol: Protocol, port: u16) -> Self {
        Self { protocol, address: (Ipv6Addr::UNSPECIFIED, port).into() }
    }
}

/// A non-blocking socket that stays open as long as a clone exists. Clones are equal.
#[derive(Debug, Clone)]
pub struct Socket {
    pub key: SocketKey,
    inner: Arc<socket2::Socket>,
}

impl Socket {
    /// Opens a socket. A specific address need not belong to the machine yet.
    pub fn bind(key: SocketKey) -> io::Result<Self> {
        Self::open(key, false)
    }

    /// Opens a socket although `replaced` still have its port at overlapping addresses. The port is
    /// only shared during this call, so it stays in use for all other processes.
    pub fn bind_beside(key: SocketKey, replaced: &[&Self]) -> io::Result<Self> {
        let share =
            |is_shared| replaced.iter().try_for_each(|old| old.inner.set_reuse_port(is_shared));
        let opened = share(true).and_then(|()| Self::open(key, true));
        share(false)?;
        opened.and_then(|socket| socket.inner.set_reuse_port(false).map(|()| socket))
    }

    fn open(SocketKey { protocol, mut address }: SocketKey, is_shared: bool) -> io::Result<Self> {
        let kind = match protocol {
            Protocol::Tcp => Type::STREAM,
            Protocol::Udp => Type::DGRAM,
        };
        let is_wildcard = address.ip().is_unspecified();
        let socket = match socket2::Socket::new(Domain::for_address(address), kind, None) {
            Err(_) if is_wildcard => {
                address.set_ip(Ipv4Addr::UNSPECIFIED.into());
                socket2::Socket::new(Domain::IPV4, kind, None)?
            }
            socket => socket?,
        };
        match address {
            SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
            SocketAddr::V6(_) if is_wildcard => socket.set_only_v6(false)?,
            SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
        }
        socket.set_reuse_port(is_shared)?;
        if protocol == Protocol::Udp {
            socket.bind(&address.into())?;
        } else {
            socket.set_reuse_address(true)?;
            // Accepted connections inherit keepalive, which eventually detects dead peers.
            socket.set_keepalive(true)?;
            socket.bind(&address.into())?;
            socket.listen(BACKLOG)?;
        }
        Self::from_fd(socket.into())
    }

    pub fn from_fd(descriptor: OwnedFd) -> io::Result<Self> {
        let socket = socket2::Socket::from(descriptor);
        let address = socket.local_addr()?.as_socket();
        let address = address.ok_or_else(|| io::Error::other("expected an IP socket"))?;
        let protocol = if socket.r#type()? == Type::STREAM { Protocol::Tcp } else { Protocol::Udp };
        socket.set_nonblocking(true)?;
        let key = if address.ip().is_unspecified() {
            SocketKey::wildcard(protocol, address.port())
        } else {
            SocketKey { protocol, address }
        };
        Ok(Self { key, inner: Arc::new(socket) })
    }

    /// A duplicate that is registered with the current runtime.
    pub fn to_listener(&self) -> io::Result<tokio::net::TcpListener> {
        tokio::net::TcpListener::from_std(self.inner.try_clone()?.into())
    }

    pub fn to_udp_socket(&self) -> io::Result<std::net::UdpSocket> {
        Ok(self.inner.try_clone()?.into())
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.inner.as_fd()
    }
}

impl PartialEq for Socket {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.inner, &other.inner)
    }
}

/// Sockets that a process has been given and does not serve yet. Their clients wait meanwhile.
#[derive(Debug, Default)]
pub struct SpareSockets(BTreeMap<SocketKey, Socket>);

impl SpareSockets {
    pub fn add(&mut self, sockets: impl IntoIterator<Item = Socket>) {
        self.0.extend(sockets.into_iter().map(|socket| (socket.key, socket)));
    }

    pub fn contains(&self, key: SocketKey) -> bool {
        self.0.contains_key(&key)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Socket> {
        self.0.values()
    }

    pub fn take_or_bind(&mut self, key: SocketKey) -> io::Result<Socket> {
        self.0.remove(&key).map_or_else(|| Socket::bind(key), Ok)
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_need_not_belong_to_the_machine() {
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let address = SocketAddr::from(([203, 0, 113, 77], 0));
            let bound = Socket::bind(SocketKey { protocol, address }).unwrap().key;
            assert_eq!((bound.protocol, bound.address.ip()), (protocol, address.ip()));
        }
    }

    #[test]
    fn wildcard_of_either_family_has_the_same_key() {
        let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        let key = SocketKey::wildcard(Protocol::Udp, socket.local_addr().unwrap().port());
        assert_eq!(Socket::from_fd(socket.into()).unwrap().key, key);
    }
}
