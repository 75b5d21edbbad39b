//! Prints the last part of `kontiki status`: the problems ("findings") that the health checks on
//! the cluster's leader have detected.

use anyhow::Result;
use kontiki_findings::{Report, Severity};
use kontiki_io::output::single_line;
use kontiki_io::style::Style;
use kontiki_local::words::counted;

use crate::findings::describe;

/// The maximum number of findings to print.
const MAX_PRINTED: usize = 10;

pub fn print(report: &Result<Report>) {
    let lines = match report {
        Ok(report) => lines(report),
        Err(error) => vec![(Style::Warning, format!("Problems were not checked: {error:#}"))],
    };
    for (style, line) in lines {
        println_styled!(style.of(single_line(&line)));
    }
}

/// Returns a line for each root cause. A finding that is caused by another finding is counted, but
/// not printed.
fn lines(report: &Report) -> Vec<(Style, String)> {
    let causes = report.findings.iter().filter(|it| it.caused_by.is_none());
    let mut lines = Vec::from_iter(causes.take(MAX_PRINTED).map(|it| match it.severity {
        Severity::Error => (Style::Bad, format!("error: {}", describe(it))),
        Severity::Warning => (Style::Warning, format!("warning: {}", describe(it))),
    }));
    let n_all = report.findings.len() + report.omitted.iter().map(|it| it.count).sum::<usize>();
    let incomplete = report.checks.iter().filter(|it| !it.unchecked.is_empty());
    let incomplete = incomplete.map(|it| it.check.as_str()).collect::<Vec<_>>().join(", ");
    match n_all - lines.len() {
        0 if n_all == 0 => lines.push((Style::Good, "No problems found.".to_owned())),
        0 => lines.push((Style::Plain, "`kontiki doctor` says what to do.".to_owned())),
        n_more => {
            let more = counted(n_more, "more finding");
            lines.push((Style::Plain, format!("`kontiki doctor` shows {more}, and what to do.")));
        }
    }
    if !incomplete.is_empty() {
        lines.push((Style::Warning, format!("Not checked in full: {incomplete}.")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use kontiki_findings::{Check, Finding, ObjectRef};

    use super::*;

    #[test]
    fn effects_are_counted_and_incomplete_checks_are_named() {
        let node = ObjectRef::node("a");
        let cause = kontiki_findings::testing::finding(
            Check::NODES,
            node.clone(),
            Severity::Error,
            "",
            "a is down.",
            "",
        );
        let effect = Finding { caused_by: Some(node), ..cause.clone() };
        let mut report = Report { findings: vec![cause, effect], ..Report::default() };
        report.add_check(Check::DISK, "").push("a does not answer".into());
        let texts = Vec::from_iter(lines(&report).into_iter().map(|(_, text)| text));
        let more = "`kontiki doctor` shows 1 more finding, and what to do.";
        assert_eq!(texts, ["error: a is down.", more, "Not checked in full: disk."]);
    }
}
