//! The leader's loop: asks every replica for its report, and writes the directory when that changes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::join_all;
use kontiki_consensus::Consensus;
use kontiki_replication::{CallError, Lane, Member, ReplicaId};
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Header, Key, Op, Precondition, Proposal, Term};
use tokio::time::{Instant, sleep_until, timeout};

use super::reporter::{METHOD, Report, for_pods};
use super::{Directory, Entry, NAME, PERIOD, SharedAddress};

const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);
/// Requests in a row that a replica may miss before it counts as not serving. One lost connection must not move its clients.
const TOLERATED_MISSES: u32 = 1;
/// The pause after a round that has changed something, or that a replica has missed for the first time.
const SHORT_PERIOD: Duration = Duration::from_millis(200);

/// What a round has found out about one member.
#[derive(Debug, Clone)]
enum Finding {
    Reported(Report),
    /// No answer, but too early to tell.
    Missed,
    Away,
}

/// Keeps the directory whenever this replica leads.
pub async fn run(consensus: Consensus) {
    let mut leadership = consensus.leadership();
    loop {
        let leading = leadership.wait_for(|now| now.is_leader).await;
        let Ok(term) = leading.map(|now| now.term) else {
            return;
        };
        tokio::select! {
            () = lead(&consensus, term) => {}
            _ = leadership.wait_for(|now| !now.is_leader || now.term != term) => {}
        }
    }
}

async fn lead(consensus: &Consensus, term: Term) {
    let mut n_misses = BTreeMap::new();
    loop {
        let started = Instant::now();
        let members = consensus.members();
        let reports = join_all(members.iter().map(|it| ask(consensus, it))).await;
        let current = Directory::of(consensus);
        let mut findings = Vec::new();
        for (member, report) in members.into_iter().zip(reports) {
            let n_misses: &mut u32 = n_misses.entry(member.id).or_default();
            *n_misses = report.as_ref().map_or(n_misses.saturating_add(1), |_| 0);
            let finding = match report {
                Some(report) => Finding::Reported(report),
                None if *n_misses <= TOLERATED_MISSES => Finding::Missed,
                None => Finding::Away,
            };
            findings.push((member, finding));
        }
        let next = current.next(consensus.cluster_id(), &findings);
        let has_changed = next != *current && write(consensus, term, &current, &next).await;
        let is_missed = |(_, finding): &(Member, Finding)| matches!(finding, Finding::Missed);
        let is_unsettled = has_changed || findings.iter().any(is_missed);
        let soon = Instant::now() + SHORT_PERIOD;
        sleep_until(if is_unsettled { soon } else { started + PERIOD }).await;
    }
}

async fn ask(consensus: &Consensus, member: &Member) -> Option<Report> {
    let asking = async {
        match consensus.call(member.id, METHOD, Bytes::new()).await {
            Ok(mut answers) => serde_json::from_slice(&answers.next().await?.ok()?).ok(),
            // An older release, of which we only know that it runs.
            Err(CallError::UnknownMethod(_)) => Some(Report {
                serving: true,
                ..Report::default()
            }),
            Err(_) => None,
        }
    };
    timeout(ANSWER_TIMEOUT, asking).await.ok()?
}

/// Stores the directory, and logs what has changed. Returns whether that has succeeded; if not, the next round tries again.
async fn write(consensus: &Consensus, term: Term, current: &Directory, next: &Directory) -> bool {
    let (key, header) = (Key::new(CONFIGURATION, "", NAME), Header::default());
    let bytes = Bytes::from(serde_json::to_vec(next).unwrap_or_default());
    let op = match consensus.store().snapshot().get(&key) {
        None => Op::Create { key, header, bytes },
        Some(stored) => Op::Update {
            key,
            pre: Precondition::revision(stored.revision),
            header,
            bytes,
        },
    };
    let proposal = Proposal::batch(vec![op]).fenced(term);
    if let Err(error) = consensus.propose(proposal, Lane::System).await {
        tracing::debug!(%error, "failed to store the list of serving replicas");
        return false;
    }
    let serving = |directory: &Directory| -> Vec<ReplicaId> {
        let serving = directory.replicas.iter().filter(|entry| entry.serving);
        serving.map(|entry| entry.id).collect()
    };
    if serving(current) != serving(next) {
        tracing::info!(serving = ?serving(next), "the set of serving replicas has changed");
    }
    true
}

impl Directory {
    /// The directory that follows from this one and a round's findings.
    fn next(&self, cluster_id: &str, findings: &[(Member, Finding)]) -> Self {
        let entry = |(member, finding): &(Member, Finding)| {
            let known = self.entry(member.id).cloned().unwrap_or_default();
            let (address, serving) = match finding {
                Finding::Reported(report) => (report.address, report.serving),
                Finding::Missed => (known.address, known.serving),
                Finding::Away => (known.address, false),
            };
            Entry {
                id: member.id,
                endpoint: member.api_endpoint.clone(),
                // The membership follows a machine whose address changes while it runs; its report has that of the start.
                address: member.api_endpoint.parse().map_or(address, for_pods),
                serving,
            }
        };
        let (shared, configured_by) = self.next_shared_address(findings);
        let mut next = Self {
            cluster_id: cluster_id.to_owned(),
            replicas: findings.iter().map(entry).collect(),
            shared,
            configured_by,
            virtual_ip_holder: None,
        };
        next.virtual_ip_holder = next.choose_holder(self.virtual_ip_holder, findings);
        next
    }

    /// One replica's config sets the shared address for all. The address stays when that replica is away or removed, and goes when
    /// the replica no longer has it in its config.
    fn next_shared_address(
        &self,
        findings: &[(Member, Finding)],
    ) -> (SharedAddress, Option<ReplicaId>) {
        let is_source = |member: &Member| self.configured_by == Some(member.id);
        let source = findings.iter().find(|(member, _)| is_source(member));
        let configured = findings
            .iter()
            .filter_map(|(member, finding)| match finding {
                Finding::Reported(report) if !report.shared.is_empty() => Some((member, report)),
                _ => None,
            });
        let configured = configured.min_by_key(|(member, _)| !is_source(member));
        match (source, configured) {
            (Some((_, Finding::Missed | Finding::Away)), _) | (None, None) => {
                (self.shared.clone(), self.configured_by)
            }
            (_, Some((member, report))) => (report.shared.clone(), Some(member.id)),
            (Some((_, Finding::Reported(_))), None) => (SharedAddress::default(), None),
        }
    }

    /// The holder keeps the virtual IP for as long as it can, because a move ends all connections to it.
    fn choose_holder(
        &self,
        holder: Option<ReplicaId>,
        findings: &[(Member, Finding)],
    ) -> Option<ReplicaId> {
        let virtual_ip = self.shared.virtual_ip?;
        let mut addresses = self.replicas.iter().filter_map(|entry| entry.address);
        if addresses.any(|address| address.ip() == virtual_ip.ip()) {
            return None;
        }
        let able = findings.iter().filter(|(member, finding)| match finding {
            Finding::Reported(report) => report.serving && report.can_hold == Some(virtual_ip),
            Finding::Missed => holder == Some(member.id),
            Finding::Away => false,
        });
        let able = able.map(|(member, _)| member.id);
        able.min_by_key(|id| holder != Some(*id))
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddrV4;

    use super::*;

    fn virtual_ip() -> Option<SocketAddrV4> {
        "10.0.0.100:6443".parse().ok()
    }

    fn serving() -> Finding {
        Finding::Reported(Report {
            serving: true,
            can_hold: virtual_ip(),
            ..Report::default()
        })
    }

    /// A serving replica with the virtual IP in its config.
    fn configured() -> Finding {
        Finding::Reported(Report {
            serving: true,
            can_hold: virtual_ip(),
            shared: SharedAddress {
                virtual_ip: virtual_ip(),
                endpoint: None,
            },
            ..Report::default()
        })
    }

    fn after<const N: usize>(
        directory: &Directory,
        findings: [(ReplicaId, Finding); N],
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
        directory.next(
            "cluster",
            &findings.map(|(id, finding)| (member(id), finding)),
        )
    }

    #[test]
    fn the_virtual_ip_moves_only_when_its_holder_stops_serving() {
        let first = after(&Directory::default(), [(1, configured()), (2, serving())]);
        assert_eq!(first.virtual_ip_holder, Some(1));
        assert_eq!(after(&first, [(1, Finding::Missed), (2, serving())]), first);
        for gone in [Finding::Away, Finding::Reported(Report::default())] {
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
        let away = after(&first, [(1, Finding::Away), (2, serving())]);
        let removed = after(&away, [(2, serving()), (3, serving())]);
        for directory in [&away, &removed] {
            assert_eq!(directory.shared.virtual_ip, virtual_ip());
            assert_eq!(directory.virtual_ip_holder, Some(2));
        }
        let taken_over = after(&removed, [(2, serving()), (3, configured())]);
        let unset = after(&taken_over, [(2, serving()), (3, serving())]);
        assert_eq!(
            (unset.shared.virtual_ip, unset.virtual_ip_holder),
            (None, None)
        );
    }

    #[test]
    fn nobody_takes_the_address_of_a_member() {
        let directory = after(&Directory::default(), [(1, configured()), (100, serving())]);
        assert_eq!(directory.virtual_ip_holder, None);
    }
}
