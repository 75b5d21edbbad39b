//! One of the resolvers to which queries are forwarded, and its health.
//!
//! A query can fail because of its name alone, and the order of resolvers matters if only the first
//! knows internal names. So a failed query only starts a health check, and only that check demotes
//! the resolver. Resolvers that work are never checked.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::task::{TaskKind, spawn};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::exchange::{Transport, exchange};
use super::message::{self, Message, flag, kind};

const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum time between the starts of two checks.
const CHECK_PERIOD: Duration = Duration::from_secs(3);

/// Resolvers are tried in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    #[default]
    Working,
    /// The resolver forwards queries back to this server. It may have other upstream servers too,
    /// so it is still of some use.
    Looping,
    Dead,
}

pub struct Resolver {
    pub address: SocketAddr,
    /// A name in wire format that only the checks of this resolver ask for. If a query for it
    /// arrives here, there is a loop.
    probe_name: Vec<u8>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    health: Health,
    checked: Option<Instant>,
    has_probe_returned: bool,
}

impl Resolver {
    pub fn new(address: SocketAddr) -> Self {
        let labels = [(); 2].map(|()| format!("{:016x}", SystemRandom.bits()));
        Self {
            address,
            probe_name: message::encode_name(labels.iter().map(String::as_bytes)),
            state: Mutex::default(),
        }
    }

    pub fn health(&self) -> Health {
        self.state.lock().health
    }

    /// Whether a query is the probe that was sent to this resolver. If so, records that it has
    /// looped back.
    pub fn catch_probe(&self, query: &Message) -> bool {
        let is_probe = query.name().eq_ignore_ascii_case(&self.probe_name);
        if is_probe {
            self.state.lock().has_probe_returned = true;
        }
        is_probe
    }

    /// Starts a check in the background, unless one has started recently.
    pub fn check(self: &Arc<Self>, transport: Transport) {
        let mut state = self.state.lock();
        if state.checked.is_some_and(|at| at.elapsed() < CHECK_PERIOD) {
            return;
        }
        state.checked = Some(Instant::now());
        state.has_probe_returned = false;
        let resolver = Arc::clone(self);
        drop(spawn(TaskKind::Network, async move {
            let health = resolver.probe(transport).await;
            resolver.set_health(health);
        }));
    }

    /// Sends two queries; any response shows that the resolver is alive. The resolver can answer
    /// the query for the root without other servers, so the check also works without Internet
    /// access.
    async fn probe(&self, transport: Transport) -> Health {
        let root = Message::query(&[0], kind::NS, 0);
        let unique = Message::query(&self.probe_name, kind::HINFO, flag::RECURSION_DESIRED);
        let (root, unique) = tokio::join!(
            timeout(CHECK_TIMEOUT, exchange(self.address, &root, transport)),
            timeout(CHECK_TIMEOUT, exchange(self.address, &unique, transport)),
        );
        if self.state.lock().has_probe_returned {
            Health::Looping
        } else if matches!(root, Ok(Ok(_))) || matches!(unique, Ok(Ok(_))) {
            Health::Working
        } else {
            Health::Dead
        }
    }

    fn set_health(&self, health: Health) {
        if std::mem::replace(&mut self.state.lock().health, health) == health {
            return;
        }
        let resolver = self.address;
        match health {
            Health::Working => tracing::info!(%resolver, "a DNS resolver works again"),
            Health::Looping => tracing::warn!(
                %resolver,
                "a DNS resolver forwards queries back to the cluster's DNS. Configure the resolver \
                 to forward only the cluster's domain, or set `resolv-conf` to a file with other \
                 resolvers."
            ),
            Health::Dead => {
                tracing::warn!(
                    %resolver,
                    "a DNS resolver does not respond, so the other resolvers are preferred"
                )
            }
        }
    }
}
