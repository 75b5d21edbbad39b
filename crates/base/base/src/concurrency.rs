//! Limits the number of concurrent long-running requests (such as watches), in total and per user.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::metrics::Metric;
use crate::status::{Reason, Status};

#[derive(Debug)]
pub struct ConcurrencyLimiter {
    /// Plural noun for error messages, such as "watches".
    noun: &'static str,
    limit: usize,
    per_user_limit: usize,
    /// Reports the number of permits in use.
    gauge: &'static Metric,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    count: usize,
    by_user: HashMap<String, usize>,
}

/// Counts against the limits until it is dropped.
#[derive(Debug)]
pub struct Permit {
    limiter: Arc<ConcurrencyLimiter>,
    user: Option<String>,
}

impl ConcurrencyLimiter {
    pub fn new(
        noun: &'static str,
        limit: usize,
        per_user_limit: usize,
        gauge: &'static Metric,
    ) -> Arc<Self> {
        Arc::new(Self { noun, limit, per_user_limit, gauge, usage: Mutex::default() })
    }

    /// Acquires a permit, or fails with `TooManyRequests`. Without a `user`, only the total limit
    /// applies.
    pub fn try_acquire(self: &Arc<Self>, user: Option<&str>) -> Result<Permit, Status> {
        let full = |scope: &str| {
            let noun = self.noun;
            let message = format!("too many {noun} are open {scope}, please try again later");
            Err(Status::new(Reason::TooManyRequests, message).with_retry_after(5))
        };
        let mut usage = self.usage.lock();
        if usage.count >= self.limit {
            return full("on this replica");
        }
        if let Some(user) = user {
            let user_count = usage.by_user.entry(user.to_owned()).or_default();
            if *user_count >= self.per_user_limit {
                return full("for this user");
            }
            *user_count += 1;
        }
        usage.count += 1;
        self.gauge.inc();
        Ok(Permit { limiter: Arc::clone(self), user: user.map(str::to_owned) })
    }
}

impl Permit {
    /// The number of the limiter's permits that are in use, including this one.
    pub fn n_in_use(&self) -> usize {
        self.limiter.usage.lock().count
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut usage = self.limiter.usage.lock();
        usage.count -= 1;
        if let Some(user) = &self.user
            && let Some(user_count) = usage.by_user.get_mut(user)
        {
            *user_count -= 1;
            if *user_count == 0 {
                usage.by_user.remove(user);
            }
        }
        self.limiter.gauge.sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::METRICS;

    #[test]
    fn enforces_total_and_per_user_limits_and_releases_permits() {
        let gauge = &METRICS.tunnels;
        let limiter = ConcurrencyLimiter::new("things", 3, 2, gauge);
        let mut permits = vec![limiter.try_acquire(Some("ann")).unwrap()];
        permits.push(limiter.try_acquire(Some("ann")).unwrap());
        let error = limiter.try_acquire(Some("ann")).unwrap_err();
        assert_eq!(error.reason, Reason::TooManyRequests);
        assert!(error.message.contains("things are open for this user"));
        permits.push(limiter.try_acquire(Some("bob")).unwrap());
        let error = limiter.try_acquire(None).unwrap_err();
        assert!(error.message.contains("on this replica"));
        assert_eq!(gauge.get(), 3);
        permits.clear();
        assert_eq!(gauge.get(), 0);
        assert!(limiter.try_acquire(Some("ann")).is_ok());
    }
}
