//! Tests the reasons that health checks declare with `reasons!`. A reason is a kind of problem,
//! such as `NodeNotReady`. One test compares the tables in `docs/reference/findings.md` with these
//! declarations, and rewrites the tables if `UPDATE_GOLDEN=1` is set.
//!
//! The rest of the page is not generated. An HTML comment above each table, called the marker,
//! lists the checks whose reasons belong in that table.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use kontiki_findings::{Check, Reason, Severity};
use serde_json::{Value, json};

use crate::testing::{NOW_MS, cordoned, node, snapshot};
use crate::{Facts, Input};

const UPDATE: &str = "UPDATE_GOLDEN=1 scripts/cargo nextest run -p kontiki-health reference";
const TABLE_MARKER: &str = "<!-- Generated from the reasons of these checks:";
const TABLE_HEADER: &str = "| check | reason | severity | sent after | what it means | page |\n\
                            |---|---|---|---|---|---|\n";

fn all_reasons() -> Vec<&'static Reason> {
    [
        kontiki_findings::declared_reasons(),
        crate::declared_reasons(),
        kontiki_notifier::declared_reasons(),
    ]
    .concat()
}

fn describe_hold(hold: Duration) -> String {
    match hold.as_secs() {
        0 => "at once".to_owned(),
        86_400 => "1 day".to_owned(),
        seconds if seconds % 3600 == 0 => format!("{} h", seconds / 3600),
        seconds if seconds % 60 == 0 => format!("{} min", seconds / 60),
        seconds => format!("{seconds} s"),
    }
}

fn with_note(value: &str, note: Option<&str>) -> String {
    match note {
        Some(note) => format!("{value}; {note}"),
        None => value.to_owned(),
    }
}

fn row(reason: &Reason) -> String {
    let checks = Vec::from_iter(reason.checks.iter().map(Check::as_str)).join("`, `");
    let severity = match reason.severity {
        Severity::Warning => "warning",
        Severity::Error => "error",
    };
    let severity = with_note(severity, reason.severity_note);
    let hold = with_note(&describe_hold(reason.hold), reason.hold_note);
    let Reason { name, meaning, page, .. } = reason;
    let (topic, section) = page.split_at(page.find('#').unwrap_or(page.len()));
    format!(
        "| `{checks}` | `{name}` | {severity} | {hold} | {meaning} | \
         [{topic}](../{topic}.md{section}) |\n"
    )
}

/// Replaces the table below each marker. If a reason belongs to several checks, the first check
/// decides which table gets the reason.
fn with_current_tables(page: &str) -> String {
    let mut remaining = all_reasons();
    let mut updated = String::new();
    let mut lines = page.lines().peekable();
    while let Some(line) = lines.next() {
        updated += line;
        updated += "\n";
        let Some(checks) = line.strip_prefix(TABLE_MARKER) else {
            continue;
        };
        lines.next_if_eq(&"");
        while lines.next_if(|line| line.starts_with('|')).is_some() {}
        updated += "\n";
        updated += TABLE_HEADER;
        for check in checks.trim_end_matches("-->").split_whitespace() {
            let reasons = remaining.extract_if(.., |reason| reason.checks[0].as_str() == check);
            updated.extend(reasons.map(row));
        }
    }
    assert!(remaining.is_empty(), "no table's marker lists the check of {remaining:#?}");
    updated
}

#[test]
fn tables_of_reasons_are_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/findings.md");
    let updated = with_current_tables(&fs::read_to_string(&path).unwrap());
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, &updated).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == updated,
        "findings.md is outdated; run `{UPDATE}`"
    );
}

#[test]
fn example_in_the_reference_is_a_real_finding() {
    let page = kontiki_manual::page("reference/findings").unwrap().markdown;
    let (_, rest) = page.split_once("```json\n").unwrap();
    let (example, _) = rest.split_once("```").unwrap();
    let snapshot = snapshot([cordoned(node("worker-2", "True", 9000), 3600)]);
    let input = Input { snapshot: &snapshot, facts: &Facts::default(), now_ms: NOW_MS };
    let example: Value = serde_json::from_str(example).unwrap();
    assert_eq!(json!(crate::check(&input).findings), json!([example]));
}

/// Collects the names from all invocations of `reasons!` in the source files below `directory`.
fn collect_names(directory: &Path, names: &mut Vec<String>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_names(&path, names);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).unwrap();
            for invocation in source.split("reasons! {\n    list:").skip(1) {
                let lines = invocation.lines().take_while(|line| *line != "}");
                let values = lines.filter_map(|line| line.trim().strip_prefix("name: "));
                names.extend(values.map(|value| value.trim_matches(['"', ',']).to_owned()));
            }
        }
    }
}

#[test]
fn every_declaration_in_the_source_is_listed() {
    let mut unlisted = Vec::new();
    collect_names(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), &mut unlisted);
    for reason in all_reasons() {
        let index = unlisted.iter().position(|name| name == reason.name);
        unlisted.swap_remove(index.expect("the search finds every listed reason"));
    }
    assert!(unlisted.is_empty(), "add the modules of {unlisted:?} to `declared_reasons`");
}

#[test]
fn page_of_every_reason_exists() {
    let mut broken = all_reasons();
    broken.retain(|reason| !kontiki_manual::exists(reason.page));
    assert!(broken.is_empty(), "the manual has no such page or section: {broken:#?}");
}

#[test]
fn each_reason_of_a_check_is_declared_once() {
    let mut declared = BTreeSet::new();
    for reason in all_reasons() {
        for check in reason.checks {
            assert!(declared.insert((check, reason.name)), "declared twice: {reason:#?}");
        }
    }
}
