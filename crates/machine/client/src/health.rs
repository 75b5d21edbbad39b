//! Interprets what the administrative services report: how many replicas may fail, how far each
//! lags, when certificates expire, and how old the last backup is.

use std::fmt;

use kontiki_apimachinery::time::rfc3339;
use kontiki_proto::cluster::{GetBackupStatusResponse, GetCertificatesResponse, Member};
use serde_json::{Value, json};
use tonic::{Code, Response, Status};

const DAY_S: i64 = 24 * 60 * 60;

/// The voters of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quorum {
    pub n_voters: usize,
    pub n_up: usize,
}

impl Quorum {
    pub fn of(members: &[Member]) -> Self {
        let voters = members.iter().filter(|member| member.voter);
        Self {
            n_voters: voters.clone().count(),
            n_up: voters.filter(|member| !member.away && !is_catching_up(member, members)).count(),
        }
    }

    /// The number of voters that a write needs.
    pub fn n_needed(self) -> usize {
        self.n_voters / 2 + 1
    }

    /// How many more voters may fail; `None` if the quorum is lost.
    pub fn n_may_fail(self) -> Option<usize> {
        self.n_up.checked_sub(self.n_needed())
    }
}

/// The number of voters, and how many more of them may fail.
impl fmt::Display for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replicas {} of {} up, ", self.n_up, self.n_voters)?;
        match self.n_may_fail() {
            None => write!(f, "no quorum: writes need {} voters", self.n_needed()),
            Some(0) => write!(f, "none may fail"),
            Some(spare) => write!(f, "{spare} may fail"),
        }
    }
}

/// Whether a member is reachable, but cannot help to commit a write yet. That is the case if the
/// member has stored none of the leader's entries since the election, or since the leader found
/// that the member had lost entries.
pub fn is_catching_up(member: &Member, members: &[Member]) -> bool {
    let has_leader_reported = members.iter().any(|it| it.matched_index.is_some());
    has_leader_reported && !member.away && member.matched_index.is_none()
}

/// How many log entries a member is behind the most advanced one; `None` if no leader reports that.
pub fn lag(member: &Member, members: &[Member]) -> Option<u64> {
    let newest = members.iter().filter_map(|it| it.matched_index).max()?;
    Some(newest.saturating_sub(member.matched_index?))
}

pub fn member_json(member: &Member) -> Value {
    json!({
        "id": member.id,
        "name": member.name,
        "peerEndpoint": member.peer_endpoint,
        "apiEndpoint": member.api_endpoint,
        "voter": member.voter,
        "leader": member.leader,
        "matchedIndex": member.matched_index,
        "away": member.away,
    })
}

/// The certificates of all replicas that answered, the first to expire first.
pub fn expiries_json(status: &GetCertificatesResponse, now_unix_ms: u64) -> Value {
    let now_unix_s = (now_unix_ms / 1000).cast_signed();
    let mut all = Vec::new();
    for replica in &status.replicas {
        let certificates = replica.certificates.iter();
        all.extend(certificates.map(|it| (it.expires_unix_s, replica.replica_id, &it.name)));
    }
    all.sort();
    let entries = all.into_iter().map(|(expires_unix_s, replica_id, name)| {
        let unix_ms = expires_unix_s.max(0).cast_unsigned().saturating_mul(1000);
        json!({"replicaId": replica_id, "name": name, "expires": rfc3339(unix_ms),
            "daysLeft": expires_unix_s.saturating_sub(now_unix_s).div_euclid(DAY_S)})
    });
    entries.collect()
}

/// The state of scheduled backups, from the outcome of `GetBackupStatus`; `None` if the cluster has
/// never attempted one.
pub fn scheduled_backups(
    outcome: Result<Response<GetBackupStatusResponse>, Status>,
) -> Result<Option<GetBackupStatusResponse>, Status> {
    match outcome {
        Ok(response) => Ok(Some(response.into_inner()).filter(|it| it.interval_s > 0)),
        // The replica's version has no scheduled backups.
        Err(status) if status.code() == Code::Unimplemented => Ok(None),
        Err(status) => Err(status),
    }
}

pub fn backup_json(status: &GetBackupStatusResponse) -> Value {
    let age_s = |unix_ms| status.now_unix_ms.saturating_sub(unix_ms) / 1000;
    let last = status.last.as_ref().map(|last| {
        json!({"time": rfc3339(last.unix_ms), "ageSeconds": age_s(last.unix_ms),
            "replica": last.replica, "location": last.location, "sizeBytes": last.size_bytes})
    });
    let error = status.failure.as_ref().map(|failure| {
        json!({"time": rfc3339(failure.unix_ms), "ageSeconds": age_s(failure.unix_ms),
            "replica": failure.replica, "message": failure.message})
    });
    json!({"intervalSeconds": status.interval_s, "last": last, "lastError": error})
}

#[cfg(test)]
mod tests {
    use kontiki_proto::cluster::{Certificate, ReplicaCertificates};

    use super::*;

    #[test]
    fn the_quorum_counts_voters_that_are_up() {
        let members = |up: usize, away: usize| {
            let learner = Member::default();
            let voters = (0..up + away).map(|idx| Member {
                voter: true,
                away: idx >= up,
                ..Member::default()
            });
            voters.chain([learner]).collect::<Vec<_>>()
        };
        for (up, away, expected) in [
            (3, 0, "3 of 3 up, 1 may fail"),
            (2, 1, "2 of 3 up, none may fail"),
            (1, 0, "1 of 1 up, none may fail"),
            (2, 3, "2 of 5 up, no quorum: writes need 3 voters"),
        ] {
            assert_eq!(Quorum::of(&members(up, away)).to_string(), format!("replicas {expected}"));
        }
    }

    #[test]
    fn voter_that_has_matched_no_entry_is_not_up() {
        let n_up = |indexes: [Option<u64>; 3]| {
            let voter = |matched_index| Member { voter: true, matched_index, ..Member::default() };
            Quorum::of(&indexes.map(voter)).n_up
        };
        assert_eq!(n_up([Some(90), Some(83), None]), 2);
        assert_eq!(n_up([None, None, None]), 3, "without a leader, nobody reports progress");
    }

    #[test]
    fn lag_is_counted_from_the_most_advanced_member() {
        let members = [Some(90), Some(83), None]
            .map(|matched_index| Member { matched_index, ..Member::default() });
        let lags = members.each_ref().map(|member| lag(member, &members));
        assert_eq!(lags, [Some(0), Some(7), None]);
    }

    #[test]
    fn expired_certificate_comes_first_with_negative_days() {
        let replica = |replica_id, expires_unix_s| ReplicaCertificates {
            replica_id,
            certificates: vec![Certificate { name: "server".into(), expires_unix_s }],
            ..ReplicaCertificates::default()
        };
        let status = GetCertificatesResponse {
            replicas: vec![replica(1, 4 * DAY_S - 1), replica(2, DAY_S - 1)],
            ..GetCertificatesResponse::default()
        };
        let expiries = expiries_json(&status, 1000 * DAY_S.cast_unsigned());
        let first = json!({"replicaId": 2, "name": "server", "expires": "1970-01-01T23:59:59Z", "daysLeft": -1});
        assert_eq!(expiries[0], first);
        assert_eq!(expiries[1]["daysLeft"], 2);
    }
}
