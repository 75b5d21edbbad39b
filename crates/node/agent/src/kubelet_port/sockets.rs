//! The listening sockets of the kubelet port, which uses the same port number at each of the node's
//! addresses.
//!
//! Unless a port is configured, the agent uses 10250, or a spare port if 10250 is taken. The choice
//! is saved, so that the nodes on one machine do not swap their ports when they restart.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::task::Poll;

use tokio::net::{TcpListener, TcpStream};

const DEFAULT_PORT: u16 = 10250;
/// The ports to try if the default port is taken. They lie below the ranges of NodePorts and of
/// outgoing connections, so that nothing takes a port while its agent restarts.
const SPARE_PORTS: Range<u16> = 10400..10656;
/// The file in the data directory that holds the chosen port.
const FILE: &str = "kubelet-port";

#[derive(Debug, thiserror::Error)]
#[error(
    "cannot open the kubelet port at {address}: {source}. Free the port, or set kubelet-port to \
     another port."
)]
pub(super) struct BindError {
    address: SocketAddr,
    source: io::Error,
}

pub(super) struct Sockets {
    configured: Option<u16>,
    file: PathBuf,
    /// The node's main address and the port that is open there.
    bound: Option<SocketAddr>,
    listeners: BTreeMap<IpAddr, TcpListener>,
}

impl Sockets {
    pub(super) fn new(configured: Option<u16>, data_dir: &Path) -> Self {
        Self { configured, file: data_dir.join(FILE), bound: None, listeners: BTreeMap::new() }
    }

    /// The open port; 0 if there is none.
    pub(super) fn port(&self) -> u16 {
        self.bound.map_or(0, |address| address.port())
    }

    /// Listens at the node's main address, and at those of `others` that the machine has.
    pub(super) async fn follow(
        &mut self,
        main: IpAddr,
        others: &[IpAddr],
    ) -> Result<(), BindError> {
        if self.bound.map(|address| address.ip()) != Some(main) {
            self.bound = None;
            self.listeners.clear();
            let (listener, port) = self.bind_main(main).await?;
            self.listeners.insert(main, listener);
            self.bound = Some(SocketAddr::new(main, port));
        }
        self.listeners.retain(|ip, _| *ip == main || others.contains(ip));
        for &ip in others {
            // This fails for an external address that NAT forwards to the main one.
            if !self.listeners.contains_key(&ip)
                && let Ok(listener) = TcpListener::bind((ip, self.port())).await
            {
                self.listeners.insert(ip, listener);
            }
        }
        Ok(())
    }

    async fn bind_main(&self, ip: IpAddr) -> Result<(TcpListener, u16), BindError> {
        if let Some(port) = self.configured {
            return Ok((bind(ip, port).await?, port));
        }
        let saved = std::fs::read_to_string(&self.file).ok();
        let saved = saved.and_then(|text| text.trim().parse::<u16>().ok()).filter(|it| *it != 0);
        let mut port = saved.unwrap_or(DEFAULT_PORT);
        let mut alternatives = std::iter::once(DEFAULT_PORT).chain(SPARE_PORTS);
        let listener = loop {
            match bind(ip, port).await {
                Ok(listener) => break listener,
                Err(error) if error.source.kind() == io::ErrorKind::AddrInUse => {
                    port = alternatives.next().ok_or(error)?;
                }
                Err(error) => return Err(error),
            }
        };
        if port != DEFAULT_PORT {
            tracing::info!(
                "the kubelet port is {port}, because {DEFAULT_PORT} was taken. To choose the port \
                 yourself, set kubelet-port."
            );
        }
        if saved != Some(port)
            && let Err(error) = std::fs::write(&self.file, port.to_string())
        {
            tracing::warn!(%error, path = %self.file.display(), "failed to save the kubelet port");
        }
        Ok((listener, port))
    }

    /// Waits for a client at any address.
    pub(super) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|context| {
            let mut polls = self.listeners.values().map(|listener| listener.poll_accept(context));
            polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }
}

/// Listens at an address. If the machine does not have that address, NAT forwards it to an unknown
/// local address, so the socket listens at all addresses.
async fn bind(ip: IpAddr, port: u16) -> Result<TcpListener, BindError> {
    let address = SocketAddr::new(ip, port);
    let bound = match TcpListener::bind(address).await {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
        }
        bound => bound,
    };
    bound.map_err(|source| BindError { address, source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    /// A loopback address that no other test uses, in this process or another one.
    fn own_address(idx: u8) -> IpAddr {
        let [_, _, high, low] = std::process::id().to_be_bytes();
        [127, 100 + idx, high, low].into()
    }

    #[tokio::test]
    async fn second_node_of_a_machine_takes_a_spare_port_and_keeps_it() {
        let ip = own_address(0);
        let dirs = [TempDir::new(), TempDir::new()];
        let open = async |dir: &TempDir| {
            let mut sockets = Sockets::new(None, dir);
            sockets.follow(ip, &[]).await.unwrap();
            sockets
        };
        let first = open(&dirs[0]).await;
        let second = open(&dirs[1]).await;
        let spare = second.port();
        assert!(SPARE_PORTS.contains(&spare) && spare != first.port(), "{spare}");

        let mut configured = Sockets::new(Some(spare), &dirs[0]);
        let error = configured.follow(ip, &[]).await.unwrap_err();
        assert_eq!((error.source.kind(), configured.port()), (io::ErrorKind::AddrInUse, 0));

        drop((first, second));
        assert_eq!(open(&dirs[1]).await.port(), spare);
    }

    #[tokio::test]
    async fn sockets_follow_the_addresses() {
        let [old, new, other] = [1, 2, 3].map(own_address);
        let dir = TempDir::new();
        let mut sockets = Sockets::new(None, &dir);
        sockets.follow(old, &[]).await.unwrap();
        let port = sockets.port();
        sockets.follow(new, &[other]).await.unwrap();
        assert_eq!(sockets.listeners.keys().copied().collect::<Vec<_>>(), [new, other]);
        for ip in [new, other] {
            let client = TcpStream::connect((ip, port)).await.unwrap();
            assert_eq!(sockets.accept().await.unwrap().1, client.local_addr().unwrap());
        }
    }
}
