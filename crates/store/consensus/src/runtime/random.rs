//! The source of this crate's randomness: election time-outs, back-offs and proposal ids.
//!
//! openraft draws its numbers through a function without arguments, so a generator cannot be passed
//! to it. Instead, a thread can be given a seed.

use std::cell::RefCell;

use kontiki_base::random::{Random, SeededRandom, SystemRandom};

thread_local! {
    static SEEDED: RefCell<Option<SeededRandom>> = const { RefCell::new(None) };
}

/// Makes all replicas that run on the calling thread draw their random numbers from `seed`. On a
/// single-threaded runtime with a paused clock and a deterministic `Transport` and `Disk`, they
/// then behave the same in every run. Keys never depend on it.
pub fn seed_this_thread(seed: u64) {
    SEEDED.set(Some(SeededRandom::new(seed)));
}

/// The seeded generator of the current thread if it has one, and the system's otherwise.
pub(crate) struct ThreadRandom;

impl Random for ThreadRandom {
    fn bits(&self) -> u64 {
        SEEDED.with_borrow(|seeded| match seeded {
            Some(seeded) => seeded.bits(),
            None => SystemRandom.bits(),
        })
    }
}
