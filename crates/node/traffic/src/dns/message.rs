//! DNS messages as bytes, with the positions of their parts.
//!
//! A forwarder must relay record types, flags and options that it does not know (RFC 3597, RFC
//! 5625), and signatures only stay valid if the message is unchanged. So this module finds the
//! boundaries of records and leaves their data alone.

use std::ops::Range;

pub const HEADER_BYTES: usize = 12;
/// The largest datagram that is received or sent.
pub const PAYLOAD_BYTES: u16 = 4096;
/// The largest datagram for a client without EDNS (RFC 1035).
const PLAIN_BYTES: u16 = 512;
pub const NAME_BYTES: usize = 255;
/// The maximum number of compression pointers in a name: one for each label that a name can have.
const MAX_POINTERS: usize = 127;
/// The type, class, TTL and length between a record's name and its data.
const FIELDS_BYTES: usize = 10;

/// Bits of the header's second word.
pub mod flag {
    pub const RESPONSE: u16 = 0x8000;
    pub const OPCODE: u16 = 0x7800;
    pub const AUTHORITATIVE: u16 = 0x0400;
    pub const TRUNCATED: u16 = 0x0200;
    pub const RECURSION_DESIRED: u16 = 0x0100;
    pub const RECURSION_AVAILABLE: u16 = 0x0080;
    pub const CHECKING_DISABLED: u16 = 0x0010;
    pub const RCODE: u16 = 0x000f;
}

/// Response codes. Those above 15 need EDNS.
pub mod rcode {
    pub const NO_ERROR: u16 = 0;
    pub const FORMAT_ERROR: u16 = 1;
    pub const SERVER_FAILURE: u16 = 2;
    pub const NAME_ERROR: u16 = 3;
    pub const NOT_IMPLEMENTED: u16 = 4;
    pub const REFUSED: u16 = 5;
    pub const BAD_VERSION: u16 = 16;
}

/// Record types.
pub mod kind {
    pub const A: u16 = 1;
    pub const NS: u16 = 2;
    pub const CNAME: u16 = 5;
    pub const SOA: u16 = 6;
    pub const PTR: u16 = 12;
    pub const HINFO: u16 = 13;
    pub const TXT: u16 = 16;
    pub const AAAA: u16 = 28;
    pub const SRV: u16 = 33;
    pub const OPT: u16 = 41;
    pub const IXFR: u16 = 251;
    pub const AXFR: u16 = 252;
    pub const ANY: u16 = 255;
}

pub const CLASS_IN: u16 = 1;
/// The DO bit in the TTL field of an OPT record.
const DNSSEC_OK: u32 = 0x8000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    Answer,
    Authority,
    Additional,
}

const SECTIONS: [Section; 3] = [Section::Answer, Section::Authority, Section::Additional];

/// The fixed fields of a record, and its position in a message.
#[derive(Debug, Clone)]
pub struct RecordView {
    pub section: Section,
    pub kind: u16,
    pub class: u16,
    pub ttl: u32,
    /// The offset of the record's name.
    pub start: usize,
    pub data: Range<usize>,
}

/// A well-formed message with at most one question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    bytes: Vec<u8>,
    /// The offset of the first record.
    question_end: usize,
}

impl Message {
    /// Checks the structure of a message, and drops any bytes after its last record.
    pub fn parse(mut bytes: Vec<u8>) -> Option<Self> {
        let question_end = match word(bytes.get(..HEADER_BYTES)?, 4)? {
            0 => HEADER_BYTES,
            1 => first_name_end(&bytes)? + 4,
            _ => return None,
        };
        let mut end = question_end;
        for section in sections(&bytes) {
            end = record_at(&bytes, end, section)?.data.end;
        }
        if end > bytes.len() {
            return None;
        }
        bytes.truncate(end);
        bytes.shrink_to_fit();
        Some(Self { bytes, question_end })
    }

    /// A query without EDNS. `name` is in wire format.
    pub fn query(name: &[u8], kind: u16, flags: u16) -> Self {
        let header = [0, flags, 1, 0, 0, 0].map(u16::to_be_bytes);
        let fields = [kind, CLASS_IN].map(u16::to_be_bytes);
        let bytes = [header.as_flattened(), name, fields.as_flattened()].concat();
        Self { question_end: bytes.len(), bytes }
    }

    /// The same query for another name, in wire format. Of its records, only the OPT record is
    /// kept.
    pub fn with_name(&self, name: &[u8]) -> Self {
        let kind = self.question_fields().map_or(0, |(kind, _)| kind);
        let mut query = Self::query(name, kind, self.flags());
        if let Some(opt) = self.opt() {
            query.push_opt(opt.class, opt.ttl, &self.bytes[opt.data]);
        }
        query
    }

    /// The header and the question, with room for the records of a usual response.
    pub fn without_records(&self) -> Self {
        let mut bytes = Vec::with_capacity(PLAIN_BYTES.into());
        bytes.extend_from_slice(&self.bytes[..self.question_end]);
        bytes[count_offset(Section::Answer)..HEADER_BYTES].fill(0);
        Self { bytes, question_end: self.question_end }
    }

    /// A response to this query without any records.
    pub fn empty_response(&self, code: u16) -> Self {
        let mut response = self.without_records();
        response.finish_response(self, 0, code);
        response
    }

    /// Turns a question and records into this server's own response to `query`.
    pub fn finish_response(&mut self, query: &Self, flags: u16, code: u16) {
        self.set_id(query.id());
        self.set_word(2, response_flags(query.flags(), code) | flags);
        if let Some(opt) = query.opt() {
            let ttl = (u32::from(code >> 4) << 24) | (opt.ttl & DNSSEC_OK);
            self.push_opt(PAYLOAD_BYTES, ttl, &[]);
        }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn id(&self) -> u16 {
        self.word(0)
    }

    pub fn set_id(&mut self, id: u16) {
        self.set_word(0, id);
    }

    pub fn flags(&self) -> u16 {
        self.word(2)
    }

    pub fn has_flag(&self, flag: u16) -> bool {
        self.flags() & flag != 0
    }

    /// The response code, including its upper bits in the OPT record.
    pub fn rcode(&self) -> u16 {
        let upper = self.opt().map_or(0, |opt| opt.ttl.to_be_bytes()[0]);
        (u16::from(upper) << 4) | (self.flags() & flag::RCODE)
    }

    /// The question's name in wire format; empty without a question.
    pub fn name(&self) -> &[u8] {
        &self.bytes[self.name_range()]
    }

    /// The question's type and class.
    pub fn question_fields(&self) -> Option<(u16, u16)> {
        let at = self.name_range().end;
        (at < self.question_end).then(|| (self.word(at), self.word(at + 2)))
    }

    pub fn records(&self) -> impl Iterator<Item = RecordView> {
        sections(&self.bytes).scan(self.question_end, |at, section| {
            let record = record_at(&self.bytes, *at, section)?;
            *at = record.data.end;
            Some(record)
        })
    }

    /// The OPT record of EDNS (RFC 6891).
    pub fn opt(&self) -> Option<RecordView> {
        self.records().find(|record| record.kind == kind::OPT)
    }

    pub fn edns_version(&self) -> Option<u8> {
        self.opt().map(|opt| opt.ttl.to_be_bytes()[1])
    }

    /// The largest datagram with which this query may be answered.
    pub fn max_datagram(&self) -> usize {
        let announced = self.opt().map_or(PLAIN_BYTES, |opt| opt.class);
        announced.clamp(PLAIN_BYTES, PAYLOAD_BYTES).into()
    }

    /// Whether this is a response to `query`. Errors may come without the question.
    pub fn answers(&self, query: &Self) -> bool {
        let has_question = match self.question_fields() {
            None => !matches!(self.rcode(), rcode::NO_ERROR | rcode::NAME_ERROR),
            fields => {
                fields == query.question_fields() && self.name().eq_ignore_ascii_case(query.name())
            }
        };
        has_question && self.id() == query.id() && self.has_flag(flag::RESPONSE)
    }

    /// Everything in this query that can influence its response: all but the id, the case of the
    /// name, and the size of datagrams.
    pub fn identity(&self) -> Box<[u8]> {
        let mut query = self.clone();
        query.set_id(0);
        query.bytes[self.name_range()].make_ascii_lowercase();
        if let Some(opt) = self.opt() {
            query.set_word(opt.data.start - 8, 0);
        }
        query.bytes.into()
    }

    /// Adapts this response to another query with the same `identity`: copies the query's id, and
    /// its spelling of the name, which some clients check.
    pub fn address_to(&mut self, query: &Self) {
        self.set_id(query.id());
        if self.name().eq_ignore_ascii_case(query.name()) {
            self.bytes[query.name_range()].copy_from_slice(query.name());
        }
    }

    /// Lowers the TTLs by the time that the message has spent in a cache.
    pub fn age(&mut self, seconds: u32) {
        let records = self.records().filter(|record| record.kind != kind::OPT);
        for record in records.collect::<Vec<_>>() {
            let at = record.data.start - 6;
            let ttl = record.ttl.saturating_sub(seconds);
            self.bytes[at..at + 4].copy_from_slice(&ttl.to_be_bytes());
        }
    }

    /// Shortens a response to `max_bytes`, which is at least 512. It is marked as truncated unless
    /// only the additional section is lost. The remaining records stay valid, because compression
    /// only points backwards.
    pub fn fit(self, max_bytes: usize) -> Self {
        if self.bytes.len() <= max_bytes {
            return self;
        }
        let opt = self.opt();
        let room = max_bytes - opt.as_ref().map_or(0, |_| 1 + FIELDS_BYTES);
        let mut end = self.question_end;
        let mut counts = [0; 3];
        let mut flags = self.flags();
        let essential = |record: &RecordView| record.section != Section::Additional;
        for record in self.records().take_while(essential) {
            if record.data.end > room {
                flags |= flag::TRUNCATED;
                break;
            }
            end = record.data.end;
            counts[record.section as usize] += 1;
        }
        let mut short = self.cut(end, counts);
        short.set_word(2, flags);
        if let Some(opt) = opt {
            let options = &self.bytes[opt.data];
            let fits = end + options.len() <= room;
            short.push_opt(opt.class, opt.ttl, if fits { options } else { &[] });
        }
        short
    }

    /// A record's name and data without compression, so that they can go into another message.
    pub fn expand(&self, record: &RecordView) -> Option<(Vec<u8>, Vec<u8>)> {
        let (owner, _) = read_name(&self.bytes, record.start)?;
        // The bytes before the first name, and the number of names, for the types that may be
        // compressed (RFC 3597, section 4).
        let (prefix, n_names) = match record.kind {
            // NS, MD, MF, CNAME; MB, MG, MR; PTR; DNAME
            2..=5 | 7..=9 | 12 | 39 => (0, 1),
            // SOA, MINFO, RP
            6 | 14 | 17 => (0, 2),
            // MX, AFSDB, RT
            15 | 18 | 21 => (2, 1),
            // PX
            26 => (2, 2),
            // SRV
            33 => (6, 1),
            _ => (0, 0),
        };
        let bytes = &self.bytes[..record.data.end];
        let mut at = record.data.start + prefix;
        let mut data = bytes.get(record.data.start..at)?.to_vec();
        for _ in 0..n_names {
            let (name, end) = read_name(bytes, at)?;
            data.extend(name);
            at = end;
        }
        data.extend(bytes.get(at..)?);
        Some((owner, data))
    }

    /// The first `end` bytes, which hold `counts` records in each section.
    fn cut(&self, end: usize, counts: [u16; 3]) -> Self {
        let mut short = Self { bytes: self.bytes[..end].to_vec(), question_end: self.question_end };
        for (section, count) in SECTIONS.into_iter().zip(counts) {
            short.set_word(count_offset(section), count);
        }
        short
    }

    /// Appends an OPT record. `ttl` holds the upper bits of the response code, the version and the
    /// flags.
    pub fn push_opt(&mut self, payload: u16, ttl: u32, options: &[u8]) {
        self.push_record(Section::Additional, &[0], (kind::OPT, payload), ttl, options);
    }

    /// Appends a record, and returns the offset of its data, which has at most 65,535 bytes.
    /// Records must be added in the order of their sections.
    pub fn push_record(
        &mut self,
        section: Section,
        owner: &[u8],
        (kind, class): (u16, u16),
        ttl: u32,
        data: &[u8],
    ) -> usize {
        self.bytes.extend(owner);
        self.bytes.extend(kind.to_be_bytes());
        self.bytes.extend(class.to_be_bytes());
        self.bytes.extend(ttl.to_be_bytes());
        self.bytes.extend((data.len() as u16).to_be_bytes());
        self.bytes.extend(data);
        let at = count_offset(section);
        self.set_word(at, self.word(at).saturating_add(1));
        self.bytes.len() - data.len()
    }

    fn name_range(&self) -> Range<usize> {
        HEADER_BYTES..(self.question_end - 4).max(HEADER_BYTES)
    }

    fn word(&self, at: usize) -> u16 {
        u16::from_be_bytes([self.bytes[at], self.bytes[at + 1]])
    }

    fn set_word(&mut self, at: usize, value: u16) {
        self.bytes[at..at + 2].copy_from_slice(&value.to_be_bytes());
    }
}

/// The response to a query of which only the header can be read.
pub fn bare_response(id: u16, query_flags: u16, code: u16) -> Message {
    let header = [id, response_flags(query_flags, code), 0, 0, 0, 0].map(u16::to_be_bytes);
    Message { bytes: header.as_flattened().to_vec(), question_end: HEADER_BYTES }
}

fn response_flags(query_flags: u16, code: u16) -> u16 {
    let copied = flag::OPCODE | flag::RECURSION_DESIRED | flag::CHECKING_DISABLED;
    flag::RESPONSE | flag::RECURSION_AVAILABLE | (query_flags & copied) | (code & flag::RCODE)
}

pub fn word(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn count_offset(section: Section) -> usize {
    6 + 2 * section as usize
}

/// The section of each record that the header announces.
fn sections(bytes: &[u8]) -> impl Iterator<Item = Section> {
    SECTIONS.into_iter().flat_map(|section| {
        let count = word(bytes, count_offset(section)).unwrap_or(0);
        std::iter::repeat_n(section, count.into())
    })
}

fn record_at(bytes: &[u8], start: usize, section: Section) -> Option<RecordView> {
    // Pointers are not followed here, so that the time is linear in the size of the message.
    let mut at = start;
    let fields = loop {
        match *bytes.get(at)? {
            0 => break at + 1,
            length @ 1..64 => at += 1 + usize::from(length),
            0xc0.. => break at + 2,
            _ => return None,
        }
    };
    let data_start = fields + FIELDS_BYTES;
    let data = data_start..data_start + usize::from(word(bytes, fields + 8)?);
    bytes.get(data.clone())?;
    Some(RecordView {
        section,
        kind: word(bytes, fields)?,
        class: word(bytes, fields + 2)?,
        ttl: u32::from_be_bytes(*bytes.get(fields + 4..)?.first_chunk()?),
        start,
        data,
    })
}

/// The offset behind the first name of a message, which has nothing to point to.
fn first_name_end(bytes: &[u8]) -> Option<usize> {
    let mut at = HEADER_BYTES;
    while at < HEADER_BYTES + NAME_BYTES {
        match *bytes.get(at)? {
            0 => return Some(at + 1),
            length @ 1..64 => at += 1 + usize::from(length),
            _ => return None,
        }
    }
    None
}

/// The uncompressed name at an offset, and the offset behind it.
fn read_name(bytes: &[u8], mut at: usize) -> Option<(Vec<u8>, usize)> {
    let mut name = Vec::new();
    let mut end = None;
    let mut n_pointers = 0;
    while name.len() < NAME_BYTES && n_pointers <= MAX_POINTERS {
        match *bytes.get(at)? {
            0 => {
                name.push(0);
                return Some((name, end.unwrap_or(at + 1)));
            }
            length @ 1..64 => {
                let next = at + 1 + usize::from(length);
                name.extend(bytes.get(at..next)?);
                at = next;
            }
            0xc0.. => {
                // A pointer into the header is never valid.
                let target = usize::from(word(bytes, at)? & 0x3fff);
                end.get_or_insert(at + 2);
                at = (HEADER_BYTES..at).contains(&target).then_some(target)?;
                n_pointers += 1;
            }
            _ => return None,
        }
    }
    None
}

/// The labels of an uncompressed name.
pub fn labels(mut name: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = name.split_first().filter(|(length, _)| **length > 0)?;
        let (label, rest) = rest.split_at_checked(usize::from(*length))?;
        name = rest;
        Some(label)
    })
}

/// An uncompressed name and each of its parents, the longest first.
pub fn suffixes(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    let parent_at =
        move |&at: &usize| Some(at + 1 + usize::from(*name.get(at).filter(|it| **it > 0)?));
    std::iter::successors(Some(0), parent_at).filter_map(move |at| name.get(at..))
}

/// The wire format of a name whose labels have at most 63 bytes.
pub fn encode_name<'a>(labels: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut name = Vec::new();
    for label in labels {
        name.push(label.len() as u8);
        name.extend(label);
    }
    name.push(0);
    name
}
