//! Injectable randomness, so that the simulation and tests are reproducible.

use std::fmt::Write as _;
use std::sync::Mutex;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

pub trait Random: Send + Sync + 'static {
    /// 64 random bits.
    fn bits(&self) -> u64;

    /// A number in `0..bound`; 0 if `bound` is 0.
    fn below(&self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.bits() % bound }
    }

    fn uuid(&self) -> String {
        uuid(self.bits(), self.bits())
    }
}

/// Formats random bits as a version 4 UUID (RFC 9562).
pub fn uuid(high: u64, low: u64) -> String {
    let high = (high & !0xf000) | 0x4000;
    let low = (low & !(0xc0 << 56)) | (0x80 << 56);
    // With `format!`, the string would be reallocated three times.
    let mut uuid = String::with_capacity(36);
    let _ = write!(
        uuid,
        "{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
        high >> 32,
        (high >> 16) & 0xffff,
        high & 0xffff,
        low >> 48,
        low & 0xffff_ffff_ffff
    );
    uuid
}

/// The thread-local generator, seeded by the operating system.
#[derive(Debug, Default, Clone, Copy)]
pub struct SystemRandom;

impl Random for SystemRandom {
    #[expect(clippy::disallowed_methods, reason = "this is the one place that draws randomness")]
    fn bits(&self) -> u64 {
        rand::rng().random()
    }
}

/// A deterministic generator: the same seed gives the same sequence.
#[derive(Debug)]
pub struct SeededRandom(Mutex<SmallRng>);

impl SeededRandom {
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(SmallRng::seed_from_u64(seed)))
    }
}

impl Random for SeededRandom {
    fn bits(&self) -> u64 {
        self.0.lock().expect("no holder of this lock panics").random()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn uuid_has_version_and_variant_bits() {
        let uuid = super::uuid(0x0123_4567_89ab_cdef, u64::MAX);
        assert_eq!(uuid, "01234567-89ab-4def-bfff-ffffffffffff");
        assert_eq!(super::uuid(0, 0), "00000000-0000-4000-8000-000000000000");
    }
}
