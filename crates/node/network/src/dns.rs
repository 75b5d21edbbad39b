//! The DNS server of the node. Pods send queries to the cluster's DNS address, which the node translates to the address of its
//! bridge.
//!
//! Each node answers its own pods from the services that it knows anyway: no pod runs for it, and no question leaves the
//! node but those for the machine's resolvers.

pub mod names;
mod upstream;
mod wire;

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::task::{TaskKind, spawn};
use simple_dns::{QTYPE, RCODE, TYPE};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use self::names::{Answer, Zone};
use self::upstream::Upstream;
use self::wire::{Query, Question, Reply};

/// The usual port.
const PORT: u16 = 53;
/// Connections open at once.
const CONNECTIONS: usize = 256;
/// Longest time between two questions of a connection, and for the client to take an answer.
const IDLE: Duration = Duration::from_secs(10);
/// Aliases that one answer follows.
const ALIASES: usize = 8;

/// A server that ends when dropped.
pub struct Server {
    /// Where it answers.
    pub address: SocketAddrV4,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for Server {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Server {
    /// Starts a server at an address, on port 53 unless that is already in use.
    pub async fn start(
        ip: Ipv4Addr,
        zone: Zone,
        service: Ipv4Addr,
        resolv_conf: &Path,
    ) -> std::io::Result<Self> {
        let (datagrams, streams) = match listen(ip, PORT).await {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => listen(ip, 0).await?,
            other => other?,
        };
        let address = SocketAddrV4::new(ip, streams.local_addr()?.port());
        let upstream = Upstream::new(resolv_conf.to_owned(), [ip, service]);
        let resolver = Arc::new(Resolver { zone, upstream });
        let tasks = [
            spawn(
                TaskKind::Listener,
                serve_datagrams(datagrams, Arc::clone(&resolver)),
            ),
            spawn(TaskKind::Listener, serve_streams(streams, resolver)),
        ];
        Ok(Self { address, tasks })
    }
}

/// Both kinds of sockets on one port.
async fn listen(ip: Ipv4Addr, port: u16) -> std::io::Result<(UdpSocket, TcpListener)> {
    let streams = TcpListener::bind((ip, port)).await?;
    let port = streams.local_addr()?.port();
    Ok((UdpSocket::bind((ip, port)).await?, streams))
}

async fn serve_datagrams(socket: UdpSocket, resolver: Arc<Resolver>) {
    let socket = Arc::new(socket);
    let mut buffer = vec![0; usize::from(wire::PAYLOAD_BYTES)];
    loop {
        let (length, client) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            // This may be the error of an earlier answer that could not be delivered, which does not affect the next query.
            Err(error) => {
                tracing::debug!(%error, "a DNS client went away");
                continue;
            }
        };
        let Some(question) = Question::read(&buffer[..length]) else {
            continue;
        };
        let (socket, resolver) = (Arc::clone(&socket), Arc::clone(&resolver));
        let send = async move |question: Question, reply: Reply| {
            let room = question.room();
            if let Some(bytes) = reply.encode(&question, room)
                && let Err(error) = socket.send_to(&bytes, client).await
            {
                tracing::debug!(%error, "a DNS client went away");
            }
        };
        match resolver.at_once(&question) {
            Some(reply) => send(question, reply).await,
            // How many there may be is the resolvers' limit.
            None => drop(spawn(TaskKind::Request, async move {
                let reply = resolver.in_time(&question).await;
                send(question, reply).await;
            })),
        }
    }
}

async fn serve_streams(listener: TcpListener, resolver: Arc<Resolver>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS));
    loop {
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((stream, _)) => {
                let resolver = Arc::clone(&resolver);
                drop(spawn(TaskKind::Connection, async move {
                    let _slot = slot;
                    if let Err(error) = serve_stream(stream, &resolver).await {
                        tracing::debug!(%error, "a DNS client went away");
                    }
                }));
            }
            Err(error) => {
                tracing::warn!(%error, "the DNS server cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve_stream(mut stream: TcpStream, resolver: &Resolver) -> std::io::Result<()> {
    while let Ok(next) = tokio::time::timeout(IDLE, wire::read(&mut stream)).await {
        let question = next?.and_then(|message| Question::read(&message));
        let Some(question) = question else { break };
        let reply = match resolver.at_once(&question) {
            Some(reply) => reply,
            None => resolver.in_time(&question).await,
        };
        let Some(bytes) = reply.encode(&question, usize::from(u16::MAX)) else {
            break;
        };
        tokio::time::timeout(IDLE, wire::write(&mut stream, &bytes)).await??;
    }
    Ok(())
}

struct Resolver {
    zone: Zone,
    upstream: Upstream,
}

impl Resolver {
    /// The answer, unless others must be asked for it.
    fn at_once(&self, question: &Question) -> Option<Reply> {
        let query = match &question.query {
            Ok(query) => query,
            Err(code) => return Some(Reply::of(*code)),
        };
        let mut reply = Reply::of(RCODE::NoError);
        match self.zone.answer(query)? {
            Answer::Alias(target) if query.kind == QTYPE::TYPE(TYPE::CNAME) => {
                let alias = names::alias(query.name.clone(), target);
                reply.answers.push(alias);
            }
            Answer::Alias(_) => return None,
            known => self.fill(&mut reply, known),
        }
        reply.is_ours = true;
        Some(reply)
    }

    /// The answer, with what others know.
    async fn in_time(&self, question: &Question) -> Reply {
        let mut reply = Reply::of(RCODE::NoError);
        let Ok(mut query) = question.query.clone() else {
            return reply;
        };
        for _ in 0..ALIASES {
            match self.zone.answer(&query) {
                Some(Answer::Alias(target)) => {
                    let name = std::mem::replace(&mut query.name, target.clone());
                    reply.answers.push(names::alias(name, target));
                }
                Some(known) => {
                    self.fill(&mut reply, known);
                    return reply;
                }
                None => {
                    self.ask_others(&mut reply, &query).await;
                    return reply;
                }
            }
        }
        reply
    }

    async fn ask_others(&self, reply: &mut Reply, query: &Query) {
        match self.upstream.ask(query).await {
            Some(found) => {
                reply.code = found.code;
                reply.answers.extend(found.answers);
                reply.authorities = found.authorities;
                reply.more = found.more;
            }
            // The target of an alias is part of the answer even if the target cannot be resolved.
            None if !reply.answers.is_empty() => {}
            None => reply.code = RCODE::ServerFailure,
        }
    }

    fn fill(&self, reply: &mut Reply, known: Answer) {
        match known {
            Answer::Records(mut records, more) => {
                // Clients take the first address: each gets another one.
                let first = SystemRandom.below(records.len() as u64) as usize;
                records.rotate_left(first);
                reply.answers.extend(records);
                reply.more = more;
                return;
            }
            Answer::NoName => reply.code = RCODE::NameError,
            Answer::NoData | Answer::Alias(_) => {}
        }
        reply.authorities.extend(self.zone.authority());
    }
}

#[cfg(test)]
mod tests;
