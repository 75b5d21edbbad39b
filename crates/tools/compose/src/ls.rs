//! `kontiki compose ls`: lists the projects of a namespace.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use kontiki_apimachinery::meta::Meta;
use kontiki_client::json::items;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use regex::Regex;
use serde_json::{Value, json};

use crate::command::ProjectArgs;
use crate::names::{MANAGED_BY, MANAGER, PART_OF, PROJECT, label_of};
use crate::{ps, schedule};

#[derive(Debug, clap::Args)]
pub(crate) struct LsArgs {
    /// Count exited containers too, and list projects that have only exited containers
    #[arg(short, long)]
    all: bool,
    /// Print only the names
    #[arg(short, long, conflicts_with_all = ["json", "output"])]
    quiet: bool,
    /// List only projects whose name matches a regular expression; repeatable
    #[arg(long, value_name = "name=PATTERN", value_parser = parse_filter)]
    filter: Vec<Regex>,
    /// Docker's spelling of --output
    #[arg(long = "format", value_name = "FORMAT", value_parser = ["table", "json"])]
    #[arg(conflicts_with_all = ["json", "output"])]
    docker_format: Option<String>,
    #[command(flatten)]
    output: FormatArgs,
}

fn parse_filter(text: &str) -> Result<Regex> {
    Ok(Regex::new(text.strip_prefix("name=").context("expected name=PATTERN")?)?)
}

pub(crate) async fn run(target: &ProjectArgs, args: &LsArgs) -> Result<()> {
    let mut names = project_names(target).await?;
    names.retain(|name| args.filter.is_empty() || args.filter.iter().any(|it| it.is_match(name)));
    let mut projects = Vec::new();
    for name in names {
        let rows = ps::list(&target.open(&name, &name).await?, &[], args.all).await?;
        if !rows.is_empty() {
            projects.push((name, status(rows.iter().map(|it| it.state))));
        }
    }
    if args.quiet {
        for (name, _) in projects {
            println!("{}", output::single_line(&name));
        }
    } else if args.output.is_document() || args.docker_format.as_deref() == Some("json") {
        let entries = projects.iter().map(|(name, status)| json!({"Name": name, "Status": status}));
        args.output.print(&Value::from_iter(entries))?;
    } else {
        let rows = Vec::from_iter(projects.into_iter().map(|(name, status)| vec![name, status]));
        output::table(&["NAME", "STATUS"], &rows);
    }
    Ok(())
}

async fn project_names(target: &ProjectArgs) -> Result<BTreeSet<String>> {
    let (objects, namespace) = target.connect().await?;
    let mut names = BTreeSet::new();
    for word in ["deployments.apps", "daemonsets.apps", "jobs.batch", schedule::RESOURCE] {
        let path = objects.resource_named(word)?.path(&namespace, "");
        let path = format!("{path}?labelSelector={MANAGED_BY}%3D{MANAGER}");
        let response = objects.send("GET", &path, None).await?;
        if response.code == 403 && word == schedule::RESOURCE {
            continue;
        }
        let list = response.json()?;
        for workload in items(&list["items"]) {
            // Workloads that earlier versions created lack the annotation, so fall back to the
            // label.
            let name = Meta::new(workload).annotation(PROJECT);
            names.insert(name.unwrap_or(label_of(workload, PART_OF)).to_owned());
        }
    }
    names.remove("");
    Ok(names)
}

/// The number of containers in each state, such as `exited(1), running(2)`.
fn status<'a>(states: impl Iterator<Item = &'a str>) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for state in states {
        *counts.entry(state).or_default() += 1;
    }
    Vec::from_iter(counts.iter().map(|(state, count)| format!("{state}({count})"))).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_and_filters_are_those_of_compose() {
        assert_eq!(status(["running", "exited", "running"].into_iter()), "exited(1), running(2)");
        assert!(parse_filter("name=^sh").unwrap().is_match("shop"));
        assert!(parse_filter("status=running").is_err());
    }
}
