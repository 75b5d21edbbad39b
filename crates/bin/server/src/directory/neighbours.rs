//! Uses ARP to find out whether the virtual IP is free, and whether the link reaches other
//! replicas.
//!
//! Every replica that could hold the address probes for it once per period. A machine that uses the
//! address responds. The probes also show the other replicas that their link works.

use std::time::Duration;

use kontiki_network::linux::virtual_ip::{HardwareAddress, Heard};
use tokio::time::Instant;

use super::virtual_ip::LIFETIME;

/// How long a replica waits for a response to its first probe. It is just under one period.
pub const PROBE_TIME: Duration = Duration::from_millis(900);
/// The address counts as used for this long after another machine has last claimed it.
const CLAIM_TIME: Duration = Duration::from_secs(3);
/// How long claims are ignored after another replica has held the address. The kernel of that
/// replica responds until the address expires, and it may notice the expiry late.
const HANDOVER_TIME: Duration = LIFETIME.saturating_add(Duration::from_secs(3));
/// A link on which no other replica is heard for this long counts as cut off.
const SILENCE: Duration = Duration::from_secs(5);

/// Whether the virtual IP may be held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    /// The first probe has only just been sent.
    Unknown,
    /// The address is unused, or only a replica uses it.
    Available,
    Taken(HardwareAddress),
}

/// What a replica has heard on one link.
pub struct Neighbours {
    listening_since: Instant,
    heard_at: Option<Instant>,
    /// When the directory last named another replica as the holder.
    held_elsewhere_at: Option<Instant>,
    claim: Option<(HardwareAddress, Instant)>,
}

impl Neighbours {
    pub fn new(now: Instant) -> Self {
        Self { listening_since: now, heard_at: None, held_elsewhere_at: None, claim: None }
    }

    pub fn record(&mut self, heard: Heard, is_held_elsewhere: bool, now: Instant) {
        if heard != Heard::default() {
            self.heard_at = Some(now);
        }
        if is_held_elsewhere {
            self.held_elsewhere_at = Some(now);
            self.claim = None;
        }
        if let Some(claimant) = heard.claimed_by
            && self.held_elsewhere_at.is_none_or(|at| now - at > HANDOVER_TIME)
        {
            self.claim = Some((claimant, now));
        }
    }

    pub fn usage(&self, now: Instant) -> Usage {
        match self.claim {
            Some((claimant, at)) if now - at < CLAIM_TIME => Usage::Taken(claimant),
            _ if now - self.listening_since < PROBE_TIME => Usage::Unknown,
            _ => Usage::Available,
        }
    }

    /// Whether another replica can be heard; `None` until this one has listened for long enough.
    pub fn hears_others(&self, now: Instant) -> Option<bool> {
        let hears = self.heard_at.is_some_and(|at| now - at < SILENCE);
        (now - self.listening_since >= SILENCE).then_some(hears)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: HardwareAddress = HardwareAddress([2, 0, 0, 0, 0, 1]);
    const CLAIM: Heard = Heard { claimed_by: Some(OTHER), has_probe: false };

    fn start() -> (Neighbours, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        let at = move |seconds| start + Duration::from_secs(seconds);
        (Neighbours::new(start), at)
    }

    #[test]
    fn address_is_available_only_while_probes_get_no_response() {
        let (mut neighbours, at) = start();
        assert_eq!(neighbours.usage(at(0)), Usage::Unknown);
        assert_eq!(neighbours.usage(at(1)), Usage::Available);
        neighbours.record(CLAIM, false, at(1));
        assert_eq!(neighbours.usage(at(3)), Usage::Taken(OTHER));
        assert_eq!(neighbours.usage(at(4)), Usage::Available);
    }

    #[test]
    fn previous_holder_does_not_delay_its_successor() {
        let (mut neighbours, at) = start();
        neighbours.record(CLAIM, true, at(1));
        neighbours.record(CLAIM, false, at(7));
        assert_eq!(neighbours.usage(at(7)), Usage::Available);
        neighbours.record(CLAIM, false, at(10));
        assert_eq!(neighbours.usage(at(10)), Usage::Taken(OTHER));
    }

    #[test]
    fn link_is_judged_only_after_a_while() {
        let (mut neighbours, at) = start();
        let probe = Heard { claimed_by: None, has_probe: true };
        neighbours.record(probe, false, at(2));
        neighbours.record(Heard::default(), false, at(4));
        let judged = [4, 6, 7].map(|seconds| neighbours.hears_others(at(seconds)));
        assert_eq!(judged, [None, Some(true), Some(false)]);
    }
}
