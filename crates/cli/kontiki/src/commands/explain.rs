//! `kontiki explain KIND/NAME`: shows why a pod, or a workload's first unready pod, is not running. For each node, it shows which
//! filter rejects the pod, and what would have to change.

use anyhow::Result;
use kontiki_actions::explain::{Explanation, NodeReport, Report};
use kontiki_client::json::text;
use kontiki_io::output;
use serde_json::Value;

use super::history::ObjectArgs;
use crate::format::FormatArgs;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: ObjectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

pub async fn run(args: Args) -> Result<()> {
    let (objects, object_ref) = args.target.find().await?;
    let explanation = Explanation::new(&objects, &object_ref).await?;
    if !args.format.is_document() {
        for line in &explanation.workload {
            println!("{}", output::single_line(line));
        }
    }
    let mut notes = Vec::new();
    let report = explanation.report(&objects, &mut notes).await;
    notes.iter().for_each(|note| eprintln!("note: {note}"));
    let report = report?;
    if args.format.is_document() {
        return args.format.print(&explanation.to_json(report.as_ref()));
    }
    let (Some(pod), Some(summary), Some(report)) =
        (&explanation.pod, explanation.summary(), report)
    else {
        return Ok(());
    };
    println!("{}", output::single_line(&summary));
    for line in &explanation.problems {
        println!("  {}", output::single_line(line));
    }
    if let Some((plugin, reason)) = &report.pre_filter_failure {
        println!("\nNo node fits: {reason} ({plugin})");
    }
    if report.nodes.is_empty() {
        return Ok(());
    }
    println!();
    if !text(&pod["spec"]["nodeName"]).is_empty() {
        println!("If it were scheduled now, the nodes would score as follows:\n");
    }
    print_nodes(pod, &report);
    Ok(())
}

fn print_nodes(pod: &Value, report: &Report) {
    let current_node = text(&pod["spec"]["nodeName"]);
    let mut rows = Vec::new();
    let mut nodes: Vec<&NodeReport> = report.nodes.iter().collect();
    nodes.sort_by_key(|node| {
        (
            !node.filter_failures.is_empty(),
            std::cmp::Reverse(node.total()),
        )
    });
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
            let remedy = refusal.remedy.clone();
            rows.push(vec![name, no.into(), String::new(), reasons, remedy]);
        }
    }
    output::table(&["NODE", "FITS", "SCORE", "REASON", "REQUIRES"], &rows);
}
