//! Limits the request rate and the concurrent requests of each client, separately for each Ingress.
//!
//! Rates work like nginx's `limit_req` with `nodelay`: each client has a leaky bucket, and a
//! request that would overflow the bucket is refused.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_routes::policy::Limits;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The maximum number of tracked clients. At the limit, each namespace with many clients forgets
/// the half whose buckets are emptiest. Clients with requests in flight are kept.
const MAX_CLIENTS: usize = 32_768;

#[derive(Default)]
pub struct Limiter(Mutex<HashMap<(String, IpAddr), Usage>>);

struct Usage {
    /// The times at which the buckets for `per_second` and `per_minute` will be empty.
    empty_at: [Instant; 2],
    /// Each request in flight holds a clone.
    in_flight: Arc<()>,
}

/// Counts as a request in flight until it is dropped.
pub struct Permit {
    _in_flight: Arc<()>,
}

impl Usage {
    fn n_in_flight(&self) -> usize {
        Arc::strong_count(&self.in_flight) - 1
    }

    fn all_empty_at(&self) -> Instant {
        self.empty_at[0].max(self.empty_at[1])
    }
}

impl Limiter {
    /// Counts a request against the limits. Returns `None`, and does not count the request, if it
    /// exceeds a limit.
    pub fn acquire(&self, ingress: &str, client: IpAddr, limits: &Limits) -> Option<Permit> {
        let now = Instant::now();
        let mut clients = self.0.lock();
        if clients.len() >= MAX_CLIENTS {
            forget_half(&mut clients);
        }
        let usage = clients
            .entry((ingress.to_owned(), client))
            .or_insert_with(|| Usage { empty_at: [now; 2], in_flight: Arc::default() });
        if limits.concurrent > 0 && usage.n_in_flight() >= limits.concurrent as usize {
            return None;
        }
        let mut empty_at = usage.empty_at;
        let rates = [(limits.per_second, 1), (limits.per_minute, 60)];
        for (empty_at, (rate, period_s)) in empty_at.iter_mut().zip(rates) {
            let period = Duration::from_secs(period_s);
            let Some(interval) = period.checked_div(rate) else {
                continue;
            };
            // A burst of `rate * burst_multiplier` requests takes `burst_multiplier` periods to
            // drain.
            let backlog = empty_at.saturating_duration_since(now);
            if backlog > period.saturating_mul(limits.burst_multiplier) {
                return None;
            }
            *empty_at = now + backlog + interval;
        }
        usage.empty_at = empty_at;
        Some(Permit { _in_flight: Arc::clone(&usage.in_flight) })
    }
}

/// Forgets half of the clients of each namespace. A namespace with fewer than half the average
/// number of clients is spared, so that another namespace's traffic does not reset its limits.
fn forget_half(clients: &mut HashMap<(String, IpAddr), Usage>) {
    let mut by_namespace = HashMap::<&str, Vec<Instant>>::new();
    for ((ingress, _), usage) in &*clients {
        by_namespace.entry(namespace(ingress)).or_default().push(usage.all_empty_at());
    }
    let min_clients = clients.len() / by_namespace.len() / 2;
    let mut medians = HashMap::new();
    for (namespace, mut times) in by_namespace.into_iter().filter(|it| it.1.len() >= min_clients) {
        let middle = times.len() / 2;
        medians.insert(namespace.to_owned(), *times.select_nth_unstable(middle).1);
    }
    clients.retain(|(ingress, _), usage| {
        let median = medians.get(namespace(ingress));
        usage.n_in_flight() > 0 || median.is_none_or(|median| usage.all_empty_at() > *median)
    });
}

fn namespace(ingress: &str) -> &str {
    ingress.split_once('/').unwrap_or_default().0
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn client(number: u32) -> IpAddr {
        Ipv4Addr::from(number).into()
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_is_admitted_and_then_the_rate() {
        let limiter = Limiter::default();
        let limits = Limits { per_second: 2, burst_multiplier: 5, ..Limits::default() };
        let n_admitted = |ingress, number| {
            (0..20).filter_map(|_| limiter.acquire(ingress, client(number), &limits)).count()
        };
        assert_eq!([n_admitted("a", 1), n_admitted("a", 1)], [11, 0]);
        assert_eq!([n_admitted("a", 2), n_admitted("b", 1)], [11, 11]);
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(n_admitted("a", 1), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_in_flight_count_even_when_clients_are_forgotten() {
        let limiter = Limiter::default();
        let limits = Limits { concurrent: 1, ..Limits::default() };
        let permit = limiter.acquire("a", client(0), &limits).unwrap();
        for number in 1..=MAX_CLIENTS as u32 + 10 {
            assert!(limiter.acquire("a", client(number), &limits).is_some());
        }
        assert!(limiter.0.lock().len() < MAX_CLIENTS);
        assert!(limiter.acquire("a", client(0), &limits).is_none());
        drop(permit);
        assert!(limiter.acquire("a", client(0), &limits).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn clients_of_one_namespace_do_not_reset_the_rate_limits_of_another() {
        let limiter = Limiter::default();
        let limits = Limits { per_minute: 1, ..Limits::default() };
        assert!(limiter.acquire("blue/login", client(0), &limits).is_some());
        for number in 0..MAX_CLIENTS as u32 {
            assert!(limiter.acquire("red/web", client(number), &limits).is_some());
        }
        assert!(limiter.acquire("blue/login", client(0), &limits).is_none());
    }
}
