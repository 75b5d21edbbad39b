//! Reads queries, encodes the answers of the cluster's zone, and frames messages over TCP.

use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::message::{
    self, CLASS_IN, HEADER_BYTES, Message, NAME_BYTES, PAYLOAD_BYTES, Section, flag, kind, rcode,
};

/// An uncompressed name in wire format.
pub type Name = Vec<u8>;

/// The TTL is short, so that names follow their Services closely. Repeated queries are cheap,
/// because they stay on the node.
pub const TTL: u32 = 5;
const MAX_LABEL_BYTES: usize = 63;
/// The highest offset that a compression pointer can hold.
const MAX_POINTER: usize = 0x3fff;
/// The priority, weight and port before the target of an SRV record.
const SRV_FIELDS_BYTES: usize = 6;
/// The maximum number of records in a query: EDNS, a signature, and the SOA record of an
/// incremental transfer.
const MAX_QUERY_RECORDS: usize = 3;

/// A valid query, with the type and class of its question.
#[derive(Debug, Clone)]
pub struct Request {
    pub message: Message,
    pub kind: u16,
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
        let id = message::word(header, 0)?;
        let flags = message::word(header, 2)?;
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
        Some(Self::Request(Request { message, kind: number, class }))
    }
}

/// Converts a name with dots. `None` if it or one of its labels is too long.
pub fn parse_name(text: &str) -> Option<Name> {
    let labels = text.split('.').filter(|label| !label.is_empty()).map(str::as_bytes);
    let has_valid_labels = labels.clone().all(|label| label.len() <= MAX_LABEL_BYTES);
    has_valid_labels.then(|| message::encode_name(labels)).filter(|name| name.len() <= NAME_BYTES)
}

/// The content of one of this server's own records.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Data {
    Address(IpAddr),
    /// The addresses of the target become additional records.
    Srv {
        weight: u16,
        port: u16,
        target: Name,
        addresses: Vec<IpAddr>,
    },
    /// A record type, and the record's data.
    Other(u16, Vec<u8>),
}

impl Data {
    /// Whether a query for a type asks for this record.
    pub fn answers(&self, wanted: u16) -> bool {
        let own = match self {
            Self::Address(IpAddr::V4(_)) => kind::A,
            Self::Address(IpAddr::V6(_)) => kind::AAAA,
            Self::Srv { .. } => kind::SRV,
            Self::Other(own, _) => *own,
        };
        wanted == own || wanted == kind::ANY
    }
}

/// A response that this server puts together: any number of aliases, and then one outcome.
pub struct Reply<'a> {
    query: &'a Message,
    response: Message,
    /// The offset of the name that is being answered: the question's, or the last alias's target.
    owner_at: usize,
    /// Flags in addition to those of every response.
    flags: u16,
    code: u16,
}

impl<'a> Reply<'a> {
    pub fn new(query: &'a Message, flags: u16) -> Self {
        let response = query.without_records();
        Self { query, response, owner_at: HEADER_BYTES, flags, code: rcode::NO_ERROR }
    }

    pub fn push_alias(&mut self, target: &[u8]) {
        self.push_answer(kind::CNAME, TTL, target);
    }

    pub fn push_records(&mut self, records: &[Data]) {
        let mut targets = Vec::new();
        for record in records {
            match record {
                Data::Address(ip) => {
                    self.push_address(Section::Answer, &pointer(self.owner_at), *ip)
                }
                Data::Srv { weight, port, target, addresses } => {
                    let fields = [0, *weight, *port].map(u16::to_be_bytes);
                    let data = [fields.as_flattened(), target.as_slice()].concat();
                    let target_at = self.push_answer(kind::SRV, TTL, &data) + SRV_FIELDS_BYTES;
                    targets.push((target_at, target, addresses));
                }
                Data::Other(number, data) => {
                    self.push_answer(*number, TTL, data);
                }
            }
        }
        for (target_at, target, addresses) in targets {
            let owner =
                if target_at <= MAX_POINTER { pointer(target_at).to_vec() } else { target.clone() };
            for ip in addresses {
                self.push_address(Section::Additional, &owner, *ip);
            }
        }
    }

    /// Makes the answer negative. The zone's SOA record says how long that may be cached.
    pub fn deny(&mut self, code: u16, apex: &[u8], soa: &[u8]) {
        self.code = code;
        self.response.push_record(Section::Authority, apex, (kind::SOA, CLASS_IN), TTL, soa);
    }

    /// Appends a resolver's response for the target of an alias. Its AD flag is dropped, because
    /// the alias is not signed.
    pub fn append(&mut self, response: &Message) {
        self.code = response.rcode();
        self.flags |= response.flags() & flag::TRUNCATED;
        for view in response.records().filter(|it| it.class == CLASS_IN && it.kind != kind::OPT) {
            let expanded = response.expand(&view);
            let Some((owner, data)) = expanded.filter(|it| u16::try_from(it.1.len()).is_ok())
            else {
                continue;
            };
            let current = self.response.bytes()[self.owner_at..].get(..owner.len());
            let is_current = current.is_some_and(|it| it.eq_ignore_ascii_case(&owner));
            if is_current && view.section == Section::Answer {
                self.push_answer(view.kind, view.ttl, &data);
            } else {
                let fields = (view.kind, CLASS_IN);
                self.response.push_record(view.section, &owner, fields, view.ttl, &data);
            }
        }
    }

    pub fn finish(mut self) -> Message {
        self.response.finish_response(self.query, self.flags, self.code);
        self.response
    }

    /// Appends a record of the name that is being answered, and returns the offset of its data.
    fn push_answer(&mut self, number: u16, ttl: u32, data: &[u8]) -> usize {
        let owner = pointer(self.owner_at);
        let fields = (number, CLASS_IN);
        let data_at = self.response.push_record(Section::Answer, &owner, fields, ttl, data);
        if number == kind::CNAME && data_at <= MAX_POINTER {
            self.owner_at = data_at;
        }
        data_at
    }

    fn push_address(&mut self, section: Section, owner: &[u8], ip: IpAddr) {
        let mut push = |number: u16, octets: &[u8]| {
            self.response.push_record(section, owner, (number, CLASS_IN), TTL, octets);
        };
        match ip {
            IpAddr::V4(ip) => push(kind::A, &ip.octets()),
            IpAddr::V6(ip) => push(kind::AAAA, &ip.octets()),
        }
    }
}

/// The compressed form of the name at an offset of at most [`MAX_POINTER`].
fn pointer(offset: usize) -> [u8; 2] {
    (0xc000 | offset as u16).to_be_bytes()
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

#[cfg(test)]
mod tests {
    use kontiki_base::fuzz;

    use super::*;

    #[test]
    fn mutated_queries_get_well_formed_responses_that_are_no_larger() {
        let name = parse_name("web.shop.svc.cluster.local").unwrap();
        let plain = Message::query(&name, kind::A, 0);
        let mut with_options = Message::query(&name, kind::SRV, 0);
        with_options.push_opt(1232, 0, &[0, 10, 0, 0]);
        let transfer = Message::query(&name, kind::AXFR, 0);
        let corpus = [plain.bytes(), with_options.bytes(), transfer.bytes()];
        fuzz::run(&corpus, fuzz::BYTES, 20_000, |input| {
            let response = match Received::read(input) {
                None => return,
                Some(Received::Rejected(response)) => response,
                Some(Received::Request(request)) => Reply::new(&request.message, 0).finish(),
            };
            assert!(response.has_flag(flag::RESPONSE));
            assert_eq!(response.bytes()[..2], input[..2]);
            assert!(response.bytes().len() <= input.len());
            assert!(Message::parse(response.bytes().to_vec()).is_some());
        });
    }
}
