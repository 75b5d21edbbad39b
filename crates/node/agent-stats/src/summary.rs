//! Builds the response to `/stats/summary`, the kubelet's resource usage API (`stats/v1alpha1`).

use std::collections::BTreeMap;
use std::path::Path;

use kontiki_agent_core::machine;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::node_pressure::NodePressure;
use kontiki_apimachinery::time;
use serde_json::{Value, json};

use super::disks::VolumeUsage;
use super::traffic::Traffic;
use super::{ContainerUsage, CpuMemoryUsage, Usage};

pub fn summary(node: &NodeInfo, pressure: &NodePressure, usage: &Usage) -> Value {
    let mut pods: BTreeMap<&str, Vec<&ContainerUsage>> = BTreeMap::new();
    for container in &usage.containers {
        pods.entry(&container.pod_uid).or_default().push(container);
    }
    let at_ms = usage.node.at_ms;
    let node_fs = disk(&node.data_dir, at_ms);
    let image_fs = disk(&pressure.engine_dir(), at_ms);
    let pods = pods.into_values().map(|containers| {
        let mut pod = pod(&containers);
        add_disks(&mut pod, &containers, &usage.volumes, &node_fs, &image_fs);
        let uid = &containers[0].pod_uid;
        if let Some(sent) = usage.sent.iter().find(|sent| sent.pod_uid == *uid) {
            pod["network"] = network(usage.node, std::slice::from_ref(&sent.traffic));
        }
        pod
    });
    let pods: Vec<Value> = pods.collect();
    json!({
        "node": {
            "nodeName": node.name,
            "cpu": cpu(usage.node),
            "memory": memory(usage.node, Some(node.capacity.memory_bytes)),
            "network": network(usage.node, &usage.links),
            "fs": node_fs,
            "runtime": {"imageFs": image_fs},
        },
        "pods": pods,
    })
}

/// The fields of the first interface, which is the main one, are also repeated at the top level.
fn network(node: CpuMemoryUsage, links: &[Traffic]) -> Value {
    let link = |link: &Traffic| {
        json!({
            "name": link.name, "rxBytes": link.rx_bytes, "rxErrors": link.rx_errors,
            "txBytes": link.tx_bytes, "txErrors": link.tx_errors,
        })
    };
    let mut network = links.first().map_or_else(|| json!({}), link);
    network["time"] = time::rfc3339(node.at_ms).into();
    network["interfaces"] = links.iter().map(link).collect();
    network
}

fn disk(dir: &Path, at_ms: u64) -> Value {
    let (size, free) = machine::disk(dir);
    let (n_files, n_free) = machine::files(dir);
    json!({
        "time": time::rfc3339(at_ms),
        "capacityBytes": size, "availableBytes": free, "usedBytes": size.saturating_sub(free),
        "inodes": n_files, "inodesFree": n_free, "inodesUsed": n_files.saturating_sub(n_free),
    })
}

/// Adds what a pod and its containers have written, if that was measured.
fn add_disks(
    pod: &mut Value,
    containers: &[&ContainerUsage],
    volumes: &[VolumeUsage],
    node_fs: &Value,
    image_fs: &Value,
) {
    let part = |file_system: &Value, bytes: u64| {
        let mut part = file_system.clone();
        part["usedBytes"] = bytes.into();
        // The inodes of a container are not counted.
        if let Some(fields) = part.as_object_mut() {
            fields.remove("inodesUsed");
        }
        part
    };
    let volumes = volumes.iter().filter(|it| it.pod_uid == containers[0].pod_uid);
    let mut total = 0;
    for (idx, container) in containers.iter().enumerate() {
        let Some(disk) = container.disk else {
            continue;
        };
        total += disk.root_bytes + disk.log_bytes;
        pod["containers"][idx]["rootfs"] = part(image_fs, disk.root_bytes);
        pod["containers"][idx]["logs"] = part(node_fs, disk.log_bytes);
    }
    let ephemeral = volumes.clone().filter(|it| it.is_ephemeral);
    total += ephemeral.map(|it| it.space.used_bytes).sum::<u64>();
    if containers.iter().any(|it| it.disk.is_some()) {
        pod["ephemeral-storage"] = part(node_fs, total);
    }
    let time = &node_fs["time"];
    let volumes: Vec<Value> = volumes.map(|it| volume(it, time)).collect();
    if !volumes.is_empty() {
        pod["volume"] = volumes.into();
    }
}

fn volume(volume: &VolumeUsage, time: &Value) -> Value {
    let space = volume.space;
    let mut stats = json!({
        "time": time, "name": volume.name,
        "capacityBytes": space.capacity_bytes, "availableBytes": space.available_bytes, "usedBytes": space.used_bytes,
        "inodes": space.inodes, "inodesFree": space.inodes_free,
    });
    if !volume.is_ephemeral {
        stats["inodesUsed"] = space.inodes.saturating_sub(space.inodes_free).into();
    }
    if let Some(claim) = &volume.claim {
        stats["pvcRef"] = json!({"name": claim, "namespace": volume.namespace});
    }
    stats
}

fn pod(containers: &[&ContainerUsage]) -> Value {
    let first = containers[0];
    let mut total = CpuMemoryUsage::default();
    let mut rate = Some(0);
    for ContainerUsage { used, .. } in containers {
        total.at_ms = total.at_ms.max(used.at_ms);
        total.cpu_ns += used.cpu_ns;
        total.memory_bytes += used.memory_bytes;
        total.working_set_bytes += used.working_set_bytes;
        total.rss_bytes += used.rss_bytes;
        total.page_faults += used.page_faults;
        total.major_page_faults += used.major_page_faults;
        rate = rate.zip(used.cpu_nano_cores).map(|(sum, one)| sum + one);
    }
    total.cpu_nano_cores = rate;
    let started_ms = containers.iter().map(|it| it.started_ms).min();
    let containers = containers.iter().map(|it| {
        json!({
            "name": it.container,
            "startTime": time::rfc3339(it.started_ms),
            "cpu": cpu(it.used),
            "memory": memory(it.used, (it.limit_bytes > 0).then_some(it.limit_bytes)),
        })
    });
    json!({
        "podRef": {"name": first.pod, "namespace": first.namespace, "uid": first.pod_uid},
        "startTime": time::rfc3339(started_ms.unwrap_or(0)),
        "containers": containers.collect::<Vec<_>>(),
        "cpu": cpu(total),
        "memory": memory(total, None),
    })
}

fn cpu(used: CpuMemoryUsage) -> Value {
    let mut cpu = json!({
        "time": time::rfc3339(used.at_ms),
        "usageCoreNanoSeconds": used.cpu_ns,
    });
    if let Some(rate) = used.cpu_nano_cores {
        cpu["usageNanoCores"] = rate.into();
    }
    cpu
}

fn memory(used: CpuMemoryUsage, capacity: Option<u64>) -> Value {
    let mut memory = json!({
        "time": time::rfc3339(used.at_ms),
        "usageBytes": used.memory_bytes,
        "workingSetBytes": used.working_set_bytes,
        "rssBytes": used.rss_bytes,
        "pageFaults": used.page_faults,
        "majorPageFaults": used.major_page_faults,
    });
    if let Some(capacity) = capacity {
        memory["availableBytes"] = capacity.saturating_sub(used.working_set_bytes).into();
    }
    memory
}

#[cfg(test)]
mod tests {
    use kontiki_runtime::Disk;

    use super::*;
    use crate::disks::Space;

    #[test]
    fn summary_includes_pod_disk_usage() {
        let disk = |root_bytes, log_bytes| Some(Disk { root_bytes, log_bytes });
        let container = |name: &str, disk: Option<Disk>| ContainerUsage {
            pod_uid: "u".into(),
            container: name.into(),
            disk,
            ..ContainerUsage::default()
        };
        let volume = |pod_uid: &str, claim: Option<&str>| VolumeUsage {
            namespace: "a".into(),
            pod_uid: pod_uid.into(),
            claim: claim.map(str::to_owned),
            is_ephemeral: claim.is_none(),
            space: Space { used_bytes: 100, ..Space::default() },
            ..VolumeUsage::default()
        };
        let mut usage = Usage {
            containers: vec![container("one", disk(1, 2)), container("two", None)],
            volumes: vec![volume("u", None), volume("u", Some("data")), volume("other", None)],
            ..Usage::default()
        };
        let agent = kontiki_agent_core::testing::agent_in(None);
        let pod = summary(&agent.node, &agent.pressure, &usage)["pods"][0].take();
        assert_eq!(pod["containers"][0]["rootfs"]["usedBytes"], 1);
        assert_eq!(pod["containers"][0]["logs"]["usedBytes"], 2);
        assert!(pod["containers"][1]["rootfs"].is_null());
        assert_eq!(pod["ephemeral-storage"]["usedBytes"], 103);
        assert_eq!(pod["volume"].as_array().unwrap().len(), 2);
        let claim = json!({"name": "data", "namespace": "a"});
        assert_eq!(pod["volume"][1]["pvcRef"], claim);

        usage.volumes.clear();
        usage.containers[0].disk = None;
        let pod = summary(&agent.node, &agent.pressure, &usage)["pods"][0].take();
        assert!(pod["ephemeral-storage"].is_null() && pod["volume"].is_null());
    }

    #[test]
    fn memory_has_the_fields_of_a_kubelet() {
        let used = CpuMemoryUsage {
            working_set_bytes: 4,
            rss_bytes: 3,
            page_faults: 2,
            major_page_faults: 1,
            ..CpuMemoryUsage::default()
        };
        let container = ContainerUsage { used, limit_bytes: 10, ..ContainerUsage::default() };
        let pod = pod(&[&container, &container]);
        assert_eq!(pod["containers"][0]["memory"]["availableBytes"], 6);
        let sums =
            ["rssBytes", "pageFaults", "majorPageFaults"].map(|it| pod["memory"][it].clone());
        assert_eq!(sums, [6, 4, 2]);
    }
}
