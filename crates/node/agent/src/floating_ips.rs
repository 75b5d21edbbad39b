//! Runs the program in `floating-ip-hook` for each floating IP that the control plane has given to
//! this node. The hook asks the hosting provider to route the address to this machine.
//!
//! ```text
//!  chosen ─▶ run ── success ──▶ run again after 5 s, 30 s, and then every minute
//!             ▲── back-off ── failure; after several in a row, another node is chosen
//! ```
//!
//! The hook is repeated after a success, because a delayed request from the node that had the
//! address before could route the address back to that node. That node kills its hook as soon as it
//! learns of the move or loses its connection to the control plane, but a request may already be on
//! its way to the provider.

mod hook;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kontiki_agent_core::cache::{ObjectCache, parse};
use kontiki_base::backoff::Backoff;
use kontiki_base::random::SystemRandom;
use kontiki_base::resources::NODE_SETTINGS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_config::AgentConfig;
use kontiki_settings::NAME;
use kontiki_traffic::parse_settings;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::traffic::Traffic;

/// How often the node checks which addresses it has been given.
const POLL_PERIOD: Duration = Duration::from_millis(250);
/// The pauses after the first two successful runs. Together they last longer than the hook can
/// still run on the node that had the address before.
const FIRST_REPEATS: [Duration; 2] = [Duration::from_secs(5), hook::TIMEOUT];
const REPEAT_PERIOD: Duration = Duration::from_secs(60);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// After this many failures in a row, the node reports its hook as failing, so that another node is
/// chosen. This limit applies until the hook has routed the address for the first time.
const MAX_FAILED_CLAIMS: u32 = 3;
/// The limit on failures in a row once the address has been routed to this node. It is higher than
/// `MAX_FAILED_CLAIMS`, because the node still receives the traffic. A short outage of the
/// provider's API should not move the address.
const MAX_FAILED_REPEATS: u32 = 8;
/// How long the hook is reported as failing after its last failure. During this time, the node is
/// only chosen if no other node can hold the address.
const COOLDOWN: Duration = Duration::from_secs(300);

/// The health of the hook, which the node reports as a condition. The failed states carry the last
/// error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HookState {
    Ready,
    Failing(String),
    /// The cooldown is over, but no run has succeeded since.
    FailedEarlier(String),
}

impl HookState {
    /// The status, the reason and the message of the node's condition.
    pub fn condition(&self) -> (&'static str, &'static str, &str) {
        match self {
            Self::Ready => ("True", "HookConfigured", "the node can be given floating IPs"),
            Self::Failing(error) => ("False", "HookFailing", error),
            Self::FailedEarlier(error) => ("Unknown", "HookFailedEarlier", error),
        }
    }
}

/// Runs the hook once for an address. Dropping the future ends the hook.
type RunHook = Arc<dyn Fn(IpAddr) -> BoxFuture<'static, Result<(), hook::Error>> + Send + Sync>;

/// The progress of routing one address to this node.
#[derive(Clone, PartialEq, Eq)]
enum Progress {
    Pending,
    Routed,
    Failing(String),
}

/// Starts the task that runs the hook, if the config has a `floating-ip-hook`. The task publishes
/// the health of the hook in `state`.
pub fn start(
    config: &AgentConfig,
    cache: Arc<ObjectCache>,
    traffic: Arc<Traffic>,
    state: watch::Sender<Option<HookState>>,
) -> Option<AbortOnDropHandle<()>> {
    let program = config.floating_ip_hook.clone()?;
    let node = config.node_name.clone();
    let run: RunHook =
        Arc::new(move |address| Box::pin(hook::run(program.clone(), address, node.clone())));
    let node = config.node_name.clone();
    let mut known = (None, BTreeSet::new());
    let given = move || {
        // A node that is disconnected from the control plane acts as if it had no addresses,
        // because it would not learn that another node has been chosen.
        let settings = if traffic.is_assignment_current() {
            cache.json(NODE_SETTINGS, "", NAME)
        } else {
            None
        };
        if settings != known.0 {
            known = (settings.clone(), given_to(&node, settings.as_ref()));
        }
        known.1.clone()
    };
    state.send_replace(Some(HookState::Ready));
    Some(AbortOnDropHandle::new(spawn(TaskKind::Network, follow(given, run, state))))
}

/// The floating IPs that the control plane's allocator has given to `node`. An address only counts
/// if the cluster setting `floating-ips` lists it too.
fn given_to(node: &str, settings: Option<&Bytes>) -> BTreeSet<IpAddr> {
    #[derive(Deserialize)]
    struct Settings {
        pool: Option<Record>,
    }
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct Record {
        floating_ips: BTreeMap<IpAddr, Option<String>>,
    }
    let record = settings.and_then(parse::<Settings>).and_then(|it| it.pool).unwrap_or_default();
    let mut addresses = parse_settings(settings).floating_ips;
    addresses.retain(|it| record.floating_ips.get(it).and_then(Option::as_deref) == Some(node));
    addresses
}

/// Keeps a task for each address that `given` returns, and publishes the state of the hook.
async fn follow(
    mut given: impl FnMut() -> BTreeSet<IpAddr>,
    run: RunHook,
    state: watch::Sender<Option<HookState>>,
) {
    let mut claims = BTreeMap::<IpAddr, (watch::Receiver<Progress>, AbortOnDropHandle<()>)>::new();
    let mut last_failure: Option<(String, Instant)> = None;
    loop {
        let addresses = given();
        claims.retain(|address, _| addresses.contains(address));
        for address in addresses {
            claims.entry(address).or_insert_with(|| {
                let (sender, progress) = watch::channel(Progress::Pending);
                let task = spawn(TaskKind::Network, claim(address, Arc::clone(&run), sender));
                (progress, AbortOnDropHandle::new(task))
            });
        }
        let all: Vec<Progress> = claims.values().map(|(it, _)| it.borrow().clone()).collect();
        if !all.is_empty() && all.iter().all(|progress| *progress == Progress::Routed) {
            last_failure = None;
        }
        for progress in all {
            if let Progress::Failing(error) = progress {
                last_failure = Some((error, Instant::now()));
            }
        }
        let new = Some(match &last_failure {
            None => HookState::Ready,
            Some((error, at)) if at.elapsed() < COOLDOWN => HookState::Failing(error.clone()),
            Some((error, _)) => HookState::FailedEarlier(error.clone()),
        });
        if *state.borrow() != new {
            state.send_replace(new);
        }
        sleep(POLL_PERIOD).await;
    }
}

/// Runs the hook for an address until the task is aborted.
async fn claim(address: IpAddr, run: RunHook, progress: watch::Sender<Progress>) {
    tracing::info!(
        %address,
        "running the floating-ip-hook, because this node has been chosen for a floating IP"
    );
    let mut backoff = RETRY;
    let mut repeats = FIRST_REPEATS.into_iter();
    let mut n_failures = 0_u32;
    let mut max_failures = MAX_FAILED_CLAIMS;
    loop {
        let pause = match run(address).await {
            Ok(()) => {
                if progress.send_replace(Progress::Routed) != Progress::Routed {
                    tracing::info!(%address, "the hook has routed a floating IP to this node");
                }
                backoff = RETRY;
                n_failures = 0;
                max_failures = MAX_FAILED_REPEATS;
                repeats.next().unwrap_or(REPEAT_PERIOD)
            }
            Err(error) => {
                tracing::warn!(%address, %error, "the hook of a floating IP failed; retrying");
                n_failures = n_failures.saturating_add(1);
                if n_failures >= max_failures {
                    let error = format!("the hook failed for {address}: {error}");
                    progress.send_replace(Progress::Failing(error));
                }
                backoff.next_delay(&SystemRandom)
            }
        };
        sleep(pause).await;
    }
}
