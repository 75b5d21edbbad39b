//! `kontiki plan`: shows what applying manifests would change, where new pods would be scheduled,
//! which pods they would preempt, and what a quota would refuse. It changes nothing.

use std::io::Write as _;
use std::process::exit;

use anyhow::{Result, bail};
use kontiki_actions::plan::{Action, Change, Forecast, Plan, line_diff};
use kontiki_client::diff::Difference;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::manifests::ManifestArgs;
use kontiki_client::objects::ObjectClient;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use kontiki_io::style::Style;

/// The exit code if something would change, as with Nomad's `job plan`.
const EXIT_CHANGES: i32 = 1;
const EXIT_ERROR: i32 = 255;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    manifests: ManifestArgs,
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
    let manifests = super::apply::read(&args.manifests, args.namespace.as_deref())?;
    let objects = ObjectClient::connect(&args.kubeconfig).await?;
    let namespace = args.namespace.clone().unwrap_or_else(|| objects.namespace.clone());
    let plan = Plan::new(&objects, &manifests, &namespace).await?;
    let mut notes = Vec::new();
    let forecast = Forecast::predict(&objects, &plan.changes, usize::MAX, &mut notes).await;
    notes.iter().for_each(|note| eprintln!("note: {note}"));
    let forecast = forecast?;
    let changed = plan.has_changes();
    if args.format.is_document() {
        args.format.print(&plan.to_json(&forecast))?;
    } else {
        print(&plan.changes, &forecast);
    }
    let mut malformed = plan.changes.iter().filter(|it| it.is_malformed);
    if let Some(Change { title, action: Action::Rejected(reason), .. }) = malformed.next() {
        bail!("{title}: {reason}");
    }
    if !args.format.is_document() {
        println!("\nIndex {}", plan.index);
        if changed {
            let command = apply_command(args, &plan.index)?;
            println!("To apply exactly this plan: {command}");
        }
    }
    Ok(changed)
}

/// The command line that applies the plan to the same cluster and namespace.
fn apply_command(args: &Args, index: &str) -> Result<String> {
    let mut words = vec!["kontiki".to_owned(), "apply".to_owned()];
    words.extend(args.manifests.to_args());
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
        println_styled!(style.of(format!("{mark} {}{note}", output::single_line(&change.title))));
        if let Action::Rejected(reason) = &change.action {
            println!("    {}", output::single_line(reason));
        }
        change.differences.iter().for_each(print_difference);
        for warning in &change.warnings {
            let warning = output::single_line(warning);
            println_styled!("    ", Style::Warning.of("warning:"), " ", warning);
        }
        if !change.is_checked {
            println!("    not fully validated, because it needs an earlier object of this plan");
        }
    }
    print_section("New pods", &forecast.placements);
    print_section("Pods that would be preempted", &forecast.preempted);
    print_section("Rejected by quota or admission", &forecast.rejected);
}

fn print_difference(difference: &Difference) {
    let Some(lines) = line_diff(difference) else {
        println_styled!("    ", super::diff::styled(difference));
        return;
    };
    let (mark, style) = match (&difference.old, &difference.new) {
        (None, _) => ('+', Style::Good),
        (_, None) => ('-', Style::Bad),
        _ => ('~', Style::Warning),
    };
    let path = output::single_line(&difference.path);
    println_styled!("    ", style.of(format!("{mark} {path}:")));
    for line in lines {
        let style = match line.as_bytes().first() {
            Some(b'+') => Style::Good,
            Some(b'-') => Style::Bad,
            _ => Style::Faint,
        };
        println_styled!("        ", style.of(line));
    }
}

fn print_section(title: &str, lines: &[impl std::fmt::Display]) {
    if !lines.is_empty() {
        println!("\n{title}");
    }
    for line in lines {
        println!("  {line}");
    }
}
