//! Caches the responses of upstream resolvers, exactly as they were received.
//!
//! The key is the whole query (`Message::identity`), so a client never gets a response that was
//! made for other flags or options.
//!
//! All namespaces share the entries, but each entry counts against the namespace that fetched it.
//! When the cache is full, the namespace that uses the most memory loses its oldest entries.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use tokio::time::Instant;

use super::message::{Message, RecordView, Section, flag, kind, rcode};

const MAX_BYTES: usize = 2 * 1024 * 1024;
/// The memory that an entry takes in addition to its query and response.
const ENTRY_BYTES: usize = 192;
/// The maximum time that a response is cached (as kubeadm configures CoreDNS).
const MAX_SECONDS: u32 = 30;

struct Entry {
    response: Message,
    since: Instant,
    seconds: u32,
}

#[derive(Default)]
pub struct Cache {
    entries: HashMap<Arc<[u8]>, Entry>,
    /// The usage of each namespace. The key `None` stands for clients that are not known pods.
    by_namespace: HashMap<Option<Arc<str>>, Usage>,
    size_bytes: usize,
}

/// The entries that one namespace has added, oldest first. The list is never empty. An entry that
/// has been replaced still counts until it is due for eviction.
#[derive(Default)]
struct Usage {
    added: VecDeque<Added>,
    size_bytes: usize,
}

struct Added {
    key: Arc<[u8]>,
    since: Instant,
    size_bytes: usize,
}

impl Cache {
    pub fn get(&self, key: &[u8]) -> Option<Message> {
        let entry = self.entries.get(key)?;
        let age = u32::try_from(entry.since.elapsed().as_secs())
            .ok()
            .filter(|age| *age < entry.seconds)?;
        let mut response = entry.response.clone();
        response.age(age);
        Some(response)
    }

    /// Caches a response if it may be cached.
    pub fn put(&mut self, key: &[u8], response: &Message, namespace: Option<Arc<str>>) {
        let Some(seconds) = lifetime(response).filter(|seconds| *seconds > 0) else {
            return;
        };
        let size_bytes = ENTRY_BYTES + key.len() + response.bytes().len();
        let key = Arc::<[u8]>::from(key);
        let since = Instant::now();
        let entry = Entry { response: response.clone(), since, seconds: seconds.min(MAX_SECONDS) };
        // Remove the old entry first. `insert` would keep the old key, and `evict` identifies an
        // entry by the address of its key.
        self.entries.remove(&key);
        self.entries.insert(Arc::clone(&key), entry);
        let usage = self.by_namespace.entry(namespace).or_default();
        usage.added.push_back(Added { key, since, size_bytes });
        usage.size_bytes += size_bytes;
        self.size_bytes += size_bytes;
        while self.size_bytes > MAX_BYTES {
            self.evict(since);
        }
    }

    /// Removes one entry. Expired ones go first, so that idle namespaces keep no room.
    fn evict(&mut self, now: Instant) {
        let is_expired = |added: &Added| (now - added.since).as_secs() >= MAX_SECONDS.into();
        let (namespace, usage) = self
            .by_namespace
            .iter_mut()
            .max_by_key(|(_, it)| (it.added.front().is_some_and(is_expired), it.size_bytes))
            .expect("a full cache has entries");
        let oldest = usage.added.pop_front().expect("a namespace without entries is removed");
        usage.size_bytes -= oldest.size_bytes;
        self.size_bytes -= oldest.size_bytes;
        if usage.added.is_empty() {
            let namespace = namespace.clone();
            self.by_namespace.remove(&namespace);
        }
        let current = self.entries.get_key_value(&oldest.key);
        if current.is_some_and(|(key, _)| Arc::ptr_eq(key, &oldest.key)) {
            self.entries.remove(&oldest.key);
        }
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
        let minimum = match response.bytes()[record.data.clone()].last_chunk() {
            Some(bytes) if is_soa(&record) => u32::from_be_bytes(*bytes),
            _ => u32::MAX,
        };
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
        cache.put(b"first", &answer, None);
        tokio::time::advance(Duration::from_secs(5)).await;
        let aged = cache.get(b"first").unwrap();
        let ttls: Vec<u32> = aged.records().map(|record| record.ttl).collect();
        assert_eq!(ttls, [295, 0x8000], "the OPT record has flags there");
        for number in 0..MAX_BYTES / ENTRY_BYTES {
            cache.put(&number.to_be_bytes(), &answer, None);
        }
        cache.put(b"last", &answer, None);
        assert!(cache.get(b"first").is_none() && cache.get(b"last").is_some());
        tokio::time::advance(Duration::from_secs(MAX_SECONDS.into())).await;
        assert!(cache.get(b"last").is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn expired_entries_make_room_without_taking_their_replacements() {
        let answer = response(0).record(Section::Answer, 16, 300, &[0; 60_000]).build();
        let n_fitting = MAX_BYTES / (ENTRY_BYTES + 8 + answer.bytes().len());
        let mut cache = Cache::default();
        cache.put(&0_usize.to_be_bytes(), &answer, Some("idle".into()));
        tokio::time::advance(Duration::from_secs(MAX_SECONDS.into())).await;
        for number in 0..n_fitting {
            cache.put(&number.to_be_bytes(), &answer, Some("busy".into()));
        }
        assert!((0..n_fitting).all(|number| cache.get(&number.to_be_bytes()).is_some()));
        assert_eq!(cache.by_namespace.len(), 1);
    }
}
