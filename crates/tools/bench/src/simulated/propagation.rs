//! Hands out the addresses of pods, and measures for a sample of them the time from the report of
//! the pod's readiness until the last node has received its endpoint.
//!
//! Decoding the feed for each of thousands of nodes would cost more than sending it. So sampled
//! pods get addresses from a range of their own, and nodes only search the encoded feed for that
//! range.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::LazyLock;
use std::time::Duration;

use memchr::memmem::Finder;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::progress::drain;
use crate::report::{Row, latency_stats};

/// The first bytes of the addresses of ordinary and of sampled pods. Both are in the unused range
/// 240.0.0.0/4.
const ORDINARY_NETWORK: u8 = 240;
const SAMPLED_NETWORK: [u8; 2] = [241, 0];
/// The start of an encoded `FeedEndpoint` of a sampled pod: the tag and length of `address`, and
/// its network.
const ENDPOINT_START: [u8; 4] = [0x0a, 4, SAMPLED_NETWORK[0], SAMPLED_NETWORK[1]];
/// The field `ready`, which follows the address of a ready endpoint.
const READY: [u8; 2] = [0x20, 1];
const SAMPLE_PERIOD: Duration = Duration::from_millis(250);
/// A sample that has not reached all nodes after this time counts as missed.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Propagation(Mutex<State>);

#[derive(Default)]
struct State {
    n_nodes: usize,
    n_ordinary: u32,
    next_id: u16,
    /// `None` while no samples are taken.
    next_sample: Option<Instant>,
    /// The samples that have not reached all nodes, by the last two bytes of their address.
    pending: BTreeMap<u16, Sample>,
    /// For a missed sample, the latency is the time until it was given up.
    latencies: Vec<Duration>,
    n_missed: usize,
}

struct Sample {
    reported_at: Instant,
    has_arrived: Vec<bool>,
    n_missing: usize,
}

impl Propagation {
    /// Starts to take samples, which the nodes `0..n_nodes` have to receive.
    pub fn enable(&self, n_nodes: usize) {
        let mut state = self.0.lock();
        (state.n_nodes, state.next_sample) = (n_nodes, Some(Instant::now()));
    }

    /// The address of a pod whose readiness is about to be reported.
    pub(super) fn next_address(&self, is_behind_service: bool) -> Ipv4Addr {
        let (mut state, now) = (self.0.lock(), Instant::now());
        if !is_behind_service || state.next_sample.is_none_or(|due| now < due) {
            state.n_ordinary = state.n_ordinary.wrapping_add(1);
            let [_, b, c, d] = state.n_ordinary.to_be_bytes();
            return Ipv4Addr::new(ORDINARY_NETWORK, b, c, d);
        }
        state.give_up_after(SAMPLE_TIMEOUT);
        state.next_sample = Some(now + SAMPLE_PERIOD);
        state.next_id = state.next_id.wrapping_add(1);
        let (id, n_nodes) = (state.next_id, state.n_nodes);
        let sample =
            Sample { reported_at: now, has_arrived: vec![false; n_nodes], n_missing: n_nodes };
        state.pending.insert(id, sample);
        let ([a, b], [c, d]) = (SAMPLED_NETWORK, id.to_be_bytes());
        Ipv4Addr::new(a, b, c, d)
    }

    /// Notes the sampled endpoints in an encoded `FeedUpdate` that a node has received.
    pub(super) fn observe(&self, node: usize, update: &[u8]) {
        static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(&ENDPOINT_START));
        if self.0.lock().pending.is_empty() {
            return;
        }
        for start in FINDER.find_iter(update) {
            if let Some((id, rest)) = update[start + ENDPOINT_START.len()..].split_first_chunk()
                && rest.starts_with(&READY)
            {
                self.0.lock().arrived(u16::from_be_bytes(*id), node);
            }
        }
    }

    /// Stops taking samples, waits for the pending ones, and returns the latencies.
    pub async fn finish(&self, patience: Duration) -> Row {
        self.0.lock().next_sample = None;
        drain(patience, || self.0.lock().pending.len() as u64).await;
        let mut state = self.0.lock();
        state.give_up_after(Duration::ZERO);
        state.row()
    }

    /// The latencies so far, for a progress message.
    pub(super) fn figures(&self) -> Option<String> {
        let state = self.0.lock();
        (!state.latencies.is_empty()).then(|| format!("; ready to endpoint: {:.0?}", state.row()))
    }
}

impl State {
    fn arrived(&mut self, id: u16, node: usize) {
        let Some(sample) = self.pending.get_mut(&id) else {
            return;
        };
        let Some(has_arrived @ false) = sample.has_arrived.get_mut(node) else {
            return;
        };
        *has_arrived = true;
        sample.n_missing -= 1;
        if sample.n_missing == 0 {
            self.latencies.push(sample.reported_at.elapsed());
            self.pending.remove(&id);
        }
    }

    fn give_up_after(&mut self, limit: Duration) {
        self.pending.retain(|_, sample| {
            let waited = sample.reported_at.elapsed();
            if waited >= limit {
                self.latencies.push(waited);
                self.n_missed += 1;
            }
            waited < limit
        });
    }

    fn row(&self) -> Row {
        let mut row = latency_stats(self.latencies.clone());
        row.push(("missed", self.n_missed as f64));
        row
    }
}

#[cfg(test)]
mod tests {
    use kontiki_proto::node::{FeedEndpoint, FeedSlice, FeedUpdate};
    use prost::Message as _;

    use super::*;

    fn update(address: Ipv4Addr, ready: bool) -> Vec<u8> {
        let endpoint = FeedEndpoint {
            address: address.octets().to_vec().into(),
            ready,
            serving: true,
            ..FeedEndpoint::default()
        };
        let slice = FeedSlice { endpoints: vec![endpoint], ..FeedSlice::default() };
        let update = FeedUpdate { slices: vec![slice], ..FeedUpdate::default() };
        update.encode_to_vec()
    }

    #[test]
    fn sample_is_complete_when_each_node_has_seen_its_endpoint_ready() {
        let propagation = Propagation::default();
        assert_eq!(propagation.next_address(true), Ipv4Addr::new(240, 0, 0, 1));
        propagation.enable(2);
        assert_eq!(propagation.next_address(false), Ipv4Addr::new(240, 0, 0, 2));
        let sampled = propagation.next_address(true);
        for (node, ready, n_complete) in
            [(0, true, 0), (0, true, 0), (1, false, 0), (1, true, 1), (1, true, 1)]
        {
            propagation.observe(node, &update(sampled, ready));
            assert_eq!(propagation.0.lock().latencies.len(), n_complete);
        }
    }
}
