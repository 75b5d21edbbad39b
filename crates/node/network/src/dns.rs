//! The DNS server of the node. Pods send queries to the cluster's DNS address, which the node translates to the address of its
//! bridge.
//!
//! Each node answers its own pods from the Services that it already knows, so no DNS pod is needed. Only queries for external
//! names leave the node, to the machine's resolvers.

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

const PORT: u16 = 53;
const CONNECTIONS: usize = 256;
/// Timeout between two queries on a connection, and for writing a response.
const IDLE: Duration = Duration::from_secs(10);
/// The maximum length of a CNAME chain.
const ALIASES: usize = 8;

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

/// Binds UDP and TCP on the same port.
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
                tracing::debug!(%error, "a DNS client disconnected");
                continue;
            }
        };
        let Some(question) = Question::read(&buffer[..length]) else {
            continue;
        };
        let (socket, resolver) = (Arc::clone(&socket), Arc::clone(&resolver));
        let send = async move |question: Question, reply: Reply| {
            let max_size = question.max_size();
            if let Some(bytes) = reply.encode(&question, max_size)
                && let Err(error) = socket.send_to(&bytes, client).await
            {
                tracing::debug!(%error, "a DNS client disconnected");
            }
        };
        match resolver.answer_locally(&question) {
            Some(reply) => send(question, reply).await,
            // `Upstream` limits the number of concurrent queries.
            None => drop(spawn(TaskKind::Request, async move {
                let reply = resolver.resolve(&question).await;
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

async fn serve_stream(mut stream: TcpStream, resolver: &Resolver) -> std::io::Result<()> {
    while let Ok(next) = tokio::time::timeout(IDLE, wire::read(&mut stream)).await {
        let question = next?.and_then(|message| Question::read(&message));
        let Some(question) = question else { break };
        let reply = match resolver.answer_locally(&question) {
            Some(reply) => reply,
            None => resolver.resolve(&question).await,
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
    /// Answers from the cluster's zone alone. `None` if the query needs the upstream resolvers or follows an alias.
    fn answer_locally(&self, question: &Question) -> Option<Reply> {
        let query = match &question.query {
            Ok(query) => query,
            Err(code) => return Some(Reply::new(*code)),
        };
        let mut reply = Reply::new(RCODE::NoError);
        match self.zone.answer(query)? {
            Answer::Alias(target) if query.kind == QTYPE::TYPE(TYPE::CNAME) => {
                let alias = names::alias(query.name.clone(), target);
                reply.answers.push(alias);
            }
            Answer::Alias(_) => return None,
            answer => self.fill(&mut reply, answer),
        }
        reply.is_authoritative = true;
        Some(reply)
    }

    /// Answers a query, following aliases and forwarding external names.
    async fn resolve(&self, question: &Question) -> Reply {
        let mut reply = Reply::new(RCODE::NoError);
        let Ok(mut query) = question.query.clone() else {
            return reply;
        };
        for _ in 0..ALIASES {
            match self.zone.answer(&query) {
                Some(Answer::Alias(target)) => {
                    let name = std::mem::replace(&mut query.name, target.clone());
                    reply.answers.push(names::alias(name, target));
                }
                Some(answer) => {
                    self.fill(&mut reply, answer);
                    return reply;
                }
                None => {
                    self.forward(&mut reply, &query).await;
                    return reply;
                }
            }
        }
        reply
    }

    async fn forward(&self, reply: &mut Reply, query: &Query) {
        match self.upstream.ask(query).await {
            Some(found) => {
                reply.code = found.code;
                reply.answers.extend(found.answers);
                reply.authorities = found.authorities;
                reply.additional = found.additional;
            }
            // The target of an alias is part of the answer even if the target cannot be resolved.
            None if !reply.answers.is_empty() => {}
            None => reply.code = RCODE::ServerFailure,
        }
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
            Answer::NoName => reply.code = RCODE::NameError,
            Answer::NoData | Answer::Alias(_) => {}
        }
        reply.authorities.extend(self.zone.authority());
    }
}

#[cfg(test)]
mod tests;
