//! Chooses which hosts to include in an ACME certificate order when some hosts have failed
//! validation. A host that has moved to another server must not keep the remaining hosts from
//! getting a certificate.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_routes::certificate::TlsCertificate;

use crate::ledger::HostBackOff;
use crate::takeover::at_risk_ms;

/// Sets the grace period before a failing host is dropped from its certificate. The period is the
/// certificate's lifetime divided by this number, which gives 22 hours for a lifetime of 90 days. A
/// brief outage of the host's name server therefore does not drop the host.
const GRACE_DIVISOR: u64 = 100;

#[derive(Debug, PartialEq, Eq)]
pub enum Selection {
    Order(BTreeSet<String>),
    WaitUntil(u64),
}

/// Returns either the hosts to order a certificate for now, or the time until which to wait.
///
/// `failing` lists the hosts that have failed validation and may not be retried yet. `is_due` says
/// whether the `current` certificate must be replaced even if the new certificate would cover no
/// additional host.
pub fn select(
    hosts: &BTreeSet<String>,
    failing: &BTreeMap<String, HostBackOff>,
    current: Option<&TlsCertificate>,
    is_due: bool,
    now_ms: u64,
) -> Selection {
    let Some(retry_ms) = failing.values().map(|it| it.until_ms).min() else {
        return Selection::Order(hosts.clone());
    };
    let others = BTreeSet::from_iter(hosts.iter().filter(|it| !failing.contains_key(*it)).cloned());
    let covering = |host: &str| current.filter(|it| it.covers(host));
    if others.iter().all(|host| !is_due && covering(host).is_some()) {
        return Selection::WaitUntil(retry_ms);
    }
    let grace_ends_ms = failing.iter().filter_map(|(host, back_off)| {
        let certificate = covering(host)?;
        let end_ms = back_off.since_ms.saturating_add(certificate.lifetime_ms() / GRACE_DIVISOR);
        Some(end_ms.min(at_risk_ms(certificate)))
    });
    match grace_ends_ms.max() {
        Some(end_ms) if end_ms > now_ms => Selection::WaitUntil(end_ms.min(retry_ms)),
        _ => Selection::Order(others),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3_600_000;

    #[test]
    fn failing_host_is_left_out_if_the_others_gain_and_its_grace_is_over() {
        let own = rcgen::generate_simple_self_signed(["a", "b"].map(String::from)).unwrap();
        let key = own.signing_key.serialize_pem();
        let parsed = TlsCertificate::from_pem(own.cert.pem().as_bytes(), key.as_bytes()).unwrap();
        let current = TlsCertificate { not_before_ms: 0, not_after_ms: 100 * DAY_MS, ..parsed };
        let set = |hosts: &str| BTreeSet::from_iter(hosts.split(' ').map(String::from));
        let order = |hosts| Selection::Order(set(hosts));
        let wait = |day| Selection::WaitUntil(day * DAY_MS);
        for (hosts, failing, since_day, is_due, day, expected) in [
            ("a b", "b", 70, true, 70, wait(71)),
            ("a b", "b", 70, true, 71, order("a")),
            ("a b", "b", 95, true, 95, order("a")),
            ("a b", "a b", 70, true, 95, wait(99)),
            ("a b c", "c", 70, true, 70, order("a b")),
            ("a b c", "c", 10, false, 20, wait(99)),
            ("a b c", "b", 10, false, 20, order("a c")),
        ] {
            let since_ms = since_day * DAY_MS;
            let until_ms = 99 * DAY_MS;
            let back_off = HostBackOff { since_ms, until_ms, is_unreached: false };
            let failing = set(failing).into_iter().map(|host| (host, back_off)).collect();
            let selected = select(&set(hosts), &failing, Some(&current), is_due, day * DAY_MS);
            assert_eq!(selected, expected, "{hosts} on day {day} with {failing:?}");
        }
    }
}
