//! Decides when failed probes mean that the path to another node's pods is broken, and names the
//! likely cause. The result becomes the node's condition about the pod network.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_network::Path;
use kontiki_network::linux::probe::Fault;

/// A path is broken after this many failed rounds in a row, if the peer has shown that it is up.
const FAILED_ROUNDS: u32 = 3;
/// A path is broken after this many failed rounds in a row, if the peer may simply be down. These
/// rounds last longer than the default grace period for nodes. A peer that is really down is
/// therefore marked as not ready first, which ends the probes to it.
const SILENT_ROUNDS: u32 = 7;
/// A broken path counts as working after this many good rounds in a row, so that a lossy path does
/// not update the Node all the time.
const GOOD_ROUNDS: u32 = 2;

/// The node's condition about the pod network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reachability {
    /// `None` if this node neither sends nor answers probes.
    pub is_reachable: Option<bool>,
    pub reason: &'static str,
    pub message: String,
}

impl Reachability {
    /// The condition while no path is broken. Its message names no peers or numbers, so that it
    /// does not change when nodes come and go.
    pub fn healthy() -> Self {
        Self {
            is_reachable: Some(true),
            reason: "NoBrokenPath",
            message: "no problems have been detected in reaching the pods of other nodes"
                .to_owned(),
        }
    }

    pub fn not_probed(why: &str) -> Self {
        Self {
            is_reachable: None,
            reason: "NotProbed",
            message: format!("the pod network is not probed: {why}"),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Failure {
    pub fault: Fault,
    pub path: Path,
}

impl Failure {
    /// Whether this failure points to the network, rather than to a peer or a peer's agent that is
    /// down. A peer that has answered before is watched by its neighbours. If that peer had died,
    /// the control plane would have marked it as not ready within seconds.
    fn is_conclusive(&self, has_answered: bool) -> bool {
        match self.fault {
            Fault::Mtu { .. } | Fault::LocalForwarding => true,
            Fault::Blocked { node_answers } => node_answers || has_answered,
            Fault::Detour { .. } => has_answered,
            Fault::RemoteForwarding => false,
        }
    }

    /// Returns the reason for the node's condition, and a message with the cause and the remedy.
    fn explain(&self) -> (&'static str, String) {
        let forwarding = |machine: &str| {
            format!(
                "a firewall on {machine} probably drops forwarded packets. In that firewall, \
                 allow forwarding from and to the pod network (cluster-cidr)."
            )
        };
        let path = self.path;
        match &self.fault {
            Fault::Mtu { lost_bytes, passing_bytes } => {
                let remedy = match passing_bytes {
                    Some(bytes) => format!("In the agents' config, set mtu = {bytes}."),
                    None => "In the agents' config, lower mtu.".to_owned(),
                };
                let cause = format!(
                    "small packets arrive by {path}, but those of {lost_bytes} bytes are lost, so \
                     the MTU is too large for the network. {remedy}"
                );
                ("MTUTooLarge", cause)
            }
            Fault::LocalForwarding => ("ForwardingDropped", forwarding("this machine")),
            Fault::RemoteForwarding => ("PeerForwardingDropped", forwarding("the other side")),
            Fault::Detour { interface } => {
                let cause = format!(
                    "another program has added a route that sends the packets to {interface}. \
                     Exclude the pod network (cluster-cidr) from that VPN or routing rule."
                );
                ("RouteOverridden", cause)
            }
            Fault::Blocked { node_answers } => {
                let (reason, cause) = match path.udp_port() {
                    Some(port) => (
                        "TunnelBlocked",
                        format!(
                            "nothing gets through the tunnel, so UDP port {port} is probably \
                             blocked. Open this port between the nodes, both in the firewalls of \
                             the nodes and in the cloud's firewall."
                        ),
                    ),
                    None => (
                        "SourceAddressesFiltered",
                        "the network probably drops packets with the source addresses of pods, as \
                         cloud networks do. Replace pod-network = \"routes\" with \"vxlan\", or \
                         turn off that filter."
                            .to_owned(),
                    ),
                };
                let hint = if *node_answers {
                    ""
                } else {
                    " The address of the other node does not answer pings either, so check that \
                     address too."
                };
                (reason, cause + hint)
            }
        }
    }
}

/// The recent results of the peers whose probes have failed, by name.
#[derive(Debug, Default)]
pub struct History {
    streaks: BTreeMap<String, Streak>,
    /// The peers in the last round that have answered any probe so far.
    answered: BTreeSet<String>,
    /// Extra rounds to wait for a peer that may be down, if the cluster's grace period for nodes is
    /// longer than the default.
    pub n_extra_rounds: u32,
}

#[derive(Debug, Default)]
struct Streak {
    n_failed: u32,
    /// How many of the last failures in a row were conclusive.
    n_conclusive: u32,
    n_good: u32,
    /// The reason of the last failure, and the number of failures in a row that had it.
    last_reason: (&'static str, u32),
    /// The reason and the cause, once the path counts as broken.
    confirmed: Option<(&'static str, String)>,
}

impl Streak {
    fn fail(&mut self, failure: &Failure, has_answered: bool, n_extra_rounds: u32) {
        let (reason, cause) = failure.explain();
        let (last, n_same) = self.last_reason;
        let n_same = if last == reason { n_same } else { 0 }.saturating_add(1);
        self.n_failed = self.n_failed.saturating_add(1);
        self.n_good = 0;
        self.last_reason = (reason, n_same);
        let is_conclusive = failure.is_conclusive(has_answered);
        self.n_conclusive = if is_conclusive { self.n_conclusive.saturating_add(1) } else { 0 };
        let is_due = match &self.confirmed {
            None => {
                self.n_conclusive >= FAILED_ROUNDS
                    || self.n_failed >= SILENT_ROUNDS.saturating_add(n_extra_rounds)
            }
            // The cause only changes after a new reason has been seen several times in a row.
            // Packet loss makes single diagnoses differ, which is not worth an update of the Node.
            Some((confirmed, _)) => *confirmed != reason && n_same >= FAILED_ROUNDS,
        };
        if is_due {
            self.confirmed = Some((reason, cause));
        }
    }
}

impl History {
    /// Records the results of a round of probes. Peers that the round does not include are
    /// forgotten.
    pub fn record(&mut self, results: impl IntoIterator<Item = (String, Option<Failure>)>) {
        let mut before = std::mem::take(&mut self.streaks);
        let answered = std::mem::take(&mut self.answered);
        for (name, failure) in results {
            let has_answered = failure.is_none() || answered.contains(&name);
            self.answered.extend(has_answered.then(|| name.clone()));
            let mut streak = before.remove(&name).unwrap_or_default();
            match &failure {
                Some(failure) => streak.fail(failure, has_answered, self.n_extra_rounds),
                None => streak.n_good += 1,
            }
            if failure.is_some() || (streak.confirmed.is_some() && streak.n_good < GOOD_ROUNDS) {
                self.streaks.insert(name, streak);
            }
        }
    }

    /// Forgets the failures that have not lasted long enough to count.
    pub fn forget_suspicions(&mut self) {
        self.streaks.retain(|_, streak| streak.confirmed.is_some());
    }

    /// Builds the node's condition from the broken paths, and from the `problems` that the pod
    /// network has found on this node.
    pub fn verdict(&self, problems: &[String]) -> Reachability {
        let mut by_cause: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for (name, streak) in &self.streaks {
            if let Some(cause) = &streak.confirmed {
                by_cause.entry(cause).or_default().push(name);
            }
        }
        // The most widespread cause comes first.
        let mut causes: Vec<_> = by_cause.into_iter().collect();
        causes.sort_by_key(|(_, names)| std::cmp::Reverse(names.len()));
        let reason = match causes.first() {
            _ if !problems.is_empty() => "SetupIncomplete",
            Some(((reason, _), _)) => reason,
            None => return Reachability::healthy(),
        };
        let problems: Vec<&str> = problems.iter().map(|it| it.trim_end_matches('.')).collect();
        let mut message = problems.join("; ");
        for ((_, cause), names) in &causes {
            if !message.is_empty() {
                message = format!("{}. This node also ", message.trim_end_matches('.'));
            }
            message.push_str(&format!("cannot reach the pods of {}: {cause}", names.join(", ")));
        }
        Reachability { is_reachable: Some(false), reason, message }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCKED: Fault = Fault::Blocked { node_answers: true };
    const SILENT: Fault = Fault::Blocked { node_answers: false };

    fn rounds(history: &mut History, n_rounds: u32, fault: Option<Fault>) -> Reachability {
        let path = Path::Vxlan;
        for _ in 0..n_rounds {
            let failure = fault.clone().map(|fault| Failure { fault, path });
            history.record([("n1".to_owned(), None), ("n2".to_owned(), failure)]);
        }
        history.verdict(&[])
    }

    #[test]
    fn peer_that_goes_down_raises_no_alarm() {
        for fault in [SILENT, Fault::RemoteForwarding] {
            let mut history = History::default();
            let silence = |history: &mut History| {
                let verdict = rounds(history, SILENT_ROUNDS - 1, Some(fault.clone()));
                assert_eq!(verdict, Reachability::healthy());
            };
            silence(&mut history);
            // The control plane has marked the peer as not ready, which removes it from the sample.
            history.record([]);
            silence(&mut history);
            history.forget_suspicions();
            silence(&mut history);
        }
        // A peer's agent restarts.
        let mut history = History::default();
        for _ in 0..2 {
            rounds(&mut history, 1, None);
            let verdict = rounds(&mut history, SILENT_ROUNDS - 1, Some(Fault::RemoteForwarding));
            assert_eq!(verdict, Reachability::healthy());
        }
    }

    #[test]
    fn blocked_path_to_a_living_peer_is_reported_after_three_rounds_and_while_it_lasts() {
        for (n_good, fault) in [(0, BLOCKED), (1, BLOCKED), (1, SILENT)] {
            let mut history = History::default();
            rounds(&mut history, n_good, None);
            assert_eq!(rounds(&mut history, 2, Some(fault.clone())), Reachability::healthy());
            for n_rounds in [1, 1000] {
                let verdict = rounds(&mut history, n_rounds, Some(fault.clone()));
                assert_eq!(verdict.reason, "TunnelBlocked");
                history.forget_suspicions();
            }
        }
    }

    #[test]
    fn longer_grace_period_delays_the_alarm() {
        let mut history = History { n_extra_rounds: 5, ..History::default() };
        assert_eq!(rounds(&mut history, SILENT_ROUNDS + 4, Some(SILENT)), Reachability::healthy());
        assert_eq!(rounds(&mut history, 1, Some(SILENT)).is_reachable, Some(false));
    }

    #[test]
    fn lasting_failure_is_reported_and_stays_the_same_until_the_path_works() {
        let mut history = History::default();
        let broken = rounds(&mut history, SILENT_ROUNDS, Some(BLOCKED));
        assert_eq!(broken.is_reachable, Some(false));
        let message = &broken.message;
        assert!(message.starts_with("cannot reach the pods of n2: "));
        let node_answers = false;
        let quiet = Fault::Blocked { node_answers };
        for fault in [Some(quiet), None, Some(Fault::LocalForwarding), None] {
            assert_eq!(rounds(&mut history, 1, fault), broken);
        }
        let other = rounds(&mut history, FAILED_ROUNDS, Some(Fault::LocalForwarding));
        assert_eq!(other.reason, "ForwardingDropped");
        let restored = rounds(&mut history, GOOD_ROUNDS, None);
        assert_eq!(restored, Reachability::healthy());
    }

    #[test]
    fn causes_name_their_remedies() {
        let mtu = Fault::Mtu { lost_bytes: 1450, passing_bytes: Some(1350) };
        for (fault, path, expected) in [
            (BLOCKED, Path::Vxlan, "UDP port 8472"),
            (BLOCKED, Path::WireGuard { port: 8473 }, "UDP port 8473"),
            (BLOCKED, Path::Route, "pod-network = \"routes\""),
            (mtu, Path::Vxlan, "mtu = 1350"),
            (Fault::LocalForwarding, Path::Vxlan, "on this machine"),
        ] {
            let (_, cause) = Failure { fault, path }.explain();
            assert!(cause.contains(expected), "{cause}");
        }
    }

    #[test]
    fn problems_of_the_node_are_reported_without_probes() {
        let verdict = History::default().verdict(&["No tunnel.".to_owned()]);
        assert_eq!(verdict.is_reachable, Some(false));
        assert_eq!(verdict.message, "No tunnel");
    }
}
