//! A scripted resolver, a client, and builders of messages, for tests.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use kontiki_base::task::{TaskKind, spawn};
use parking_lot::Mutex;
use tokio::net::{TcpStream, UdpSocket};

use super::exchange::Transport;
use super::message::{self, Message, Section, flag, kind};
use super::{listen, wire};
use crate::socket::SpareSockets;

pub fn name(text: &str) -> Vec<u8> {
    message::encode_name(text.split('.').map(str::as_bytes))
}

pub fn query(text: &str, kind: u16) -> Message {
    Message::query(&name(text), kind, flag::RECURSION_DESIRED)
}

/// A query without records, in the class CH.
pub fn chaos(query: &Message) -> Message {
    let mut bytes = query.bytes().to_vec();
    *bytes.last_mut().unwrap() = 3;
    Message::parse(bytes).unwrap()
}

/// Builds a response whose records have the question's name. They must be added in the order of
/// their sections.
pub struct ResponseBuilder(Vec<u8>);

impl ResponseBuilder {
    pub fn new(query: &Message, flags: u16) -> Self {
        let header = [query.id(), flag::RESPONSE | flags, 1, 0, 0, 0].map(u16::to_be_bytes);
        let question = &query.bytes()[message::HEADER_BYTES..][..query.name().len() + 4];
        Self([header.as_flattened(), question].concat())
    }

    pub fn record(mut self, section: Section, kind: u16, ttl: u32, data: &[u8]) -> Self {
        self.0[7 + 2 * section as usize] += 1;
        let (owner, class): (&[u8], u16) = match kind {
            kind::OPT => (&[0], 1232),
            _ => (&[0xc0, 12], message::CLASS_IN),
        };
        self.0.extend(owner);
        self.0.extend(kind.to_be_bytes());
        self.0.extend(class.to_be_bytes());
        self.0.extend(ttl.to_be_bytes());
        self.0.extend((data.len() as u16).to_be_bytes());
        self.0.extend(data);
        self
    }

    pub fn opt(self, ttl: u32, options: &[u8]) -> Self {
        self.record(Section::Additional, kind::OPT, ttl, options)
    }

    pub fn build(self) -> Message {
        Message::parse(self.0).unwrap()
    }
}

/// Sends a query and waits for the response.
pub async fn ask(server: SocketAddrV4, query: &Message, transport: Transport) -> Message {
    let bytes = match transport {
        Transport::Udp => {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
            socket.connect(server).await.unwrap();
            socket.send(query.bytes()).await.unwrap();
            let mut buffer = vec![0; u16::MAX.into()];
            let length = socket.recv(&mut buffer).await.unwrap();
            assert!(length <= query.max_datagram());
            buffer[..length].to_vec()
        }
        Transport::Tcp => {
            let mut stream = TcpStream::connect(server).await.unwrap();
            wire::write(&mut stream, query.bytes()).await.unwrap();
            wire::read(&mut stream).await.unwrap().unwrap()
        }
    };
    Message::parse(bytes).unwrap()
}

/// The first IPv4 address of a name.
pub async fn resolve(server: SocketAddrV4, text: &str) -> Option<Ipv4Addr> {
    let response = ask(server, &query(text, kind::A), Transport::Udp).await;
    let record = response.records().find(|record| record.kind == kind::A)?;
    Some(<[u8; 4]>::try_from(&response.bytes()[record.data]).unwrap().into())
}

/// A resolver on loopback, which runs until its test ends.
pub struct MockResolver {
    pub address: SocketAddr,
    pub queries: Arc<Mutex<Vec<Message>>>,
}

impl MockResolver {
    /// `respond` returns `None` to stay silent. A datagram that is too long is cut in the middle of
    /// a record, as some servers do.
    pub async fn start(
        respond: impl Fn(&Message) -> Option<Message> + Send + Sync + 'static,
    ) -> Self {
        let [udp, tcp] = listen(Ipv4Addr::LOCALHOST, None, &mut SpareSockets::default()).unwrap();
        let socket = UdpSocket::from_std(udp.to_udp_socket().unwrap()).unwrap();
        let listener = tcp.to_listener().unwrap();
        let resolver = Self { address: socket.local_addr().unwrap(), queries: Arc::default() };
        let queries = Arc::clone(&resolver.queries);
        let over_udp = Arc::new(move |query: &Message| {
            queries.lock().push(query.clone());
            respond(query)
        });
        let over_tcp = Arc::clone(&over_udp);
        spawn(TaskKind::Listener, async move {
            let mut buffer = [0; 4096];
            while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                let query = Message::parse(buffer[..length].to_vec()).unwrap();
                let Some(response) = over_udp(&query) else {
                    continue;
                };
                let mut bytes = response.bytes().to_vec();
                if bytes.len() > query.max_datagram() {
                    bytes.truncate(query.max_datagram());
                    bytes[2] |= flag::TRUNCATED.to_be_bytes()[0];
                }
                socket.send_to(&bytes, client).await.unwrap();
            }
        });
        spawn(TaskKind::Listener, async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let query = wire::read(&mut stream).await.unwrap().unwrap();
                if let Some(response) = over_tcp(&Message::parse(query).unwrap()) {
                    wire::write(&mut stream, response.bytes()).await.unwrap();
                }
            }
        });
        resolver
    }

    /// How many exchanges have asked for a name. A datagram that is sent again has the same id.
    pub fn n_exchanges(&self, text: &str) -> usize {
        let queries = self.queries.lock();
        let matching = queries.iter().filter(|query| query.name() == name(text));
        let distinct: std::collections::BTreeSet<_> = matching.map(Message::bytes).collect();
        distinct.len()
    }
}
