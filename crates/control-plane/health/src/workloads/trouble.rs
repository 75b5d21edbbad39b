//! Turns causes into findings: how long each may last, and which of several is reported.

use std::cmp::Reverse;
use std::time::Duration;

use kontiki_findings::{Cause, Check, Finding, ObjectRef, Reason, Severity};
use kontiki_state::Object;

use super::owner_of;
use super::round::Round;
use crate::hold::hold_until;

/// For failures that a healthy start does not have, or only for a moment.
const FAILURE_HOLD_MS: u64 = 60_000;
/// For states that are part of many healthy starts, such as a failing readiness probe. With the
/// time until the next round, an outage is still sent within two minutes.
pub(super) const AMBIGUOUS_HOLD_MS: u64 = 90_000;
/// For what harms nobody at first. It exceeds the time for which a single restart is shown.
const MINOR_HOLD_MS: u64 = 5 * 60_000;
/// For what is slow, but has not failed.
pub(super) const SLOW_HOLD_MS: u64 = 15 * 60_000;

pub(super) struct Trouble {
    pub cause: Cause,
    /// The name of the pod that shows the cause.
    pub pod: Option<String>,
    pub hold_ms: u64,
    /// The finding is not sent before this time, however old it is.
    pub not_before_ms: u64,
    pub caused_by: Option<ObjectRef>,
}

impl Trouble {
    pub fn new(cause: Cause) -> Self {
        let hold_ms = match cause.reason {
            Reason::JobFailed => 0,
            Reason::NotReady
            | Reason::Unschedulable
            | Reason::ClaimPending
            | Reason::VolumeUnavailable => AMBIGUOUS_HOLD_MS,
            Reason::ContainerFailed
            | Reason::StuckTerminating
            | Reason::NodeMissing
            | Reason::AutoscalerFailing => MINOR_HOLD_MS,
            Reason::Starting => SLOW_HOLD_MS,
            _ => FAILURE_HOLD_MS,
        };
        let hold_ms = hold_ms + cause.allowance_ms;
        Self { cause, pod: None, hold_ms, not_before_ms: 0, caused_by: None }
    }

    /// The trouble to report. A failure of the workload's own comes first, because the message of
    /// a node would hide it. Among equals, it is the one that is sent first.
    pub fn worst(troubles: impl IntoIterator<Item = Self>) -> Option<Self> {
        troubles.into_iter().max_by_key(|it| {
            let rank = match it.cause.reason {
                _ if it.caused_by.is_some() => 2,
                _ if it.hold_ms >= MINOR_HOLD_MS => 0,
                Reason::RolloutStuck => 1,
                _ => 3,
            };
            (rank, Reverse(it.not_before_ms.max(it.cause.since_ms + it.hold_ms)))
        })
    }

    /// `lead` is the text before the cause, which names the object.
    pub fn into_finding(
        self,
        check: Check,
        object: &Object,
        severity: Severity,
        lead: &str,
        round: &Round<'_>,
    ) -> Finding {
        let object = owner_of(round.snapshot, object);
        let cause = self.cause;
        let kind = object.kind.to_lowercase();
        let namespace = &object.namespace;
        let name = &object.name;
        let explain = format!("`kontiki explain {kind}/{name} -n {namespace}` shows more.");
        let remedy = match cause.remedy.as_deref().or(general_remedy(cause.reason)) {
            Some(remedy) => format!("{remedy} {explain}"),
            None => explain,
        };
        let text = match &self.pod {
            Some(pod) if object.kind != "Pod" && cause.reason != Reason::JobFailed => {
                format!("{lead} Pod {pod}: {}", cause.text())
            }
            _ => format!("{lead} {}", cause.text()),
        };
        let mut finding =
            Finding::new(check, object, severity, &cause.reason.to_string(), text, remedy)
                .with_since(cause.since_ms)
                .with_hold(Duration::from_millis(self.hold_ms));
        finding.remedy.command = cause.command;
        finding.caused_by = self.caused_by;
        finding.log_source = self.pod.zip(cause.log_source.map(|it| it.container));
        hold_until(finding, self.not_before_ms, round.now_ms)
    }
}

/// What helps if the cause has no remedy of its own.
fn general_remedy(reason: Reason) -> Option<&'static str> {
    Some(match reason {
        Reason::Unschedulable => "Add a node, or lower the pod's requests or constraints.",
        Reason::ConfigurationMissing => {
            "Create the ConfigMap or Secret in the pod's namespace, or correct the reference to it."
        }
        Reason::NotReady => "Fix what the probe checks, or correct `readinessProbe`.",
        Reason::StuckTerminating => "See the log of the agent or kubelet on the pod's node.",
        _ => return None,
    })
}
