//! The leader's loop: asks every replica for its report, and writes the directory when that
//! changes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use kontiki_consensus::Consensus;
use kontiki_replication::{
    CallError, Fenced, Member, ReplicaId, ReplicatedStore as _, while_leader,
};
use tokio::time::{Instant, sleep_until};

use super::reporter::{Candidacy, REPORT, Report, for_pods};
use super::{Directory, Entry, PERIOD, RECORD, SharedAddress};

const REPORT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How many polls in a row a replica may miss before it counts as not serving. A single lost
/// connection must not move the replica's clients elsewhere.
const TOLERATED_MISSES: u32 = 1;
/// The pause after a round that has changed the directory, or in which a replica has missed its
/// first poll.
const SHORT_PERIOD: Duration = Duration::from_millis(200);

/// The result of polling one member.
#[derive(Debug, Clone)]
enum PollResult {
    Reported(Report),
    /// No response, but still within `TOLERATED_MISSES`.
    Missed,
    Unreachable,
}

impl PollResult {
    fn report(&self) -> Option<&Report> {
        match self {
            Self::Reported(report) => Some(report),
            Self::Missed | Self::Unreachable => None,
        }
    }
}

/// Maintains the directory while this replica is the leader. `settled_period` replaces `PERIOD`
/// while all replicas serve.
pub async fn run(consensus: Consensus, settled_period: Duration) {
    let leadership = consensus.leadership();
    while_leader(consensus.clone(), leadership, |store| lead(&consensus, store, settled_period))
        .await;
}

async fn lead(consensus: &Consensus, store: Fenced<Consensus>, settled_period: Duration) {
    let mut n_misses = BTreeMap::new();
    loop {
        let started = Instant::now();
        let members = consensus.members();
        let reports = join_all(members.iter().map(|it| poll_report(consensus, it))).await;
        let current = Directory::read(consensus);
        let mut results = Vec::new();
        for (member, report) in members.into_iter().zip(reports) {
            let n_misses: &mut u32 = n_misses.entry(member.id).or_default();
            *n_misses = report.as_ref().map_or(n_misses.saturating_add(1), |_| 0);
            let result = match report {
                Some(report) => PollResult::Reported(report),
                None if *n_misses <= TOLERATED_MISSES => PollResult::Missed,
                None => PollResult::Unreachable,
            };
            results.push((member, result));
        }
        let next = current.next(consensus.cluster_id(), &results);
        let has_changed = next != *current && write(&store, &current, &next).await;
        let is_missed = |(_, result): &(Member, PollResult)| matches!(result, PollResult::Missed);
        let is_unsettled = has_changed || results.iter().any(is_missed);
        let soon = Instant::now() + SHORT_PERIOD;
        let is_settled = next == *current && next.replicas.iter().all(|entry| entry.serving);
        let period = if is_settled { settled_period } else { PERIOD };
        sleep_until(if is_unsettled { soon } else { started + period }).await;
    }
}

async fn poll_report(consensus: &Consensus, member: &Member) -> Option<Report> {
    match REPORT.call(consensus, member.id, &(), REPORT_TIMEOUT).await {
        Ok(report) => Some(report),
        // An older version without this call. It is running, so assume that it serves.
        Err(CallError::UnknownMethod(_)) => Some(Report { serving: true, ..Report::default() }),
        Err(_) => None,
    }
}

/// Stores the directory, and logs what has changed. Returns whether the directory was stored. If it
/// was not, the next round tries again.
async fn write(store: &Fenced<Consensus>, current: &Directory, next: &Directory) -> bool {
    let read_at = RECORD.revision(&store.store().snapshot());
    let is_stored = RECORD.write(store, read_at, next).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "failed to store the list of serving replicas");
        false
    });
    if !is_stored {
        return false;
    }
    let serving = |directory: &Directory| -> Vec<ReplicaId> {
        directory.replicas.iter().filter(|entry| entry.serving).map(|entry| entry.id).collect()
    };
    if serving(current) != serving(next) {
        tracing::info!(serving = ?serving(next), "the set of serving replicas has changed");
    }
    true
}

impl Directory {
    /// Computes the next directory from this one and the results of a round of polls.
    fn next(&self, cluster_id: &str, results: &[(Member, PollResult)]) -> Self {
        let mut reports = results.iter().filter_map(|(_, result)| result.report());
        let is_any_connected = reports.any(|report| report.serving && !report.is_disconnected);
        let entry = |(member, result): &(Member, PollResult)| {
            let previous = self.entry(member.id).cloned().unwrap_or_default();
            let (address, serving) = match result {
                PollResult::Reported(report) => (report.address, report.serving),
                PollResult::Missed => (previous.address, previous.serving),
                PollResult::Unreachable => (previous.address, false),
            };
            // A replica whose link is down is normally removed from the addresses for pods. It
            // stays if no serving replica has a working link, because the pods on its own machine
            // can still reach it.
            let is_disconnected = result.report().is_some_and(|report| report.is_disconnected);
            let is_listed = !(is_disconnected && is_any_connected);
            // The membership tracks address changes at run time, while the report has the
            // address from startup.
            let address = member.api_endpoint.parse().map_or(address, for_pods);
            Entry {
                id: member.id,
                endpoint: member.api_endpoint.clone(),
                address: if is_listed { address } else { None },
                serving,
                // An unreachable replica keeps its last quota, because it has to hold all objects
                // when it returns.
                quota_bytes: match result {
                    PollResult::Reported(report) => report.quota_bytes,
                    PollResult::Missed | PollResult::Unreachable => previous.quota_bytes,
                },
            }
        };
        let (shared, configured_by) = self.next_shared_address(results);
        let mut next = Self {
            cluster_id: cluster_id.to_owned(),
            replicas: results.iter().map(entry).collect(),
            shared,
            configured_by,
            virtual_ip_holder: None,
        };
        next.virtual_ip_holder = next.choose_holder(self.virtual_ip_holder, results);
        next
    }

    /// Returns the shared address, and the replica whose config provides it. The address is kept
    /// while that replica is unreachable, and also after the replica is removed. It is dropped when
    /// the replica reports a config without it.
    fn next_shared_address(
        &self,
        results: &[(Member, PollResult)],
    ) -> (SharedAddress, Option<ReplicaId>) {
        let is_source = |member: &Member| self.configured_by == Some(member.id);
        let source = results.iter().find(|(member, _)| is_source(member));
        let configured = results.iter().filter_map(|(member, result)| match result {
            PollResult::Reported(report) if !report.shared.is_empty() => Some((member, report)),
            _ => None,
        });
        let configured = configured.min_by_key(|(member, _)| !is_source(member));
        match (source, configured) {
            (Some((_, PollResult::Missed | PollResult::Unreachable)), _) | (None, None) => {
                (self.shared.clone(), self.configured_by)
            }
            (_, Some((member, report))) => (report.shared.clone(), Some(member.id)),
            (Some((_, PollResult::Reported(_))), None) => (SharedAddress::default(), None),
        }
    }

    /// Chooses the replica that holds the virtual IP. The current holder is preferred, because
    /// moving the address ends all connections to it.
    fn choose_holder(
        &self,
        holder: Option<ReplicaId>,
        results: &[(Member, PollResult)],
    ) -> Option<ReplicaId> {
        let virtual_ip = self.shared.virtual_ip?;
        let mut addresses = self.replicas.iter().filter_map(|entry| entry.address);
        if addresses.any(|address| address.ip() == virtual_ip.ip()) {
            return None;
        }
        // While a replica holds the address, the other replicas cannot distinguish that replica
        // from a foreign machine. Only the holder's report therefore counts.
        let is_taken = results.iter().any(|(member, result)| {
            holder.is_none_or(|holder| holder == member.id)
                && result.report().is_some_and(|it| it.candidacy.is_taken)
        });
        if is_taken {
            return None;
        }
        let candidates = results.iter().filter_map(|(member, result)| {
            let is_holder = holder == Some(member.id);
            let hears_others = match result {
                PollResult::Reported(Report {
                    serving: true,
                    candidacy: Candidacy { can_hold, hears_others, .. },
                    ..
                }) if *can_hold == Some(virtual_ip) => *hears_others,
                PollResult::Missed if is_holder => None,
                _ => return None,
            };
            // A holder that hears no other replica only yields to a replica whose link is known to
            // work.
            let has_working_link = hears_others.unwrap_or(is_holder);
            Some((!has_working_link, !is_holder, member.id))
        });
        candidates.min().map(|(.., id)| id)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddrV4;

    use super::*;

    fn virtual_ip() -> Option<SocketAddrV4> {
        "10.0.0.100:6443".parse().ok()
    }

    fn able() -> Candidacy {
        Candidacy { can_hold: virtual_ip(), ..Candidacy::default() }
    }

    fn serving() -> PollResult {
        PollResult::Reported(Report { serving: true, candidacy: able(), ..Report::default() })
    }

    fn changed(mut result: PollResult, change: impl FnOnce(&mut Report)) -> PollResult {
        if let PollResult::Reported(report) = &mut result {
            change(report);
        }
        result
    }

    /// A serving replica with the virtual IP in its config.
    fn configured() -> PollResult {
        PollResult::Reported(Report {
            serving: true,
            candidacy: able(),
            shared: SharedAddress { virtual_ip: virtual_ip(), endpoint: None },
            ..Report::default()
        })
    }

    fn after<const N: usize>(
        directory: &Directory,
        results: [(ReplicaId, PollResult); N],
    ) -> Directory {
        let member = |id| Member {
            id,
            name: format!("server-{id}"),
            peer_endpoint: format!("10.0.0.{id}:6444"),
            api_endpoint: format!("10.0.0.{id}:6443"),
            voter: true,
            leader: false,
            matched_index: None,
        };
        directory.next("cluster", &results.map(|(id, result)| (member(id), result)))
    }

    #[test]
    fn the_virtual_ip_moves_only_when_its_holder_stops_serving() {
        let first = after(&Directory::default(), [(1, configured()), (2, serving())]);
        assert_eq!(first.virtual_ip_holder, Some(1));
        assert_eq!(after(&first, [(1, PollResult::Missed), (2, serving())]), first);
        for gone in [PollResult::Unreachable, PollResult::Reported(Report::default())] {
            let moved = after(&first, [(1, gone), (2, configured())]);
            assert_eq!(moved.virtual_ip_holder, Some(2));
            assert!(!moved.entry(1).unwrap().serving);
            let back = after(&moved, [(1, configured()), (2, configured())]);
            assert_eq!(back.virtual_ip_holder, Some(2));
        }
    }

    #[test]
    fn the_virtual_ip_outlives_the_replica_that_configured_it() {
        let first = after(&Directory::default(), [(1, configured()), (2, serving())]);
        let away = after(&first, [(1, PollResult::Unreachable), (2, serving())]);
        let removed = after(&away, [(2, serving()), (3, serving())]);
        for directory in [&away, &removed] {
            assert_eq!(directory.shared.virtual_ip, virtual_ip());
            assert_eq!(directory.virtual_ip_holder, Some(2));
        }
        let taken_over = after(&removed, [(2, serving()), (3, configured())]);
        let unset = after(&taken_over, [(2, serving()), (3, serving())]);
        assert_eq!((unset.shared.virtual_ip, unset.virtual_ip_holder), (None, None));
    }

    #[test]
    fn nobody_holds_a_virtual_ip_that_another_machine_uses() {
        let taken = |result| {
            changed(result, |it| {
                it.candidacy = Candidacy { is_taken: true, ..Candidacy::default() }
            })
        };
        let first = after(&Directory::default(), [(1, configured()), (2, serving())]);
        let mistaken = after(&first, [(1, configured()), (2, taken(serving()))]);
        assert_eq!(mistaken.virtual_ip_holder, Some(1));
        let mut directory = first;
        for _ in 0..2 {
            directory = after(&directory, [(1, taken(configured())), (2, serving())]);
            assert_eq!(directory.virtual_ip_holder, None);
        }
        let freed = after(&directory, [(1, configured()), (2, serving())]);
        assert_eq!(freed.virtual_ip_holder, Some(1));
    }

    #[test]
    fn virtual_ip_leaves_a_silent_link_only_for_one_that_works() {
        let hearing = |result, hears| changed(result, |it| it.candidacy.hears_others = hears);
        let first = after(&Directory::default(), [(1, configured()), (2, serving())]);
        for (holder, other, expected) in [
            (Some(false), Some(true), 2),
            (Some(false), Some(false), 1),
            (Some(false), None, 1),
            (None, Some(true), 1),
        ] {
            let results = [(1, hearing(configured(), holder)), (2, hearing(serving(), other))];
            let chosen = after(&first, results).virtual_ip_holder;
            assert_eq!(chosen, Some(expected), "{holder:?}, {other:?}");
        }
    }

    #[test]
    fn pods_are_not_sent_to_a_disconnected_replica_unless_all_are() {
        let disconnected = || changed(serving(), |it| it.is_disconnected = true);
        for (other, is_listed) in [(serving(), false), (disconnected(), true)] {
            let directory = after(&Directory::default(), [(1, disconnected()), (2, other)]);
            assert_eq!(directory.entry(1).unwrap().address.is_some(), is_listed);
            assert!(directory.entry(2).unwrap().address.is_some());
        }
    }

    #[test]
    fn virtual_ip_is_not_held_if_a_member_has_it() {
        let directory = after(&Directory::default(), [(1, configured()), (100, serving())]);
        assert_eq!(directory.virtual_ip_holder, None);
    }
}
