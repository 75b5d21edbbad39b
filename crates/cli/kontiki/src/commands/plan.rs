//! `kontiki plan`: shows what applying manifests would change, where new pods would be scheduled, which pods they would
//! preempt, and what a quota would refuse. It changes nothing.
//!
//! ```text
//! manifests ─▶ server-side dry run ─▶ differences ─▶ pods to come ─▶ quotas ─▶ scheduler
//! ```

mod changes;
mod forecast;
pub mod manifests;
pub mod placement;
mod pods;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::exit;

use anyhow::Result;
use changes::{Change, What};
use forecast::Forecast;
use manifests::Index;
use serde_json::{Value, json};

use crate::kubeconfig::Which;
use crate::objects::Objects;
use crate::output;

/// Exit code when something would change, as of Nomad's `job plan`.
const CHANGES: i32 = 1;
/// The exit code after an error.
const UNKNOWN: i32 = 255;

/// Show what applying files would change, and where new pods would run.
///
/// Exits with 0 if nothing would change, with 1 if something would, and with 255 after an error.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Files, folders, or - for standard input
    #[arg(short, long = "filename", required = true, value_name = "FILE")]
    filename: Vec<PathBuf>,
    /// Namespace of objects that do not specify one [default: that of the kubeconfig]
    #[arg(short, long)]
    namespace: Option<String>,
    #[command(flatten)]
    which: Which,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Plans, prints, and ends the process with the code that tells the outcome.
pub async fn run(args: Args) -> Result<()> {
    let code = match plan(&args).await {
        Ok(false) => return Ok(()),
        Ok(true) => CHANGES,
        Err(error) => {
            output::complain(&error);
            UNKNOWN
        }
    };
    std::io::stdout().flush()?;
    exit(code)
}

/// Whether anything would change.
async fn plan(args: &Args) -> Result<bool> {
    let manifests = manifests::read(&args.filename)?;
    let mut objects = Objects::connect(&args.which).await?;
    let namespace = args.namespace.clone();
    let namespace = namespace.unwrap_or_else(|| objects.namespace.clone());
    let (index, current) = Index::of(&mut objects, &manifests, &namespace).await?;
    let mut changes = Vec::new();
    for (manifest, current) in manifests.iter().zip(current) {
        changes.push(Change::plan(&mut objects, manifest, current, &namespace).await?);
    }
    let changed = changes.iter().any(Change::is_one);
    let forecast = if changed {
        Forecast::make(&mut objects, &changes).await?
    } else {
        Forecast::default()
    };
    if args.json {
        output::json(&json!({
            "index": index,
            "changes": changes.iter().map(Change::to_json).collect::<Vec<_>>(),
            "pods": forecast.placements.iter().map(forecast::Placement::to_json).collect::<Vec<Value>>(),
            "preempted": forecast.preempted,
            "quota": forecast.refused,
        }));
        return Ok(changed);
    }
    print(&changes, &forecast);
    println!("\nIndex {index}");
    if changed {
        println!("To apply just this: {}", to_apply(args, &index)?);
    }
    Ok(changed)
}

/// The command that applies what was planned, to the same place.
fn to_apply(args: &Args, index: &str) -> Result<String> {
    let mut words = vec!["kontiki".to_owned(), "apply".to_owned()];
    for file in &args.filename {
        words.extend(["-f".to_owned(), file.display().to_string()]);
    }
    if let Some(namespace) = &args.namespace {
        words.extend(["-n".to_owned(), namespace.clone()]);
    }
    words.extend(args.which.words());
    words.extend(["--check".to_owned(), index.to_owned()]);
    Ok(shlex::try_join(words.iter().map(String::as_str))?)
}

fn print(changes: &[Change], forecast: &Forecast) {
    for change in changes {
        let (mark, note) = match &change.what {
            What::Create => ("+", ""),
            What::Update => ("~", ""),
            What::Nothing => ("=", "  unchanged"),
            What::Refused(_) => ("!", "  refused"),
        };
        println!("{mark} {}{note}", output::single_line(&change.title));
        if let What::Refused(why) = &change.what {
            println!("    {}", output::single_line(why));
        }
        for difference in &change.differences {
            println!("    {difference}");
        }
        if !change.is_checked {
            println!(
                "    not checked by the server, which does not know its namespace or kind yet"
            );
        }
    }
    if !forecast.placements.is_empty() {
        println!("\nNew pods");
    }
    for placement in &forecast.placements {
        println!("  {placement}");
    }
    if !forecast.preempted.is_empty() {
        println!("\nPods that would have to go");
    }
    for victim in &forecast.preempted {
        println!("  {victim}");
    }
    if !forecast.refused.is_empty() {
        println!("\nRefused by quota");
    }
    for refused in &forecast.refused {
        println!("  {refused}");
    }
}
