//! The checks of replicas, the store, the cluster's certificates and its settings.

mod settings;
#[cfg(test)]
mod tests;

use std::time::Duration;

use kontiki_apimachinery::time::rfc3339;
use kontiki_client::health::Quorum;
use kontiki_findings::{Check, Finding, ObjectRef, Report, Severity};
use kontiki_io::output::size;

use crate::Input;
use crate::facts::machines::{ADVICE_HOLD, Machines, summarize_unchecked};
use crate::facts::{Backlog, Replica, RotationStep, Silence, StoreUsage};

/// Longer than a restart, and than the time until a node on the same machine is marked `Unknown`.
const DOWN_HOLD: Duration = Duration::from_secs(70);
const MAX_LAG_ENTRIES: u64 = 50_000;
const LAG_HOLD: Duration = Duration::from_secs(120);
/// A replica that joins is a learner until it has received the store.
const LEARNER_HOLD: Duration = Duration::from_secs(900);
/// The controllers count as behind while any of their work has waited for this long.
const MAX_DELAY_S: u64 = 10;
const STORE_WARNING_PERCENT: u64 = 80;
const STORE_ERROR_PERCENT: u64 = 95;
const DAY_S: i64 = 24 * 60 * 60;
/// Renewal begins 30 days before the expiry, so a certificate that expires within this time has
/// missed its renewal.
const EXPIRY_WARNING_S: i64 = 21 * DAY_S;
const EXPIRY_ERROR_S: i64 = 14 * DAY_S;

pub(crate) fn check(input: &Input<'_>, report: &mut Report) {
    if let Some(usage) = &input.facts.store {
        check_store(usage, report);
    }
    if !input.facts.replicas.is_empty() {
        let machines = Machines::new(input, report);
        check_replicas(&input.facts.replicas, &machines, report);
        report.findings.extend(behind(input.facts.backlog));
        check_certificates(input, &machines, report);
        settings::check(input.facts, &machines, report);
    }
}

fn check_replicas(replicas: &[Replica], machines: &Machines<'_>, report: &mut Report) {
    let voters = replicas.iter().filter(|it| it.is_voter);
    let n_up = voters.clone().filter(|it| it.answer.is_ok() && it.lag.is_some()).count();
    let quorum = Quorum { n_voters: voters.count(), n_up };
    report.add_check(Check::REPLICAS, quorum.to_string().trim_start_matches("replicas "));
    for replica in replicas {
        let Replica { id, name, lag, .. } = replica;
        let warning = |reason, cause: String, remedy: String| {
            let object = ObjectRef::replica(name);
            Finding::new(Check::REPLICAS, object, Severity::Warning, reason, cause, remedy)
        };
        if let Err(silence) = &replica.answer {
            report.findings.push(replica_down(replica, silence, quorum, machines));
        } else if !replica.is_voter {
            let command = format!("kontiki member promote {id}");
            let cause = format!("The replica {name} is a learner and has no vote.");
            let finding = warning("ReplicaHasNoVote", cause, format!("Run `{command}`."));
            report.findings.push(finding.with_command(command).with_hold(LEARNER_HOLD));
        } else if lag.is_none() {
            let cause = format!("The replica {name} answers, but takes no writes ({quorum}).");
            let remedy = "It may be receiving a snapshot. If this lasts, look for errors in its log and the leader's, and for a slow disk or network.".to_owned();
            report.findings.push(warning("ReplicaLagging", cause, remedy).with_hold(LAG_HOLD));
        } else if let Some(lag) = lag.filter(|lag| *lag > MAX_LAG_ENTRIES) {
            let cause = format!("The replica {name} is {lag} log entries behind the leader.");
            let remedy = "Look for a slow disk or network on its machine.".to_owned();
            report.findings.push(warning("ReplicaLagging", cause, remedy).with_hold(LAG_HOLD));
        }
    }
}

fn behind(Backlog { delay_s, n_rollouts }: Backlog) -> Option<Finding> {
    const REMEDY: &str = "Start fewer rollouts and Jobs at a time, or give the replicas faster processors or machines of their own (docs/operate/overload.md).";
    if delay_s < MAX_DELAY_S {
        return None;
    }
    let cause = format!(
        "The control plane is {delay_s} s behind with its work, and drops most Normal Events. Rollouts that wait to begin: {n_rollouts}."
    );
    let object = ObjectRef::cluster();
    let reason = "ControlPlaneBehind";
    let finding = Finding::new(Check::REPLICAS, object, Severity::Warning, reason, cause, REMEDY);
    Some(finding.with_hold(LAG_HOLD))
}

fn replica_down(
    replica: &Replica,
    silence: &Silence,
    quorum: Quorum,
    machines: &Machines<'_>,
) -> Finding {
    let Replica { id, name, peer_endpoint, .. } = replica;
    let cause = format!("The replica {name} does not answer at {peer_endpoint} ({quorum}).");
    let dead_node = machines.dead_node_of(replica);
    let remedy = match (quorum.n_may_fail(), dead_node) {
        (None, _) => "Start the replicas that are down. If they are lost for good, see `kontiki member recover --help`.".to_owned(),
        (_, Some(node)) => format!("Start its machine. If that is lost for good, run `kontiki retire {node}` and add a new one."),
        (_, None) => format!("Start it with `systemctl start kontiki@server` on its machine, or with `kontiki start` in a local cluster. If it is lost for good, run `kontiki member remove {id}` and add a new one."),
    };
    let object = ObjectRef::replica(name);
    let finding =
        Finding::new(Check::REPLICAS, object, Severity::Error, "ReplicaDown", cause, remedy);
    let finding = finding.with_since(silence.since_ms).with_hold(DOWN_HOLD);
    Finding { caused_by: dead_node.map(ObjectRef::node), ..finding }
}

fn check_store(usage: &StoreUsage, report: &mut Report) {
    const MORE_ROOM: &str =
        "or give the replicas more memory or a larger store-quota (docs/operate/out-of-space.md).";
    let percent = |size: u64, quota: u64| size.saturating_mul(100) / quota.max(1);
    let objects = percent(usage.size_bytes, usage.quota_bytes);
    let events = percent(usage.events_size_bytes, usage.events_quota_bytes);
    let used =
        format!("{} of {} used ({objects}%)", size(usage.size_bytes), size(usage.quota_bytes));
    let mut causes = Vec::new();
    if objects >= STORE_WARNING_PERCENT {
        let replica = &usage.limited_by;
        causes.push(format!(
            "The store has {used}; {replica} sets the quota, and new objects are refused at 100%."
        ));
    }
    if events >= STORE_WARNING_PERCENT {
        let room = size(usage.events_quota_bytes);
        causes.push(format!(
            "Events use {events}% of their {room}, and new ones are dropped at 100%."
        ));
    }
    report.add_check(Check::STORE, used);
    let (severity, reason, remedy) = match objects {
        STORE_ERROR_PERCENT.. => (Severity::Error, "StoreFilling", "Delete objects"),
        STORE_WARNING_PERCENT.. => (Severity::Warning, "StoreFilling", "Delete objects"),
        _ if causes.is_empty() => return,
        _ => (Severity::Warning, "EventsFilling", "Shorten event-ttl"),
    };
    let object = ObjectRef::cluster();
    let cause = causes.join(" ");
    let remedy = format!("{remedy}, {MORE_ROOM}");
    report.findings.push(Finding::new(Check::STORE, object, severity, reason, cause, remedy));
}

/// All replicas hold the same authorities, so the finding is about the cluster.
fn check_certificates(input: &Input<'_>, machines: &Machines<'_>, report: &mut Report) {
    let mut expiries = Vec::new();
    let mut unchecked = Vec::new();
    for replica in &input.facts.replicas {
        match replica.answer.as_ref().map(|it| &it.first_expiry) {
            Ok(Some((expiry_s, name))) => expiries.push((*expiry_s, name, &replica.name)),
            Ok(None) => unchecked.push((&*replica.name, "it did not report its certificates")),
            Err(_) => {}
        }
    }
    let first = expiries.into_iter().min();
    let date = |unix_s: i64| rfc3339(unix_s.max(0).cast_unsigned().saturating_mul(1000));
    let summary = first.map(|(expiry_s, ..)| format!("valid until {} or later", date(expiry_s)));
    let coverage = report.add_check(Check::CERTIFICATES, summary.unwrap_or_default());
    coverage.extend(summarize_unchecked(&unchecked));
    report.findings.extend(machines.unchecked_replicas(&Check::CERTIFICATES, "certificates"));

    const UNFINISHED: &str = "A rotation of the certificate authorities has not been finished.";
    let finding = |severity, reason, cause: &str, remedy: &str| {
        Finding::new(Check::CERTIFICATES, ObjectRef::cluster(), severity, reason, cause, remedy)
    };
    let left_s = |expiry_s: i64| expiry_s.saturating_sub((input.now_ms / 1000).cast_signed());
    let rotation = input.facts.unfinished_rotation;
    if let Some((expiry_s, name, replica)) = first.filter(|it| left_s(it.0) < EXPIRY_WARNING_S) {
        let is_close = left_s(expiry_s) < EXPIRY_ERROR_S;
        let severity = if is_close { Severity::Error } else { Severity::Warning };
        let mut cause =
            format!("The certificate {name} of replica {replica} expires at {}.", date(expiry_s));
        cause.extend(rotation.map(|_| format!(" {UNFINISHED}")));
        let remedy = "Check that replica's clock and log. An authority is replaced with `kontiki certificates rotate`.";
        report.findings.push(finding(severity, "ClusterCertificateExpiring", &cause, remedy));
    } else if let Some(step) = rotation {
        let remedy = match step {
            RotationStep::Trust => "Continue it with `kontiki certificates rotate`.",
            RotationStep::Sign => {
                "Renew all kubeconfigs, then run `kontiki certificates rotate --retire`."
            }
        };
        let finding = finding(Severity::Warning, "RotationUnfinished", UNFINISHED, remedy);
        report.findings.push(finding.with_hold(ADVICE_HOLD));
    }
}
