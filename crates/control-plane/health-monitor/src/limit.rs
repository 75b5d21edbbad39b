//! Limits the size of a health report. If there are too many findings, the namespaces take turns in
//! filling the list. A namespace with thousands of broken pods then cannot hide the findings of
//! another.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use kontiki_findings::{Finding, Omission, Report};

pub(crate) const MAX_FINDINGS: usize = 1000;
/// The length limit of a text in a finding. Such a text may quote a message of any length from an
/// object's status.
const MAX_TEXT_BYTES: usize = 2048;
/// How many entries each check may have in its list of things that it could not check.
const MAX_UNCHECKED: usize = 20;

/// Shortens a report to the limits. `is_known` says whether a finding was in an earlier report.
/// Known findings are kept in preference to new ones, because an omitted finding would appear to be
/// resolved.
pub(crate) fn apply(report: &mut Report, is_known: impl Fn(&Finding) -> bool) {
    if report.findings.len() > MAX_FINDINGS {
        omit_findings(report, is_known);
    }
    for finding in &mut report.findings {
        shorten(&mut finding.cause);
        shorten(&mut finding.remedy.text);
    }
    for unchecked in report.checks.iter_mut().map(|it| &mut it.unchecked) {
        if let n_more @ 1.. = unchecked.len().saturating_sub(MAX_UNCHECKED) {
            unchecked.truncate(MAX_UNCHECKED);
            unchecked.push(format!("and {n_more} more"));
        }
        unchecked.iter_mut().for_each(shorten);
    }
}

fn omit_findings(report: &mut Report, is_known: impl Fn(&Finding) -> bool) {
    let findings = &report.findings;
    let mut order = Vec::from_iter(0..findings.len());
    order.sort_by_cached_key(|&idx| {
        let finding = &findings[idx];
        (finding.caused_by.is_some(), Reverse(finding.severity), !is_known(finding))
    });
    let mut n_by_namespace = HashMap::<&str, usize>::new();
    let mut turns = Vec::from_iter(order.into_iter().map(|idx| {
        let turn = n_by_namespace.entry(&findings[idx].object.namespace).or_default();
        *turn += 1;
        (*turn, idx)
    }));
    turns.sort_by_key(|(turn, _)| *turn);

    let mut is_kept = vec![true; findings.len()];
    let mut counts = BTreeMap::new();
    for &(_, idx) in &turns[MAX_FINDINGS..] {
        is_kept[idx] = false;
        *counts.entry((&findings[idx].check, &findings[idx].object.namespace)).or_insert(0) += 1;
    }
    report.omitted.extend(counts.into_iter().map(|((check, namespace), count)| Omission {
        check: check.clone(),
        namespace: namespace.clone(),
        count,
    }));
    let all = std::mem::take(&mut report.findings).into_iter().zip(is_kept);
    report.findings.extend(all.filter_map(|(finding, is_kept)| is_kept.then_some(finding)));
}

fn shorten(text: &mut String) {
    if text.len() > MAX_TEXT_BYTES {
        *text = format!("{}...", &text[..text.floor_char_boundary(MAX_TEXT_BYTES - 3)]);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_findings::{Check, ObjectRef, Severity};

    use super::*;

    fn finding(namespace: &str, name: impl ToString, severity: Severity) -> Finding {
        let pod = ObjectRef::new("pods", "Pod", namespace, &name.to_string());
        kontiki_findings::testing::finding(Check::PODS, pod, severity, "NotReady", "", "")
    }

    #[test]
    fn one_namespace_cannot_displace_another_or_its_own_errors_and_known_findings() {
        let mut report = Report::default();
        report.findings.extend((0..2 * MAX_FINDINGS).map(|it| finding("a", it, Severity::Warning)));
        let kept = [
            finding("a", "error", Severity::Error),
            finding("a", "known", Severity::Warning),
            finding("b", "other", Severity::Warning),
        ];
        report.findings.extend(kept.clone());
        apply(&mut report, |it| it.object.name == "known");
        assert_eq!(report.findings[MAX_FINDINGS - kept.len()..], kept);
        let count = MAX_FINDINGS + kept.len();
        assert_eq!(report.omitted, [Omission { check: Check::PODS, namespace: "a".into(), count }]);
    }

    #[test]
    fn long_texts_and_lists_are_cut() {
        let cause = "é".repeat(MAX_TEXT_BYTES);
        let findings = vec![Finding { cause, ..finding("a", "a", Severity::Error) }];
        let mut report = Report { findings, ..Report::default() };
        report.add_check(Check::DISK, "").resize(MAX_UNCHECKED + 7, String::new());
        apply(&mut report, |_| false);
        assert!(report.findings[0].cause.len() <= MAX_TEXT_BYTES);
        assert_eq!(report.checks[0].unchecked[MAX_UNCHECKED..], ["and 7 more"]);
    }
}
