//! `kontiki explain KIND/NAME`: shows why a pod, or a workload's first unready pod, is not running. For each node, it shows which
//! filter rejects the pod, and what would have to change.

mod workload;

use std::sync::Arc;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Pod;
use kontiki_client::json::{items, text};
use kontiki_client::objects::ObjectClient;
use kontiki_client::pod_problems;
use kontiki_io::output;
use kontiki_scheduler::{NodeReport, Report};
use serde_json::{Value, json};

use super::history::ObjectArgs;
use super::plan::placement;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: ObjectArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub async fn run(args: Args) -> Result<()> {
    let (objects, object_ref) = args.target.find().await?;
    let pod = if object_ref.resource.plural == "pods" {
        let (namespace, name) = (&object_ref.namespace, &object_ref.name);
        objects.get(&object_ref.path()).await?.with_context(|| {
            format!("there is no pod {name} in namespace {namespace}; see `kubectl get pods -A`")
        })?
    } else {
        let (lines, pod) = workload::describe(&objects, &object_ref).await?;
        if !args.json {
            lines
                .iter()
                .for_each(|line| println!("{}", output::single_line(line)));
        }
        let Some(pod) = pod else {
            if args.json {
                output::json(&json!({"troubles": [], "nodes": []}));
            }
            return Ok(());
        };
        pod
    };
    let typed: Pod =
        serde_json::from_value(pod.clone()).context("the server returned an invalid pod")?;
    let problems = pod_problems::describe(&pod, &events(&objects, &pod).await);
    let report = placement::scheduler(&objects)
        .await?
        .report(Arc::new(typed));
    if args.json {
        output::json(&to_json(&pod, &problems, &report));
        return Ok(());
    }
    println!("{}", output::single_line(&summary(&pod)));
    problems
        .iter()
        .for_each(|line| println!("  {}", output::single_line(line)));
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
    print_nodes(&pod, &report);
    Ok(())
}

/// The warning events of a pod; empty if the user may not read them.
async fn events(objects: &ObjectClient, pod: &Value) -> Vec<Value> {
    let namespace = text(&pod["metadata"]["namespace"]);
    let uid = text(&pod["metadata"]["uid"]);
    let selector = format!("fieldSelector=type%3DWarning,involvedObject.uid%3D{uid}");
    let path = format!("/api/v1/namespaces/{namespace}/events?{selector}");
    let list = objects.get(&path).await.ok().flatten().unwrap_or_default();
    items(&list["items"]).to_vec()
}

/// A one-line summary of the pod's scheduling state.
fn summary(pod: &Value) -> String {
    let metadata = &pod["metadata"];
    let (namespace, name) = (text(&metadata["namespace"]), text(&metadata["name"]));
    let name = format!("{namespace}/{name}");
    match text(&pod["spec"]["nodeName"]) {
        "" => {}
        node if pod_problems::is_ready(pod) => return format!("{name} is on {node} and ready."),
        node => return format!("{name} is on {node}."),
    }
    let scheduler = text(&pod["spec"]["schedulerName"]);
    if !matches!(scheduler, "" | "default-scheduler") {
        return format!(
            "{name} uses the scheduler or profile {scheduler:?}, and stays pending if there is none with that name. \
             With the default profile:"
        );
    }
    let gates = items(&pod["spec"]["schedulingGates"]).iter();
    let gates: Vec<_> = gates.map(|gate| text(&gate["name"])).collect();
    if !gates.is_empty() {
        let gates = gates.join(", ");
        return format!("{name} is blocked by scheduling gates: {gates}");
    }
    let nominated = text(&pod["status"]["nominatedNodeName"]);
    let message = items(&pod["status"]["conditions"])
        .iter()
        .find(|condition| condition["type"] == "PodScheduled")
        .map_or("", |condition| text(&condition["message"]));
    match (nominated, message) {
        ("", "") => format!("{name} is waiting for a node."),
        ("", message) => format!("{name} is waiting for a node: {message}"),
        (node, message) => format!("{name} is waiting for preemption on {node}: {message}"),
    }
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

fn to_json(pod: &Value, problems: &[String], report: &Report) -> Value {
    let node = |node: &NodeReport| {
        let refusals = node.filter_failures.iter().map(|it| {
            json!({"plugin": it.plugin, "reasons": it.reasons, "remedy": it.remedy,
                "preemptionMayHelp": it.is_resolvable})
        });
        let scores = node.scores.iter().map(|(plugin, score)| (*plugin, *score));
        json!({
            "node": node.node,
            "fits": node.filter_failures.is_empty() && report.pre_filter_failure.is_none(),
            "refusals": refusals.collect::<Vec<_>>(),
            "scores": scores.collect::<std::collections::BTreeMap<_, _>>(),
            "total": node.total(),
        })
    };
    let everywhere = report.pre_filter_failure.as_ref();
    json!({
        "namespace": pod["metadata"]["namespace"],
        "name": pod["metadata"]["name"],
        "nodeName": pod["spec"]["nodeName"],
        "troubles": problems,
        "everywhere": everywhere.map(|(plugin, reason)| json!({"plugin": plugin, "reason": reason})),
        "nodes": report.nodes.iter().map(node).collect::<Vec<_>>(),
    })
}
