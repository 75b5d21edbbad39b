//! The ledger records recent ACME orders, and decides when the next order may begin.
//!
//! The rate limits are a little below those of Let's Encrypt. The ledger is stored in a ConfigMap.
//! An order is recorded as failed before it begins, so neither a crash nor a change of leader
//! resets a limit. Where several hosts count against one limit, each namespace may only use a share
//! of that limit.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_settings::ClusterSettings;
use kontiki_state::Snapshot;
use serde::{Deserialize, Serialize};

use crate::cluster::{Data, config_map_data};
use crate::secret::request_digest;
use crate::{Context, Error, digest, is_within_share};

pub const NAME: &str = "kontiki-acme-orders";

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const WEEK_MS: u64 = 7 * 24 * HOUR_MS;
const ORDERS: Rate = Rate { count: 250, window_ms: 3 * HOUR_MS };
/// Renewals have a reserve beyond `ORDERS`, so that new certificates cannot hold them up.
const ORDERS_WITH_RESERVE: Rate = Rate { count: 290, ..ORDERS };
const FAILED_VALIDATIONS: Rate = Rate { count: 4, window_ms: HOUR_MS };
const DUPLICATES: Rate = Rate { count: 4, window_ms: WEEK_MS };
const PER_DOMAIN: Rate = Rate { count: 45, window_ms: WEEK_MS };
/// The only server to which `PER_DOMAIN` applies. The limit would delay orders at other servers for
/// no reason.
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/";
/// The pause after the first failure. It grows fourfold with each further one.
const FIRST_BACK_OFF_MS: u64 = MINUTE_MS;
const MAX_BACK_OFF_MS: u64 = 6 * HOUR_MS;
/// The longest pause for a host that has also failed the self-check. Such a host has probably moved
/// to another server.
const MAX_UNREACHED_BACK_OFF_MS: u64 = 24 * HOUR_MS;
/// The longest pause after an order that did not reach the server. It is short, because such an
/// order does not count against the server's rate limits.
const MAX_UNREACHABLE_BACK_OFF_MS: u64 = 15 * MINUTE_MS;
/// The maximum size of the ledger. The oldest entries are dropped to stay below it.
const MAX_BYTES: usize = 512 << 10;

struct Rate {
    count: usize,
    window_ms: u64,
}

impl Rate {
    /// The earliest time at which this rate allows another event. `times_ms` are the times of the
    /// previous events, in ascending order.
    fn next_ms(&self, times_ms: &[u64]) -> u64 {
        times_ms.iter().rev().nth(self.count - 1).map_or(0, |ms| ms.saturating_add(self.window_ms))
    }

    /// The earliest time at which a namespace is within its share of this rate again. `all_ms` are
    /// the times of the events of all namespaces, and `own_ms` those of this namespace.
    fn next_in_share_ms(&self, own_ms: &[u64], all_ms: &[u64]) -> u64 {
        let expiry_ms = |ms: &u64| ms.saturating_add(self.window_ms);
        let is_allowed = |at_ms: &u64| {
            let n_recent =
                |times: &[u64]| times.len() - times.partition_point(|ms| expiry_ms(ms) <= *at_ms);
            is_within_share(n_recent(own_ms), self.count.saturating_sub(n_recent(all_ms)))
        };
        std::iter::once(0).chain(all_ms.iter().map(expiry_ms)).find(is_allowed).unwrap_or(0)
    }
}

/// The reason why an order has to wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Limit {
    #[error("the last order failed")]
    BackOff,
    #[error("the ACME server is overloaded")]
    Overloaded,
    #[error("this namespace has used its share of the cluster's limit of {} orders per 3 hours", ORDERS.count)]
    ShareOfOrders,
    #[error("this namespace has used its share of the domain's limit of {} certificates per week", PER_DOMAIN.count)]
    ShareOfDomain,
    #[error("{} orders were placed within 3 hours", ORDERS.count)]
    Orders,
    #[error("the validation of a host failed {} times within an hour", FAILED_VALIDATIONS.count)]
    FailedValidations,
    #[error("{} certificates were issued for the domain within a week", PER_DOMAIN.count)]
    PerDomain,
    #[error("{} certificates were issued for these hosts within a week", DUPLICATES.count)]
    Duplicates,
}

/// The properties of an ACME order that the rate limits depend on.
#[derive(Clone)]
pub struct Order {
    pub directory: String,
    namespace: String,
    pub hosts: BTreeSet<String>,
    /// Whether the order replaces a certificate of this issuer that is due, without adding a host.
    pub is_renewal: bool,
    /// The digest of the ACME settings. Failures are recorded under keys that include this digest,
    /// so correcting a setting ends the back-off.
    options: String,
}

impl Order {
    pub fn new(
        directory: &str,
        settings: &ClusterSettings,
        namespace: &str,
        hosts: &BTreeSet<String>,
        is_renewal: bool,
    ) -> Self {
        let options = [&settings.acme_email, &settings.acme_ca_bundle];
        let options = digest(options.into_iter().flatten().map(String::as_str).chain([directory]));
        Self {
            directory: directory.to_owned(),
            namespace: namespace.to_owned(),
            hosts: hosts.clone(),
            is_renewal,
            options,
        }
    }

    pub fn request_digest(&self) -> String {
        request_digest(&self.directory, &self.hosts)
    }

    /// The key under which failures of this order are recorded.
    fn attempt_key(&self) -> String {
        request_digest(&self.options, &self.hosts)
    }

    /// The key under which the consecutive failed validations of a host are recorded.
    fn host_key(&self, host: &str) -> String {
        digest([&self.options, "failing host", host])
    }

    /// The key of a counter for this order's ACME server. `counted` is the kind of counter, and
    /// `name` is the host or domain, if any.
    fn key(&self, counted: &str, name: &str) -> String {
        digest([&self.directory, counted, name])
    }

    /// The key that counts how much this order's namespace has contributed to the counter at `key`.
    fn share_key(&self, key: &str) -> String {
        digest([key, &self.namespace])
    }

    /// The keys of the `PER_DOMAIN` counters that the certificate counts against.
    fn domain_keys(&self) -> BTreeSet<String> {
        let is_limited = self.directory.starts_with(LETS_ENCRYPT) && !self.is_renewal;
        if !is_limited {
            return BTreeSet::new();
        }
        self.hosts.iter().map(|host| self.key("domain", registered_domain(host))).collect()
    }
}

/// A `Retry-After` header from the ACME server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryAfter {
    pub until_ms: u64,
    /// Whether the pause applies to all orders (status 503), or only to this order (status 429).
    pub is_overload: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Ledger {
    /// The latest times of each kind of event, in Unix milliseconds.
    times: BTreeMap<String, Vec<u64>>,
    back_offs: BTreeMap<String, BackOff>,
    /// The hosts whose last validation has failed, each with the number of consecutive failures.
    hosts: BTreeMap<String, (u32, HostBackOff)>,
}

/// The pause of a host whose validation has failed.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostBackOff {
    /// The time of the first of the consecutive failures.
    pub since_ms: u64,
    pub until_ms: u64,
    /// Whether the host had also failed the self-check. The pause is then longer, and ends when the
    /// host passes that check.
    pub is_unreached: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct BackOff {
    failures: u32,
    until_ms: u64,
}

impl Ledger {
    pub fn read(snapshot: &Snapshot) -> Self {
        Self::from_data(&config_map_data(snapshot, NAME))
    }

    /// A damaged ledger counts as empty, as does one that an administrator has deleted.
    fn from_data(data: &Data) -> Self {
        data.get("ledger").and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
    }

    pub async fn update(context: &Context, change: impl Fn(&mut Self, u64)) -> Result<(), Error> {
        let edit = |data: &mut Data| {
            let mut ledger = Self::from_data(data);
            let now_ms = context.cluster.clock.unix_ms();
            change(&mut ledger, now_ms);
            data.insert("ledger".to_owned(), ledger.prune_and_encode(now_ms));
        };
        context.edit_config_map(NAME, edit).await
    }

    /// The hosts of an order that must wait after a failed validation. `returned` are the hosts
    /// that have passed the self-check since their last failure.
    pub fn failing_hosts(
        &self,
        order: &Order,
        returned: &BTreeSet<String>,
        now_ms: u64,
    ) -> BTreeMap<String, HostBackOff> {
        let back_off = |host: &String| {
            let (_, mut back_off) = *self.hosts.get(&order.host_key(host))?;
            if back_off.is_unreached && returned.contains(host) {
                (back_off.until_ms, back_off.is_unreached) = (0, false);
            }
            let allowed_ms = FAILED_VALIDATIONS.next_ms(self.times(&order.key("failures", host)));
            back_off.until_ms = back_off.until_ms.max(allowed_ms);
            (back_off.until_ms > now_ms).then(|| (host.clone(), back_off))
        };
        order.hosts.iter().filter_map(back_off).collect()
    }

    fn times(&self, key: &str) -> &[u64] {
        self.times.get(key).map_or(&[], Vec::as_slice)
    }

    /// Until when an order has to wait, and why. `None` if it may begin.
    pub fn wait(&self, order: &Order, now_ms: u64) -> Option<(u64, Limit)> {
        let times = |key: &str| self.times(key);
        let back_off = |key: &str| self.back_offs.get(key).map_or(0, |it| it.until_ms);
        let issued = times(&order.request_digest());
        let mut duplicate_ms = DUPLICATES.next_ms(issued);
        if order.is_renewal {
            // A renewal waits at most an hour, because private CAs issue certificates that last a
            // day or less.
            duplicate_ms = duplicate_ms.min(issued.last().map_or(0, |ms| ms + HOUR_MS));
        }
        let share = |rate: &Rate, key: &str| {
            rate.next_in_share_ms(times(&order.share_key(key)), times(key))
        };
        let orders = order.key("orders", "");
        let order_rate = if order.is_renewal { &ORDERS_WITH_RESERVE } else { &ORDERS };
        let mut waits = vec![
            (back_off(&order.attempt_key()), Limit::BackOff),
            (back_off(&order.key("overload", "")), Limit::Overloaded),
            (order_rate.next_ms(times(&orders)), Limit::Orders),
            (share(order_rate, &orders), Limit::ShareOfOrders),
            (duplicate_ms, Limit::Duplicates),
        ];
        for host in &order.hosts {
            let failures = times(&order.key("failures", host));
            waits.push((FAILED_VALIDATIONS.next_ms(failures), Limit::FailedValidations));
        }
        for key in order.domain_keys() {
            waits.push((PER_DOMAIN.next_ms(times(&key)), Limit::PerDomain));
            waits.push((share(&PER_DOMAIN, &key), Limit::ShareOfDomain));
        }
        waits.into_iter().max().filter(|(until_ms, _)| *until_ms > now_ms)
    }

    pub fn begin(&mut self, order: &Order, now_ms: u64) {
        let key = order.key("orders", "");
        self.count(order.share_key(&key), &ORDERS_WITH_RESERVE, now_ms);
        self.count(key, &ORDERS_WITH_RESERVE, now_ms);
        let back_off = self.back_offs.entry(order.attempt_key()).or_default();
        back_off.failures = back_off.failures.saturating_add(1);
        back_off.until_ms = now_ms + back_off_ms(back_off.failures).min(MAX_BACK_OFF_MS);
    }

    pub fn succeed(&mut self, order: &Order, now_ms: u64) {
        self.back_offs.remove(&order.attempt_key());
        for host in &order.hosts {
            self.hosts.remove(&order.host_key(host));
        }
        self.count(order.request_digest(), &DUPLICATES, now_ms);
        for key in order.domain_keys() {
            self.count(order.share_key(&key), &PER_DOMAIN, now_ms);
            self.count(key, &PER_DOMAIN, now_ms);
        }
    }

    /// Records a failed order. `unreached` are the hosts that failed the self-check before the
    /// order.
    pub fn fail(
        &mut self,
        order: &Order,
        error: &Error,
        retry: Option<RetryAfter>,
        unreached: &BTreeSet<String>,
        now_ms: u64,
    ) {
        let back_off = self.back_offs.entry(order.attempt_key()).or_default();
        let max_ms = match error {
            Error::Unreachable(_) => MAX_UNREACHABLE_BACK_OFF_MS,
            _ => MAX_BACK_OFF_MS,
        };
        let asked_ms = retry.map_or(0, |retry| retry.until_ms.min(now_ms + WEEK_MS));
        back_off.until_ms = asked_ms.max(now_ms + back_off_ms(back_off.failures).min(max_ms));
        if retry.is_some_and(|retry| retry.is_overload) {
            let all = BackOff { failures: 0, until_ms: asked_ms.min(now_ms + MAX_BACK_OFF_MS) };
            self.back_offs.insert(order.key("overload", ""), all);
        }
        if let Error::Validation { hosts, .. } = error {
            for host in order.hosts.iter().filter(|host| hosts.contains(host)) {
                self.fail_host(order, host, unreached.contains(host), now_ms);
                // The host's back-off replaces the order's, unless the server has asked to wait.
                if retry.is_none() {
                    self.back_offs.remove(&order.attempt_key());
                }
            }
        }
    }

    fn fail_host(&mut self, order: &Order, host: &str, is_unreached: bool, now_ms: u64) {
        self.count(order.key("failures", host), &FAILED_VALIDATIONS, now_ms);
        let key = order.host_key(host);
        let previous = self.hosts.get(&key);
        let n_failures = previous.map_or(1, |(n_failures, _)| n_failures.saturating_add(1));
        let since_ms = previous.map_or(now_ms, |(_, back_off)| back_off.since_ms);
        let pause_ms = if is_unreached {
            back_off_ms(n_failures.saturating_add(1)).min(MAX_UNREACHED_BACK_OFF_MS)
        } else {
            back_off_ms(n_failures).min(MAX_BACK_OFF_MS)
        };
        let back_off = HostBackOff { since_ms, until_ms: now_ms + pause_ms, is_unreached };
        self.hosts.insert(key, (n_failures, back_off));
    }

    fn count(&mut self, key: String, rate: &Rate, now_ms: u64) {
        let times = self.times.entry(key).or_default();
        times.push(now_ms);
        times.drain(..times.len().saturating_sub(rate.count));
    }

    fn prune_and_encode(&mut self, now_ms: u64) -> String {
        let mut kept_ms = WEEK_MS;
        loop {
            let oldest_ms = now_ms.saturating_sub(kept_ms);
            self.times.retain(|_, times| times.last().is_some_and(|ms| *ms >= oldest_ms));
            self.back_offs.retain(|_, back_off| back_off.until_ms >= oldest_ms);
            self.hosts.retain(|_, (_, back_off)| back_off.until_ms >= oldest_ms);
            let json = serde_json::to_string(self).expect("a ledger serializes");
            if json.len() <= MAX_BYTES || kept_ms == 0 && self.hosts.is_empty() {
                return json;
            }
            if kept_ms == 0 {
                self.hosts.clear();
            }
            kept_ms /= 2;
        }
    }
}

fn back_off_ms(n_failures: u32) -> u64 {
    let factor = 4u64.saturating_pow(n_failures.saturating_sub(1));
    FIRST_BACK_OFF_MS.saturating_mul(factor)
}

/// Estimates a host's registered domain without the public suffix list: its last two labels, or
/// three below a suffix such as `co.uk`.
fn registered_domain(host: &str) -> &str {
    let lengths: Vec<usize> = host.rsplit('.').map(str::len).collect();
    let n_labels = if matches!(lengths[..], [2, 0..=3, ..]) { 3 } else { 2 };
    host.rmatch_indices('.').nth(n_labels - 1).map_or(host, |(idx, _)| &host[idx + 1..])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(hosts: &[&str], is_renewal: bool) -> Order {
        let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
        Order::new(LETS_ENCRYPT, &ClusterSettings::default(), "red", &hosts, is_renewal)
    }

    fn invalid(host: &str) -> Error {
        Error::Validation { hosts: vec![host.to_owned()], detail: String::new() }
    }

    #[test]
    fn back_off_grows_and_an_unfinished_order_counts_as_failed() {
        let mut ledger = Ledger::default();
        let order = order(&["a.test"], false);
        let mut now_ms = 0;
        let mut pauses_min = Vec::new();
        for _ in 0..7 {
            ledger.begin(&order, now_ms);
            let (until_ms, _) = ledger.wait(&order, now_ms).unwrap();
            pauses_min.push((until_ms - now_ms) / MINUTE_MS);
            now_ms = until_ms;
        }
        assert_eq!(pauses_min, [1, 4, 16, 64, 256, 360, 360]);
    }

    #[test]
    fn failures_of_a_host_count_in_every_order_that_has_it() {
        let mut ledger = Ledger::default();
        for other in ["a.test", "b.test", "c.test", "d.test"] {
            let order = order(&["bad.test", other], false);
            assert_eq!(ledger.wait(&order, 0), None);
            ledger.fail(&order, &invalid("bad.test"), None, &BTreeSet::new(), 0);
        }
        let wait = ledger.wait(&order(&["bad.test"], false), 0);
        assert_eq!(wait, Some((HOUR_MS, Limit::FailedValidations)));
        assert_eq!(ledger.wait(&order(&["a.test"], false), 0), None);
    }

    #[test]
    fn host_that_fails_the_self_check_is_tried_less_often_until_it_passes() {
        for (is_unreached, expected_min) in
            [(false, [1, 4, 16, 64, 256, 360, 360]), (true, [4, 16, 64, 256, 1024, 1440, 1440])]
        {
            let mut ledger = Ledger::default();
            let order = order(&["a.test", "bad.test"], false);
            let none = BTreeSet::new();
            let unreached = if is_unreached { &order.hosts } else { &none };
            let mut now_ms = 0;
            let mut pauses_min = Vec::new();
            for _ in 0..7 {
                assert!(ledger.failing_hosts(&order, &none, now_ms).is_empty());
                ledger.begin(&order, now_ms);
                ledger.fail(&order, &invalid("bad.test"), None, unreached, now_ms);
                let after_return = ledger.failing_hosts(&order, &order.hosts, now_ms);
                assert_eq!(after_return.is_empty(), is_unreached);
                let failing = ledger.failing_hosts(&order, &none, now_ms);
                assert_eq!((failing.len(), failing["bad.test"].since_ms), (1, 0));
                pauses_min.push((failing["bad.test"].until_ms - now_ms) / MINUTE_MS);
                now_ms = failing["bad.test"].until_ms;
            }
            assert_eq!(pauses_min, expected_min);
            ledger.succeed(&order, now_ms);
            assert!(ledger.hosts.is_empty());
        }
    }

    #[test]
    fn failure_of_a_host_that_was_not_ordered_pauses_the_order() {
        let mut ledger = Ledger::default();
        let order = order(&["a.test"], false);
        ledger.begin(&order, 0);
        ledger.fail(&order, &invalid("other.test"), None, &BTreeSet::new(), 0);
        assert_eq!(ledger.wait(&order, 0), Some((MINUTE_MS, Limit::BackOff)));
    }

    #[test]
    fn new_certificates_leave_orders_for_renewals() {
        let mut ledger = Ledger::default();
        let nth = |idx: usize| order(&[&format!("{idx}.test")], false);
        (0..188).for_each(|idx| ledger.begin(&nth(idx), 0));
        (188..250).for_each(|idx| ledger.begin(&Order { namespace: "blue".into(), ..nth(idx) }, 0));
        assert!(ledger.wait(&order(&["shop.test"], false), 0).is_some());
        let renewal = Order { namespace: "blue".into(), ..order(&["shop.test"], true) };
        assert_eq!(ledger.wait(&renewal, 0), None);
    }

    #[test]
    fn retry_after_applies_to_one_order_or_to_all() {
        for is_overload in [false, true] {
            let mut ledger = Ledger::default();
            let first = order(&["a.test"], false);
            let retry = RetryAfter { until_ms: HOUR_MS, is_overload };
            ledger.fail(&first, &Error::Refused(String::new()), Some(retry), &BTreeSet::new(), 0);
            assert_eq!(ledger.wait(&first, 0).unwrap().0, HOUR_MS);
            assert_eq!(ledger.wait(&order(&["b.test"], false), 0).is_some(), is_overload);
        }
    }

    #[test]
    fn issued_certificates_are_limited_but_renewals_go_on() {
        let mut ledger = Ledger::default();
        (0..4).for_each(|_| ledger.succeed(&order(&["a.shop.co.uk"], false), 0));
        let wait = |ledger: &Ledger, host, is_renewal| ledger.wait(&order(&[host], is_renewal), 0);
        assert_eq!(wait(&ledger, "a.shop.co.uk", false), Some((WEEK_MS, Limit::Duplicates)));
        assert_eq!(wait(&ledger, "a.shop.co.uk", true), Some((HOUR_MS, Limit::Duplicates)));
        (4..45).for_each(|idx| ledger.succeed(&order(&[&format!("{idx}.shop.co.uk")], false), 0));
        assert_eq!(wait(&ledger, "shop.co.uk", false), Some((WEEK_MS, Limit::PerDomain)));
        assert_eq!(wait(&ledger, "shop.co.uk", true), None);
        assert_eq!(wait(&ledger, "other.co.uk", false), None);
        (0..250).for_each(|idx| ledger.begin(&order(&[&format!("{idx}.test")], false), 0));
        assert_eq!(wait(&ledger, "other.co.uk", false), Some((3 * HOUR_MS, Limit::Orders)));
    }

    #[test]
    fn oldest_entries_make_room() {
        let mut ledger = Ledger::default();
        for idx in 0..20_000 {
            ledger.times.insert(digest([&*idx.to_string()]), vec![WEEK_MS / 20_000 * idx]);
        }
        assert!(ledger.prune_and_encode(WEEK_MS).len() <= MAX_BYTES);
        assert!(ledger.times.contains_key(&digest(["19999"])));
    }

    #[test]
    fn namespace_gets_only_its_share_of_the_orders_and_of_a_domain() {
        for (succeeds, shares, wait) in [
            (false, [188, 47], (3 * HOUR_MS, Limit::ShareOfOrders)),
            (true, [34, 9], (WEEK_MS, Limit::ShareOfDomain)),
        ] {
            let mut ledger = Ledger::default();
            let nth = |namespace: &str, idx: usize| Order {
                namespace: namespace.to_owned(),
                ..order(&[&format!("{namespace}-{idx}.shop.test")], false)
            };
            for (namespace, share) in ["red", "blue"].into_iter().zip(shares) {
                for order in (0..share).map(|idx| nth(namespace, idx)) {
                    assert_eq!(ledger.wait(&order, 0), None);
                    ledger.begin(&order, 0);
                    if succeeds {
                        ledger.succeed(&order, 0);
                    }
                }
                assert_eq!(ledger.wait(&nth(namespace, share), 0), Some(wait));
                assert_eq!(ledger.wait(&nth(namespace, share), wait.0), None);
            }
        }
    }
}
