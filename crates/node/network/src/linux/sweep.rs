//! Deletes the conntrack entries (flows) that a change of the rules has made stale. One such pass
//! is called a sweep.
//!
//! Listing the flows costs about 10 ms of CPU time even if there are none, because the kernel walks
//! its whole hash table. So a sweep only runs after changes that can make a flow stale.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{conntrack, kernel, reset};
use crate::services::flows::{Flow, Front, Scope, Translation, contains};
use crate::services::table::Table;
use crate::{Address, Cidr, Protocol, Result};

/// How long a restarted agent may take to adopt its pods, and thus to learn their host ports.
const ADOPTION_PERIOD: Duration = Duration::from_secs(30);

/// Plans and runs the sweeps of one address family.
pub struct Sweeper<A> {
    state: Mutex<State<A>>,
    /// Held while flows are listed, so that many pods that end at once do not occupy one thread
    /// each.
    turn: tokio::sync::Mutex<()>,
}

struct State<A> {
    translation: Option<Arc<Translation<A>>>,
    /// Whether the table contains all Services, as opposed to none at the agent's start.
    has_services: bool,
    /// When a sweep with `Scope::Ports` is due.
    ports_due: Option<Instant>,
    /// The minimum scope of the next sweep, after one has failed.
    retry_scope: Scope,
    /// Addresses of the pod CIDR that had flows when the agent started.
    inherited: BTreeSet<IpAddr>,
}

/// A sweep that has been planned.
pub struct Sweep<A> {
    translation: Arc<Translation<A>>,
    changed: BTreeSet<Front>,
    scope: Scope,
    /// The pod CIDR, if this is the agent's first sweep.
    inherits: Option<Cidr<A>>,
}

impl<A> Default for Sweeper<A> {
    fn default() -> Self {
        let state = State {
            translation: None,
            has_services: false,
            ports_due: None,
            retry_scope: Scope::Changes,
            inherited: BTreeSet::new(),
        };
        Self { state: Mutex::new(state), turn: tokio::sync::Mutex::default() }
    }
}

impl<A: Address> Sweeper<A> {
    /// Plans the sweep for a table that has just been applied. `is_new` means that it was created
    /// from scratch, and `has_services` that it is based on a complete list of Services.
    pub fn plan(&self, table: &Table<A>, is_new: bool, has_services: bool) -> Sweep<A> {
        let translation = Arc::new(table.translation());
        let mut state = self.state.lock();
        let before = state.translation.replace(Arc::clone(&translation));
        let mut scope = std::mem::take(&mut state.retry_scope);
        if is_new {
            scope = scope.max(Scope::Fronts);
        }
        if has_services && !std::mem::replace(&mut state.has_services, true) {
            scope = scope.max(Scope::Services);
            state.ports_due = Some(Instant::now() + ADOPTION_PERIOD);
        }
        if state.ports_due.take_if(|due| *due <= Instant::now()).is_some() {
            scope = Scope::Ports;
        }
        Sweep {
            inherits: before.is_none().then_some(table.frame().pod_cidr),
            changed: before.map_or_else(BTreeSet::new, |it| translation.changes_since(&it)),
            translation,
            scope,
        }
    }

    /// Runs a sweep. If it fails, the next one makes up for it.
    pub async fn run(&self, sweep: Sweep<A>) {
        if sweep.scope == Scope::Changes && sweep.changed.is_empty() {
            return;
        }
        let _turn = self.turn.lock().await;
        let scope = sweep.scope;
        let inherited = blocking(move || sweep.execute()).await;
        let mut state = self.state.lock();
        match inherited {
            Some(inherited) => state.inherited.extend(inherited),
            None if state.has_services => state.retry_scope = scope.max(Scope::Services),
            None => state.retry_scope = scope.max(Scope::Fronts),
        }
    }

    /// Deletes all flows from and to a pod that is gone, so that the next pod with its address
    /// inherits none.
    pub async fn forget_pod(&self, pod: A) {
        self.state.lock().inherited.remove(&pod.into());
        let _turn = self.turn.lock().await;
        forget_pods(Cidr::new(pod, A::BITS)).await;
    }

    /// Prepares an address for a new pod. Its previous pod may have ended while no agent was
    /// running.
    pub async fn reclaim(&self, pod: A) {
        let has_flows = self.state.lock().inherited.contains(&pod.into());
        if has_flows {
            self.forget_pod(pod).await;
        }
    }
}

impl<A: Address> Sweep<A> {
    /// Deletes the stale flows. Returns the addresses of `inherits` that have flows.
    fn execute(self) -> Result<BTreeSet<IpAddr>> {
        let interfaces = getifaddrs().map_err(|error| kernel("list addresses", &error))?;
        let own = interfaces.filter_map(|it| ip_of(&it.address?)).collect();
        let mut inherited = BTreeSet::new();
        let flows = forget::<A>(|flow| {
            if let Some(pods) = self.inherits {
                inherited.extend(ends(flow).into_iter().filter(|ip| contains(pods, *ip)));
            }
            self.translation.is_stale(flow, &self.changed, self.scope, &own)
        })?;
        let connection = |flow: &Flow| match (flow.protocol, flow.destination, flow.client) {
            (Protocol::Tcp, SocketAddr::V4(server), SocketAddr::V4(client)) if flow.has_reply => {
                Some((server, client))
            }
            _ => None,
        };
        let connections: Vec<_> = flows.iter().filter_map(connection).collect();
        if !connections.is_empty() {
            reset::provoke(connections)?;
        }
        Ok(inherited)
    }
}

/// The pod CIDRs of a bridge that is about to be removed.
pub struct BridgePrefixes {
    ipv4: Vec<Cidr>,
    ipv6: Vec<Cidr<Ipv6Addr>>,
}

impl BridgePrefixes {
    pub fn of(bridge: &str) -> Self {
        Self { ipv4: prefixes(bridge), ipv6: prefixes(bridge) }
    }

    /// Deletes all flows from and to the pods. They would outlive the rules, and keep a host port's
    /// traffic from reaching the port's next user.
    pub async fn forget(self) {
        for pods in self.ipv4 {
            forget_pods(pods).await;
        }
        for pods in self.ipv6 {
            forget_pods(pods).await;
        }
    }
}

fn prefixes<A: Address>(link: &str) -> Vec<Cidr<A>> {
    let interfaces = getifaddrs().into_iter().flatten();
    let prefixes = interfaces.filter(|it| it.interface_name == link);
    let prefixes = prefixes.filter_map(|it| {
        let ip = ip_of(&it.address?)?;
        let mask = ip_of(&it.netmask?)?;
        // Every link has the same link-local prefix.
        if matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()) {
            return None;
        }
        let length = A::from_ip(mask)?.number().count_ones();
        Some(Cidr::new(A::from_ip(ip)?, length as u8))
    });
    prefixes.collect()
}

async fn forget_pods<A: Address>(pods: Cidr<A>) {
    let is_theirs = move |flow: &Flow| ends(flow).into_iter().any(|ip| contains(pods, ip));
    blocking(move || forget::<A>(is_theirs)).await;
}

fn ends(flow: &Flow) -> [IpAddr; 2] {
    [flow.client.ip(), flow.endpoint.ip()]
}

pub(super) fn forget<A: Address>(is_stale: impl FnMut(&Flow) -> bool) -> Result<Vec<Flow>> {
    let flows = conntrack::forget::<A>(is_stale)
        .map_err(|error| kernel("delete conntrack entries", &error))?;
    tracing::debug!(n_entries = flows.len(), "deleted stale conntrack entries");
    Ok(flows)
}

/// Runs `work` on a thread for blocking calls, and logs its failure.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Option<T> {
    let outcome = tokio::task::spawn_blocking(work).await.ok()?;
    let warn = |error: &crate::Error| {
        tracing::warn!(
            %error,
            "failed to delete stale conntrack entries. UDP clients may keep sending to endpoints \
             that are gone."
        );
    };
    outcome.inspect_err(warn).ok()
}

pub(super) fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = address.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
    ipv4.or_else(|| address.as_sockaddr_in6().map(|it| IpAddr::V6(it.ip())))
}
