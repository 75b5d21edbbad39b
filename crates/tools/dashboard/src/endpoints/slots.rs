//! Limits how many endpoints run at once, in total and for each user.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kontiki_base::status::{Reason, Status};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of concurrent requests is small, because each may hold a copy of the cluster's pods.
const SLOTS: usize = 6;
const SLOTS_PER_USER: usize = SLOTS / 2;
const MAX_WAIT: Duration = Duration::from_secs(20);

pub struct Slots {
    all: Arc<Semaphore>,
    /// The users who hold a slot or wait for one.
    by_user: Mutex<HashMap<String, Weak<Semaphore>>>,
}

/// Frees the slot when it is dropped.
pub struct Slot {
    _permits: [OwnedSemaphorePermit; 2],
}

impl Default for Slots {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(SLOTS)), by_user: Mutex::default() }
    }
}

impl Slots {
    pub async fn acquire(&self, user: &str) -> Result<Slot, Status> {
        let acquire = async {
            let own = self.of_user(user).acquire_owned().await.ok()?;
            let shared = self.all.clone().acquire_owned().await.ok()?;
            Some(Slot { _permits: [own, shared] })
        };
        let slot = tokio::time::timeout(MAX_WAIT, acquire).await.ok().flatten();
        let message = "the dashboard is busy with other requests. Try again.";
        slot.ok_or_else(|| Status::new(Reason::TooManyRequests, message))
    }

    fn of_user(&self, user: &str) -> Arc<Semaphore> {
        let mut by_user = self.by_user.lock();
        by_user.retain(|_, slots| slots.strong_count() > 0);
        if let Some(slots) = by_user.get(user).and_then(Weak::upgrade) {
            return slots;
        }
        let slots = Arc::new(Semaphore::new(SLOTS_PER_USER));
        by_user.insert(user.to_owned(), Arc::downgrade(&slots));
        slots
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_user_cannot_take_all_slots() {
        let slots = Slots::default();
        let mut held = Vec::new();
        for user in ["anna", "ben"] {
            for _ in 0..SLOTS_PER_USER {
                held.push(slots.acquire(user).await.unwrap());
            }
            let refusal = slots.acquire(user).await.err().unwrap();
            assert_eq!(refusal.reason, Reason::TooManyRequests);
        }
        assert!(slots.acquire("cy").await.is_err());
        held.pop();
        assert!(slots.acquire("cy").await.is_ok());
    }
}
