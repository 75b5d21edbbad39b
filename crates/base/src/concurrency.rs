//! Limits how many of something (such as watches) a process may have, in total and per user.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::metrics::Metric;
use crate::status::{Reason, Status};

/// The limits of one sort of thing.
#[derive(Debug)]
pub struct Places {
    /// What takes them, in the plural.
    what: &'static str,
    limit: usize,
    limit_of_user: usize,
    /// Shows how many are taken.
    gauge: &'static Metric,
    taken: Mutex<Taken>,
}

#[derive(Debug, Default)]
struct Taken {
    count: usize,
    by_user: HashMap<String, usize>,
}

/// One taken place. Dropping it frees the place.
#[derive(Debug)]
pub struct Place {
    places: Arc<Places>,
    user: Option<String>,
}

impl Places {
    /// Allows `limit` places in total, and `limit_of_user` per user.
    pub fn new(
        what: &'static str,
        limit: usize,
        limit_of_user: usize,
        gauge: &'static Metric,
    ) -> Arc<Self> {
        Arc::new(Self {
            what,
            limit,
            limit_of_user,
            gauge,
            taken: Mutex::default(),
        })
    }

    /// Takes a place for a user. `None` if the caller counts users otherwise, or has only one.
    pub fn take(self: &Arc<Self>, user: Option<&str>) -> Result<Place, Status> {
        let full = |where_: &str| {
            let what = self.what;
            let message = format!("too many {what} are open {where_}, please try again later");
            Err(Status::new(Reason::TooManyRequests, message).with_retry_after(5))
        };
        let mut taken = self.taken.lock();
        if taken.count >= self.limit {
            return full("on this replica");
        }
        if let Some(user) = user {
            let own = taken.by_user.entry(user.to_owned()).or_default();
            if *own >= self.limit_of_user {
                return full("for this user");
            }
            *own += 1;
        }
        taken.count += 1;
        self.gauge.inc();
        Ok(Place {
            places: Arc::clone(self),
            user: user.map(str::to_owned),
        })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.places.taken.lock();
        taken.count -= 1;
        if let Some(user) = &self.user
            && let Some(own) = taken.by_user.get_mut(user)
        {
            *own -= 1;
            if *own == 0 {
                taken.by_user.remove(user);
            }
        }
        self.places.gauge.sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::METRICS;

    #[test]
    fn one_user_leaves_places_for_others_and_all_come_back() {
        let gauge = &METRICS.tunnels;
        let places = Places::new("things", 3, 2, gauge);
        let mut held = vec![places.take(Some("ann")).unwrap()];
        held.push(places.take(Some("ann")).unwrap());
        let refused = places.take(Some("ann")).unwrap_err();
        assert_eq!(refused.reason, Reason::TooManyRequests);
        assert!(refused.message.contains("things are open for this user"));
        held.push(places.take(Some("bob")).unwrap());
        let refused = places.take(None).unwrap_err();
        assert!(refused.message.contains("on this replica"));
        assert_eq!(gauge.get(), 3);
        held.clear();
        assert_eq!(gauge.get(), 0);
        assert!(places.take(Some("ann")).is_ok());
    }
}
