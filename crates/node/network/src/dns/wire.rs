//! Reads queries, encodes the answers of the cluster's zone, and frames messages over TCP.

use simple_dns::rdata::{NULL, RData};
use simple_dns::{CLASS, Label, Packet, QCLASS, QTYPE, TYPE};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::message::{self, HEADER_BYTES, Message, PAYLOAD_BYTES, Section, flag, kind, rcode};

pub type Name = simple_dns::Name<'static>;
pub type Record = simple_dns::ResourceRecord<'static>;

/// The maximum number of records in a query: EDNS, a signature, and the SOA record of an
/// incremental transfer.
const MAX_QUERY_RECORDS: usize = 3;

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

/// A valid query, as it was received and as the zone needs it.
#[derive(Debug, Clone)]
pub struct Request {
    pub message: Message,
    pub query: Query,
    pub class: u16,
}

pub enum Received {
    Request(Request),
    /// A message that is not served, with the error that it gets.
    Rejected(Message),
}

impl Received {
    /// Parses a message. Returns `None` if it should get no response.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let header = bytes.get(..HEADER_BYTES)?;
        let (id, flags) = (message::word(header, 0)?, message::word(header, 2)?);
        if flags & flag::RESPONSE != 0 {
            return None;
        }
        let reject = |code| Some(Self::Rejected(message::bare_response(id, flags, code)));
        if flags & flag::OPCODE != 0 {
            return reject(rcode::NOT_IMPLEMENTED);
        }
        let message = Some(bytes)
            .filter(|bytes| bytes.len() <= usize::from(PAYLOAD_BYTES))
            .and_then(|bytes| Message::parse(bytes.to_vec()))
            .filter(|message| message.records().count() <= MAX_QUERY_RECORDS);
        let fields = message.as_ref().and_then(Message::question_fields);
        let (Some(message), Some((number, class))) = (message, fields) else {
            return reject(rcode::FORMAT_ERROR);
        };
        // A zone transfer is a stream of responses, and only an authoritative server offers it.
        if matches!(number, kind::AXFR | kind::IXFR) {
            return Some(Self::Rejected(message.empty_response(rcode::REFUSED)));
        }
        let query = Query {
            name: name(message.name()),
            kind: QTYPE::try_from(number).unwrap_or(QTYPE::TYPE(TYPE::Unknown(number))),
        };
        Some(Self::Request(Request { message, query, class }))
    }
}

/// Converts an uncompressed name in wire format.
fn name(wire: &[u8]) -> Name {
    let labels: Vec<_> = message::labels(wire).map(Label::new_unchecked).collect();
    simple_dns::Name::new_with_labels(&labels).into_owned()
}

/// An answer that this server puts together.
#[derive(Debug, Default)]
pub struct Reply {
    pub code: u16,
    /// Flags in addition to those of every response.
    pub flags: u16,
    pub answers: Vec<Record>,
    pub authorities: Vec<Record>,
    pub additional: Vec<Record>,
}

impl Reply {
    /// Appends a resolver's response for the target of an alias. Its AD flag is dropped, because
    /// the alias is not signed.
    pub fn append(&mut self, response: &Message) {
        self.code = response.rcode();
        self.flags |= response.flags() & flag::TRUNCATED;
        let records = response.records();
        for view in records.filter(|it| it.class == message::CLASS_IN && it.kind != kind::OPT) {
            let record = response.expand(&view).and_then(|(owner, data)| {
                let data = RData::NULL(view.kind, NULL::new(&data).ok()?.into_owned());
                Some(Record::new(name(&owner), CLASS::IN, view.ttl, data))
            });
            match view.section {
                Section::Answer => self.answers.extend(record),
                Section::Authority => self.authorities.extend(record),
                Section::Additional => self.additional.extend(record),
            }
        }
    }

    pub fn encode(self, request: &Request) -> Message {
        let mut packet = Packet::new_reply(0);
        let Query { name, kind } = request.query.clone();
        let question = simple_dns::Question::new(name, kind, QCLASS::CLASS(CLASS::IN), false);
        packet.questions.push(question);
        packet.answers = self.answers;
        packet.name_servers = self.authorities;
        packet.additional_records = self.additional;
        let bytes = packet.build_bytes_vec_compressed().ok();
        let Some(mut response) = bytes.and_then(Message::parse) else {
            return request.message.empty_response(rcode::SERVER_FAILURE);
        };
        response.finish_response(&request.message, self.flags, self.code);
        response
    }
}

/// The next message of a stream; `None` at its end.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> std::io::Result<Option<Vec<u8>>> {
    let length = match stream.read_u16().await {
        Ok(length) => length,
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut message = vec![0; usize::from(length)];
    stream.read_exact(&mut message).await?;
    Ok(Some(message))
}

pub async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> std::io::Result<()> {
    let length = u16::try_from(message.len()).map_err(std::io::Error::other)?;
    let framed = [&length.to_be_bytes(), message].concat();
    stream.write_all(&framed).await
}
