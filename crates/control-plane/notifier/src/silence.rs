//! A silence suppresses the notifications about an object's findings for a limited time.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use kontiki_findings::{ObjectRef, Report};
use serde::{Deserialize, Serialize};

pub const MAX_SILENCE: Duration = Duration::from_secs(30 * 24 * 3600);
/// The maximum number of silences in one namespace. The objects outside of namespaces have the same
/// limit.
const MAX_IN_SCOPE: usize = 100;
/// The maximum number of silences in all namespaces together.
const MAX_IN_NAMESPACES: usize = 1000;

/// What a silence applies to: an object's finding from one check, or all findings of the object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<String>,
    pub object: ObjectRef,
}

/// Formats like the id of a finding, or like its object.
impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.check {
            Some(check) => write!(f, "{check}:{}", self.object),
            None => write!(f, "{}", self.object),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Silence {
    #[serde(flatten)]
    pub target: Target,
    pub until_unix_ms: u64,
    /// The user who set the silence.
    pub user: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Silences {
    pub silences: Vec<Silence>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "there are too many silences. The limit is {MAX_IN_SCOPE} in a namespace, and \
     {MAX_IN_NAMESPACES} in all namespaces together. End some silences with \
     `kontiki notify unsilence`."
)]
pub struct TooManySilences;

impl Silences {
    pub fn remove_expired(&mut self, now_ms: u64) {
        self.silences.retain(|it| it.until_unix_ms > now_ms);
    }

    /// Adds a silence, or replaces the one with the same target.
    pub fn add(&mut self, silence: Silence) -> Result<(), TooManySilences> {
        let namespace = &silence.target.object.namespace;
        let others = self.silences.iter().filter(|it| it.target != silence.target);
        let others: Vec<&String> = others.map(|it| &it.target.object.namespace).collect();
        let n_own = others.iter().filter(|it| **it == namespace).count();
        let n_shared = others.iter().filter(|it| !it.is_empty() && !namespace.is_empty()).count();
        if n_own >= MAX_IN_SCOPE || n_shared >= MAX_IN_NAMESPACES {
            return Err(TooManySilences);
        }
        self.silences.retain(|it| it.target != silence.target);
        self.silences.push(silence);
        Ok(())
    }

    /// Ends the silence of a finding, or all silences of an object, and returns them.
    pub fn remove(&mut self, target: &Target) -> Vec<Silence> {
        let is_meant = |it: &mut Silence| {
            it.target == *target || (target.check.is_none() && it.target.object == target.object)
        };
        self.silences.extract_if(.., is_meant).collect()
    }

    /// Sets `silenced_until_unix_ms` of each finding.
    pub fn mark(&self, report: &mut Report) {
        let mut by_object = HashMap::<_, Vec<_>>::new();
        for silence in &self.silences {
            by_object.entry(&silence.target.object).or_default().push(silence);
        }
        for finding in &mut report.findings {
            let is_own = |check: &String| check == finding.check.as_str();
            let silences = by_object.get(&finding.object).into_iter().flatten();
            let matching = silences.filter(|it| it.target.check.as_ref().is_none_or(is_own));
            finding.silenced_until_unix_ms = matching.map(|it| it.until_unix_ms).max();
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_findings::{Check, Finding};

    use super::*;
    use crate::testing::{node, report, workload};

    fn silence(check: Option<&str>, finding: Finding, until_unix_ms: u64) -> Silence {
        let target = Target { check: check.map(str::to_owned), object: finding.object };
        Silence { target, until_unix_ms, user: "anna".into() }
    }

    #[test]
    fn silence_covers_one_finding_or_a_whole_object_until_it_expires() {
        let disk = Finding { check: Check::DISK, ..node("a", 0) };
        let mut report = report(&[node("a", 0), disk, node("b", 0)]);
        let mut marks = |silences: &Silences| {
            silences.mark(&mut report);
            report.findings.iter().map(|it| it.silenced_until_unix_ms).collect::<Vec<_>>()
        };
        let mut silences = Silences::default();
        silences.add(silence(Some("disk"), node("a", 0), 20)).unwrap();
        silences.add(silence(None, node("a", 0), 10)).unwrap();
        assert_eq!(marks(&silences), [Some(10), Some(20), None]);
        silences.remove_expired(10);
        assert_eq!(marks(&silences), [None, Some(20), None]);
        assert_eq!(silences.remove(&silence(None, node("a", 0), 0).target).len(), 1);
        assert_eq!(marks(&silences), [None; 3]);
    }

    #[test]
    fn namespaces_cannot_use_up_the_silences_of_others() {
        let mut silences = Silences::default();
        let mut add = |finding| silences.add(silence(None, finding, 1)).is_ok();
        let mut fill = |namespace: usize| {
            let names = (0..2 * MAX_IN_SCOPE).map(|idx| idx.to_string());
            names.filter(|name| add(workload(&namespace.to_string(), name, 0))).count()
        };
        assert_eq!(fill(0), MAX_IN_SCOPE);
        assert_eq!((1..12).map(fill).sum::<usize>(), MAX_IN_NAMESPACES - MAX_IN_SCOPE);
        assert!(add(workload("0", "0", 0)), "a silence can be extended");
        assert!(add(node("a", 0)));
    }
}
