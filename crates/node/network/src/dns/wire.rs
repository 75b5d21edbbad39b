//! The wire format of queries and answers, including the length that precedes each message over TCP.

use simple_dns::rdata::OPT;
use simple_dns::{CLASS, Packet, PacketFlag, QCLASS, QTYPE, RCODE};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

pub type Name = simple_dns::Name<'static>;
pub type Record = simple_dns::ResourceRecord<'static>;

/// The largest datagram that is received or sent.
pub const PAYLOAD_BYTES: u16 = 4096;
/// The largest datagram for a client without EDNS (RFC 1035).
const PLAIN_BYTES: u16 = 512;
const HEAD_BYTES: usize = 12;

#[derive(Debug, Clone)]
pub struct Query {
    /// The name, in the client's spelling.
    pub name: Name,
    pub kind: QTYPE,
}

impl Query {
    /// The labels of the name, in lowercase.
    pub fn labels(&self) -> Vec<String> {
        let labels = self.name.as_bytes().map(String::from_utf8_lossy);
        labels.map(|label| label.to_ascii_lowercase()).collect()
    }
}

#[derive(Debug, Clone)]
pub struct Question {
    id: u16,
    wants_recursion: bool,
    /// The largest datagram that the client accepts, if specified.
    payload: Option<u16>,
    /// The query, or the error code with which it is rejected.
    pub query: Result<Query, RCODE>,
}

impl Question {
    /// Parses a message. Returns `None` if it should get no response.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let head: &[u8; HEAD_BYTES] = bytes.first_chunk()?;
        if head[2] & 0x80 != 0 {
            return None;
        }
        let wrong = |code| Self {
            id: u16::from_be_bytes([head[0], head[1]]),
            wants_recursion: head[2] & 1 != 0,
            payload: None,
            query: Err(code),
        };
        if head[2] & 0x78 != 0 {
            return Some(wrong(RCODE::NotImplemented));
        }
        // Accept one question and at most two additional records (EDNS). Compressed names can point to each other, so parsing
        // thousands of records would take quadratic time.
        let counts = [4, 6, 8, 10].map(|at| u16::from_be_bytes([head[at], head[at + 1]]));
        let packet = match counts {
            [1, 0, 0, 0..=2] => Packet::parse(bytes).ok(),
            _ => None,
        };
        let Some(packet) = packet else {
            return Some(wrong(RCODE::FormatError));
        };
        let query = match packet.questions.as_slice() {
            [one] if one.qclass == QCLASS::CLASS(CLASS::IN) => Ok(Query {
                name: one.qname.clone().into_owned(),
                kind: one.qtype,
            }),
            _ => Err(RCODE::Refused),
        };
        Some(Self {
            payload: packet.opt().map(|opt| opt.udp_packet_size),
            query,
            ..wrong(RCODE::NoError)
        })
    }

    pub fn max_size(&self) -> usize {
        let named = self.payload.unwrap_or(PLAIN_BYTES);
        usize::from(named.clamp(PLAIN_BYTES, PAYLOAD_BYTES))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    pub code: RCODE,
    pub is_authoritative: bool,
    pub answers: Vec<Record>,
    pub authorities: Vec<Record>,
    pub additional: Vec<Record>,
}

impl Reply {
    pub fn new(code: RCODE) -> Self {
        Self {
            code,
            is_authoritative: false,
            answers: Vec::new(),
            authorities: Vec::new(),
            additional: Vec::new(),
        }
    }

    pub fn from_packet(packet: &Packet<'_>) -> Self {
        let owned = |records: &[simple_dns::ResourceRecord<'_>]| {
            let records = records.iter().cloned();
            records.map(|record| record.into_owned()).collect()
        };
        Self {
            code: packet.rcode(),
            is_authoritative: false,
            answers: owned(&packet.answers),
            authorities: owned(&packet.name_servers),
            additional: owned(&packet.additional_records),
        }
    }

    /// Encodes the answer with at most `max_size` bytes. Records that don't fit are omitted, and the answer is marked as
    /// truncated.
    pub fn encode(self, question: &Question, max_size: usize) -> Option<Vec<u8>> {
        let mut packet = Packet::new_reply(question.id);
        *packet.rcode_mut() = self.code;
        packet.set_flags(PacketFlag::RECURSION_AVAILABLE);
        if question.wants_recursion {
            packet.set_flags(PacketFlag::RECURSION_DESIRED);
        }
        if self.is_authoritative {
            packet.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
        }
        if question.payload.is_some() {
            *packet.opt_mut() = Some(OPT {
                opt_codes: Vec::new(),
                udp_packet_size: PAYLOAD_BYTES,
                version: 0,
            });
        }
        if let Ok(Query { name, kind }) = &question.query {
            let class = QCLASS::CLASS(CLASS::IN);
            let entry = simple_dns::Question::new(name.clone(), *kind, class, false);
            packet.questions.push(entry);
        }
        packet.answers = self.answers;
        packet.name_servers = self.authorities;
        packet.additional_records = self.additional;
        loop {
            let bytes = packet.build_bytes_vec_compressed().ok()?;
            if bytes.len() <= max_size || packet.answers.is_empty() {
                return Some(bytes);
            }
            if packet.additional_records.is_empty() {
                packet.set_flags(PacketFlag::TRUNCATION);
                packet.name_servers.clear();
                packet.answers.truncate(packet.answers.len() / 2);
            }
            packet.additional_records.clear();
        }
    }
}

/// The next message of a stream; `None` at its end.
pub async fn read(stream: &mut TcpStream) -> std::io::Result<Option<Vec<u8>>> {
    let length = match stream.read_u16().await {
        Ok(length) => length,
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut message = vec![0; usize::from(length)];
    stream.read_exact(&mut message).await?;
    Ok(Some(message))
}

pub async fn write(stream: &mut TcpStream, message: &[u8]) -> std::io::Result<()> {
    let length = u16::try_from(message.len()).map_err(std::io::Error::other)?;
    let framed = [&length.to_be_bytes(), message].concat();
    stream.write_all(&framed).await
}
