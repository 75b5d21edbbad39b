//! `kontiki explain KIND/NAME`: shows why a pod, or the first pod of a workload that is not ready, does not run. For each node it shows
//! which scheduling rule rejects the pod, and what would have to change.

pub(super) mod troubles;
mod workload;

use std::sync::Arc;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Pod;
use kontiki_scheduler::{NodeReport, Report};
use serde_json::{Value, json};

use super::history::Of;
use super::plan::placement;
use crate::objects::Objects;
use crate::output;

/// Explain why a pod or the pods of a workload do not run, or why they run where they do.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    of: Of,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Asks and prints.
pub async fn run(args: Args) -> Result<()> {
    let (mut objects, subject) = args.of.find().await?;
    let pod = if subject.resource.plural == "pods" {
        let (namespace, name) = (&subject.namespace, &subject.name);
        objects.get(&subject.path()).await?.with_context(|| {
            format!("there is no pod {name} in namespace {namespace}; see `kubectl get pods -A`")
        })?
    } else {
        let (lines, pod) = workload::of(&mut objects, &subject).await?;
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
    let typed: Pod = serde_json::from_value(pod.clone()).context("the server answered no pod")?;
    let troubles = troubles::of(&pod, &events(&mut objects, &pod).await);
    let report = placement::scheduler(&mut objects)
        .await?
        .report(Arc::new(typed));
    if args.json {
        output::json(&to_json(&pod, &troubles, &report));
        return Ok(());
    }
    println!("{}", output::single_line(&state(&pod)));
    troubles
        .iter()
        .for_each(|line| println!("  {}", output::single_line(line)));
    if let Some((plugin, reason)) = &report.everywhere {
        println!("\nNo node will do: {reason} ({plugin})");
    }
    if report.nodes.is_empty() {
        return Ok(());
    }
    println!();
    if has_node(&pod) {
        println!("Without it, this is what each node would be worth to it now:\n");
    }
    print_nodes(&pod, &report);
    Ok(())
}

/// The events of a pod; none if the user may not read them.
async fn events(objects: &mut Objects, pod: &Value) -> Vec<Value> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (namespace, uid) = (
        text(&pod["metadata"]["namespace"]),
        text(&pod["metadata"]["uid"]),
    );
    let selector = format!("fieldSelector=type%3DWarning,involvedObject.uid%3D{uid}");
    let path = format!("/api/v1/namespaces/{namespace}/events?{selector}");
    let list = objects.get(&path).await.ok().flatten().unwrap_or_default();
    list["items"].as_array().cloned().unwrap_or_default()
}

fn has_node(pod: &Value) -> bool {
    let node = pod["spec"]["nodeName"].as_str();
    node.is_some_and(|name| !name.is_empty())
}

/// What has become of the pod, in a line.
fn state(pod: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let name = format!(
        "{}/{}",
        text(&pod["metadata"]["namespace"]),
        text(&pod["metadata"]["name"])
    );
    if let Some(node) = pod["spec"]["nodeName"].as_str().filter(|it| !it.is_empty()) {
        let ready = if troubles::is_ready(pod) {
            " and ready"
        } else {
            ""
        };
        return format!("{name} is on {node}{ready}.");
    }
    let scheduler = text(&pod["spec"]["schedulerName"]);
    if !matches!(scheduler.as_str(), "" | "default-scheduler") {
        return format!(
            "{name} is left to the scheduler or profile {scheduler:?}: if there is none of that name, it waits for ever. \
             By the default rules:"
        );
    }
    let gates = pod["spec"]["schedulingGates"].as_array();
    let gates = gates.into_iter().flatten().map(|gate| text(&gate["name"]));
    let gates: Vec<_> = gates.collect();
    if !gates.is_empty() {
        let gates = gates.join(", ");
        return format!("{name} is not scheduled until its gates are gone: {gates}");
    }
    let nominated = text(&pod["status"]["nominatedNodeName"]);
    let conditions = pod["status"]["conditions"].as_array();
    let mut conditions = conditions.into_iter().flatten();
    let condition = conditions.find(|it| it["type"] == "PodScheduled");
    let message = condition.map(|it| text(&it["message"])).unwrap_or_default();
    match (nominated.as_str(), message.as_str()) {
        ("", "") => format!("{name} waits for a node."),
        ("", message) => format!("{name} waits for a node: {message}"),
        (node, message) => format!("{name} waits for room that is made on {node}: {message}"),
    }
}

fn print_nodes(pod: &Value, report: &Report) {
    let here = pod["spec"]["nodeName"].as_str().unwrap_or_default();
    let mut rows = Vec::new();
    let mut nodes: Vec<&NodeReport> = report.nodes.iter().collect();
    nodes.sort_by_key(|node| (!node.refusals.is_empty(), std::cmp::Reverse(node.total())));
    for node in nodes {
        let mark = if node.node == here { "*" } else { "" };
        let name = format!("{}{mark}", node.node);
        if node.refusals.is_empty() && report.everywhere.is_none() {
            let scores = node.scores.iter().filter(|(_, score)| *score != 0);
            let scores = scores.map(|(plugin, score)| format!("{plugin} {score}"));
            let scores = scores.collect::<Vec<_>>().join(", ");
            let total = node.total().to_string();
            rows.push(vec![
                name.clone(),
                "yes".into(),
                total,
                scores,
                String::new(),
            ]);
        }
        for (idx, refusal) in node.refusals.iter().enumerate() {
            let (name, no) = match idx {
                0 => (name.clone(), "no"),
                _ => (String::new(), ""),
            };
            let reasons = format!("{}: {}", refusal.plugin, refusal.reasons.join(", "));
            let remedy = refusal.remedy.clone();
            rows.push(vec![name, no.into(), String::new(), reasons, remedy]);
        }
    }
    output::table(&["NODE", "FITS", "SCORE", "WHY", "WHAT IT TAKES"], &rows);
}

fn to_json(pod: &Value, troubles: &[String], report: &Report) -> Value {
    let node = |node: &NodeReport| {
        let refusals = node.refusals.iter().map(|it| {
            json!({"plugin": it.plugin, "reasons": it.reasons, "remedy": it.remedy,
                "preemptionMayHelp": it.is_resolvable})
        });
        let scores = node.scores.iter().map(|(plugin, score)| (*plugin, *score));
        json!({
            "node": node.node,
            "fits": node.refusals.is_empty() && report.everywhere.is_none(),
            "refusals": refusals.collect::<Vec<_>>(),
            "scores": scores.collect::<std::collections::BTreeMap<_, _>>(),
            "total": node.total(),
        })
    };
    let everywhere = report.everywhere.as_ref();
    json!({
        "namespace": pod["metadata"]["namespace"],
        "name": pod["metadata"]["name"],
        "nodeName": pod["spec"]["nodeName"],
        "troubles": troubles,
        "everywhere": everywhere.map(|(plugin, why)| json!({"plugin": plugin, "reason": why})),
        "nodes": report.nodes.iter().map(node).collect::<Vec<_>>(),
    })
}
