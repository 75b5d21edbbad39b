//! Assigns addresses to pods, and measures endpoint propagation for a sample of the pods. The
//! measured time runs from a change of the pod until the last node has received the changed
//! endpoint.
//!
//! Decoding the feed for each of thousands of nodes would cost more than sending it. So sampled
//! pods get addresses from a separate range, and nodes only search the encoded feed for that range.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::LazyLock;
use std::time::Duration;

use memchr::memmem::Finder;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::progress::drain;
use crate::report::{Row, latency_stats, percentile};

/// The first bytes of the addresses of ordinary and of sampled pods. Both are in the unused range
/// 240.0.0.0/4.
const ORDINARY_NETWORK: u8 = 240;
const SAMPLED_NETWORK: [u8; 2] = [241, 0];
/// The start of an encoded `FeedEndpoint` of a sampled pod: the tag and length of `address`, and
/// its network.
const ENDPOINT_START: [u8; 4] = [0x0a, 4, SAMPLED_NETWORK[0], SAMPLED_NETWORK[1]];
/// The field `ready`, which follows the address of a ready endpoint.
const READY: [u8; 2] = [0x20, 1];
/// The equivalents of `ENDPOINT_START` and `READY` in the JSON of an EndpointSlice, whose keys are
/// sorted.
const JSON_ENDPOINT_START: &str = r#"{"addresses":["241.0."#;
const JSON_READY: &str = r#"],"conditions":{"ready":true"#;
const SAMPLE_PERIOD: Duration = Duration::from_millis(250);
/// A sample that has not reached all nodes after this time counts as missed.
pub const SAMPLE_TIMEOUT: Duration = Duration::from_secs(60);

/// What happens to a sampled pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    Ready,
    Deletion,
    FailedProbe,
}

impl Change {
    fn label(self) -> &'static str {
        match self {
            Self::Ready => "ready to endpoint on the last node",
            Self::Deletion => "deletion to removal on the last node",
            Self::FailedProbe => "failed probe to removal on the last node",
        }
    }
}

#[derive(Default)]
pub struct Propagation(Mutex<State>);

#[derive(Default)]
struct State {
    n_nodes: usize,
    n_ordinary: u32,
    next_id: u16,
    /// `None` while no samples are taken.
    next_sample: Option<Instant>,
    /// The samples that have not reached all nodes.
    pending: BTreeMap<Ipv4Addr, Sample>,
    ended: BTreeMap<Change, Series>,
}

struct Sample {
    change: Change,
    reported_at: Instant,
    pod_stored_at: Option<Instant>,
    slice_stored_at: Option<Instant>,
    has_arrived: Vec<bool>,
    n_missing: usize,
    arrival: oneshot::Sender<()>,
}

/// The finished samples of one kind of change.
#[derive(Default)]
struct Series {
    /// For a missed sample, the latency is the time until it was given up.
    latencies: Vec<Duration>,
    n_missed: usize,
    /// The summed durations of three stages: until the pod was stored, until its EndpointSlice was
    /// stored, and until the last node had received the change.
    stages: [Duration; 3],
}

impl Propagation {
    /// Starts to take samples, which the nodes `0..n_nodes` have to receive.
    pub fn enable(&self, n_nodes: usize) {
        let mut state = self.0.lock();
        (state.n_nodes, state.next_sample) = (n_nodes, Some(Instant::now()));
    }

    /// The address of a pod whose readiness is about to be reported.
    pub(super) fn next_address(&self, is_behind_service: bool) -> Ipv4Addr {
        let mut state = self.0.lock();
        let now = Instant::now();
        if !is_behind_service || state.next_sample.is_none_or(|due| now < due) {
            state.n_ordinary = state.n_ordinary.wrapping_add(1);
            let [_, b, c, d] = state.n_ordinary.to_be_bytes();
            return Ipv4Addr::new(ORDINARY_NETWORK, b, c, d);
        }
        state.give_up_after(SAMPLE_TIMEOUT);
        state.next_sample = Some(now + SAMPLE_PERIOD);
        drop(state);
        let address = self.sampled_address();
        drop(self.begin(address, Change::Ready));
        address
    }

    pub fn sampled_address(&self) -> Ipv4Addr {
        let mut state = self.0.lock();
        state.next_id = state.next_id.wrapping_add(1);
        sampled_address(state.next_id.to_be_bytes())
    }

    /// Starts a sample. The receiver fires when the change has reached all nodes.
    pub fn begin(&self, address: Ipv4Addr, change: Change) -> oneshot::Receiver<()> {
        let mut state = self.0.lock();
        let (arrival, receiver) = oneshot::channel();
        let sample = Sample {
            change,
            reported_at: Instant::now(),
            pod_stored_at: None,
            slice_stored_at: None,
            has_arrived: vec![false; state.n_nodes],
            n_missing: state.n_nodes,
            arrival,
        };
        state.pending.insert(address, sample);
        receiver
    }

    /// Restarts the clock of a sample, because the pod's node is only now reporting the change.
    pub(super) fn reported(&self, address: Ipv4Addr) {
        if let Some(sample) = self.0.lock().pending.get_mut(&address) {
            sample.reported_at = Instant::now();
            sample.pod_stored_at = None;
        }
    }

    /// Notes that a replica has acknowledged the change of the pod with this address.
    pub fn pod_stored(&self, address: Ipv4Addr) {
        if let Some(sample) = self.0.lock().pending.get_mut(&address) {
            sample.pod_stored_at = Some(Instant::now());
        }
    }

    /// Notes the sampled endpoints in a watch event of an EndpointSlice.
    pub fn slice_stored(&self, json: &str) {
        for endpoint in json.split(JSON_ENDPOINT_START).skip(1) {
            if let Some((id, rest)) = endpoint.split_once('"')
                && let Some((c, d)) = id.split_once('.')
                && let (Ok(c), Ok(d)) = (c.parse(), d.parse())
                && let Some(sample) =
                    self.0.lock().awaiting(sampled_address([c, d]), rest.starts_with(JSON_READY))
            {
                sample.slice_stored_at.get_or_insert_with(Instant::now);
            }
        }
    }

    /// Notes the sampled endpoints in an encoded `FeedUpdate` that a node has received.
    pub(super) fn observe(&self, node: usize, update: &[u8]) {
        static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(&ENDPOINT_START));
        if self.0.lock().pending.is_empty() {
            return;
        }
        for start in FINDER.find_iter(update) {
            if let Some((id, rest)) = update[start + ENDPOINT_START.len()..].split_first_chunk() {
                self.0.lock().arrived(sampled_address(*id), rest.starts_with(&READY), node);
            }
        }
    }

    /// Stops taking samples, waits for the pending ones, and returns a row for each change.
    pub async fn finish(&self, patience: Duration) -> [(&'static str, Row); 3] {
        self.0.lock().next_sample = None;
        drain(patience, || self.0.lock().pending.len() as u64).await;
        let mut state = self.0.lock();
        state.give_up_after(Duration::ZERO);
        [Change::Ready, Change::Deletion, Change::FailedProbe]
            .map(|change| (change.label(), state.ended.entry(change).or_default().row()))
    }

    /// The latencies so far, for a progress message.
    pub(super) fn figures(&self) -> Option<String> {
        let row = self.0.lock().ended.get(&Change::Ready)?.row();
        Some(format!("; ready to endpoint: {row:.0?}"))
    }
}

fn sampled_address([c, d]: [u8; 2]) -> Ipv4Addr {
    Ipv4Addr::new(SAMPLED_NETWORK[0], SAMPLED_NETWORK[1], c, d)
}

impl State {
    /// The sample that waits for this state of an endpoint.
    fn awaiting(&mut self, address: Ipv4Addr, is_ready: bool) -> Option<&mut Sample> {
        self.pending.get_mut(&address).filter(|it| (it.change == Change::Ready) == is_ready)
    }

    fn arrived(&mut self, address: Ipv4Addr, is_ready: bool, node: usize) {
        let Some(sample) = self.awaiting(address, is_ready) else {
            return;
        };
        let Some(has_arrived @ false) = sample.has_arrived.get_mut(node) else {
            return;
        };
        *has_arrived = true;
        sample.n_missing -= 1;
        // The feed can be faster than the watch of slices.
        sample.slice_stored_at.get_or_insert_with(Instant::now);
        if sample.n_missing == 0
            && let Some(sample) = self.pending.remove(&address)
        {
            self.ended.entry(sample.change).or_default().add(&sample);
            // Sending fails for the pods of rollouts, because nobody waits for their samples.
            let _ = sample.arrival.send(());
        }
    }

    fn give_up_after(&mut self, limit: Duration) {
        for (_, sample) in self.pending.extract_if(.., |_, it| it.reported_at.elapsed() >= limit) {
            self.ended.entry(sample.change).or_default().add(&sample);
        }
    }
}

impl Series {
    fn add(&mut self, sample: &Sample) {
        let now = Instant::now();
        let slice = sample.slice_stored_at.unwrap_or(now);
        let pod = sample.pod_stored_at.map_or(slice, |at| at.min(slice));
        let stages = [pod - sample.reported_at, slice - pod, now - slice];
        self.stages.iter_mut().zip(stages).for_each(|(total, stage)| *total += stage);
        self.latencies.push(now - sample.reported_at);
        self.n_missed += usize::from(sample.n_missing > 0);
    }

    fn row(&self) -> Row {
        let p99_ms = |latencies: &[Duration]| {
            let mut sorted = latencies.to_vec();
            sorted.sort_unstable();
            percentile(&sorted, 99).unwrap_or_default().as_secs_f64() * 1e3
        };
        let total = self.stages.iter().sum::<Duration>().max(Duration::from_nanos(1));
        let [pod, slice, feed] = self.stages.map(|stage| 100.0 * stage.div_duration_f64(total));
        let (first, second) = self.latencies.split_at(self.latencies.len() / 2);
        let mut row = latency_stats(self.latencies.clone());
        row.extend([
            ("missed", self.n_missed as f64),
            ("firstHalfP99Ms", p99_ms(first)),
            ("secondHalfP99Ms", p99_ms(second)),
            ("podPercent", pod),
            ("slicePercent", slice),
            ("feedPercent", feed),
        ]);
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
            assert_eq!(propagation.0.lock().pending.len(), 1 - n_complete);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn removal_is_split_into_its_stages() {
        let propagation = Propagation::default();
        propagation.enable(1);
        let address = propagation.sampled_address();
        let slice = |ready: bool| {
            let endpoint =
                serde_json::json!({"addresses": [address], "conditions": {"ready": ready}});
            format!("[{endpoint}]")
        };
        let advance = |seconds| tokio::time::advance(Duration::from_secs(seconds));
        let arrival = propagation.begin(address, Change::Deletion);
        advance(1).await;
        propagation.pod_stored(address);
        propagation.slice_stored(&slice(true));
        propagation.observe(0, &update(address, true));
        advance(5).await;
        propagation.slice_stored(&slice(false));
        advance(2).await;
        propagation.observe(0, &update(address, false));
        arrival.await.unwrap();
        let [_, (_, row), _] = propagation.finish(Duration::ZERO).await;
        let row = BTreeMap::from_iter(row);
        let keys = ["maxMs", "podPercent", "slicePercent", "feedPercent"];
        assert_eq!(keys.map(|key| row[key].to_string()), ["8000", "12.5", "62.5", "25"]);
    }
}
