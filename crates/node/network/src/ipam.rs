//! Allocates the addresses of a node's pods.
//!
//! Nothing is stored here: a pod's address is a label of its pause container, and a restarted agent
//! adopts the addresses that it finds. Allocation is round-robin, so that a released address is
//! reused as late as possible.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use crate::{Address, Cidr, Error, Result};

#[derive(Debug, Default)]
pub struct Ipam {
    cidr: Option<Cidr>,
    /// The IPv6 pod CIDR of a dual-stack node.
    ipv6: Option<Cidr<Ipv6Addr>>,
    by_pod: BTreeMap<String, Ipv4Addr>,
    next_offset: u64,
}

/// Offset of the node's own address; pods start after it.
const GATEWAY_OFFSET: u64 = 1;

impl Ipam {
    /// Sets the pod CIDRs. Existing allocations are kept.
    pub fn set_cidr(&mut self, cidr: Cidr, ipv6: Option<Cidr<Ipv6Addr>>) {
        self.ipv6 = ipv6;
        if self.cidr != Some(cidr) {
            self.cidr = Some(cidr);
            self.next_offset = GATEWAY_OFFSET + 1;
            let adopted: Vec<Ipv4Addr> = self.by_pod.values().copied().collect();
            adopted.into_iter().for_each(|address| self.continue_after(address));
        }
    }

    fn continue_after(&mut self, address: Ipv4Addr) {
        if let Some(offset) = self.cidr.and_then(|cidr| cidr.offset(address)) {
            self.next_offset = self.next_offset.max(offset + 1);
        }
    }

    pub fn is_configured(&self) -> bool {
        self.cidr.is_some()
    }

    /// The IPv6 address at the same offset as a pod's IPv4 address.
    pub fn ipv6_address(&self, address: Ipv4Addr) -> Option<Ipv6Addr> {
        self.ipv6?.nth(self.cidr?.offset(address)?)
    }

    pub fn gateway<A: Address>(cidr: Cidr<A>) -> A {
        cidr.nth(GATEWAY_OFFSET).unwrap_or_else(|| cidr.network())
    }

    /// Returns the pod's existing address, or allocates the next free one.
    pub fn allocate(&mut self, pod_uid: &str) -> Result<Ipv4Addr> {
        if let Some(address) = self.by_pod.get(pod_uid) {
            return Ok(*address);
        }
        let cidr = self.cidr.ok_or(Error::NotConfigured)?;
        // The last address is the broadcast address, and the one before it answers probes
        // (`linux::probe`).
        let (first, last) = (GATEWAY_OFFSET + 1, cidr.size().saturating_sub(2));
        let n_offsets = last.saturating_sub(first);
        for step in 0..n_offsets {
            let offset = first + (self.next_offset - first + step) % n_offsets;
            let Some(address) = cidr.nth(offset) else {
                break;
            };
            if !self.by_pod.values().any(|taken| *taken == address) {
                self.next_offset = first + (offset - first + 1) % n_offsets;
                self.by_pod.insert(pod_uid.to_owned(), address);
                return Ok(address);
            }
        }
        Err(Error::Exhausted(cidr))
    }

    pub fn address(&self, pod_uid: &str) -> Option<Ipv4Addr> {
        self.by_pod.get(pod_uid).copied()
    }

    pub fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.by_pod.values().copied()
    }

    /// Records the address of a pod that already runs. The search for free addresses continues
    /// after it, so that a restart does not immediately reuse addresses of pods that have just
    /// ended.
    pub fn adopt(&mut self, pod_uid: &str, address: Ipv4Addr) {
        self.by_pod.insert(pod_uid.to_owned(), address);
        self.continue_after(address);
    }

    pub fn release(&mut self, pod_uid: &str) {
        self.by_pod.remove(pod_uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_continues_after_addresses_adopted_before_the_cidr() {
        let mut ipam = Ipam::default();
        ipam.adopt("old", Ipv4Addr::new(10, 0, 0, 3));
        ipam.adopt("foreign", Ipv4Addr::new(10, 1, 0, 6));
        ipam.set_cidr("10.0.0.0/29".parse().unwrap(), None);
        assert_eq!(ipam.allocate("a").unwrap(), Ipv4Addr::new(10, 0, 0, 4));
    }

    #[test]
    fn released_addresses_are_reused_last_and_the_cidr_can_run_out() {
        let mut ipam = Ipam::default();
        assert!(matches!(ipam.allocate("a"), Err(Error::NotConfigured)));
        let cidr: Cidr = "10.0.0.0/29".parse().unwrap();
        ipam.set_cidr(cidr, None);
        ipam.adopt("old", Ipv4Addr::new(10, 0, 0, 3));
        assert_eq!(Ipam::gateway(cidr), Ipv4Addr::new(10, 0, 0, 1));
        let first = ipam.allocate("a").unwrap();
        assert_eq!(first, Ipv4Addr::new(10, 0, 0, 4), "behind the adopted one");
        assert_eq!(ipam.allocate("a").unwrap(), first);
        ipam.release("a");
        let taken: Vec<_> = ["b", "c", "d"].map(|pod| ipam.allocate(pod).unwrap()).to_vec();
        assert_eq!(taken.last(), Some(&first), "the released address comes last: {taken:?}");
        assert!(matches!(ipam.allocate("f"), Err(Error::Exhausted(_))));
    }
}
