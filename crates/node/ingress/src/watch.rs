//! Watches whether the requests for each site succeed, and reports the sites that fail. The leader
//! of the control plane asks for this report in each round of its health checks.
//!
//! `tally` judges the requests of visitors, and `probes` covers the sites that have no visitors.

mod probes;
mod redirect_loop;
mod tally;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use kontiki_routes::failures::{Failure, Failures, MAX_FAILURES, MAX_SUCCESSES, Success};
use kontiki_routes::{Rule, Source};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::probes::{Probes, Verdict};
pub use self::redirect_loop::Visit;
pub use self::tally::{FailedRequest, Tally, UrlHash};
use crate::Proxy;
use crate::pool::Pool;

/// Identifies a tally. It does not depend on the rest of the rule, so that an edit of an Ingress
/// does not make the proxy forget that the site fails.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct SiteKey {
    source: Arc<Source>,
    sites: Vec<String>,
}

impl SiteKey {
    fn new(rule: &Rule, source: &Arc<Source>) -> Self {
        Self { source: Arc::clone(source), sites: rule.sites() }
    }
}

#[derive(Default)]
pub struct Watch {
    tallies: Mutex<HashMap<SiteKey, Arc<Tally>>>,
    probes: Arc<Probes>,
}

impl Watch {
    pub fn tally(&self, rule: &Rule, source: &Arc<Source>) -> Arc<Tally> {
        Arc::clone(self.tallies.lock().entry(SiteKey::new(rule, source)).or_default())
    }

    /// Ends the failures that are over, and drops the tallies that no rule uses.
    pub fn settle(&self, pool: &Pool) {
        let now = Instant::now();
        self.tallies.lock().retain(|_, tally| {
            tally.settle(now, |pod| pool.lists(pod));
            tally.is_failing() || Arc::strong_count(tally) > 1
        });
    }

    fn successes(&self, now: Instant) -> Vec<Success> {
        let tallies = self.tallies.lock();
        let with_age = tallies.iter().filter_map(|(key, it)| Some((it.success_age(now)?, key)));
        let mut recent = Vec::from_iter(with_age);
        recent.sort_unstable_by_key(|(age, _)| *age);
        recent.truncate(MAX_SUCCESSES);
        Vec::from_iter(recent.into_iter().map(|(age, key)| Success {
            kind: key.source.kind.clone(),
            namespace: key.source.namespace.clone(),
            name: key.source.name.clone(),
            sites: key.sites.clone(),
            age_s: age.as_secs(),
        }))
    }
}

impl Proxy {
    /// Returns the sites that fail, and starts the probes that are due. The backends of failing
    /// sites are always probed. With `probes_all`, those of all HTTP sites are.
    pub fn failures(&self, probes_all: bool) -> Failures {
        let Watch { tallies, probes } = &self.0.watch;
        let now = Instant::now();
        let table = self.0.table.load_full();
        let backends = self.0.backends.load_full();
        let mut reported = HashSet::new();
        let mut failures = Vec::new();
        for (rule, source) in table.rules() {
            let key = SiteKey::new(rule, source);
            let tally = tallies.lock().get(&key).cloned();
            let tally = tally.as_deref();
            let is_probed = rule.is_http() && (probes_all || tally.is_some_and(Tally::is_failing));
            let probed = if is_probed { &rule.backends[..] } else { &[] };
            let Verdict { reached_at, has_connected, failure } =
                probes.check(probed, &backends, now);
            if let Some((tally, reached_at)) = tally.zip(reached_at) {
                tally.note_reached(reached_at);
            }
            let Some(failure) = tally.and_then(|it| it.failure(now)).or(failure) else {
                continue;
            };
            if failures.len() < MAX_FAILURES && reported.insert(key.clone()) {
                failures.push(Failure {
                    kind: source.kind.clone(),
                    namespace: source.namespace.clone(),
                    name: source.name.clone(),
                    sites: key.sites,
                    has_worked: has_connected || tally.is_some_and(Tally::has_worked),
                    ..failure
                });
            }
        }
        probes.remove_unused(now);
        Failures { failures, successes: self.0.watch.successes(now) }
    }
}
