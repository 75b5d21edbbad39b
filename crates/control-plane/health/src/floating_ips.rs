//! Checks floating IPs, as a part of the health check `addresses`. A floating IP is an address that
//! the hosting provider routes to one node, which is called its holder. A node requests that route
//! by running a hook, which is a program that the operator has configured. Each floating IP in use
//! needs a ready holder, and the hooks must work.
//!
//! At most one problem is reported for all floating IPs together. A fault at the provider makes the
//! hook fail on one node after another, but should cause only one notification.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kontiki_base::resources::NODES;
use kontiki_findings::{Check, Finding, ObjectRef, Report, Severity, reasons};
use kontiki_queries::{POOL_ADDRESSES_FIELD, cluster_settings, pool_addresses_key};
use kontiki_settings::FLOATING_IP_CONDITION;
use kontiki_state::Object;
use serde::Deserialize;

use crate::Input;

// `hold` is how long a problem must last before a notification is sent.
reasons! {
    list: REASONS;

    NO_FLOATING_IP_HOLDER {
        name: "NoFloatingIPHolder",
        checks: [ADDRESSES],
        severity: Error,
        hold: Duration::from_mins(1),
        page: "operate/rented-machines#move-a-floating-ip",
        meaning: "A floating IP is in use, but no ready node with a `floating-ip-hook` can hold \
                  it.",
    }

    FLOATING_IP_HOOK_FAILING {
        name: "FloatingIPHookFailing",
        checks: [ADDRESSES],
        severity: Warning,
        severity_note: "error if the hook fails on the node that holds the address",
        hold: Duration::from_mins(1),
        page: "operate/rented-machines#how-the-hook-is-run",
        meaning: "A node's `floating-ip-hook` keeps failing, or has not succeeded since its last \
                  failure. One finding names all such nodes.",
    }
}

/// The maximum number of node names in one message.
const MAX_NAMED_NODES: usize = 5;
const DOCS: &str = "`kontiki help operate/rented-machines#move-a-floating-ip`";

/// The part of the allocator's record that names the holder of each floating IP in use.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Record {
    floating_ips: BTreeMap<IpAddr, Option<String>>,
}

/// The state of a node that has a hook.
struct HookNode {
    is_ready: bool,
    /// The hook's last error, unless a run has succeeded since.
    error: Option<String>,
}

/// The nodes that have a hook, by name.
type HookNodes = BTreeMap<String, Arc<Option<HookNode>>>;

pub(crate) fn check(input: &Input<'_>, report: &mut Report) {
    if cluster_settings(input.snapshot).floating_ips.is_empty() {
        return;
    }
    let record = input.snapshot.get(&pool_addresses_key()).map(|it| record(&it));
    let record = record.unwrap_or_default();
    let nodes: HookNodes = (input.snapshot.list(NODES, None, None))
        .map(|object| (object.key.name.clone(), hook_node(&object)))
        .filter(|(_, node)| node.is_some())
        .map(|(name, node)| (name.to_string(), node))
        .collect();
    let summary = format!("{} floating IP(s) in use", record.floating_ips.len());
    match report.checks.iter_mut().find(|coverage| coverage.check == Check::ADDRESSES) {
        Some(coverage) => coverage.summary = format!("{}; {summary}", coverage.summary),
        None => drop(report.add_check(Check::ADDRESSES, summary)),
    }
    let finding = find(&record, &nodes, &report.findings);
    report.findings.extend(finding);
}

fn record(config_map: &Object) -> Arc<Record> {
    let Ok(record) = config_map.project(|object: &Object| {
        let value = object.value();
        let json = value["data"][POOL_ADDRESSES_FIELD].as_str().unwrap_or_default();
        // A damaged record is treated as empty, because the allocator replaces it at once.
        Ok::<_, Infallible>(serde_json::from_str::<Record>(json).unwrap_or_default())
    });
    record
}

/// Returns `None` for a node without a hook. The same goes for a Node that cannot be decoded,
/// because such a node is never chosen as the holder.
fn hook_node(node: &Object) -> Arc<Option<HookNode>> {
    let read = |object: &Object| {
        let node: Node = kontiki_base::json::from_slice(&object.json()).ok()?;
        let conditions = node.status?.conditions?;
        let hook = conditions.iter().find(|it| it.type_ == FLOATING_IP_CONDITION)?;
        Some(HookNode {
            is_ready: conditions.iter().any(|it| it.type_ == "Ready" && it.status == "True"),
            error: (hook.status != "True").then(|| hook.message.clone().unwrap_or_default()),
        })
    };
    let Ok(node) = node.project(|object: &Object| Ok::<_, Infallible>(read(object)));
    node
}

fn find(record: &Record, nodes: &HookNodes, earlier: &[Finding]) -> Option<Finding> {
    let finding = |reason, cause: String, remedy: &str| {
        let object = ObjectRef::new("", "FloatingIP", "", "");
        let remedy = format!("{remedy} See {DOCS}.");
        Finding::new(reason, object, cause, remedy)
    };
    let node = |name: &str| Option::as_ref(nodes.get(name)?);
    let holders = || record.floating_ips.iter().map(|(address, name)| (address, name.as_deref()));
    let is_ready = |name: Option<&str>| name.and_then(node).is_some_and(|it| it.is_ready);
    if let Some((address, last)) = holders().find(|(_, name)| !is_ready(*name)) {
        let cause = format!(
            "No ready node with a floating-ip-hook is available to take the floating IP {address}."
        );
        let remedy = "Set floating-ip-hook in the agent's config on at least two nodes that are \
                      not excluded from load balancing. Then restart these agents.";
        let has_finding = |node: &ObjectRef| earlier.iter().any(|it| it.object == *node);
        let caused_by = last.map(ObjectRef::node).filter(has_finding);
        let found = finding(NO_FLOATING_IP_HOLDER, cause, remedy);
        return Some(Finding { caused_by, ..found });
    }
    let error = |name: &str| node(name)?.error.as_deref();
    let failures =
        nodes.keys().filter_map(|name| Some(format!("On node {name}, {}.", error(name)?)));
    let failures = Vec::from_iter(failures.take(MAX_NAMED_NODES));
    if failures.is_empty() || record.floating_ips.is_empty() {
        return None;
    }
    let (severity, effect) = match holders().find(|(_, name)| name.and_then(error).is_some()) {
        Some((address, _)) => (
            Severity::Error,
            format!(
                "The floating IP {address} cannot be routed to a node, because the \
                 floating-ip-hook fails."
            ),
        ),
        None => (
            FLOATING_IP_HOOK_FAILING.severity,
            "Not every node can take over a floating IP.".to_owned(),
        ),
    };
    let remedy = "On each of these nodes, read the hook's output in the agent's log. Repair the \
                  hook or its credentials, and then restart the agent.";
    let cause = format!("{effect} {}", failures.join(" "));
    Some(finding(FLOATING_IP_HOOK_FAILING, cause, remedy).with_severity(severity))
}

#[cfg(test)]
mod tests {
    use kontiki_state::{Header, Key};
    use serde_json::json;

    use super::*;

    /// Runs the check with the nodes `n1` and `n2`. Each entry of `nodes` has the status of the
    /// condition `Ready`, and the status of the condition for the hook.
    fn found(holder: Option<&str>, nodes: [[&str; 2]; 2], earlier: &[Finding]) -> Option<Finding> {
        let node = |(name, [ready, hook]): (&str, [&str; 2])| {
            let node = json!({"metadata": {"name": name}, "status": {"conditions": [
                {"type": "Ready", "status": ready},
                {"type": FLOATING_IP_CONDITION, "status": hook, "message": "the hook failed"},
            ]}});
            let key = Key::new(NODES, "", name);
            let object = Object::new(key, 1, 1, Header::default(), node.to_string().into());
            (name.to_owned(), hook_node(&object))
        };
        let record = json!({"floatingIps": {"203.0.113.7": holder}}).to_string();
        let nodes = ["n1", "n2"].into_iter().zip(nodes).map(node).collect();
        find(&serde_json::from_str(&record).unwrap(), &nodes, earlier)
    }

    #[test]
    fn failing_hook_is_an_error_only_on_the_holder() {
        let working = ["True", "True"];
        let failing = ["True", "False"];
        assert_eq!(found(Some("n1"), [working, ["Unknown", "True"]], &[]), None);
        let warning = found(Some("n1"), [working, ["True", "Unknown"]], &[]).unwrap();
        assert_eq!(
            (warning.severity, warning.reason.as_str()),
            (Severity::Warning, "FloatingIPHookFailing")
        );
        assert!(warning.cause.ends_with("IP. On node n2, the hook failed."), "{warning:?}");
        let error = found(Some("n1"), [failing, failing], &[]).unwrap();
        assert_eq!((error.severity, error.id()), (Severity::Error, warning.id()));
    }

    #[test]
    fn address_without_a_ready_holder_is_blamed_on_its_dead_node() {
        let dead = ["Unknown", "True"];
        let node = ObjectRef::node("n1");
        let earlier = [kontiki_findings::testing::finding(
            Check::NODES,
            node.clone(),
            Severity::Error,
            "Down",
            "",
            "",
        )];
        for (holder, caused_by) in [(None, None), (Some("n1"), Some(node))] {
            let finding = found(holder, [dead, dead], &earlier).unwrap();
            assert_eq!(
                (finding.reason.as_str(), finding.caused_by),
                ("NoFloatingIPHolder", caused_by)
            );
        }
    }
}
