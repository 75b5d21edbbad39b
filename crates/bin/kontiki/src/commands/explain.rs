//! `kontiki explain KIND/NAME`: shows why an object does not work, the cause first. For a pod
//! without a node, it also shows what each node lacks.

use std::cmp::Reverse;

use anyhow::Result;
use kontiki_actions::explain::{Cause, Explanation, NodeReport, Report};
use kontiki_apimachinery::pod::node_name;
use kontiki_base::clock::SystemClock;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use kontiki_io::style::{Style, write_stdout_line};

use super::history::ObjectArgs;

/// The number of nodes that are listed without `--scores`.
const MAX_NODES: usize = 20;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: ObjectArgs,
    /// List all nodes, with the scores that the scheduler would give them for the pod
    #[arg(long)]
    scores: bool,
    #[command(flatten)]
    format: FormatArgs,
}

pub async fn run(args: Args) -> Result<()> {
    let (objects, object_ref) = args.target.find().await?;
    let now_ms = SystemClock::shared().unix_ms();
    let explanation = Explanation::new(&objects, &object_ref, now_ms).await?;
    let is_document = args.format.is_document();
    if !is_document {
        print_explanation(&explanation);
    }
    let mut notes = explanation.notes.clone();
    // The scheduler's report needs a list of all nodes and pods, which is slow in a large cluster
    // and forbidden to many users.
    let report = if is_document || args.scores {
        explanation.report(&objects, &mut notes).await
    } else if explanation.is_unscheduled() {
        let report = explanation.report(&objects, &mut notes).await;
        Ok(report.unwrap_or_else(|error| {
            notes.push(format!("{error:#}"));
            None
        }))
    } else {
        Ok(None)
    };
    notes.iter().for_each(|note| eprintln!("note: {note}"));
    let report = report?;
    if is_document {
        return args.format.print(&explanation.to_json(report.as_ref()));
    }
    match (&explanation.pod, report) {
        (Some(pod), Some(report)) if args.scores => {
            print_scores(node_name(pod).unwrap_or_default(), &report);
        }
        (_, Some(report)) => print_rejections(&report),
        _ if args.scores => eprintln!("note: there is no unready pod to score; name a pod"),
        _ => {}
    }
    Ok(())
}

fn print_explanation(explanation: &Explanation) {
    for cause in &explanation.causes {
        print_cause(cause);
        println!();
    }
    for line in explanation.workload.iter().chain(&explanation.summary()) {
        write_stdout_line(&[line.as_str().into()]);
    }
}

fn print_cause(cause: &Cause) {
    write_stdout_line(&[Style::Strong.of(output::single_line(&cause.summary))]);
    for line in cause.details.iter().flat_map(|detail| detail.lines()) {
        write_stdout_line(&["  ".into(), line.into()]);
    }
    if !cause.log.is_empty() {
        println!("  Its log ends with:");
    }
    for line in &cause.log {
        write_stdout_line(&[Style::Faint.of("    | "), line.replace('\t', "    ").into()]);
    }
    if let Some(remedy) = &cause.remedy {
        write_stdout_line(&["  ".into(), remedy.as_str().into()]);
    }
}

/// Lists the nodes that reject the pod, those with the fewest failed filters first.
fn print_rejections(report: &Report) {
    let nodes = report.nodes.iter();
    let mut nodes = Vec::from_iter(nodes.filter(|node| !node.filter_failures.is_empty()));
    if nodes.is_empty() || report.pre_filter_failure.is_some() {
        return;
    }
    nodes.sort_by_key(|node| node.filter_failures.len());
    let mut rows = Vec::new();
    for node in nodes.iter().take(MAX_NODES) {
        for (idx, failure) in node.filter_failures.iter().enumerate() {
            let name = if idx == 0 { node.node.as_str() } else { "" };
            rows.push(vec![name.to_owned(), failure.reasons.join(", "), failure.remedy.clone()]);
        }
    }
    println!();
    output::table(&["NODE", "REASON", "REQUIRES"], &rows);
    if nodes.len() > MAX_NODES {
        println!("and {} more; --scores lists all", nodes.len() - MAX_NODES);
    }
}

fn print_scores(current_node: &str, report: &Report) {
    if let Some((plugin, reason)) = &report.pre_filter_failure {
        println!("\nNo node fits: {reason} ({plugin})");
    }
    if report.nodes.is_empty() {
        return;
    }
    println!();
    if !current_node.is_empty() {
        println!("If it were scheduled now, the nodes would score as follows:\n");
    }
    let mut rows = Vec::new();
    let mut nodes: Vec<&NodeReport> = report.nodes.iter().collect();
    nodes.sort_by_key(|node| (!node.filter_failures.is_empty(), Reverse(node.total())));
    for node in nodes {
        let mark = if node.node == current_node { "*" } else { "" };
        let name = format!("{}{mark}", node.node);
        if node.filter_failures.is_empty() && report.pre_filter_failure.is_none() {
            let scores = node
                .scores
                .iter()
                .filter(|(_, score)| *score != 0)
                .map(|(plugin, score)| format!("{plugin} {score}"))
                .collect::<Vec<_>>()
                .join(", ");
            let (name, total) = (name.clone(), node.total().to_string());
            rows.push(vec![name, "yes".into(), total, scores, String::new()]);
        }
        for (idx, refusal) in node.filter_failures.iter().enumerate() {
            let (name, no) = match idx {
                0 => (name.clone(), "no"),
                _ => (String::new(), ""),
            };
            let reasons = format!("{}: {}", refusal.plugin, refusal.reasons.join(", "));
            rows.push(vec![name, no.into(), String::new(), reasons, refusal.remedy.clone()]);
        }
    }
    output::table(&["NODE", "FITS", "SCORE", "REASON", "REQUIRES"], &rows);
}
