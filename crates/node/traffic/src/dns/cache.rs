//! Caches the responses of resolvers, as they were received.
//!
//! The key is the whole query (`Message::identity`), so a client never gets a response that was
//! made for other flags or options.

use std::collections::HashMap;

use tokio::time::Instant;

use super::message::{Message, RecordView, Section, flag, kind, rcode};

/// The size of each of the two generations.
const GENERATION_BYTES: usize = 1024 * 1024;
/// The memory that an entry takes in addition to its query and response.
const ENTRY_BYTES: usize = 128;
/// The maximum time that a response is cached (as kubeadm configures CoreDNS).
const MAX_SECONDS: u32 = 30;

struct Entry {
    response: Message,
    since: Instant,
    seconds: u32,
}

/// A cache with two generations. When the young one is full, it replaces the old one.
#[derive(Default)]
pub struct Cache {
    young: HashMap<Box<[u8]>, Entry>,
    old: HashMap<Box<[u8]>, Entry>,
    young_bytes: usize,
}

impl Cache {
    pub fn get(&self, key: &[u8]) -> Option<Message> {
        let entry = self.young.get(key).or_else(|| self.old.get(key))?;
        let age = u32::try_from(entry.since.elapsed().as_secs())
            .ok()
            .filter(|age| *age < entry.seconds)?;
        let mut response = entry.response.clone();
        response.age(age);
        Some(response)
    }

    /// Caches a response if it may be cached.
    pub fn put(&mut self, key: &[u8], response: &Message) {
        let Some(seconds) = lifetime(response).filter(|seconds| *seconds > 0) else {
            return;
        };
        let size_bytes = ENTRY_BYTES + key.len() + response.bytes().len();
        self.young_bytes += size_bytes;
        if self.young_bytes > GENERATION_BYTES {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = size_bytes;
        }
        let entry = Entry {
            response: response.clone(),
            since: Instant::now(),
            seconds: seconds.min(MAX_SECONDS),
        };
        self.young.insert(key.into(), entry);
    }
}

/// The seconds for which all records of a response are valid. A negative answer needs an SOA
/// record, whose MINIMUM field also limits the lifetime (RFC 2308). Transaction signatures (TSIG)
/// have a TTL of 0, so signed responses are not cached.
fn lifetime(response: &Message) -> Option<u32> {
    let is_soa = |it: &RecordView| it.section == Section::Authority && it.kind == kind::SOA;
    let has_soa = response.records().any(|record| is_soa(&record));
    let has_answer = response.records().any(|it| it.section == Section::Answer);
    let is_final = match response.rcode() {
        rcode::NO_ERROR => has_answer || has_soa,
        rcode::NAME_ERROR => has_soa,
        _ => false,
    };
    if !is_final || response.has_flag(flag::TRUNCATED) {
        return None;
    }
    let seconds = |record: RecordView| {
        let minimum = response.bytes()[record.data.clone()]
            .last_chunk()
            .filter(|_| is_soa(&record))
            .map_or(u32::MAX, |bytes| u32::from_be_bytes(*bytes));
        // A TTL with the highest bit set means 0 (RFC 2181).
        let is_valid = i32::try_from(record.ttl).is_ok();
        if is_valid { record.ttl.min(minimum) } else { 0 }
    };
    response.records().filter(|it| it.kind != kind::OPT).map(seconds).min()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::dns::mock::{ResponseBuilder, query};

    fn response(flags: u16) -> ResponseBuilder {
        ResponseBuilder::new(&query("a.test", 1), flags)
    }

    #[test]
    fn lifetime_is_that_of_the_shortest_record() {
        let address = |flags, ttl| response(flags).record(Section::Answer, 1, ttl, &[0; 4]);
        let soa = [&[0; 18][..], &7_u32.to_be_bytes()].concat();
        let with_soa = |it: ResponseBuilder| it.record(Section::Authority, kind::SOA, 60, &soa);
        for (case, response, expected) in [
            ("answer", address(0, 20), Some(20)),
            ("EDNS", address(0, 20).opt(0, &[]), Some(20)),
            ("glue", address(0, 20).record(Section::Additional, 1, 3, &[0; 4]), Some(3)),
            ("invalid TTL", address(0, u32::MAX), Some(0)),
            ("no data", with_soa(response(0)), Some(7)),
            ("alias without data", with_soa(address(0, 20)), Some(7)),
            ("no name", with_soa(response(rcode::NAME_ERROR)), Some(7)),
            ("no SOA", response(rcode::NAME_ERROR), None),
            ("failure", address(rcode::SERVER_FAILURE, 20), None),
            ("extended error", address(0, 20).opt(1 << 24, &[]), None),
            ("truncated", address(flag::TRUNCATED, 20), None),
        ] {
            assert_eq!(lifetime(&response.build()), expected, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cache_respects_ttls_and_is_bounded() {
        let answer = response(0).record(Section::Answer, 1, 300, &[0; 4]);
        let answer = answer.opt(0x8000, &[]).build();
        let mut cache = Cache::default();
        cache.put(b"first", &answer);
        tokio::time::advance(Duration::from_secs(5)).await;
        let aged = cache.get(b"first").unwrap();
        let ttls: Vec<u32> = aged.records().map(|record| record.ttl).collect();
        assert_eq!(ttls, [295, 0x8000], "the OPT record has flags there");
        for number in 0..2 * GENERATION_BYTES / ENTRY_BYTES {
            cache.put(&number.to_be_bytes(), &answer);
        }
        cache.put(b"last", &answer);
        assert!(cache.get(b"first").is_none() && cache.get(b"last").is_some());
        tokio::time::advance(Duration::from_secs(MAX_SECONDS.into())).await;
        assert!(cache.get(b"last").is_none());
    }
}
