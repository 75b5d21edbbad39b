//! Prints the plan and the outcome of an import. Both name objects, and never show their content.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_io::output::{self, single_line};
use kontiki_io::style::Style;
use serde_json::{Value, json};

use crate::apply::Outcome;
use crate::data::ClaimCopy;
use crate::object::Key;
use crate::plan::Plan;
use crate::record::Action;
use crate::select::{Selection, Skip};

/// The number of names in one line of text. The JSON document has all.
const MAX_NAMES: usize = 6;

pub struct Report<'a> {
    /// The context and the server of the source.
    pub from: (&'a str, &'a str),
    pub to: (&'a str, &'a str),
    pub selection: &'a Selection<'a>,
    pub plan: &'a Plan<'a>,
    pub copies: &'a [ClaimCopy<'a>],
}

impl Report<'_> {
    pub fn print(&self) {
        let Self { from, to, .. } = self;
        let title = format!("From {} ({}) to {} ({})", from.0, from.1, to.0, to.1);
        println!("{}", single_line(&title));
        self.print_objects();
        let releases = self.helm_releases();
        if !releases.is_empty() {
            println!("\nHelm releases: {}", single_line(&Vec::from_iter(releases).join(", ")));
        }
        if !self.copies.is_empty() {
            println!(
                "\nFiles to copy: {}",
                abridge(self.copies.iter().map(|it| it.claim.key.namespaced_name()))
            );
        }
        let mut skipped: BTreeMap<Skip, usize> = BTreeMap::new();
        for (_, reason) in &self.selection.skipped {
            *skipped.entry(*reason).or_default() += 1;
        }
        if !skipped.is_empty() {
            let counts =
                skipped.iter().map(|(reason, count)| format!("{count} {}", describe(*reason).1));
            println!("\nLeft out: {}", Vec::from_iter(counts).join(", "));
        }
        if !self.plan.findings.0.is_empty() {
            println!();
            println_styled!(Style::Strong.of("What will not work as before"));
        }
        for (finding, subjects) in &self.plan.findings.0 {
            let title =
                format!("! {}: {}", finding.topic.name(), abridge(subjects.iter().cloned()));
            println_styled!(Style::Warning.of(title));
            println!("    {}\n    {}", single_line(&finding.problem), single_line(&finding.remedy));
        }
    }

    /// Prints one line for each namespace, action and kind.
    fn print_objects(&self) {
        let mut namespaces: BTreeMap<&str, BTreeMap<(Action, &str), Vec<String>>> = BTreeMap::new();
        for item in &self.plan.items {
            let key = &item.source.key;
            let kinds = namespaces.entry(key.namespace.as_str()).or_default();
            kinds.entry((item.action, key.kind.as_str())).or_default().push(key.name.clone());
        }
        for (namespace, kinds) in namespaces {
            let title = match namespace {
                "" => "Cluster-scoped".to_owned(),
                _ => format!("Namespace {}", single_line(namespace)),
            };
            println!();
            println_styled!(Style::Strong.of(title));
            let mut unchanged = 0;
            for ((action, kind), names) in kinds {
                let (mark, note, style) = match action {
                    Action::Create => ("+", "", Style::Good),
                    Action::Resume => ("+", "  continued", Style::Good),
                    Action::Update => ("~", "", Style::Warning),
                    Action::Keep(_) => ("!", "  kept as it is here", Style::Warning),
                    Action::Unchanged => {
                        unchanged += names.len();
                        continue;
                    }
                };
                let kind = single_line(kind);
                let names = abridge(names.into_iter());
                println_styled!(style.of(format!("  {mark} {kind} {names}{note}")));
            }
            if unchanged > 0 {
                println_styled!(Style::Faint.of(format!("  = {unchanged} unchanged")));
            }
        }
    }

    fn helm_releases(&self) -> BTreeSet<String> {
        self.plan
            .items
            .iter()
            .filter(|it| it.source.is_helm_record())
            .filter_map(|it| it.source.helm_release())
            .map(|(namespace, name)| format!("{namespace}/{name}"))
            .collect()
    }

    pub fn to_json(&self, is_dry_run: bool, outcome: &Outcome) -> Value {
        let objects =
            self.plan.items.iter().map(|it| entry(&it.source.key, "action", it.action.name()));
        let skipped = self
            .selection
            .skipped
            .iter()
            .map(|(it, reason)| entry(&it.key, "reason", describe(*reason).0));
        let findings = self.plan.findings.0.iter().map(|(it, subjects)| {
            json!({"topic": it.topic.name(), "problem": it.problem, "remedy": it.remedy, "objects": subjects})
        });
        let copied = outcome.copied.iter().map(|(key, bytes)| entry(key, "bytes", *bytes));
        let warnings = outcome
            .warnings
            .iter()
            .map(|(text, objects)| json!({"warning": text, "objects": objects}));
        let failures =
            outcome.failures.iter().map(|(key, error)| entry(key, "error", error.as_str()));
        json!({
            "from": {"context": self.from.0, "server": self.from.1},
            "to": {"context": self.to.0, "server": self.to.1},
            "dryRun": is_dry_run,
            "incomplete": self.plan.is_incomplete || !outcome.failures.is_empty(),
            "namespaces": self.selection.namespaces,
            "helmReleases": self.helm_releases(),
            "objects": Value::from_iter(objects),
            "skipped": Value::from_iter(skipped),
            "claimsToCopy": Value::from_iter(self.copies.iter().map(|it| it.claim.key.namespaced_name())),
            "findings": Value::from_iter(findings),
            "written": outcome.written,
            "postponed": outcome.postponed,
            "copiedClaims": Value::from_iter(copied),
            "warnings": Value::from_iter(warnings),
            "failures": Value::from_iter(failures),
        })
    }
}

pub fn print_outcome(outcome: &Outcome) {
    println!("\nObjects imported: {}", outcome.written);
    for (key, bytes) in &outcome.copied {
        println!(
            "Files of {} copied: {}",
            single_line(&key.namespaced_name()),
            output::size(*bytes)
        );
    }
    for (warning, objects) in &outcome.warnings {
        let objects = abridge(objects.iter().cloned());
        println_styled!(Style::Warning.of(format!("! {objects}: {}", single_line(warning))));
    }
    for (key, error) in &outcome.failures {
        println_styled!(Style::Bad.of(single_line(&format!("! {key} failed: {error}"))));
    }
    if outcome.postponed > 0 {
        println!("Objects postponed because of these failures: {}", outcome.postponed);
    }
}

fn entry(key: &Key, field: &str, value: impl Into<Value>) -> Value {
    let mut entry =
        json!({"group": key.group, "kind": key.kind, "namespace": key.namespace, "name": key.name});
    entry[field] = value.into();
    entry
}

/// The reason's name in JSON, and its text after a count.
fn describe(reason: Skip) -> (&'static str, &'static str) {
    match reason {
        Skip::Component => ("component", "belonging to the old cluster itself"),
        Skip::Regenerated => ("regenerated", "that controllers create again"),
        Skip::Ended => ("ended", "ended or being deleted"),
        Skip::Snapshot => ("snapshot", "of the old storage system"),
        Skip::OtherNamespace => ("other-namespace", "of other namespaces"),
        Skip::NotNeeded => ("not-needed", "cluster-scoped and not needed"),
    }
}

fn abridge(names: impl ExactSizeIterator<Item = String>) -> String {
    let hidden = names.len().saturating_sub(MAX_NAMES);
    let shown = single_line(&Vec::from_iter(names.take(MAX_NAMES)).join(", "));
    if hidden == 0 { shown } else { format!("{shown} and {hidden} more") }
}
