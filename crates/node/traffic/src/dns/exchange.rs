//! Sends one query to one resolver.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use kontiki_base::random::{Random as _, SystemRandom};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::message::{HEADER_BYTES, Message, PAYLOAD_BYTES, flag};
use super::wire;

/// The time after which a datagram is sent again. A client's retry only joins the pending query, so
/// it sends nothing to the resolver.
const RESEND_INTERVAL: Duration = Duration::from_millis(1500);
/// Many networks drop DNS over TCP, so a connection gets only a part of a query's time.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Transport {
    Udp,
    Tcp,
}

/// Gets a resolver's response. Falls back to the other transport if TCP fails, or if a response
/// over UDP is truncated. The caller limits the time.
pub async fn exchange(
    server: SocketAddr,
    query: &Message,
    preferred: Transport,
) -> io::Result<Message> {
    // A random id and a new port for each query make responses hard to forge (RFC 5452).
    let mut query = query.clone();
    query.set_id(SystemRandom.bits() as u16);
    if preferred == Transport::Tcp {
        return match over_tcp(server, &query).await {
            Ok(response) => Ok(response),
            Err(_) => over_udp(server, &query).await,
        };
    }
    let response = over_udp(server, &query).await?;
    if !response.has_flag(flag::TRUNCATED) {
        return Ok(response);
    }
    // The whole response can be cached, and gives clients without TCP, such as older versions of
    // musl, some of its records.
    Ok(over_tcp(server, &query).await.unwrap_or(response))
}

async fn over_udp(server: SocketAddr, query: &Message) -> io::Result<Message> {
    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    loop {
        socket.send(query.bytes()).await?;
        if let Ok(response) = timeout(RESEND_INTERVAL, receive(&socket, query)).await {
            return response;
        }
    }
}

/// Waits for the response to a query. Other datagrams may be forged, and are ignored.
async fn receive(socket: &UdpSocket, query: &Message) -> io::Result<Message> {
    let mut buffer = vec![0; usize::from(PAYLOAD_BYTES)];
    loop {
        let length = socket.recv(&mut buffer).await?;
        let received = &buffer[..length];
        let response = Message::parse(received.to_vec())
            .or_else(|| without_records(received, length == buffer.len()));
        if let Some(response) = response.filter(|response| response.answers(query)) {
            return Ok(response);
        }
    }
}

/// The header and question of a datagram that the resolver or our buffer has cut in the middle of a
/// record, marked as truncated.
fn without_records(datagram: &[u8], fills_buffer: bool) -> Option<Message> {
    let mut bytes = datagram.to_vec();
    let header = bytes.first_chunk_mut::<HEADER_BYTES>()?;
    if fills_buffer {
        header[2] |= flag::TRUNCATED.to_be_bytes()[0];
    }
    header[6..].fill(0);
    Message::parse(bytes).filter(|response| response.has_flag(flag::TRUNCATED))
}

async fn over_tcp(server: SocketAddr, query: &Message) -> io::Result<Message> {
    let mut stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await??;
    wire::write(&mut stream, query.bytes()).await?;
    let response = wire::read(&mut stream).await?.and_then(Message::parse);
    response
        .filter(|response| response.answers(query))
        .ok_or_else(|| io::Error::other("the response does not match the query"))
}
