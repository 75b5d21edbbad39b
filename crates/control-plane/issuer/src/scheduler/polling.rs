//! Background jobs that find out whether a certificate should be ordered sooner than planned. One
//! job asks the ACME server for renewal times. The other job looks at hosts that have failed
//! validation. It repeats their self-check, which tests whether a host name leads to this cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Outcome, Pass, Scheduler};
use crate::acme::renewal_info::{self, Advice};
use crate::acme::self_check;
use crate::requests::Request;
use crate::secret::{self, State};

/// The number of certificates that one job asks the server about.
const MAX_ASKED: usize = 32;
/// The interval between self-checks of a failing host is a tenth of the time since the host first
/// failed, clamped to this range. Checks must stay rare, because each check publishes a dummy
/// challenge to all nodes and then withdraws it.
const MIN_CHECK_INTERVAL_MS: u64 = 20_000;
const MAX_CHECK_INTERVAL_MS: u64 = 10 * 60_000;

impl Scheduler {
    /// Starts a job that asks the ACME server at `directory` when to renew the certificates that it
    /// has issued. The job covers the certificates that the server was never asked about, or is due
    /// to be asked about again.
    pub(super) fn ask_when_to_renew(&mut self, pass: &Pass, requests: &[Request], directory: &str) {
        if self.is_asking {
            return;
        }
        let outdated = requests.iter().filter_map(|Request { secret, .. }| {
            let state = secret::state(&*pass.snapshot.get(secret)?);
            let certificate = match &*state {
                State::Own(own) if own.issuer == directory => own.id.clone()?,
                _ => return None,
            };
            let known = self.progress.get(secret)?.advice.clone();
            let known = known.filter(|it| it.certificate == certificate);
            let advice =
                known.unwrap_or(Advice { certificate, renew_at_ms: None, ask_again_ms: 0 });
            (advice.ask_again_ms <= pass.now_ms).then(|| (secret.clone(), advice))
        });
        let (secrets, mut all): (Vec<_>, Vec<_>) = outdated.take(MAX_ASKED).unzip();
        if all.is_empty() {
            return;
        }
        self.is_asking = true;
        let context = Arc::clone(&self.context);
        let settings = Arc::clone(&pass.settings);
        let directory = directory.to_owned();
        self.jobs.push(Box::pin(async move {
            renewal_info::refresh(&context, &settings, &directory, &mut all).await;
            Outcome::Advised(secrets.into_iter().zip(all).collect())
        }));
    }

    /// Starts the self-checks that are due. They share a limited number of job slots with
    /// certificate orders, and only use the slots that are still free. Returns when the next check
    /// is due.
    pub(super) fn check_failing_hosts(&mut self, pass: &Pass, requests: &[Request]) -> Option<u64> {
        let checks = requests.iter().filter_map(|request| {
            let progress = self.progress.get(&request.secret)?;
            let unreached = || progress.failing.iter().filter(|(_, it)| it.is_unreached);
            let since_ms = unreached().map(|(_, it)| it.since_ms).max()?;
            let interval_ms = (pass.now_ms.saturating_sub(since_ms) / 10)
                .clamp(MIN_CHECK_INTERVAL_MS, MAX_CHECK_INTERVAL_MS);
            let hosts = BTreeSet::from_iter(unreached().map(|(host, _)| host.clone()));
            Some((progress.checked_ms + interval_ms, request, hosts))
        });
        let mut checks = Vec::from_iter(checks);
        checks.sort_by_key(|(due_ms, ..)| *due_ms);
        for (due_ms, request, hosts) in checks {
            if due_ms > pass.now_ms {
                return Some(due_ms);
            }
            if self.has_room_for(request) {
                self.running.insert(request.secret.clone(), hosts.clone());
                let context = Arc::clone(&self.context);
                let request = request.clone();
                self.jobs.push(Box::pin(async move {
                    let unreached = self_check::unreached(&context, &hosts, &request.owners).await;
                    Outcome::Checked(request.secret, &hosts - &unreached)
                }));
            }
        }
        None
    }
}
