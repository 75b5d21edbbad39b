//! Lets machines find out whether they reach each other before any service runs: one machine
//! listens at the ports that it will use, and the others probe these ports.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use kontiki_base::retry::Policy;
use kontiki_base::task::{TaskKind, spawn};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::install::protocol::{Reachability, Target};

const PROBE_TIMEOUT: Duration = Duration::from_secs(6);
/// A datagram is sent again after this time, because it may have been lost.
const RESEND_INTERVAL: Duration = Duration::from_millis(500);
/// The only datagram that is echoed. It is not a valid packet of VXLAN or WireGuard.
const PROBE: &[u8] = b"kontiki";

#[derive(Default)]
pub struct Listeners {
    /// The kernel completes handshakes by itself, so nothing has to accept the connections.
    tcp: Vec<TcpListener>,
    echo: Option<JoinHandle<()>>,
}

impl Listeners {
    /// Returns whether datagrams to `udp_port` are echoed. A port that is in use is skipped,
    /// because the machine's own service may have it.
    pub async fn open(&mut self, tcp_ports: &[u16], udp_port: Option<u16>) -> bool {
        self.close().await;
        for &port in tcp_ports {
            self.tcp.extend(TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await);
        }
        if let Some(port) = udp_port
            && let Ok(socket) = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).await
        {
            self.echo = Some(spawn(TaskKind::Command, echo(socket)));
        }
        self.echo.is_some()
    }

    pub async fn close(&mut self) {
        self.tcp.clear();
        if let Some(echo) = self.echo.take() {
            echo.abort();
            // The port is only free once the task has dropped its socket.
            let _ = echo.await;
        }
    }
}

async fn echo(socket: UdpSocket) {
    let mut datagram = [0; PROBE.len()];
    while let Ok((n_bytes, sender)) = socket.recv_from(&mut datagram).await {
        if datagram[..n_bytes] == *PROBE {
            // The sender tries again, and reports it if no answer ever arrives.
            let _ = socket.send_to(PROBE, sender).await;
        }
    }
}

pub async fn probe(target: &Target) -> Reachability {
    let outcome = match target {
        Target::Tcp(endpoint) => match timeout(PROBE_TIMEOUT, TcpStream::connect(endpoint)).await {
            Ok(connected) => connected.map(drop),
            Err(_) => Err(ErrorKind::TimedOut.into()),
        },
        Target::Udp(address) => await_echo(*address).await,
    };
    match outcome {
        Ok(()) => Reachability::Open,
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Reachability::Refused,
        Err(error) => Reachability::Silent(error.kind().to_string()),
    }
}

async fn await_echo(address: SocketAddr) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(address).await?;
    let mut attempts = Policy::within(PROBE_TIMEOUT, Duration::ZERO).start();
    while attempts.next().await {
        socket.send(PROBE).await?;
        if let Ok(received) = timeout(RESEND_INTERVAL, socket.recv(&mut [0; PROBE.len()])).await {
            return received.map(drop);
        }
    }
    Err(ErrorKind::TimedOut.into())
}
