//! The checks of nodes and pods.

use kontiki_apimachinery::time;
use kontiki_base::clock::SystemClock;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_client::json::{items, text, true_condition};
use kontiki_client::pod_problems;
use kontiki_routes::reachability::pod_network_condition;
use serde_json::Value;

use super::report::{Report, counted, in_time};

/// A pod that is younger may simply be starting.
const START_MS: u64 = 60_000;
/// The conditions under which a node evicts pods, and what helps.
const PRESSURES: [(&str, &str); 3] = [
    ("DiskPressure", "free disk space on its machine, for example with `docker image prune`"),
    ("MemoryPressure", "add memory or nodes, or give its pods memory limits"),
    ("PIDPressure", "find the pod or program that starts so many processes on its machine"),
];

pub async fn check(report: &mut Report, config: &ClientConfig) {
    let client = match ApiClient::new(config) {
        Ok(client) => client,
        Err(error) => return report.skip("nodes", &error),
    };
    let no_nodes = "add one with `kontiki up --nodes 1`, or with the command that `kontiki token create --role node` prints";
    match visit(report, &client, "nodes", check_node).await {
        Some(0) => report.warn("nodes", "the cluster has no nodes, so no pod can run", no_nodes),
        Some(n) => report.ok("nodes", format!("{n} ready")),
        None => {}
    }
    let now_ms = SystemClock::shared().unix_ms();
    let check_pod = |report: &mut Report, pod: &Value| check_pod(report, pod, now_ms);
    if let Some(n) = visit(report, &client, "pods", check_pod).await {
        report.ok("pods", format!("{}, none in trouble", counted(n, "pod")));
    }
    super::volumes::check(report, &client).await;
    super::volumes::check_backups(report, &client).await;
}

/// Checks all objects of a resource. Returns their number if there were no findings.
async fn visit(
    report: &mut Report,
    client: &ApiClient,
    resource: &'static str,
    check: impl Fn(&mut Report, &Value),
) -> Option<usize> {
    let (n_before, mut n_objects) = (report.findings.len(), 0);
    let path = format!("/api/v1/{resource}");
    let list = client.list(&path, |object| {
        n_objects += 1;
        check(report, object);
    });
    if let Err(error) = in_time(list).await {
        report.skip(resource, &error);
    }
    (report.findings.len() == n_before).then_some(n_objects)
}

fn check_node(report: &mut Report, node: &Value) {
    const CHECK: &str = "nodes";
    let name = text(&node["metadata"]["name"]);
    // The other conditions of a node that is not ready may be out of date.
    if true_condition(node, "Ready").is_none() {
        let mut conditions = items(&node["status"]["conditions"]).iter();
        let ready = conditions.find(|it| it["type"] == "Ready");
        let cause = ready.map_or("it has never reported", |it| text(&it["message"]));
        let remedy = format!(
            "check Docker and the agent on its machine (`journalctl -u kontiki@agent`, or `kontiki logs` for a local cluster); \
             if it is gone for good, run `kubectl delete node {name}`"
        );
        return report.error(CHECK, format!("{name} is not ready: {cause}"), remedy);
    }
    if let Some(network) = pod_network_condition(node).filter(|it| it["status"] == "False") {
        let message = format!("pod network is broken on {name}: {}", text(&network["message"]));
        let remedy =
            "allow 8472/udp between the nodes, or 8473/udp with WireGuard (docs/networking.md)";
        report.error(CHECK, message, remedy);
    }
    if let Some(stalled) = true_condition(node, "kontiki.io/AssignmentsStalled") {
        let message = format!("{name} starts no new pods: {}", text(&stalled["message"]));
        let remedy = "see the logs of its agent and of the replicas";
        report.error(CHECK, message, remedy);
    }
    for (condition, remedy) in PRESSURES {
        if true_condition(node, condition).is_some() {
            report.warn(CHECK, format!("{name} has {condition}"), remedy);
        }
    }
    if node["spec"]["unschedulable"] == true {
        let message = format!("{name} is cordoned and gets no new pods");
        report.warn(CHECK, message, format!("kubectl uncordon {name}"));
    }
}

/// Pods only cause warnings, because the fault is usually the application's.
fn check_pod(report: &mut Report, pod: &Value, now_ms: u64) {
    let (metadata, phase) = (&pod["metadata"], text(&pod["status"]["phase"]));
    if pod_problems::is_ready(pod)
        || matches!(phase, "Succeeded" | "Failed")
        || metadata["deletionTimestamp"].is_string()
    {
        return;
    }
    let mut conditions = items(&pod["status"]["conditions"]).iter();
    let unscheduled = conditions.find(|it| it["type"] == "PodScheduled" && it["status"] == "False");
    let cause = pod_problems::describe(pod, &[])
        .into_iter()
        .find(|line| !line.ends_with(pod_problems::NOT_READY))
        .or(unscheduled.map(|it| format!("has no node: {}", text(&it["message"]))));
    let created_ms = time::parse(text(&metadata["creationTimestamp"])).unwrap_or(now_ms);
    let is_late = now_ms.saturating_sub(created_ms) > START_MS;
    if let Some(cause) = cause.or(is_late.then(|| "is not ready".to_owned())) {
        let (namespace, name) = (text(&metadata["namespace"]), text(&metadata["name"]));
        let remedy = format!("kontiki explain pod/{name} -n {namespace}");
        report.warn("pods", format!("{namespace}/{name}: {cause}"), remedy);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::report::Status;

    #[test]
    fn node_that_is_not_ready_has_only_that_finding() {
        for (ready, expected) in
            [("True", vec![Status::Warning; 2]), ("Unknown", vec![Status::Error])]
        {
            let node = json!({"spec": {"unschedulable": true}, "status": {"conditions": [
                {"type": "Ready", "status": ready}, {"type": "DiskPressure", "status": "True"}]}});
            let mut report = Report::default();
            check_node(&mut report, &node);
            let found: Vec<Status> = report.findings.iter().map(|it| it.status).collect();
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn pods_are_reported_unless_they_are_starting_or_have_finished() {
        let waiting =
            |reason| json!({"containerStatuses": [{"state": {"waiting": {"reason": reason}}}]});
        let unscheduled = json!({"conditions": [{"type": "PodScheduled", "status": "False"}]});
        for (status, age_ms, is_reported) in [
            (waiting("ContainerCreating"), 0, false),
            (waiting("ContainerCreating"), 2 * START_MS, true),
            (waiting("ErrImagePull"), 0, true),
            (unscheduled, 0, true),
            (json!({"phase": "Failed"}), 2 * START_MS, false),
        ] {
            let pod =
                json!({"metadata": {"creationTimestamp": time::rfc3339(1000)}, "status": status});
            let mut report = Report::default();
            check_pod(&mut report, &pod, 1000 + age_ms);
            assert_eq!(!report.findings.is_empty(), is_reported, "{pod}");
        }
    }
}
