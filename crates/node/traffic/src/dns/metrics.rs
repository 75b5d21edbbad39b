//! The metrics of the DNS server. Each series is looked up once, when it is first used.

use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use kontiki_base::metrics::{FAMILIES, Histogram, Metric};

use super::message::Message;

/// Where a response comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Cluster,
    Hosts,
    Cache,
    Stub,
    Upstream,
    /// The query is malformed, or asks for an operation that is not offered.
    Invalid,
}

/// The limit of which a client has used up its share.
#[derive(Debug, Clone, Copy)]
pub enum Limit {
    Datagrams,
    Connections,
    ForwardedQueries,
}

/// Label values, in the order of the variants.
const ORIGINS: [&str; 6] = ["cluster", "hosts", "cache", "stub", "upstream", "invalid"];
const LIMITS: [&str; 3] = ["datagrams", "connections", "forwarded_queries"];
/// By their numbers. The last value stands for all higher codes.
const RCODES: [&str; 7] =
    ["NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED", "other"];

type Series = OnceLock<Arc<Metric>>;

/// Counts a response, and passes it on.
pub fn count_response(origin: Origin, response: Message) -> Message {
    static SERIES: LazyLock<[[Series; RCODES.len()]; ORIGINS.len()]> =
        LazyLock::new(Default::default);
    let origin = origin as usize;
    let rcode = usize::from(response.rcode()).min(RCODES.len() - 1);
    let find = || FAMILIES.dns_responses.with_labels(&[ORIGINS[origin], RCODES[rcode]]);
    SERIES[origin][rcode].get_or_init(find).inc();
    response
}

pub fn count_refusal(limit: Limit) {
    static SERIES: LazyLock<[Arc<Metric>; LIMITS.len()]> =
        LazyLock::new(|| LIMITS.map(|reason| FAMILIES.dns_refused.with_labels(&[reason])));
    SERIES[limit as usize].inc();
}

pub fn observe_forwarding(duration: Duration) {
    static SERIES: LazyLock<Arc<Histogram>> =
        LazyLock::new(|| FAMILIES.dns_forward_duration.with_labels(&[]));
    SERIES.observe(duration);
}
