//! Exports the findings as Prometheus metrics on the leader. The metrics are computed for each
//! scrape, so a finding's time series ends when the finding is resolved.

use std::time::Duration;

use kontiki_base::exposition::Exposition;
use kontiki_findings::{Finding, Report};

/// Adds the metrics to `text`. `report` is `None` until the health checks have run successfully.
pub(crate) fn add(text: &mut Exposition, report: Option<&Report>, cpu_time: Duration) {
    text.add(
        ["kontiki_health_cpu_seconds_total", "counter", "CPU time of the health checks."],
        [("", cpu_time.as_secs_f64())],
    );
    let Some(report) = report else { return };
    let now_ms = report.checked_unix_ms;
    text.add(
        ["kontiki_health_last_round_seconds", "gauge", "Time of the last checks, in Unix seconds."],
        [("", now_ms / 1000)],
    );
    let checks = report.checks.iter();
    text.add(
        ["kontiki_health_check_incomplete", "gauge", "1 if a check could only run in part."],
        checks.map(|it| {
            let is_incomplete = !it.unchecked.is_empty()
                || report.omitted.iter().any(|omission| omission.check == it.check);
            (labels(&[("check", it.check.as_str())]), u8::from(is_incomplete))
        }),
    );
    text.add(
        ["kontiki_health_omitted_findings", "gauge", "Findings left out of a full report."],
        [("", report.omitted.iter().map(|it| it.count).sum::<usize>())],
    );
    let due = report.findings.iter().filter(|it| is_due(it, now_ms));
    text.add(
        [
            "kontiki_finding",
            "gauge",
            "1 for a finding that has lasted long enough to be notified and is not silenced.",
        ],
        due.map(|finding| (labels_of(finding), 1)),
    );
}

fn is_due(finding: &Finding, now_ms: u64) -> bool {
    now_ms.saturating_sub(finding.since_unix_ms) / 1000 >= finding.hold_seconds
        && finding.silenced_until_unix_ms.is_none_or(|until| until <= now_ms)
}

fn labels_of(finding: &Finding) -> String {
    let caused_by = finding.caused_by.as_ref().map_or_else(String::new, ToString::to_string);
    labels(&[
        ("check", finding.check.as_str()),
        ("reason", finding.reason.as_str()),
        ("severity", &format!("{:?}", finding.severity).to_lowercase()),
        ("kind", &finding.object.kind),
        ("namespace", &finding.object.namespace),
        ("name", &finding.object.name),
        ("caused_by", &caused_by),
    ])
}

/// Leaves out empty values, which Prometheus treats as missing anyway.
fn labels(pairs: &[(&str, &str)]) -> String {
    let pairs = pairs.iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| {
        let value = value.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n");
        format!("{name}=\"{value}\"")
    });
    format!("{{{}}}", pairs.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use kontiki_findings::{Check, ObjectRef, Severity};

    use super::*;

    #[test]
    fn only_findings_that_have_lasted_and_are_not_silenced_are_exported() {
        let finding = |name, since_unix_ms, silenced_until_unix_ms| Finding {
            since_unix_ms,
            silenced_until_unix_ms,
            hold_seconds: 60,
            ..kontiki_findings::testing::finding(
                Check::NODES,
                ObjectRef::node(name),
                Severity::Error,
                "Down",
                "",
                "",
            )
        };
        let findings = vec![
            finding("young", 40_001, None),
            finding("silenced", 1, Some(100_001)),
            finding("a\"\\\n", 40_000, Some(100_000)),
        ];
        let mut report = Report { checked_unix_ms: 100_000, findings, ..Report::default() };
        report.add_check(Check::DISK, "").push("a node does not answer".into());
        report.add_check(Check::NODES, "");
        report.add_check(Check::PODS, "");
        report.omitted.push(kontiki_findings::Omission {
            check: Check::PODS,
            namespace: "a".into(),
            count: 2,
        });
        let mut text = Exposition::default();
        add(&mut text, Some(&report), Duration::from_millis(1500));
        let samples = Vec::from_iter(text.0.lines().filter(|line| !line.starts_with('#')));
        let expected = [
            "kontiki_health_cpu_seconds_total 1.5",
            "kontiki_health_last_round_seconds 100",
            r#"kontiki_health_check_incomplete{check="disk"} 1"#,
            r#"kontiki_health_check_incomplete{check="nodes"} 0"#,
            r#"kontiki_health_check_incomplete{check="pods"} 1"#,
            "kontiki_health_omitted_findings 2",
            r#"kontiki_finding{check="nodes",reason="Down",severity="error",kind="Node",name="a\"\\\n"} 1"#,
        ];
        assert_eq!(samples, expected);
    }
}
