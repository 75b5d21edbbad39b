//! `kontiki explain KIND/NAME`: shows why an object does not work, starting with the cause.
//!
//! For an unscheduled pod, it also shows what each node lacks. For a Service, an Ingress, a route
//! or a URL, it also shows each step that a request takes.

use std::cmp::Reverse;

use anyhow::Result;
use kontiki_actions::explain::{Cause, Explanation, NodeReport, Report, StepOutcome, Trace};
use kontiki_actions::findings;
use kontiki_apimachinery::pod::node_name;
use kontiki_base::clock::SystemClock;
use kontiki_client::history::ObjectRef;
use kontiki_client::objects::ObjectClient;
use kontiki_findings::Finding;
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
    /// Evaluate NetworkPolicies for requests from this pod, as pod/NAME or NAMESPACE/pod/NAME
    #[arg(long, value_name = "POD")]
    from: Option<String>,
    /// List all nodes, with the scores that the scheduler would give them for the pod
    #[arg(long)]
    scores: bool,
    #[command(flatten)]
    format: FormatArgs,
}

pub async fn run(args: Args) -> Result<()> {
    let objects = ObjectClient::connect(&args.target.kubeconfig).await?;
    let (mut explanation, findings) = Box::pin(explain(&objects, &args)).await?;
    let is_document = args.format.is_document();
    if !is_document {
        print_explanation(&explanation, &findings);
    }
    let mut notes = explanation.notes.clone();
    // Only ask for the scheduler's report if it is needed. It lists all nodes and pods, which is
    // slow in a large cluster and forbidden to many users.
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
        explanation.notes = notes;
        let mut document = explanation.to_json(report.as_ref());
        document["findings"] = serde_json::to_value(findings)?;
        return args.format.print(&document);
    }
    match (&explanation.pod, report) {
        (Some(pod), Some(report)) if args.scores => {
            print_scores(node_name(pod).unwrap_or_default(), &report);
        }
        (_, Some(report)) => print_rejections(&report),
        _ if args.scores => {
            eprintln!("note: there is no unready pod to score. Name a pod instead.")
        }
        _ => {}
    }
    Ok(())
}

/// Returns the explanation of the object or URL, and the health findings that the leader has
/// reported for the object.
async fn explain(objects: &ObjectClient, args: &Args) -> Result<(Explanation, Vec<Finding>)> {
    let target = args.target.object.join("/");
    let namespace = args.target.namespace.as_deref();
    let from = args.from.as_deref().map(|text| match text.split_once('/') {
        Some((namespace, pod)) if pod.contains('/') => {
            ObjectRef::parse(objects, pod, Some(namespace))
        }
        _ => ObjectRef::parse(objects, text, namespace),
    });
    let from = from.transpose()?;
    let now_ms = SystemClock::shared().unix_ms();
    if target.contains("://") {
        let namespace = namespace.unwrap_or_default();
        let explanation = Explanation::for_url(objects, &target, namespace, from.as_ref(), now_ms);
        return Ok((explanation.await?, Vec::new()));
    }
    let object_ref = ObjectRef::parse(objects, &target, namespace)?;
    let mut explanation =
        Explanation::for_client(objects, &object_ref, from.as_ref(), now_ms).await?;
    let findings = findings::of_object(objects, &object_ref).await.unwrap_or_else(|error| {
        explanation.notes.push(format!("{error:#}"));
        Vec::new()
    });
    Ok((explanation, findings))
}

fn print_explanation(explanation: &Explanation, findings: &[Finding]) {
    let added = findings.iter().filter(|it| findings::adds_to(it, &explanation.causes));
    let added = Vec::from_iter(added.map(|it| Cause {
        summary: it.cause.clone(),
        remedy: Some(output::single_line(&it.remedy.text)),
        ..Cause::default()
    }));
    for cause in explanation.causes.iter().chain(&added) {
        print_cause(cause);
        println!();
    }
    for trace in &explanation.traces {
        print_trace(trace);
        println!();
    }
    for line in explanation.workload.iter().chain(&explanation.summary()) {
        write_stdout_line(&[line.as_str().into()]);
    }
}

fn print_trace(trace: &Trace) {
    write_stdout_line(&[
        "Requests for ".into(),
        output::single_line(&trace.request).as_str().into(),
    ]);
    for step in &trace.steps {
        let outcome = match step.outcome {
            StepOutcome::Passed => Style::Good.of("  ok       "),
            StepOutcome::Failed => Style::Bad.of("  failed   "),
            StepOutcome::Unknown => Style::Warning.of("  unknown  "),
        };
        let line = format!("{:<15}{}", step.stage, output::single_line(&step.message));
        write_stdout_line(&[outcome, line.into()]);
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
        println!("and {} more. Pass --scores to list all nodes.", nodes.len() - MAX_NODES);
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
        println!("If the pod were scheduled now, the nodes would score as follows:\n");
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
            let name = name.clone();
            let total = node.total().to_string();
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
