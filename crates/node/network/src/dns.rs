//! The DNS server of the node. Pods send queries to the cluster's DNS address, which the node
//! translates to a free port at the address of its bridge. Port 53 is never used, because that
//! would keep another DNS server on the machine from binding it at all addresses, as most do.
//!
//! Each node answers its own pods from the Services that it already knows, so no DNS pod is needed.
//! Only queries for external names leave the node, to the machine's resolvers.

mod cache;
mod exchange;
mod message;
pub mod names;
mod resolver;
mod source;
mod upstream;
mod wire;

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_handover::{Listener, Registration};
use simple_dns::{QTYPE, TYPE};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::exchange::Transport;
use self::message::{Message, flag, rcode};
use self::names::{Answer, Zone};
use self::upstream::{Source, Upstream};
use self::wire::{Received, Reply, Request};

const CONNECTIONS: usize = 256;
/// The maximum number of queries of one connection that are resolved at the same time.
const MAX_PIPELINED_QUERIES: usize = 8;
/// Timeout between two queries on a connection, and for writing a response.
const IDLE: Duration = Duration::from_secs(10);
/// The maximum length of a CNAME chain.
const ALIASES: usize = 8;
/// How many free TCP ports are tried to find one that is also free for UDP.
const PORT_ATTEMPTS: usize = 32;

/// A running server, which stops when it is dropped.
pub struct Server {
    pub address: SocketAddrV4,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for Server {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Server {
    /// Starts a server on a free port of `ip`. `service` is the cluster's DNS address.
    pub async fn start(
        ip: Ipv4Addr,
        zone: Zone,
        service: Ipv4Addr,
        resolv_conf: &Path,
    ) -> io::Result<Self> {
        Self::with_source(ip, zone, source::file(resolv_conf.to_owned(), service)).await
    }

    async fn with_source(ip: Ipv4Addr, zone: Zone, source: Source) -> io::Result<Self> {
        let (datagrams, streams) = listen(ip).await?;
        let address = SocketAddrV4::new(ip, streams.local_addr()?.port());
        let upstream = Upstream::new(source);
        let responder = Arc::new(Responder { zone, upstream });
        let tasks = [
            spawn(TaskKind::Listener, serve_datagrams(datagrams, Arc::clone(&responder))),
            spawn(TaskKind::Listener, serve_streams(streams.into(), responder)),
        ];
        Ok(Self { address, tasks })
    }
}

/// Binds UDP and TCP on the same free port, unless the previous binary has handed over its sockets.
async fn listen(ip: Ipv4Addr) -> io::Result<(UdpSocket, TcpListener)> {
    if let Some(datagrams) = kontiki_handover::claim_datagrams(|it| it.ip() == ip)
        && let Ok(address) = datagrams.local_addr()
        && let Some(streams) = kontiki_handover::claim_listener(|it| it == address)
    {
        return Ok((datagrams, streams));
    }
    for _ in 0..PORT_ATTEMPTS {
        let streams = TcpListener::bind((ip, 0)).await?;
        match UdpSocket::bind(streams.local_addr()?).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            datagrams => return Ok((datagrams?, streams)),
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

async fn serve_datagrams(socket: UdpSocket, responder: Arc<Responder>) {
    let _registration = Registration::new(&socket);
    let socket = Arc::new(socket);
    let mut buffer = vec![0; usize::from(message::PAYLOAD_BYTES)];
    loop {
        let received = kontiki_handover::next_client(socket.recv_from(&mut buffer)).await;
        let ((length, client), busy) = match received {
            Ok(received) => received,
            // This may be the error of an earlier answer that could not be delivered, which does
            // not affect the next query.
            Err(error) => {
                tracing::debug!(%error, "a DNS client disconnected");
                continue;
            }
        };
        let request = match Received::read(&buffer[..length]) {
            Some(Received::Request(request)) => request,
            Some(Received::Rejected(response)) => {
                send(&socket, response, client).await;
                continue;
            }
            None => continue,
        };
        let max_bytes = request.message.max_datagram();
        if let Some(response) = responder.answer_locally(&request) {
            send(&socket, response.fit(max_bytes), client).await;
            continue;
        }
        let (socket, responder) = (Arc::clone(&socket), Arc::clone(&responder));
        // `Upstream` limits the number of concurrent queries.
        drop(spawn(TaskKind::Request, async move {
            let _busy = busy;
            let response = responder.resolve(&request, Transport::Udp).await;
            send(&socket, response.fit(max_bytes), client).await;
        }));
    }
}

async fn send(socket: &UdpSocket, response: Message, client: SocketAddr) {
    if let Err(error) = socket.send_to(response.bytes(), client).await {
        tracing::debug!(%error, "a DNS client disconnected");
    }
}

async fn serve_streams(listener: Listener, responder: Arc<Responder>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS));
    loop {
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((stream, busy)) => {
                let responder = Arc::clone(&responder);
                drop(spawn(TaskKind::Connection, async move {
                    let _held = (slot, busy);
                    if let Err(error) = serve_stream(stream, &responder).await {
                        tracing::debug!(%error, "a DNS client disconnected");
                    }
                }));
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a DNS connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Answers the queries of a connection in the order in which they finish, so that a slow one holds
/// up no other (RFC 7766).
async fn serve_stream(stream: TcpStream, responder: &Responder) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (reader, mut writer) = stream.into_split();
    let received = futures::stream::unfold(reader, |mut reader| async move {
        let bytes = timeout(IDLE, wire::read(&mut reader)).await.ok()?.ok()??;
        Some((Received::read(&bytes)?, reader))
    });
    let mut responses = received
        .map(|received| responder.answer_over_tcp(received))
        .buffer_unordered(MAX_PIPELINED_QUERIES)
        .boxed();
    while let Some(response) = responses.next().await {
        timeout(IDLE, wire::write(&mut writer, response.bytes())).await??;
    }
    Ok(())
}

struct Responder {
    zone: Zone,
    upstream: Upstream,
}

impl Responder {
    async fn answer_over_tcp(&self, received: Received) -> Message {
        let request = match received {
            Received::Request(request) => request,
            Received::Rejected(response) => return response,
        };
        let response = match self.answer_locally(&request) {
            Some(response) => response,
            None => self.resolve(&request, Transport::Tcp).await,
        };
        response.fit(u16::MAX.into())
    }

    /// Answers from the cluster's zone alone. `None` if the query needs the upstream resolvers or
    /// follows an alias.
    fn answer_locally(&self, request: &Request) -> Option<Message> {
        let Request { message, query, .. } = request;
        let answer = self.zone.answer(query)?;
        if message.edns_version().is_some_and(|version| version > 0) {
            return Some(message.empty_response(rcode::BAD_VERSION));
        }
        if request.class != message::CLASS_IN {
            return Some(message.empty_response(rcode::REFUSED));
        }
        let mut reply = Reply { flags: flag::AUTHORITATIVE, ..Reply::default() };
        match answer {
            Answer::Alias(target) if query.kind == QTYPE::TYPE(TYPE::CNAME) => {
                let alias = names::alias(query.name.clone(), target);
                reply.answers.push(alias);
            }
            Answer::Alias(_) => return None,
            answer => self.fill(&mut reply, answer),
        }
        Some(reply.encode(request))
    }

    /// Answers a query, following aliases and forwarding external names.
    async fn resolve(&self, request: &Request, transport: Transport) -> Message {
        let mut reply = Reply::default();
        let mut query = request.query.clone();
        for _ in 0..ALIASES {
            match self.zone.answer(&query) {
                Some(Answer::Alias(target)) => {
                    let name = std::mem::replace(&mut query.name, target.clone());
                    reply.answers.push(names::alias(name, target));
                }
                Some(answer) => {
                    self.fill(&mut reply, answer);
                    break;
                }
                None if reply.answers.is_empty() => {
                    let response = self.upstream.ask(&request.message, transport).await;
                    let failure = || request.message.empty_response(rcode::SERVER_FAILURE);
                    return response.unwrap_or_else(failure);
                }
                None => {
                    let target = message::encode_name(query.name.as_bytes());
                    let forwarded = request.message.with_name(&target);
                    // The alias is part of the answer even if its target cannot be resolved.
                    if let Some(response) = self.upstream.ask(&forwarded, transport).await {
                        reply.append(&response);
                    }
                    break;
                }
            }
        }
        reply.encode(request)
    }

    fn fill(&self, reply: &mut Reply, answer: Answer) {
        match answer {
            Answer::Records(mut records, additional) => {
                // Rotate randomly to spread the load, because clients use the first address.
                let first = SystemRandom.below(records.len() as u64) as usize;
                records.rotate_left(first);
                reply.answers.extend(records);
                reply.additional = additional;
                return;
            }
            Answer::NoName => reply.code = rcode::NAME_ERROR,
            Answer::NoData | Answer::Alias(_) => {}
        }
        reply.authorities.extend(self.zone.authority());
    }
}

#[cfg(test)]
mod forwarding_tests;
#[cfg(test)]
mod mock;
#[cfg(test)]
mod tests;
