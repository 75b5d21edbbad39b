//! The issuer's loop: decides what each requested Secret needs, and runs a few jobs at a time.
//!
//! ```text
//! missing or due ──ledger allows──▶ issuing ──▶ held in memory ──write──▶ current
//!       ▲                              │             ▲   │ failed: pause     │
//!       └────────── failed: back-off ◀─┘             └───┘                   ▼ due again
//! ```

mod polling;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use instant_acme::CertificateIdentifier;
use kontiki_apimachinery::time::rfc3339;
use kontiki_base::metrics::FAMILIES;
use kontiki_base::resources::NAMESPACES;
use kontiki_queries::certificates;
use kontiki_routes::certificate::TlsCertificate;
use kontiki_routes::challenges;
use kontiki_routes::issuance::{self, ISSUE_FAILED, ISSUED, ISSUING, NOT_ISSUED};
use kontiki_settings::ClusterSettings;
use kontiki_state::{Key, Object, Snapshot};
use tokio::time::{Instant, sleep, sleep_until};

use crate::acme::renewal_info::Advice;
use crate::changes::{Changes, DEBOUNCE};
use crate::cluster::config_map_data;
use crate::ledger::{HostBackOff, Ledger, Limit, Order};
use crate::requests::{self, Mode, Request};
use crate::secret::{self, Issued, State, request_digest};
use crate::selection::{self, Selection};
use crate::{Context, Error, Event, acme, is_within_share, local};

/// The number of concurrent jobs, which also bounds the pending challenges.
const MAX_JOBS: usize = 4;
/// The longest sleep between passes. It limits how long a jump of the wall clock goes unnoticed.
const MAX_SLEEP_MS: u64 = 60_000;
/// How long a Secret must be missing before a certificate is issued. The user may be applying
/// several manifests, of which a later one creates the Secret.
const MISSING_GRACE_MS: u64 = 2000;
/// The pause after a job has failed, unless the ledger asks for a longer one.
const PAUSE_MS: u64 = 10_000;
/// Lasting warnings are repeated at this interval, so that their events do not expire.
const REPEAT_MS: u64 = 30 * 60_000;
/// The number of hosts that an event names.
const MAX_LISTED_HOSTS: usize = 5;

/// What the loop remembers about a Secret. Losing it costs at most one order.
#[derive(Default)]
struct Progress {
    missing_since_ms: Option<u64>,
    paused_until_ms: u64,
    /// When the last job ended.
    finished_ms: u64,
    /// The newest certificate. It stays in memory after it is written, so that a deleted Secret can
    /// be restored while the rate limits allow no new order.
    held: Option<Arc<Issued>>,
    is_stored: bool,
    /// When each lasting warning was last recorded.
    warned_ms: BTreeMap<String, u64>,
    /// Why the last order failed. Later warnings repeat this, because the Event of the failure
    /// expires.
    last_error: Option<String>,
    /// The hosts that wait after a failed validation, as of this pass.
    failing: BTreeMap<String, HostBackOff>,
    /// The failing hosts that have passed the self-check since the last order.
    returned: BTreeSet<String>,
    /// When the last self-check ended.
    checked_ms: u64,
    advice: Option<Advice>,
    /// The digest of the certificate and key that the last takeover replaced.
    replaced: Option<String>,
}

enum Outcome {
    Obtained(Request, Result<Issued, Error>),
    /// A Secret was written. For a takeover, the last field is the digest of the replaced entries.
    Stored(Request, Result<Arc<Issued>, Error>, Option<String>),
    /// The failing hosts of a Secret that have passed the self-check.
    Checked(Key, BTreeSet<String>),
    Advised(Vec<(Key, Advice)>),
    CleanedUp,
}

/// What one pass has read.
struct Pass {
    snapshot: Snapshot,
    settings: Arc<ClusterSettings>,
    mode: Mode,
    /// The URL of the ACME directory, or the ID of the local CA.
    authority: String,
    ledger: Ledger,
    now_ms: u64,
}

struct Scheduler {
    context: Arc<Context>,
    jobs: FuturesUnordered<BoxFuture<'static, Outcome>>,
    /// The hosts of each Secret that has a job.
    running: BTreeMap<Key, BTreeSet<String>>,
    progress: BTreeMap<Key, Progress>,
    /// Whether a job is asking the server when to renew.
    is_asking: bool,
}

pub async fn run(context: Arc<Context>, local_by_default: bool) -> Infallible {
    let cluster = &context.cluster;
    let changes = Changes::subscribe(cluster.backend.store());
    // A new leader must see the ledger and the Secrets that the previous one has written.
    while cluster.backend.read_barrier().await.is_err() {
        sleep(DEBOUNCE).await;
    }
    let mut scheduler = Scheduler {
        context: Arc::clone(&context),
        jobs: FuturesUnordered::new(),
        running: BTreeMap::new(),
        progress: BTreeMap::new(),
        is_asking: false,
    };
    let mut requests = Vec::new();
    let mut last_mode = None;
    loop {
        let start = cluster.clock.monotonic();
        let are_requests_stale = changes.in_requests.swap(false, Ordering::SeqCst);
        let snapshot = cluster.snapshot();
        let now_ms = cluster.clock.unix_ms();
        let settings = kontiki_queries::cluster_settings(&snapshot);
        scheduler.remove_leftover_challenges(&snapshot);
        let mut wake_ms = now_ms + MAX_SLEEP_MS;
        let revision = snapshot.revision();
        if let Some(mode) = Mode::new(&settings, local_by_default) {
            // A snapshot may contain a change of the settings before the subscription reports it.
            if are_requests_stale || last_mode.as_ref() != Some(&mode) {
                requests = requests::find(&snapshot, &settings, &mode);
                last_mode = Some(mode.clone());
            }
            let authority = match &mode {
                Mode::Acme(directory) => directory.clone(),
                Mode::Local | Mode::StandIn => local::authority_id(&snapshot),
            };
            let ledger = Ledger::read(&snapshot);
            let pass = Pass { snapshot, settings, mode, authority, ledger, now_ms };
            wake_ms = scheduler.pass(&pass, &requests).map_or(wake_ms, |ms| ms.min(wake_ms));
        } else {
            // A snapshot that is kept during the wait would hold on to deleted objects.
            drop(snapshot);
            last_mode = None;
        }
        let elapsed = cluster.clock.monotonic().saturating_sub(start);
        let wake_at = Instant::now() + Duration::from_millis(wake_ms.saturating_sub(now_ms));
        let is_requested = |key: &Key| {
            scheduler.progress.contains_key(key)
                || requests.binary_search_by(|it| it.named.cmp(key)).is_ok()
        };
        tokio::select! {
            biased;
            Some(outcome) = scheduler.jobs.next() => scheduler.finish(outcome),
            () = changes.after(revision, elapsed, is_requested) => {}
            () = sleep_until(wake_at) => {}
        }
        // Jobs that end together share the next pass.
        while let Some(outcome) = scheduler.jobs.next().now_or_never().flatten() {
            scheduler.finish(outcome);
        }
    }
}

impl Scheduler {
    /// Starts the jobs that are due. Returns the time of the next pass.
    fn pass(&mut self, pass: &Pass, requests: &[Request]) -> Option<u64> {
        let mut previous = std::mem::take(&mut self.progress);
        let mut served_ms = BTreeMap::<&str, u64>::new();
        for (secret, progress) in &previous {
            let latest_ms = served_ms.entry(&secret.namespace).or_default();
            *latest_ms = progress.finished_ms.max(*latest_ms);
        }
        // Renewals come first, so that new requests cannot use up the limits before them. Otherwise
        // namespaces take turns.
        let mut ordered: Vec<&Request> = requests.iter().collect();
        ordered.sort_by_cached_key(|Request { secret, .. }| {
            let stored = pass.snapshot.get(secret);
            let advice = previous.get(secret).and_then(|it| it.advice.as_ref());
            let due_ms = stored.as_ref().and_then(|it| secret::state(it).renewal_time_ms(advice));
            let can_wait = due_ms.is_none_or(|ms| ms > pass.now_ms);
            (can_wait, stored.is_none(), served_ms.get(&*secret.namespace).copied())
        });
        let mut wake_ms = None;
        for request in ordered {
            let mut progress = previous.remove(&request.secret).unwrap_or_default();
            wake_ms = self.advance(pass, request, &mut progress).into_iter().chain(wake_ms).min();
            self.progress.insert(request.secret.clone(), progress);
        }
        if let Mode::Acme(directory) = &pass.mode {
            self.ask_when_to_renew(pass, requests, directory);
            wake_ms = self.check_failing_hosts(pass, requests).into_iter().chain(wake_ms).min();
        }
        wake_ms
    }

    /// Starts a job for a Secret if it needs one. If the Secret has to wait, returns until when.
    fn advance(&mut self, pass: &Pass, request: &Request, progress: &mut Progress) -> Option<u64> {
        progress.failing.clear();
        let stored = pass.snapshot.get(&request.secret);
        let state = stored.as_deref().map(secret::state);
        let is_replaced =
            request.named != request.secret && pass.snapshot.get(&request.named).is_some();
        let namespace = pass.snapshot.find(NAMESPACES, "", &request.secret.namespace)?;
        let is_left_alone = match state.as_deref() {
            None => request.names_other_issuer,
            Some(State::Foreign) => true,
            Some(State::Transferable(takeover)) => pass.now_ms < takeover.due_ms,
            Some(State::Own(_)) => false,
        };
        if is_replaced || namespace.header.deleting || is_left_alone {
            *progress = Progress::default();
            return None;
        }
        for refusal in &request.refusals {
            self.warn(request, progress, refusal.clone(), pass.now_ms);
        }
        if let Some(State::Transferable(takeover)) = state.as_deref()
            && let Some(cause) =
                takeover.obstacle(request, &pass.mode, progress.replaced.as_deref())
        {
            let message = format!("Kontiki does not take over the Secret, because {cause}");
            self.warn(request, progress, message, pass.now_ms);
            return None;
        }
        let due_ms =
            due_ms(pass, request, state.as_deref(), progress).max(progress.paused_until_ms);
        if pass.now_ms < due_ms {
            return Some(due_ms);
        }
        if request.hosts.is_empty() || !self.has_room_for(request) {
            return None;
        }
        let held = progress.held.clone().filter(|it| {
            it.not_after_ms > pass.now_ms
                && it.hosts.is_subset(&request.hosts)
                && it.request_digest == request_digest(&pass.authority, &it.hosts)
        });
        if !progress.is_stored
            && let Some(held) = held
        {
            self.store(request, stored, held);
            return None;
        }
        let Mode::Acme(directory) = &pass.mode else {
            self.obtain(pass, request, None, None);
            return None;
        };
        let until_ms = self.order(pass, request, directory, stored.as_deref(), progress)?;
        if stored.is_none()
            && let Some(held) = held
        {
            self.store(request, stored, held);
        }
        Some(until_ms)
    }

    /// Starts an ACME order for the hosts that may be ordered now. If the order has to wait,
    /// returns until when.
    fn order(
        &mut self,
        pass: &Pass,
        request: &Request,
        directory: &str,
        stored: Option<&Object>,
        progress: &mut Progress,
    ) -> Option<u64> {
        let state = stored.map(secret::state);
        let parsed = stored.map(certificates::parse);
        let current = parsed.as_deref().and_then(|it| it.as_ref().ok());
        let own = match state.as_deref() {
            Some(State::Own(own)) if own.issuer == directory => Some(own),
            _ => None,
        };
        let renewal_ms = state.as_ref().and_then(|it| it.renewal_time_ms(progress.advice.as_ref()));
        let is_due = own.is_none() || renewal_ms.is_some_and(|ms| ms <= pass.now_ms);
        let namespace = &request.secret.namespace;
        let mut order = Order::new(directory, &pass.settings, namespace, &request.hosts, false);
        progress.failing = pass.ledger.failing_hosts(&order, &progress.returned, pass.now_ms);
        self.warn_of_failing_hosts(request, progress, current, pass.now_ms);
        match selection::select(&request.hosts, &progress.failing, current, is_due, pass.now_ms) {
            Selection::Order(hosts) => order.hosts = hosts,
            Selection::WaitUntil(until_ms) => return Some(until_ms),
        }
        let is_covered = |host: &String| current.is_some_and(|it| it.covers(host));
        order.is_renewal = own.is_some() && is_due && order.hosts.iter().all(is_covered);
        let Some((until_ms, limit)) = pass.ledger.wait(&order, pass.now_ms) else {
            // The server only accepts `replaces` if the old certificate has a host in common with
            // the order.
            let replaced = if order.hosts.iter().any(is_covered) { own } else { None };
            self.obtain(pass, request, Some(order), replaced.and_then(|it| it.id.clone()));
            return None;
        };
        // A short back-off needs no warning, because the Event of the failure still explains it.
        if limit != Limit::BackOff || until_ms > pass.now_ms + REPEAT_MS {
            let cause = match &progress.last_error {
                Some(error) if limit == Limit::BackOff => format!(": {error}"),
                _ => String::new(),
            };
            let until = rfc3339(until_ms);
            let message = format!("the next order waits until {until}, because {limit}{cause}");
            self.warn(request, progress, message, pass.now_ms);
        }
        Some(until_ms)
    }

    fn warn_of_failing_hosts(
        &self,
        request: &Request,
        progress: &mut Progress,
        current: Option<&TlsCertificate>,
        now_ms: u64,
    ) {
        let Some(next) = progress.failing.values().min_by_key(|it| it.until_ms) else {
            return;
        };
        let failing = || progress.failing.keys();
        let outcome = match current {
            Some(it) if !failing().any(|host| it.covers(host)) => {
                "hosts left out of the certificate"
            }
            _ => "hosts that failed validation",
        };
        let sooner = if next.is_unreached {
            ", or as soon as the host name leads to this cluster"
        } else {
            ""
        };
        let cause = progress.last_error.as_ref().map(|error| format!(" Last error: {error}"));
        let message = format!(
            "{outcome}: {}. The next attempt is at {}{sooner}.{}",
            list(failing()),
            rfc3339(next.until_ms),
            cause.unwrap_or_default()
        );
        self.warn(request, progress, message, now_ms);
    }

    /// Whether a job for `request` may start now. Jobs that have a host in common take turns,
    /// because the server gives them the same challenge.
    fn has_room_for(&self, request: &Request) -> bool {
        let own = self.running.keys().filter(|it| it.namespace == request.secret.namespace);
        is_within_share(own.count(), MAX_JOBS - self.running.len())
            && !self.running.contains_key(&request.secret)
            && self.running.values().all(|hosts| hosts.is_disjoint(&request.hosts))
    }

    /// Starts a job that obtains a certificate: from the ACME server if there is an `order`, and
    /// otherwise from the local CA.
    fn obtain(
        &mut self,
        pass: &Pass,
        request: &Request,
        order: Option<Order>,
        replaces: Option<CertificateIdentifier<'static>>,
    ) {
        if let Some(Order { hosts, directory, .. }) = &order {
            let hosts = list(hosts.iter());
            let message = format!("ordering a certificate for {hosts} from {directory}");
            self.record(request, ISSUING, &message);
        }
        self.running.insert(request.secret.clone(), request.hosts.clone());
        let context = Arc::clone(&self.context);
        let request = request.clone();
        let settings = Arc::clone(&pass.settings);
        self.jobs.push(Box::pin(async move {
            let owners = &request.owners;
            let result = match order {
                Some(order) => acme::issue(&context, &settings, &order, replaces, owners).await,
                None => local::issue(&context, &request.hosts).await,
            };
            Outcome::Obtained(request, result)
        }));
    }

    /// Starts a job that writes the Secret. The write fails if the Secret has changed since
    /// `stored` was read.
    fn store(&mut self, request: &Request, stored: Option<Arc<Object>>, issued: Arc<Issued>) {
        self.running.insert(request.secret.clone(), BTreeSet::new());
        let context = Arc::clone(&self.context);
        let request = request.clone();
        let replaced = match stored.as_deref().map(secret::state).as_deref() {
            Some(State::Transferable(takeover)) => Some(takeover.digest.clone()),
            _ => None,
        };
        self.jobs.push(Box::pin(async move {
            let secret = issued.to_secret(&request.secret, stored.as_deref());
            let written = context.cluster.write(&request.secret, stored.as_deref(), secret).await;
            Outcome::Stored(request, written.map(|()| issued), replaced)
        }));
    }

    /// Removes the challenges that a previous leader or a failed write has left.
    fn remove_leftover_challenges(&mut self, snapshot: &Snapshot) {
        let left = config_map_data(snapshot, challenges::CONFIG_MAP);
        if left.is_empty() || !self.jobs.is_empty() {
            return;
        }
        let context = Arc::clone(&self.context);
        self.jobs.push(Box::pin(async move {
            let withdrawn =
                acme::challenges::withdraw(&context, |it| left.contains_key(it.token()));
            if let Err(error) = withdrawn.await {
                tracing::warn!(%error, "failed to remove leftover ACME challenges, will retry");
                sleep(Duration::from_millis(PAUSE_MS)).await;
            }
            Outcome::CleanedUp
        }));
    }

    fn finish(&mut self, outcome: Outcome) {
        let now_ms = self.context.cluster.clock.unix_ms();
        match outcome {
            Outcome::CleanedUp => {}
            Outcome::Advised(all) => {
                self.is_asking = false;
                for (secret, advice) in all {
                    self.progress.entry(secret).or_default().advice = Some(advice);
                }
            }
            Outcome::Checked(secret, returned) => {
                self.running.remove(&secret);
                let progress = self.progress.entry(secret).or_default();
                progress.returned.extend(returned);
                progress.checked_ms = now_ms;
            }
            Outcome::Obtained(request, result) => {
                let label = if result.is_ok() { "issued" } else { "failed" };
                FAMILIES.certificate_orders.with_labels(&[label]).inc();
                let progress = self.end_job(&request, result.as_ref().err(), now_ms);
                progress.returned.clear();
                progress.checked_ms = now_ms;
                match result {
                    Ok(issued) => {
                        progress.last_error.take_if(|_| issued.hosts == request.hosts);
                        (progress.held, progress.is_stored) = (Some(Arc::new(issued)), false);
                    }
                    Err(error) => progress.last_error = Some(error.to_string()),
                }
            }
            Outcome::Stored(request, Err(error), _) => {
                self.end_job(&request, Some(&error), now_ms);
            }
            Outcome::Stored(request, Ok(issued), replaced) => {
                let hosts = list(issued.hosts.iter());
                let end = rfc3339(issued.not_after_ms);
                let name = &request.secret.name;
                let mut message =
                    format!("stored a certificate for {hosts} in {name}. It is valid until {end}.");
                if replaced.is_some() {
                    message += " Kontiki renews this Secret from now on. The old certificate and \
                                key are kept in the Secret's entries previous-*.";
                }
                self.record(&request, ISSUED, &message);
                let progress = self.end_job(&request, None, now_ms);
                (progress.held, progress.is_stored) = (Some(issued), true);
                progress.missing_since_ms = None;
                progress.replaced = replaced.or(progress.replaced.take());
            }
        }
    }

    /// Ends an order or a write, and returns the progress of its Secret.
    fn end_job(&mut self, request: &Request, error: Option<&Error>, now_ms: u64) -> &mut Progress {
        self.running.remove(&request.secret);
        if let Some(error) = error {
            tracing::warn!(secret = %request.secret, %error, "failed to issue a certificate");
            self.record(request, ISSUE_FAILED, &error.to_string());
        }
        let progress = self.progress.entry(request.secret.clone()).or_default();
        progress.finished_ms = now_ms;
        if error.is_some() {
            progress.paused_until_ms = now_ms + PAUSE_MS;
        }
        progress
    }

    /// Records a lasting warning, unless it has been recorded recently.
    fn warn(&self, request: &Request, progress: &mut Progress, message: String, now_ms: u64) {
        progress.warned_ms.retain(|_, at_ms| now_ms.abs_diff(*at_ms) < REPEAT_MS);
        progress.warned_ms.entry(message).or_insert_with_key(|message| {
            self.record(request, NOT_ISSUED, message);
            now_ms
        });
    }

    fn record(&self, request: &Request, reason: &'static str, message: &str) {
        for owner in &request.owners {
            (self.context.cluster.record)(Event {
                involved: Arc::clone(owner),
                is_warning: [ISSUE_FAILED, NOT_ISSUED].contains(&reason),
                reason,
                message: issuance::event_message(&request.named.name, message),
            });
        }
    }
}

/// When a Secret needs a new certificate.
fn due_ms(pass: &Pass, request: &Request, state: Option<&State>, progress: &mut Progress) -> u64 {
    let Some(state) = state else {
        return *progress.missing_since_ms.get_or_insert(pass.now_ms) + MISSING_GRACE_MS;
    };
    progress.missing_since_ms = None;
    match state {
        State::Own(it) if it.request_digest != request_digest(&pass.authority, &request.hosts) => 0,
        _ => state.renewal_time_ms(progress.advice.as_ref()).unwrap_or(u64::MAX),
    }
}

fn list<'a>(mut hosts: impl Iterator<Item = &'a String>) -> String {
    let listed = Vec::from_iter(hosts.by_ref().take(MAX_LISTED_HOSTS).cloned()).join(", ");
    match hosts.count() {
        0 => listed,
        n_more => format!("{listed} and {n_more} more"),
    }
}
