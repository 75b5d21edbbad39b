//! `kontiki plan`: shows what applying manifests would change, where new pods would be scheduled, which pods they would
//! preempt, and what a quota would refuse. It changes nothing.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::exit;

use anyhow::Result;
use kontiki_actions::plan::{Action, Change, Forecast, Plan};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::manifests;
use kontiki_client::objects::ObjectClient;
use kontiki_io::output;
use kontiki_io::style::Style;

use crate::format::FormatArgs;

/// The exit code if something would change, as with Nomad's `job plan`.
const EXIT_CHANGES: i32 = 1;
const EXIT_ERROR: i32 = 255;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Manifest files, directories, or - for standard input
    #[arg(short, long = "filename", required = true, value_name = "FILE")]
    filename: Vec<PathBuf>,
    /// Namespace for objects that do not specify one [default: the context's]
    #[arg(short, long)]
    namespace: Option<String>,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// Prints the plan, and exits with the code for its outcome.
pub async fn run(args: Args) -> Result<()> {
    let code = match plan(&args).await {
        Ok(false) => return Ok(()),
        Ok(true) => EXIT_CHANGES,
        Err(error) => {
            output::print_error(&error);
            EXIT_ERROR
        }
    };
    std::io::stdout().flush()?;
    exit(code)
}

/// Returns whether anything would change.
async fn plan(args: &Args) -> Result<bool> {
    let manifests = manifests::read(&args.filename)?;
    let objects = ObjectClient::connect(&args.kubeconfig).await?;
    let namespace = args.namespace.clone();
    let namespace = namespace.unwrap_or_else(|| objects.namespace.clone());
    let plan = Plan::new(&objects, &manifests, &namespace).await?;
    let mut notes = Vec::new();
    let forecast = Forecast::predict(&objects, &plan.changes, usize::MAX, &mut notes).await;
    notes.iter().for_each(|note| eprintln!("note: {note}"));
    let (forecast, changed) = (forecast?, plan.has_changes());
    if args.format.is_document() {
        args.format.print(&plan.to_json(&forecast))?;
        return Ok(changed);
    }
    print(&plan.changes, &forecast);
    println!("\nIndex {}", plan.index);
    if changed {
        let command = apply_command(args, &plan.index)?;
        println!("To apply exactly this plan: {command}");
    }
    Ok(changed)
}

/// The command line that applies the plan to the same cluster and namespace.
fn apply_command(args: &Args, index: &str) -> Result<String> {
    let mut words = vec!["kontiki".to_owned(), "apply".to_owned()];
    for file in &args.filename {
        words.extend(["-f".to_owned(), file.display().to_string()]);
    }
    if let Some(namespace) = &args.namespace {
        words.extend(["-n".to_owned(), namespace.clone()]);
    }
    words.extend(args.kubeconfig.to_args());
    words.extend(["--check".to_owned(), index.to_owned()]);
    Ok(shlex::try_join(words.iter().map(String::as_str))?)
}

fn print(changes: &[Change], forecast: &Forecast) {
    for change in changes {
        let (mark, note, style) = match &change.action {
            Action::Create => ("+", "", Style::Good),
            Action::Update => ("~", "", Style::Warning),
            Action::Unchanged => ("=", "  unchanged", Style::Faint),
            Action::Rejected(_) => ("!", "  rejected", Style::Bad),
        };
        println_styled!(style.of(format!("{mark} {}{note}", change.title)));
        if let Action::Rejected(reason) = &change.action {
            println!("    {}", output::single_line(reason));
        }
        for difference in &change.differences {
            println_styled!("    ", super::diff::styled(difference));
        }
        if !change.is_checked {
            println!(
                "    not validated by the server, because its namespace or kind does not exist yet"
            );
        }
    }
    print_section("New pods", &forecast.placements);
    print_section("Pods that would be preempted", &forecast.preempted);
    print_section("Rejected by quota", &forecast.rejected);
}

fn print_section(title: &str, lines: &[impl std::fmt::Display]) {
    if !lines.is_empty() {
        println!("\n{title}");
    }
    for line in lines {
        println!("  {line}");
    }
}
