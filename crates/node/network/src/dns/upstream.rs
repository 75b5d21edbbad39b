//! Forwards queries for other names to the resolvers of the machine, and caches their answers.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use kontiki_base::random::{Random as _, SystemRandom};
use parking_lot::Mutex;
use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Packet, PacketFlag, QCLASS, RCODE};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::wire::{self, Query, Reply};

/// The maximum number of concurrent upstream queries.
const MAX_QUERIES: usize = 512;
const TIMEOUT: Duration = Duration::from_secs(2);
/// At most this many resolvers are tried, like libc.
const RESOLVERS: usize = 3;
/// The size of each of the cache's two generations.
const CACHE_BYTES: usize = 1024 * 1024;
/// The maximum time that an answer is cached (as kubeadm configures CoreDNS).
const CACHE_SECONDS: u32 = 30;

/// The lowercase labels of a name, and a record type. Labels are not joined, because they may contain dots.
type Key = (Vec<String>, u16);

pub struct Upstream {
    /// The machine's `resolv.conf`. It is read for each query, because it may change at any time.
    config: PathBuf,
    /// Addresses of this server, which must not be used as resolvers.
    own: [Ipv4Addr; 2],
    slots: Semaphore,
    cache: Mutex<Cache>,
}

impl Upstream {
    /// Resolvers of a `resolv.conf`, without those at `own` addresses.
    pub fn new(config: PathBuf, own: [Ipv4Addr; 2]) -> Self {
        Self {
            config,
            own,
            slots: Semaphore::new(MAX_QUERIES),
            cache: Mutex::default(),
        }
    }

    /// Resolves a query from the cache or by the resolvers. `None` if none of them answers.
    pub async fn ask(&self, query: &Query) -> Option<Reply> {
        let key = (query.labels(), u16::from(query.kind));
        if let Some(found) = self.cache.lock().get(&key) {
            return Some(found);
        }
        let _slot = self.slots.try_acquire().ok()?;
        let mut refusal = None;
        for server in self.servers() {
            match timeout(TIMEOUT, exchange(server, query)).await {
                Ok(Ok(bytes)) => {
                    let Ok(answer) = Packet::parse(&bytes) else {
                        continue;
                    };
                    let reply = Reply::from_packet(&answer);
                    if matches!(reply.code, RCODE::NoError | RCODE::NameError) {
                        self.cache.lock().put(key, &reply, bytes);
                        return Some(reply);
                    }
                    refusal = Some(reply);
                }
                Ok(Err(error)) => tracing::debug!(%server, %error, "a DNS resolver failed"),
                Err(_) => tracing::debug!(%server, "a DNS resolver timed out"),
            }
        }
        refusal
    }

    fn servers(&self) -> Vec<SocketAddr> {
        let text = std::fs::read_to_string(&self.config).unwrap_or_default();
        text.lines()
            .filter_map(|line| line.trim().strip_prefix("nameserver"))
            .filter_map(|rest| rest.trim().parse::<IpAddr>().ok())
            .filter(|ip| !self.own.iter().any(|own| IpAddr::V4(*own) == *ip))
            .take(RESOLVERS)
            .map(|ip| SocketAddr::new(ip, 53))
            .collect()
    }
}

/// Sends a query to a resolver over UDP, and again over TCP if the response is truncated.
async fn exchange(server: SocketAddr, query: &Query) -> std::io::Result<Vec<u8>> {
    let id = SystemRandom.bits() as u16;
    let mut packet = Packet::new_query(id);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    let class = QCLASS::CLASS(CLASS::IN);
    let entry = simple_dns::Question::new(query.name.clone(), query.kind, class, false);
    packet.questions.push(entry);
    *packet.opt_mut() = Some(OPT {
        opt_codes: Vec::new(),
        udp_packet_size: wire::PAYLOAD_BYTES,
        version: 0,
    });
    let question = packet
        .build_bytes_vec()
        .map_err(|error| std::io::Error::other(error.to_string()))?;
    // Returns whether a response is truncated, or `None` if it does not match the query.
    let check = |answer: &[u8]| {
        let answer = Packet::parse(answer).ok()?;
        let fits = answer.id() == id
            && answer.has_flags(PacketFlag::RESPONSE)
            && answer.questions.iter().all(|it| it.qname == query.name);
        fits.then(|| answer.has_flags(PacketFlag::TRUNCATION))
    };

    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(&question).await?;
    let mut answer = vec![0; usize::from(wire::PAYLOAD_BYTES)];
    let was_cut = loop {
        let length = socket.recv(&mut answer).await?;
        // Ignore other datagrams, which may be forged, and keep waiting.
        if let Some(was_cut) = check(&answer[..length]) {
            answer.truncate(length);
            break was_cut;
        }
    };
    if !was_cut {
        return Ok(answer);
    }
    let mut stream = TcpStream::connect(server).await?;
    wire::write(&mut stream, &question).await?;
    let answer = wire::read(&mut stream).await?.unwrap_or_default();
    match check(&answer) {
        Some(_) => Ok(answer),
        None => Err(std::io::Error::other(
            "the response does not match the query",
        )),
    }
}

struct CacheEntry {
    answer: Vec<u8>,
    since: Instant,
    seconds: u32,
}

/// A cache with two generations. When the young one is full, it replaces the old one.
#[derive(Default)]
struct Cache {
    young: HashMap<Key, CacheEntry>,
    old: HashMap<Key, CacheEntry>,
    young_bytes: usize,
}

impl Cache {
    fn get(&self, key: &Key) -> Option<Reply> {
        let found = self.young.get(key).or_else(|| self.old.get(key))?;
        let age = found.since.elapsed().as_secs() as u32;
        if age >= found.seconds {
            return None;
        }
        let mut reply = Reply::from_packet(&Packet::parse(&found.answer).ok()?);
        let sections = [
            &mut reply.answers,
            &mut reply.authorities,
            &mut reply.additional,
        ];
        for record in sections.into_iter().flatten() {
            record.ttl = record.ttl.saturating_sub(age);
        }
        Some(reply)
    }

    /// Caches a reply in its wire format, which is more compact.
    fn put(&mut self, key: Key, reply: &Reply, answer: Vec<u8>) {
        let seconds = seconds(reply);
        if seconds == 0 {
            return;
        }
        let size_bytes = answer.len() + key.0.iter().map(String::len).sum::<usize>();
        self.young_bytes += size_bytes;
        if self.young_bytes > CACHE_BYTES {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = size_bytes;
        }
        let entry = CacheEntry {
            answer,
            since: Instant::now(),
            seconds,
        };
        self.young.insert(key, entry);
    }
}

/// How long a reply may be cached. For a negative answer, the SOA record decides (RFC 2308).
fn seconds(reply: &Reply) -> u32 {
    let none = reply.authorities.iter();
    let none = none.filter_map(|record| match &record.rdata {
        RData::SOA(soa) => Some(soa.minimum.min(record.ttl)),
        _ => None,
    });
    let shortest = if !reply.answers.is_empty() {
        reply.answers.iter().map(|record| record.ttl).min()
    } else {
        none.min()
    };
    shortest.unwrap_or(0).min(CACHE_SECONDS)
}

#[cfg(test)]
mod tests {
    use simple_dns::rdata::A;
    use simple_dns::{Name, ResourceRecord};

    use super::*;

    fn key(number: u32) -> Key {
        (vec![format!("n{number}"), "example".to_owned()], 1)
    }

    fn put(cache: &mut Cache, number: u32, ttl: u32) {
        let mut answer = Packet::new_reply(1);
        let data = RData::A(A { address: number });
        let name = Name::new_unchecked("a.example");
        let record = ResourceRecord::new(name, CLASS::IN, ttl, data);
        answer.answers.push(record);
        let bytes = answer.build_bytes_vec().unwrap();
        cache.put(key(number), &Reply::from_packet(&answer), bytes);
    }

    #[tokio::test(start_paused = true)]
    async fn cache_respects_ttls_and_is_bounded() {
        let mut cache = Cache::default();
        put(&mut cache, 0, 20);
        put(&mut cache, 1, 0);
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(cache.get(&key(0)).unwrap().answers[0].ttl, 15);
        assert!(cache.get(&key(1)).is_none(), "not to be remembered");
        for number in 2..60_000 {
            put(&mut cache, number, 20);
        }
        assert!(cache.get(&key(0)).is_none(), "made room");
        assert!(cache.get(&key(59_999)).is_some());
        let held = cache.young.values().chain(cache.old.values());
        assert!(held.map(|it| it.answer.len()).sum::<usize>() <= 2 * CACHE_BYTES);
        tokio::time::advance(Duration::from_secs(20)).await;
        assert!(cache.get(&key(59_999)).is_none(), "too old");
    }
}
