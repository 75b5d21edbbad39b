//! Serves DNS over UDP. The server works in *rounds*: it reads the socket until it is empty, and
//! then sends all responses together.
//!
//! All pods share the socket's queue, and the kernel drops new queries when the queue is full. To
//! keep one pod from filling it, each client and each namespace gets only a share of a round, and
//! further queries are dropped. Dropping a query is cheaper than sending it, so the queue stays
//! short even during a flood.
//!
//! The shares limit outstanding queries, not the rate. A client that waits for its responses loses
//! nothing, unless it or its namespace has more than a share outstanding.

use std::collections::HashMap;
use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;

use kontiki_base::task::{TaskKind, spawn};
use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrIn, recvmmsg};
use rustix::net::{MMsgHdr, SendAncillaryBuffer, SendFlags, SocketAddrAny, sendmmsg, sockopt};
use tokio::net::unix::pipe;
use tokio_util::task::TaskTracker;

use super::exchange::Transport;
use super::message::{Message, PAYLOAD_BYTES};
use super::metrics::{self, Limit, Origin};
use super::responder::Responder;
use super::wire::{Received, Request};
use crate::socket::Socket;

/// The number of datagrams that one system call reads.
const BATCH: usize = 16;
const MAX_BATCHES_PER_ROUND: usize = 512;
/// The maximum number of queries of one client in a round. That is twice what a socket of the
/// default size can queue.
pub(super) const CLIENT_SHARE: usize = 512;
/// The maximum number of queries of one namespace in a round, not counting the round's first
/// [`UNATTRIBUTED_QUERIES`].
const NAMESPACE_SHARE: usize = 2048;
/// This many queries at the start of a round count against no namespace, so that an ordinary round
/// needs no lookups of pods.
const UNATTRIBUTED_QUERIES: usize = 256;
/// A query counts as one more query for each this many bytes of its response, before truncation.
const BYTES_PER_QUERY: usize = 1024;
/// The size of the socket's queues. About 10,000 queries fit.
const QUEUE_BYTES: usize = 4 << 20;
const SLOT_BYTES: usize = PAYLOAD_BYTES as usize;

pub struct Server {
    /// A duplicate of the socket, only to wait for datagrams. tokio's own UDP sockets also wait for
    /// room to write, so each datagram that leaves would wake the thread.
    readiness: pipe::Receiver,
    round: Round,
}

struct Round {
    socket: Arc<UdpSocket>,
    responder: Arc<Responder>,
    tasks: TaskTracker,
    /// How much of its share each client has used.
    used: HashMap<Ipv4Addr, usize>,
    used_by_namespace: HashMap<Arc<str>, usize>,
    used_in_total: usize,
    responses: Vec<(SocketAddrV4, Message)>,
}

impl Server {
    pub fn new(socket: &Socket, responder: Arc<Responder>, tasks: TaskTracker) -> io::Result<Self> {
        // Without CAP_NET_ADMIN, the machine's limits apply.
        sockopt::set_socket_recv_buffer_size_force(socket, QUEUE_BYTES)
            .or_else(|_| sockopt::set_socket_recv_buffer_size(socket, QUEUE_BYTES))?;
        sockopt::set_socket_send_buffer_size_force(socket, QUEUE_BYTES)
            .or_else(|_| sockopt::set_socket_send_buffer_size(socket, QUEUE_BYTES))?;
        let readiness = pipe::Receiver::from_owned_fd_unchecked(socket.to_udp_socket()?.into())?;
        let socket = Arc::new(socket.to_udp_socket()?);
        Ok(Self {
            readiness,
            round: Round {
                socket,
                responder,
                tasks,
                used: HashMap::new(),
                used_by_namespace: HashMap::new(),
                used_in_total: 0,
                responses: Vec::new(),
            },
        })
    }

    /// Cancelling this loses no query, because it only waits between rounds.
    pub async fn serve(self) {
        let Self { readiness, mut round } = self;
        let mut buffer = vec![0; BATCH * SLOT_BYTES];
        while readiness.readable().await.is_ok() {
            if readiness.try_io(|| round.run(&mut buffer)).is_ok() {
                tokio::task::yield_now().await;
            }
        }
    }
}

impl Round {
    /// Runs one round. Returns `WouldBlock` if the round has emptied the socket.
    fn run(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let is_empty = (0..MAX_BATCHES_PER_ROUND).any(|_| self.receive(buffer) < BATCH);
        send_all(&self.socket, &self.responses);
        self.responses.clear();
        self.used.clear();
        self.used_by_namespace.clear();
        self.used_in_total = 0;
        if is_empty { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
    }

    /// Handles one batch, and returns its size.
    fn receive(&mut self, buffer: &mut [u8]) -> usize {
        let received = receive_batch(&self.socket, buffer);
        for (&(length, client), slot) in received.iter().zip(buffer.chunks(SLOT_BYTES)) {
            let used = self.used.get(client.ip()).copied().unwrap_or(0);
            if used >= CLIENT_SHARE {
                metrics::count_refusal(Limit::Datagrams);
                continue;
            }
            let namespace = self.namespace_of(*client.ip());
            let of_namespace = namespace.as_ref().and_then(|it| self.used_by_namespace.get(it));
            if of_namespace.is_some_and(|used| *used >= NAMESPACE_SHARE) {
                // Use up the client's share, so that its further queries are dropped without
                // looking up the namespace.
                self.used.insert(*client.ip(), CLIENT_SHARE);
                metrics::count_refusal(Limit::Datagrams);
                continue;
            }
            let cost = 1 + self.handle(&slot[..length], client) / BYTES_PER_QUERY;
            self.used.insert(*client.ip(), used + cost);
            self.used_in_total += cost;
            if let Some(namespace) = namespace {
                *self.used_by_namespace.entry(namespace).or_default() += cost;
            }
        }
        received.len()
    }

    /// The namespace against which a client's next query counts, if any.
    fn namespace_of(&self, client: Ipv4Addr) -> Option<Arc<str>> {
        if self.used_in_total < UNATTRIBUTED_QUERIES {
            return None;
        }
        self.responder.client(client.into()).namespace
    }

    /// Handles one datagram. Returns the size of the response before truncation, or 0 if there is
    /// no response yet.
    fn handle(&mut self, datagram: &[u8], client: SocketAddrV4) -> usize {
        let (response, max_bytes) = match Received::read(datagram) {
            None => return 0,
            Some(Received::Rejected(response)) => {
                (metrics::count_response(Origin::Invalid, response), SLOT_BYTES)
            }
            Some(Received::Request(request)) => match self.responder.answer_locally(&request) {
                Some(response) => (response, request.message.max_datagram()),
                None => {
                    self.resolve(request, client);
                    return 0;
                }
            },
        };
        let n_bytes = response.bytes().len();
        self.responses.push((client, response.fit(max_bytes)));
        n_bytes
    }

    /// Resolves a query in a new task. `Upstream` limits how many of these tasks can wait.
    fn resolve(&self, request: Request, client: SocketAddrV4) {
        let socket = Arc::clone(&self.socket);
        let responder = Arc::clone(&self.responder);
        let resolving = async move {
            let response = responder.resolve(&request, Transport::Udp, (*client.ip()).into()).await;
            let response = response.fit(request.message.max_datagram());
            if let Err(error) = socket.send_to(response.bytes(), client) {
                tracing::debug!(%error, %client, "failed to send a DNS response");
            }
        };
        drop(spawn(TaskKind::Request, self.tasks.track_future(resolving)));
    }
}

/// Reads datagrams into the slots of `buffer`, and returns their lengths and senders. A result of
/// fewer than [`BATCH`] means that the socket is empty.
fn receive_batch(socket: &UdpSocket, buffer: &mut [u8]) -> Vec<(usize, SocketAddrV4)> {
    let mut headers = MultiHeaders::<SockaddrIn>::preallocate(BATCH, None);
    let mut slots: Vec<[IoSliceMut<'_>; 1]> =
        buffer.chunks_mut(SLOT_BYTES).map(|slot| [IoSliceMut::new(slot)]).collect();
    let flags = MsgFlags::MSG_DONTWAIT;
    // The socket is not connected, so it gets no errors from the network.
    let Ok(batch) = recvmmsg(socket.as_raw_fd(), &mut headers, slots.iter_mut(), flags, None)
    else {
        return Vec::new();
    };
    batch
        .map_while(|datagram| Some((datagram.bytes, SocketAddrV4::from(datagram.address?))))
        .collect()
}

fn send_all(socket: &UdpSocket, responses: &[(SocketAddrV4, Message)]) {
    let parts: Vec<(SocketAddrAny, [IoSlice<'_>; 1])> = responses
        .iter()
        .map(|(client, response)| (SocketAddrAny::from(*client), [IoSlice::new(response.bytes())]))
        .collect();
    let mut controls: Vec<SendAncillaryBuffer<'_, '_, '_>> =
        parts.iter().map(|_| SendAncillaryBuffer::default()).collect();
    let mut headers: Vec<MMsgHdr<'_>> = parts
        .iter()
        .zip(&mut controls)
        .map(|((client, bytes), control)| MMsgHdr::new_with_addr(client, bytes, control))
        .collect();
    let mut n_done = 0;
    while n_done < headers.len() {
        match sendmmsg(socket, &mut headers[n_done..], SendFlags::DONTWAIT) {
            Ok(n_sent) => n_done += n_sent.max(1),
            // An error is about the first datagram only.
            Err(error) => {
                tracing::debug!(%error, client = %responses[n_done].0, "failed to send a DNS response");
                n_done += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use kontiki_settings::ClusterSettings;

    use super::*;
    use crate::dns::tests::{DROPS_DATAGRAMS, add_pod, catalog, config};
    use crate::dns::{listen, mock};
    use crate::socket::SpareSockets;

    #[tokio::test]
    async fn datagrams_of_one_namespace_leave_most_of_a_round_to_others() {
        let _alone = DROPS_DATAGRAMS.lock().await;
        let catalog = catalog(Vec::new());
        let pod = |host: u8, namespace: &str| {
            let ip = Ipv4Addr::new(127, 0, 0, host);
            add_pod(&catalog, ip, namespace);
            UdpSocket::bind((ip, 0)).unwrap()
        };
        let red = Vec::from_iter((10..26).map(|host| pod(host, "red")));
        let blue = pod(2, "blue");
        let settings = ClusterSettings::default();
        let responder = Responder::new(&config(), &settings, catalog, Path::new("")).unwrap();
        let [udp, _] = listen(Ipv4Addr::LOCALHOST, None, &mut SpareSockets::default()).unwrap();
        let mut round = Server::new(&udp, Arc::new(responder), TaskTracker::new()).unwrap().round;
        let query = mock::query("web.shop.svc.cluster.local", 1);
        let mut buffer = vec![0; BATCH * SLOT_BYTES];
        // Returns the number of responses. Each query is read at once, because the size of the
        // socket's queue depends on the machine.
        let mut ask = |round: &mut Round, pod: &UdpSocket, n_queries: usize| {
            let n_before = round.responses.len();
            for _ in 0..n_queries {
                pod.send_to(query.bytes(), udp.key.address).unwrap();
                while round.receive(&mut buffer) == 0 {}
            }
            round.responses.len() - n_before
        };
        let n_red: usize = red.iter().map(|pod| ask(&mut round, pod, CLIENT_SHARE / 2)).sum();
        assert_eq!(n_red, UNATTRIBUTED_QUERIES + NAMESPACE_SHARE);
        assert_eq!(ask(&mut round, &blue, CLIENT_SHARE), CLIENT_SHARE);
        round.run(&mut [0; BATCH * SLOT_BYTES]).unwrap_err();
        assert_eq!(ask(&mut round, &red[0], CLIENT_SHARE), CLIENT_SHARE, "a new round has begun");
    }
}
