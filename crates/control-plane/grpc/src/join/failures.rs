//! Limits how often an address can try invalid tokens.
//!
//! A 128-bit secret cannot be guessed, but each attempt costs a quorum read and an audit record,
//! and anyone can send them.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use kontiki_base::clock::SharedClock;
use parking_lot::Mutex;

/// How many failures an address may have within the window. It allows for typos and restarting
/// machines.
const MAX_FAILURES: u32 = 20;
const WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of tracked addresses.
const MAX_ADDRESSES: usize = 4096;

/// Recent failures, by address.
pub(super) struct FailureLimiter {
    clock: SharedClock,
    recent: Mutex<HashMap<IpAddr, FailureWindow>>,
}

#[derive(Clone, Copy)]
struct FailureWindow {
    since: Duration,
    count: u32,
}

impl FailureLimiter {
    pub(super) fn new(clock: SharedClock) -> Self {
        Self { clock, recent: Mutex::default() }
    }

    /// How long an address has to wait before it may try again, or `None` if it is not throttled.
    pub(super) fn retry_after(&self, peer: Option<SocketAddr>) -> Option<Duration> {
        let recent = self.recent.lock();
        let window = recent.get(&network(peer))?;
        let age = self.clock.monotonic().saturating_sub(window.since);
        (window.count >= MAX_FAILURES && age < WINDOW).then(|| WINDOW.saturating_sub(age))
    }

    pub(super) fn record(&self, peer: Option<SocketAddr>) {
        let now = self.clock.monotonic();
        let is_expired = |recent: &FailureWindow| now.saturating_sub(recent.since) >= WINDOW;
        let mut recent = self.recent.lock();
        let network = network(peer);
        if !recent.contains_key(&network) && recent.len() >= MAX_ADDRESSES {
            recent.retain(|_, recent| !is_expired(recent));
        }
        if !recent.contains_key(&network) && recent.len() >= MAX_ADDRESSES {
            let oldest = recent.iter().min_by_key(|(_, recent)| recent.since);
            if let Some(oldest) = oldest.map(|(network, _)| *network) {
                recent.remove(&oldest);
            }
        }
        let fresh = FailureWindow { since: now, count: 0 };
        let entry = recent.entry(network).or_insert(fresh);
        if is_expired(entry) {
            *entry = fresh;
        }
        entry.count += 1;
    }
}

/// The key that failures are counted by: an IPv4 address, or the /64 of an IPv6 address, which one
/// host usually controls.
fn network(peer: Option<SocketAddr>) -> IpAddr {
    let ip = peer.map_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED), |peer| peer.ip());
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::clock::ManualClock;

    use super::*;

    fn peer(text: &str) -> Option<SocketAddr> {
        Some(text.parse().unwrap())
    }

    #[test]
    fn repeated_failures_throttle_only_that_address() {
        let clock = ManualClock::new(1_000_000);
        let failures = FailureLimiter::new(clock.clone());
        let one = peer("10.0.0.1:1");
        let other = peer("10.0.0.2:1");
        for _ in 0..MAX_FAILURES {
            assert_eq!(failures.retry_after(one), None);
            failures.record(one);
        }
        assert_eq!(failures.retry_after(one), Some(WINDOW));
        let mapped = peer("[::ffff:10.0.0.1]:9");
        assert_eq!(failures.retry_after(mapped), Some(WINDOW));
        assert_eq!(failures.retry_after(other), None);
        clock.advance(WINDOW);
        assert_eq!(failures.retry_after(one), None);
        failures.record(one);
        assert_eq!(failures.retry_after(one), None, "a new window has begun");
    }

    #[test]
    fn ipv6_prefix_shares_one_count_and_the_table_is_bounded() {
        let failures = FailureLimiter::new(ManualClock::new(0));
        for idx in 0..MAX_FAILURES {
            failures.record(peer(&format!("[2001:db8::{idx}]:1")));
        }
        assert!(failures.retry_after(peer("[2001:db8::ffff]:1")).is_some());
        for idx in 0..2 * MAX_ADDRESSES {
            failures.record(peer(&format!("10.1.{}.{}:1", idx / 256, idx % 256)));
        }
        assert_eq!(failures.recent.lock().len(), MAX_ADDRESSES);
    }
}
