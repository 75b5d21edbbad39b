//! The health check of the free disk space on control-plane replicas and nodes. At most one problem
//! (a `Finding`) is reported for each machine.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_apimachinery::time::human_since;
use kontiki_findings::node::DISK_PRESSURE;
use kontiki_findings::{Check, Finding, ObjectRef, Report, Severity, reasons};
use kontiki_io::output::size;
use kontiki_volume_copies::inventory::DiskSpace;

use super::quote;
use crate::facts::machines::{Machines, Storage, counted, not_checked, summarize_unchecked};
use crate::facts::{Facts, Growth};

// `hold` is how long a problem must last before a notification is sent.
reasons! {
    list: REASONS;

    DISK_FILLING {
        name: "DiskFilling",
        checks: [DISK],
        severity: Warning,
        severity_note: "error below 256 MiB on a replica, or below a node's eviction threshold",
        hold: Duration::from_mins(1),
        page: "operate/out-of-space#a-disk-fills-up",
        meaning: "A disk is nearly full, or is filling up quickly. A replica's disk is nearly full \
                  below 2 GiB of free space. A node's disk is nearly full below the eviction \
                  threshold plus 25% (at least plus 256 MiB). A disk is filling up quickly if it \
                  would reach the error level within an hour at the steady rate of the last 5 \
                  minutes, or within a day at the steady rate of the last 150 minutes.",
    }
}

/// Less free space than this is an error on a replica. A replica that has run out of space only
/// accepts writes again once this much is free.
const REPLICA_ERROR_BYTES: u64 = 256 << 20;
const REPLICA_WARNING_BYTES: u64 = 2 << 30;
/// A node gets a warning when its free space comes close to its eviction threshold. The margin is a
/// quarter of the threshold, but at least this many bytes. With the default threshold, the node
/// removes unused images before the warning is reached.
const MIN_NODE_HEADROOM_BYTES: u64 = 256 << 20;

/// The severity and the description of a lack of space.
type Shortage = (Severity, String);

pub(super) fn check(facts: &Facts, machines: &Machines<'_>, report: &mut Report) {
    // All processes of a local cluster use the disk of its first replica.
    let first = if facts.is_local { facts.replicas.first() } else { None };
    let shared = first.map(|it| ObjectRef::replica(&it.name));
    let mut shortages = BTreeMap::<ObjectRef, Shortage>::new();
    let mut add = |machine: ObjectRef, shortage: Shortage| {
        let worst = shortages.entry(shared.clone().unwrap_or(machine)).or_insert(shortage.clone());
        if shortage.0 > worst.0 {
            *worst = shortage;
        }
    };
    let mut free = Vec::new();
    let mut unchecked = Vec::new();
    let mut down = BTreeSet::new();
    for replica in &facts.replicas {
        let name = replica.name.as_str();
        let node = machines.node_of(replica).map(ObjectRef::node);
        let machine = node.unwrap_or_else(|| ObjectRef::replica(name));
        match replica.answer.as_ref().map(|it| it.disk) {
            Ok(Some((free_bytes, growth))) => {
                free.push((free_bytes, name));
                if let Some(shortage) = replica_shortage(name, free_bytes, growth) {
                    add(machine, shortage);
                }
            }
            Ok(None) => unchecked.push((name, "it did not report its free space")),
            Err(_) => down.extend([machines.cause_of(replica)]),
        }
    }
    let agents = machines.nodes.iter().filter(|(_, node)| !node.runs_kubelet);
    for name in agents.clone().map(|(name, _)| &**name) {
        match machines.storage(name) {
            Storage::Listed(it) if it.disks.is_empty() && it.listing.directories.is_some() => {
                unchecked.push((
                    name,
                    "the node's agent is too old. Upgrade it with `kontiki upgrade`.",
                ));
            }
            Storage::Listed(storage) => {
                for (disk, growth) in &storage.disks {
                    free.push((disk.free_bytes, name));
                    if let Some(shortage) = node_shortage(name, disk, *growth) {
                        add(ObjectRef::node(name), shortage);
                    }
                }
            }
            Storage::Down => down.extend([ObjectRef::node(name)]),
            Storage::Unchecked(reason) => unchecked.push((name, reason)),
        }
    }
    // A node keeps the condition `DiskPressure` for five minutes after space has been freed. Keep
    // reporting the disk during that time, because the node's `DiskPressure` finding names the
    // disk's finding as its cause.
    let is_pressure = |it: &&mut Finding| it.check == Check::NODES && it.reason.is(DISK_PRESSURE);
    for pressure in report.findings.iter_mut().filter(is_pressure) {
        let node = &pressure.object;
        let cause = format!("The node {} has reported DiskPressure.", node.name);
        add(node.clone(), (Severity::Warning, cause));
        pressure.caused_by = Some(shared.clone().unwrap_or_else(|| node.clone()));
    }
    let least = free.into_iter().min();
    let least = least.map(|(bytes, name)| format!("{} free on {name}", size(bytes)));
    let n_kubelets = machines.nodes.len() - agents.count();
    let kubelets = (n_kubelets > 0).then(|| {
        format!(
            "for {}, only the DiskPressure condition is checked",
            counted(n_kubelets, "stock kubelet")
        )
    });
    let summary = least.into_iter().chain(kubelets).collect::<Vec<_>>().join("; ");
    report.add_check(Check::DISK, summary).extend(summarize_unchecked(&unchecked));
    for machine in down.into_iter().filter(|it| !shortages.contains_key(it)) {
        report.findings.push(not_checked(&Check::DISK, machine.clone(), "disk", machine));
    }
    for (machine, (severity, cause)) in shortages {
        let remedy = remedy(&machine, machines);
        let finding = Finding::new(DISK_FILLING, machine, cause, remedy).with_severity(severity);
        report.findings.push(finding);
    }
}

fn replica_shortage(name: &str, free_bytes: u64, growth: Growth) -> Option<Shortage> {
    let limits = [REPLICA_ERROR_BYTES, REPLICA_WARNING_BYTES];
    let (severity, state) = space_shortage(free_bytes, limits, growth)?;
    let cause =
        format!("The disk of the replica {name} {state}. A replica refuses writes on a full disk.");
    Some((severity, cause))
}

fn node_shortage(name: &str, disk: &DiskSpace, growth: Growth) -> Option<Shortage> {
    let DiskSpace { path, free_inodes, threshold_inodes, .. } = disk;
    let threshold = disk.threshold_bytes;
    let warning = threshold.saturating_add((threshold / 4).max(MIN_NODE_HEADROOM_BYTES));
    let space = space_shortage(disk.free_bytes, [threshold, warning], growth)
        .map(|(severity, state)| (severity, state, size(threshold)));
    let inodes =
        (*free_inodes < threshold_inodes.saturating_add(threshold_inodes / 4)).then(|| {
            let severity =
                if free_inodes < threshold_inodes { Severity::Error } else { Severity::Warning };
            (severity, format!("has only {free_inodes} free inodes"), threshold_inodes.to_string())
        });
    let (severity, state, limit) = inodes.into_iter().chain(space).max_by_key(|it| it.0)?;
    Some((
        severity,
        format!(
            "The disk of {path} on {name} {state}. Pods are evicted if the free amount falls below \
             {limit}."
        ),
    ))
}

/// `error` and `warning` are the free bytes below which each severity applies. The returned text
/// continues the sentence "The disk ...".
fn space_shortage(free_bytes: u64, [error, warning]: [u64; 2], growth: Growth) -> Option<Shortage> {
    let severity = if free_bytes < error { Severity::Error } else { Severity::Warning };
    let forecast = if free_bytes >= error { growth.uses_up(free_bytes - error) } else { None };
    let free = size(free_bytes);
    let state = match forecast {
        Some((rate, left)) => {
            let left = human_since(0, left.as_secs() * 1000);
            format!("has {free} free and loses {} an hour, so it runs out in {left}", size(rate))
        }
        None if free_bytes < warning => format!("has only {free} free"),
        None => return None,
    };
    Some((severity, state))
}

fn remedy(machine: &ObjectRef, machines: &Machines<'_>) -> String {
    let node =
        if machine.kind == "Node" { machines.nodes.get(machine.name.as_str()) } else { None };
    let Some(node) = node else {
        return "Free space on the file system of the replica's data directory. See \
                `kontiki help operate/out-of-space`."
            .to_owned();
    };
    if node.runs_kubelet {
        return "Free space on that machine.".to_owned();
    }
    let name = quote(&machine.name);
    let mut remedy = format!(
        "Free space on that machine. `kontiki volume list --node {name}` shows the sizes of the \
         node's volumes, and `kontiki image prune --node {name}` removes unused images."
    );
    if node.runs_docker {
        remedy.push_str(" On the machine, `docker system df` shows what else Docker keeps.");
    }
    remedy
}
