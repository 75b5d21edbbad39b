//! Lists releases, shows one of them, or compares two.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use kontiki_actions::release::records::{self, current};
use kontiki_actions::release::{Entry, Project, configuration};
use kontiki_base::status::Reason;
use kontiki_client::diff::Difference;
use kontiki_client::error::reason_of;
use kontiki_client::objects::ObjectClient;
use kontiki_io::format::FormatArgs;
use kontiki_io::output::{self, single_line};
use kontiki_releases::{Outcome, Release};
use serde_json::{Value, json};

use crate::apply::plan::{Action, Change, compare};
use crate::up::preview::print as print_change;

#[derive(Debug, clap::Args)]
pub struct ReleasesArgs {
    /// One release to show with its changes, or two releases to compare [default: list all]
    #[arg(value_name = "NUMBER", num_args = 1..=2)]
    numbers: Vec<u64>,
    #[command(flatten)]
    output: FormatArgs,
}

/// Prints the releases of the project `name`, or of all projects in the namespace.
pub async fn print(
    objects: &ObjectClient,
    namespace: &str,
    name: Option<&str>,
    args: &ReleasesArgs,
) -> Result<()> {
    let mut releases = records::list(objects, namespace).await?;
    if let Some(name) = name {
        let project = Project::new(namespace, name);
        releases.retain(|it| it.project == project.name);
    }
    if args.numbers.is_empty() {
        return list(&releases, namespace, args.output);
    }
    ensure!(
        releases.iter().all(|it| it.project == releases[0].project),
        "namespace {namespace} has several projects. Choose one with --project."
    );
    let find = |number: u64| {
        let found = releases.iter().find(|it| it.number == number);
        found.with_context(|| format!("there is no release {number}. See `kontiki releases`."))
    };
    match args.numbers[..] {
        [old, new] => compare_two(objects, find(old)?, find(new)?, args.output).await,
        _ => show(objects, find(args.numbers[0])?, args.output).await,
    }
}

fn list(releases: &[Release], namespace: &str, format: FormatArgs) -> Result<()> {
    if format.is_document() {
        return format.print(&json!(releases));
    }
    if releases.is_empty() {
        eprintln!("No releases are recorded in namespace {namespace}.");
        return Ok(());
    }
    let mut rows = Vec::new();
    for project in releases.chunk_by(|left, right| left.project == right.project) {
        let current = current(project).map(|it| it.number);
        rows.extend(project.iter().map(|it| row(it, current == Some(it.number))));
    }
    let headers = ["PROJECT", "RELEASE", "OUTCOME", "STARTED", "AUTHOR", "COMMIT", "DESCRIPTION"];
    output::table(&headers, &rows);
    Ok(())
}

fn row(release: &Release, is_current: bool) -> Vec<String> {
    let description = match (release.restores, &release.commit) {
        (Some(number), _) => format!("back to release {number}"),
        (None, Some(commit)) => commit.subject.clone(),
        (None, None) => release.command.clone(),
    };
    let cells = [
        release.project.clone(),
        format!("{}{}", release.number, if is_current { " (current)" } else { "" }),
        release.outcome.to_string(),
        release.started_at.clone(),
        release.author.clone(),
        release.commit.as_ref().map_or("-".to_owned(), ToString::to_string),
        description,
    ];
    cells.iter().map(|it| single_line(it)).collect()
}

async fn show(objects: &ObjectClient, release: &Release, format: FormatArgs) -> Result<()> {
    let project = Project::new(&release.namespace, &release.project);
    let mut contents = match project.contents(objects, release.number).await {
        Ok((contents, _)) => contents,
        Err(error) if matches!(reason_of(&error), Reason::Forbidden | Reason::NotFound) => {
            eprintln!("note: the changes and the log are not shown. The cause: {error:#}");
            Default::default()
        }
        Err(error) => return Err(error),
    };
    if !contents.is_complete || release.outcome == Outcome::RolledBack {
        contents.entries.clear();
    }
    let changes = changes(&contents.entries);
    if format.is_document() {
        let mut document = json!(release);
        document["changes"] = to_json(&changes);
        document["log"] = json!(contents.log);
        return format.print(&document);
    }

    let line = |label: &str, text: &str| println!("{label:<9}{}", single_line(text));
    line("Release", &format!("{} of project {}", release.number, release.project));
    line("Outcome", &release.outcome.to_string());
    if !release.message.is_empty() {
        line("", &release.message);
    }
    line("Command", &release.command);
    line("Author", &release.author);
    line("Started", &release.started_at);
    if let Some(time) = &release.finished_at {
        line("Finished", time);
    }
    if let Some(commit) = &release.commit {
        line("Commit", &format!("{commit} {}", commit.subject));
    }
    for image in &release.images {
        let name = image.commit.as_ref().map_or(image.image.clone(), |it| format!("build of {it}"));
        line("Image", &format!("{}: {name}", image.workload));
    }
    if !changes.is_empty() {
        println!("\nChanges:");
        changes.iter().for_each(print_change);
    }
    if !contents.log.is_empty() {
        println!("\nLog:");
        contents.log.iter().for_each(|it| println!("  {it}"));
    }
    Ok(())
}

async fn compare_two(
    objects: &ObjectClient,
    old: &Release,
    new: &Release,
    format: FormatArgs,
) -> Result<()> {
    let mut by_path: BTreeMap<String, [Option<Value>; 2]> = BTreeMap::new();
    for (side, release) in [old, new].into_iter().enumerate() {
        let number = release.number;
        ensure!(
            release.outcome.took_effect(),
            "release {number} cannot be compared, because its outcome is \"{}\"",
            release.outcome
        );
        ensure!(release.has_contents, "the cluster does not have the objects of release {number}");
        let project = Project::new(&release.namespace, &release.project);
        for entry in project.contents(objects, number).await?.0.entries {
            by_path.entry(entry.path).or_default()[side] = entry.after;
        }
    }
    let entries = by_path.into_iter().map(|(path, [before, after])| Entry { path, before, after });
    let changes = changes(&Vec::from_iter(entries));
    if format.is_document() {
        return format.print(&json!({"from": old, "to": new, "changes": to_json(&changes)}));
    }
    if let (Some(from), Some(to)) = (&old.commit, &new.commit) {
        println!("{}", single_line(&format!("Commit {from} → {to}")));
    }
    if changes.is_empty() {
        println!("Releases {} and {} have the same objects.", old.number, new.number);
    }
    changes.iter().for_each(print_change);
    Ok(())
}

/// The objects that differ before and after. The values of Secrets and variables are hidden.
pub(super) fn changes(entries: &[Entry]) -> Vec<Change> {
    let change = |entry: &Entry| match (&entry.before, &entry.after) {
        (Some(before), Some(after)) => Some(compare(&configuration(before), &configuration(after))),
        (None, Some(created)) => Some(Change::new(created, Action::Create)),
        (Some(deleted), None) => Some(Change::new(deleted, Action::Delete)),
        (None, None) => None,
    };
    entries.iter().filter_map(change).filter(|it| it.action != Action::Unchanged).collect()
}

fn to_json(changes: &[Change]) -> Value {
    let item = |change: &Change| {
        let action = match change.action {
            Action::Create => "create",
            Action::Delete => "delete",
            _ => "update",
        };
        let differences = Vec::from_iter(change.differences.iter().map(Difference::to_json));
        json!({"object": change.title, "action": action, "differences": differences})
    };
    changes.iter().map(item).collect()
}
