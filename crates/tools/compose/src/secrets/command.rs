//! `kontiki compose secret`: lists, sets and removes the values that a cluster of servers keeps for
//! a project. A value is never an argument, because other users can see a command's arguments.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, Write as _, stderr, stdin};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_actions::release::records::current;
use kontiki_actions::release::{Lock, OnFailure, Release, Scope};
use kontiki_io::format::FormatArgs;
use kontiki_io::output::{self, single_line};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde::Serialize;

use super::change::{self, Change, Operation, sections, uses, with_dependents};
use super::recipe::{Recipe, is_valid_key};
use super::store;
use crate::cluster::{Cluster, Existing};
use crate::command::{ProjectArgs, print_notes};
use crate::load::stored::Source;
use crate::load::tracker::AMBIENT;
use crate::load::{self, Variables};
use crate::mapping::Warnings;
use crate::releases::{self, LockArgs};
use crate::up::WAIT_SECONDS;
use crate::up::release::announce;
use crate::workload::Record;

/// Linux passes at most 128 KiB to a program in one variable, including its name.
const MAX_VALUE_BYTES: usize = 127 << 10;

#[derive(Debug, clap::Args)]
pub struct SecretArgs {
    /// Short for --project-name
    #[arg(short = 'p', global = true, value_name = "NAME")]
    pub project: Option<String>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List the names of the values, and the services that use them
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        output: FormatArgs,
    },
    /// Set a value, and give new containers to the services that use it
    Set(SetArgs),
    /// Remove values, and give new containers to the services that use them
    Unset(UnsetArgs),
}

#[derive(Debug, clap::Args)]
struct SetArgs {
    /// Name of the variable; its value is read from standard input, or asked for on a terminal
    #[arg(required_unless_present = "from_env_file")]
    name: Option<String>,
    /// Read the value from this file
    #[arg(long, value_name = "FILE")]
    from_file: Option<PathBuf>,
    /// Set all variables of this env file, where - is standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["name", "from_file"])]
    from_env_file: Option<PathBuf>,
    /// Accept an empty value
    #[arg(long)]
    allow_empty: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, clap::Args)]
struct UnsetArgs {
    /// Names of the variables
    #[arg(required = true)]
    names: Vec<String>,
    /// Keep the values, but let `.env` or the environment replace them at the next `up`
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, clap::Args)]
struct CommonArgs {
    /// Change only the line of this env_file, by its path from the project's directory
    #[arg(long = "in", value_name = "FILE")]
    in_file: Option<PathBuf>,
    /// Seconds to wait for each service
    #[arg(long, default_value_t = WAIT_SECONDS)]
    timeout: u64,
    /// Restore the previous values if a service does not become healthy
    #[arg(long)]
    rollback_on_failure: bool,
    #[command(flatten)]
    lock: LockArgs,
}

pub async fn run(target: &ProjectArgs, cluster: &Cluster, args: SecretArgs) -> Result<()> {
    ensure!(
        super::is_on_servers(cluster).await?,
        "a local cluster stores no values. As under Docker Compose, `up` reads them from `.env`."
    );
    let (operation, common) = match args.action {
        Action::List { output } => return print(&list(&cluster.existing)?, output),
        Action::Set(args) => (Operation::Set(read_values(&args)?), args.common),
        Action::Unset(UnsetArgs { names, keep, common }) => {
            names.iter().try_for_each(|it| check_not_assignment(it))?;
            (if keep { Operation::Unpin(names) } else { Operation::Unset(names) }, common)
        }
    };
    let summary = match &operation {
        Operation::Set(values) => {
            format!("Stored {}", Vec::from_iter(values.keys().cloned()).join(", "))
        }
        Operation::Unset(names) => format!("Removed {}", names.join(", ")),
        Operation::Unpin(names) => format!("The next `up` can replace {}", names.join(", ")),
    };
    let file = common.in_file.map(|it| load::clean_path(&it).to_string_lossy().into_owned());
    let change = Change { operation, file, timeout: Duration::from_secs(common.timeout) };
    let on_failure = if common.rollback_on_failure { OnFailure::RollBack } else { OnFailure::Keep };
    let lock = target.lock(cluster, "compose secret", common.lock).await?;
    releases::hold(&lock, Box::pin(release(target, cluster, &lock, on_failure, &change))).await?;
    println!("{}", single_line(&summary));
    Ok(())
}

/// Makes a change as a release of the deployed version.
async fn release(
    target: &ProjectArgs,
    cluster: &Cluster,
    lock: &Lock,
    on_failure: OnFailure,
    change: &Change,
) -> Result<()> {
    let mut cluster = target.reopen(cluster, lock).await?;
    // Values that are set before the first `up` are no release to which anybody could go back.
    if cluster.existing.workloads.is_empty() {
        eprintln!("note: the project {} has no deployed services yet", cluster.project);
        return change::apply(&cluster, change).await;
    }
    releases::note_if_unrecorded(lock);
    let recorded = match lock.unavailable() {
        None => lock.project().releases(&cluster.objects).await?,
        Some(_) => Vec::new(),
    };
    let store = change::plan(&cluster.existing, &cluster.project, change)?.store;
    let scope = Scope {
        manifests: &[store],
        other_paths: cluster.own_paths()?,
        commit: current(&recorded).and_then(|it| it.commit.clone()),
        restores: None,
    };
    let flags = target.kubeconfig.to_args();
    let release = Release::start(lock, on_failure, change.timeout, flags).await?;
    let locked = std::mem::replace(&mut cluster.objects, release.client().await?);
    let applying = Box::pin(change::apply(&cluster, change));
    let number = release.record(scope, applying, &|line| eprintln!("{line}")).await?;
    cluster.objects = locked;
    if let Some(number) = number {
        announce(target, lock, &cluster, number).await;
    }
    Ok(())
}

/// The message does not quote the argument, because it contains a value.
fn check_not_assignment(name: &str) -> Result<()> {
    ensure!(
        !name.contains('='),
        "expected only the name of a variable. Other users can see the arguments of a command, so \
         pass the value on standard input, or with --from-file."
    );
    Ok(())
}

fn read_values(args: &SetArgs) -> Result<Variables> {
    let values = if let Some(name) = &args.name {
        check_not_assignment(name)?;
        check_name(name)?;
        let bytes = match &args.from_file {
            Some(path) => load::read_file(path)?,
            None if stdin().is_terminal() => prompt(name)?.into_bytes(),
            None => load::read_file(Path::new("-"))?,
        };
        [(name.clone(), to_value(bytes)?)].into()
    } else {
        let warnings = Warnings::default();
        let paths = Vec::from_iter(args.from_env_file.clone());
        let values = load::read_env_files(&paths, &load::process_environment(), &warnings)?;
        print_notes(warnings);
        values
    };
    ensure!(!values.is_empty(), "the env file sets no variable");
    for (name, value) in &values {
        check_name(name)?;
        check_value(name, value, args.allow_empty)?;
    }
    Ok(values)
}

fn check_name(name: &str) -> Result<()> {
    ensure!(is_valid_key(name), "invalid name {name:?}: use letters, digits, '_', '-' and '.'");
    ensure!(
        !name.starts_with("COMPOSE_"),
        "{name} cannot be set in the cluster, because it decides which files and which project \
         are read. Keep it in `.env` or in the environment."
    );
    Ok(())
}

fn check_value(name: &str, value: &str, allows_empty: bool) -> Result<()> {
    if value.is_empty() && !allows_empty {
        bail!("the value of {name} is empty. If that is intended, add --allow-empty.");
    }
    ensure!(!value.contains('\0'), "the value of {name} has a NUL byte. Encode it as text.");
    ensure!(
        value.len() <= MAX_VALUE_BYTES,
        "the value of {name} is larger than {} KiB. Put it into a file under `secrets`.",
        MAX_VALUE_BYTES >> 10
    );
    Ok(())
}

/// Removes the one line break with which editors and `echo` end a text.
fn to_value(bytes: Vec<u8>) -> Result<String> {
    let text = String::from_utf8(bytes).ok();
    let text = text.context("the value is not UTF-8 text. Encode it, for example with base64.")?;
    let line = text.strip_suffix('\n').unwrap_or(&text);
    Ok(line.strip_suffix('\r').unwrap_or(line).to_owned())
}

/// Reads a line from the terminal without showing it.
fn prompt(name: &str) -> Result<String> {
    let saved = tcgetattr(stdin())?;
    let mut silent = saved.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    silent.local_modes.insert(LocalModes::ECHONL);
    tcsetattr(stdin(), OptionalActions::Drain, &silent)?;
    let mut line = String::new();
    let read = write!(stderr(), "Value of {name}: ").and_then(|()| stdin().read_line(&mut line));
    tcsetattr(stdin(), OptionalActions::Drain, &saved)?;
    read.context("failed to read the value")?;
    Ok(line)
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Row {
    pub name: String,
    /// The `env_file` of which the value is a line.
    pub file: Option<String>,
    pub source: Source,
    /// The services whose Secrets have the value.
    pub services: BTreeSet<String>,
    /// Whether the value is also used in a place that only `up` can change.
    pub needs_up: bool,
}

pub(super) fn list(existing: &Existing) -> Result<Vec<Row>> {
    let stored = store::read(existing)?;
    let mut recipes = Vec::new();
    for object in &existing.own {
        recipes.extend(Recipe::of(object)?.map(|recipe| (object, recipe)));
    }
    let mut rows = Vec::new();
    for (file, entries) in sections(&stored) {
        for (name, entry) in entries {
            if file.is_none() && entry.source == Source::Shell && AMBIENT.contains(&name.as_str()) {
                continue;
            }
            let ids = with_dependents(&stored, [(file.cloned(), name.clone())].into());
            let secrets = recipes.iter().filter(|(_, it)| !it.keys_using(&ids).is_empty());
            let secrets = Vec::from_iter(secrets.map(|it| it.0));
            let workloads = existing.workloads.iter();
            let users = workloads.filter(|it| secrets.iter().any(|secret| uses(it, secret)));
            rows.push(Row {
                name: name.clone(),
                file: file.cloned(),
                source: entry.source,
                services: users.flat_map(|it| Record::of(it).services.into_values()).collect(),
                needs_up: file.is_none() && stored.needs_up.contains(name),
            });
        }
    }
    Ok(rows)
}

fn print(rows: &[Row], format: FormatArgs) -> Result<()> {
    if format.is_document() {
        return format.print(&serde_json::to_value(rows)?);
    }
    let cells = |row: &Row| {
        let source = match row.source {
            Source::Shell => "shell",
            Source::File => "env file",
            Source::Set => "secret set",
        };
        let mut users = Vec::from_iter(row.services.iter().map(String::as_str));
        users.extend(row.needs_up.then_some("(up)"));
        let users = if users.is_empty() { "-".to_owned() } else { users.join(" ") };
        let cells = [&row.name, row.file.as_deref().unwrap_or("-"), source, &users];
        cells.map(single_line).to_vec()
    };
    output::table(&["NAME", "FILE", "SOURCE", "USED BY"], &Vec::from_iter(rows.iter().map(cells)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_loses_one_line_break_of_any_kind() {
        for text in ["a b", "a b\n", "a b\r\n", "a b\r"] {
            assert_eq!(to_value(text.into()).unwrap(), "a b");
        }
        assert_eq!(to_value("a\nb\n\n".into()).unwrap(), "a\nb\n");
        assert!(to_value(vec![0xff]).is_err());
    }

    #[test]
    fn bad_input_is_refused_without_quoting_a_value() {
        assert!(!check_not_assignment("KEY=canary").unwrap_err().to_string().contains("canary"));
        assert!(check_name("A B").is_err() && check_name("COMPOSE_FILE").is_err());
        assert!(check_value("A", "", false).is_err() && check_value("A", "", true).is_ok());
        assert!(check_value("A", "a\0b", false).is_err());
        assert!(check_value("A", &"a".repeat(MAX_VALUE_BYTES + 1), false).is_err());
    }
}
