//! The audit log: decides what is recorded about a request and at which stages, and passes the
//! records to the writer.
//!
//! ```text
//! REST or gRPC: `Auditor::begin` ─▶ AuditContext in the request's Context ─▶ verbs add decisions, bodies and responses
//!                                                   └ stage reached ─▶ bounded queue ─▶ `AuditReceiver` ─▶ lines of JSON
//! ```
//! The records are upstream's `audit.k8s.io/v1` Events, and the policy is `kontiki_policy::audit`.
//! A request never waits for the log: when the queue is full, its record is dropped and counted.
//! Objects that are encrypted at rest are left out, because the log is not encrypted. Writes of the
//! built-in controllers and of agents are not requests, and are not recorded. The caller writes the
//! lines to a file.

mod event;
mod queue;
mod record;

use std::sync::Arc;

use kontiki_base::clock::SharedClock;
use kontiki_policy::audit::Policy;
use kontiki_state::resource_set::ResourceSet;
pub use queue::AuditReceiver;
pub use record::AuditContext;
pub(crate) use record::resource_of;

use crate::request::{Target, User};

/// Records requests as a policy says.
#[derive(Clone)]
pub struct Auditor(Arc<Inner>);

struct Inner {
    policy: Policy,
    /// Resources whose objects are not recorded, whatever the policy says.
    encrypted: ResourceSet,
    clock: SharedClock,
    queue: queue::Queue,
}

/// What the transport knows about a request.
#[derive(Debug, Clone, Default)]
pub struct ReceivedRequest {
    /// The value of the `Audit-ID` header.
    pub audit_id: String,
    /// Path and query, or the gRPC method.
    pub uri: String,
    /// `None` if authentication failed.
    pub user: Option<User>,
    /// The addresses from proxy headers, followed by the peer's.
    pub source_ips: Vec<String>,
    pub user_agent: String,
}

/// The verb and target of a request.
#[derive(Clone, Default)]
pub struct AuditAttributes {
    /// `get`, `create`, ... or an HTTP method in lower case.
    pub verb: String,
    /// `None` for a non-resource path.
    pub target: Option<Target>,
}

impl Auditor {
    /// Creates an auditor and the queue of its entries. Objects of `sealed` resources, which are
    /// encrypted on disk, are never recorded.
    pub fn new(policy: Policy, clock: SharedClock, sealed: ResourceSet) -> (Self, AuditReceiver) {
        let (queue, entries) = queue::bounded();
        let inner = Inner { policy, encrypted: sealed, clock, queue };
        (Self(Arc::new(inner)), entries)
    }

    /// Starts the record of a request whose verb and target are known.
    pub fn begin(&self, received: ReceivedRequest, about: &AuditAttributes) -> AuditContext {
        let trail = self.begin_unknown(received);
        trail.set_attributes(|| about.clone());
        trail.or_disabled()
    }

    /// Starts the record of a request whose resource is only known to its handler.
    pub fn begin_unknown(&self, received: ReceivedRequest) -> AuditContext {
        AuditContext::new(Arc::clone(&self.0), received)
    }
}

impl std::fmt::Debug for Auditor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Auditor").field(&self.0.policy).finish()
    }
}

/// The addresses that a request came from, as upstream's `SourceIPs`: `X-Forwarded-For`, else
/// `X-Real-Ip`, then the peer unless it is named already.
pub fn source_ips(
    forwarded_for: Option<&str>,
    real_ip: Option<&str>,
    peer: Option<std::net::IpAddr>,
) -> Vec<String> {
    let address = |text: &str| text.trim().parse::<std::net::IpAddr>().ok();
    let forwarded = forwarded_for.into_iter().flat_map(|list| list.split(','));
    let mut ips: Vec<String> =
        forwarded.filter_map(address).map(|ip| ip.to_string()).take(MAX_SOURCE_IPS).collect();
    if ips.is_empty() {
        ips.extend(real_ip.and_then(address).map(|ip| ip.to_string()));
    }
    if let Some(peer) = peer.map(|ip| ip.to_canonical().to_string())
        && ips.last() != Some(&peer)
    {
        ips.push(peer);
    }
    ips
}

/// Maximum number of addresses taken from `X-Forwarded-For`.
const MAX_SOURCE_IPS: usize = 32;

#[cfg(test)]
mod tests;
