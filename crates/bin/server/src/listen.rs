//! The listening sockets of a replica: its own port, and a port that all replicas on this machine
//! share.
//!
//! A port is bound at startup, so that a conflict is found at once. It accepts connections only
//! when the replica can serve them, because loading a large store takes seconds. Until then,
//! clients are refused and go to another replica, and the replica gets no connections of the shared
//! port.

use std::io::ErrorKind;
use std::net::SocketAddr;

use anyhow::{Context, Result};
use kontiki_base::limits::TCP_KEEP_ALIVE;
use kontiki_config::ServerConfig;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket};

const BACKLOG: u32 = 1024;

/// A bound socket that does not accept connections yet.
pub struct Port {
    socket: TcpSocket,
    address: SocketAddr,
}

/// Binds every address that the replica serves.
pub fn bind(config: &ServerConfig) -> Result<Vec<Port>> {
    let mut ports = vec![Port::bind(config.listen, false)?];
    for shared in config.shared_listen.into_iter().chain(config.pod_listen) {
        ports.push(Port::bind(shared, true)?);
    }
    Ok(ports)
}

impl Port {
    /// Binds one address; `shared` lets other processes of this machine bind it too.
    pub fn bind(address: SocketAddr, shared: bool) -> Result<Self> {
        let open = || -> std::io::Result<TcpSocket> {
            let socket =
                if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
            socket.set_reuseaddr(true)?;
            socket.set_reuseport(shared)?;
            // Accepted connections inherit this setting.
            let probes =
                TcpKeepalive::new().with_time(TCP_KEEP_ALIVE).with_interval(TCP_KEEP_ALIVE);
            SockRef::from(&socket).set_tcp_keepalive(&probes)?;
            socket.bind(address)?;
            Ok(socket)
        };
        let socket = open().map_err(|error| {
            let advice = match error.kind() {
                ErrorKind::AddrNotAvailable => format!(
                    "cannot listen on {address}, which is not an address of this machine. Correct \
                     `listen` in the config"
                ),
                _ => taken(address),
            };
            anyhow::Error::new(error).context(advice)
        })?;
        Ok(Self { socket, address })
    }

    /// Starts accepting connections. Fails if another process has started listening here since the
    /// address was bound.
    pub fn listen(self) -> Result<TcpListener> {
        self.socket.listen(BACKLOG).with_context(|| taken(self.address))
    }
}

fn taken(address: SocketAddr) -> String {
    format!("cannot listen on {address}. Stop the process that uses it, or choose another address")
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn a_port_refuses_connections_until_it_listens_and_then_is_taken() {
        let port = Port::bind(([127, 0, 0, 1], 0).into(), false).unwrap();
        let address = port.socket.local_addr().unwrap();
        assert!(TcpStream::connect(address).await.is_err());
        let _listener = port.listen().unwrap();
        assert!(TcpStream::connect(address).await.is_ok());
        assert!(Port::bind(address, false).is_err());
    }

    #[tokio::test]
    async fn accepted_connections_probe_silent_clients() {
        let listener = Port::bind(([127, 0, 0, 1], 0).into(), false).unwrap().listen().unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let socket = SockRef::from(&accepted);
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), TCP_KEEP_ALIVE);
    }
}
