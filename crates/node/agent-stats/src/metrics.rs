//! Renders `/metrics/resource` and `/metrics/cadvisor` in Prometheus' text format, with the
//! kubelet's metric names.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use kontiki_agent_cgroups::accounting::{Accounting, DeviceIo};
use kontiki_agent_core::node::NodeInfo;
use kontiki_runtime::images::PAUSE_IMAGE;

use super::disks::VolumeUsage;
use super::{ContainerUsage, CpuMemoryUsage, PodTraffic, Usage};

/// The name, type and help text of a metric, and a function that formats its value.
type Metric<T> = (&'static str, &'static str, &'static str, fn(&T) -> String);

macro_rules! metrics {
    ($($kind:ident $name:literal $help:literal => $value:expr,)*) => {
        &[$(($name, stringify!($kind), $help, $value)),*]
    };
}

const NODE: &[Metric<CpuMemoryUsage>] = metrics! {
    counter "node_cpu_usage_seconds_total" "Cumulative cpu time consumed by the node in core-seconds"
        => |it| seconds(it.cpu_ns),
    gauge "node_memory_working_set_bytes" "Current working set of the node in bytes"
        => |it| it.working_set_bytes.to_string(),
};

const PODS: &[Metric<CpuMemoryUsage>] = metrics! {
    counter "pod_cpu_usage_seconds_total" "Cumulative cpu time consumed by the pod in core-seconds"
        => |it| seconds(it.cpu_ns),
    gauge "pod_memory_working_set_bytes" "Current working set of the pod in bytes"
        => |it| it.working_set_bytes.to_string(),
};

const CONTAINERS: &[Metric<ContainerUsage>] = metrics! {
    counter "container_cpu_usage_seconds_total" "Cumulative cpu time consumed by the container in core-seconds"
        => |it| seconds(it.used.cpu_ns),
    gauge "container_memory_working_set_bytes" "Current working set of the container in bytes"
        => |it| it.used.working_set_bytes.to_string(),
    gauge "container_start_time_seconds" "Start time of the container since unix epoch in seconds"
        => |it| format!("{}.{:03}", it.started_ms / 1000, it.started_ms % 1000),
};

const MEMORY: &[Metric<ContainerUsage>] = metrics! {
    gauge "container_memory_usage_bytes" "Current memory usage in bytes, including all memory regardless of when it was accessed"
        => |it| it.used.memory_bytes.to_string(),
    gauge "container_spec_memory_limit_bytes" "Memory limit for the container."
        => |it| it.limit_bytes.to_string(),
    gauge "container_memory_rss" "Size of RSS in bytes."
        => |it| it.stats.rss_bytes.to_string(),
    gauge "container_memory_cache" "Number of bytes of page cache memory."
        => |it| it.stats.cache_bytes.to_string(),
    counter "container_memory_failcnt" "Number of memory usage hits limits"
        => |it| it.stats.memory_failures.to_string(),
};

/// Only for containers with a CPU limit.
const THROTTLING: &[Metric<ContainerUsage>] = metrics! {
    counter "container_cpu_cfs_periods_total" "Number of elapsed enforcement period intervals."
        => |it| it.stats.throttling.periods.to_string(),
    counter "container_cpu_cfs_throttled_periods_total" "Number of throttled period intervals."
        => |it| it.stats.throttling.throttled_periods.to_string(),
    counter "container_cpu_cfs_throttled_seconds_total" "Total time duration the container has been throttled."
        => |it| seconds(it.stats.throttling.throttled_ns),
};

/// Only for containers whose disk usage was measured.
const DISKS: &[Metric<ContainerUsage>] = metrics! {
    gauge "container_fs_usage_bytes" "Number of bytes that are consumed by the container on this filesystem."
        => |it| { let disk = it.disk.unwrap_or_default(); (disk.root_bytes + disk.log_bytes).to_string() },
};

/// Only for containers whose cgroup the agent can see, like `BLOCK_DEVICES`.
const SWAP: &[Metric<Accounting>] = metrics! {
    gauge "container_memory_swap" "Swap that the container uses, in bytes."
        => |it| it.swap_bytes.to_string(),
};

const NODE_SWAP: &[Metric<u64>] = metrics! {
    gauge "node_swap_usage_bytes" "Swap that the node uses, in bytes."
        => |it| it.to_string(),
};

const POD_SWAP: &[Metric<u64>] = metrics! {
    gauge "pod_swap_usage_bytes" "Swap that the pod uses, in bytes."
        => |it| it.to_string(),
};

const CONTAINER_SWAP: &[Metric<Accounting>] = metrics! {
    gauge "container_swap_usage_bytes" "Swap that the container uses, in bytes."
        => |it| it.swap_bytes.to_string(),
};

const BLOCK_DEVICES: &[Metric<DeviceIo>] = metrics! {
    counter "container_fs_reads_total" "Completed reads from a block device."
        => |it| it.reads.to_string(),
    counter "container_fs_reads_bytes_total" "Bytes read from a block device."
        => |it| it.read_bytes.to_string(),
    counter "container_fs_writes_total" "Completed writes to a block device."
        => |it| it.writes.to_string(),
    counter "container_fs_writes_bytes_total" "Bytes written to a block device."
        => |it| it.write_bytes.to_string(),
};

const VOLUMES: &[Metric<VolumeUsage>] = metrics! {
    gauge "kubelet_volume_stats_capacity_bytes" "Capacity in bytes of the volume"
        => |it| it.space.capacity_bytes.to_string(),
    gauge "kubelet_volume_stats_available_bytes" "Number of available bytes in the volume"
        => |it| it.space.available_bytes.to_string(),
    gauge "kubelet_volume_stats_used_bytes" "Number of used bytes in the volume"
        => |it| it.space.used_bytes.to_string(),
    gauge "kubelet_volume_stats_inodes" "Maximum number of inodes in the volume"
        => |it| it.space.inodes.to_string(),
    gauge "kubelet_volume_stats_inodes_free" "Number of free inodes in the volume"
        => |it| it.space.inodes_free.to_string(),
    gauge "kubelet_volume_stats_inodes_used" "Number of used inodes in the volume"
        => |it| { it.space.inodes.saturating_sub(it.space.inodes_free).to_string() },
};

const TRAFFIC: &[Metric<PodTraffic>] = metrics! {
    counter "container_network_receive_bytes_total" "Cumulative count of bytes received"
        => |it| it.traffic.rx_bytes.to_string(),
    counter "container_network_receive_errors_total" "Cumulative count of errors encountered while receiving"
        => |it| it.traffic.rx_errors.to_string(),
    counter "container_network_transmit_bytes_total" "Cumulative count of bytes transmitted"
        => |it| it.traffic.tx_bytes.to_string(),
    counter "container_network_transmit_errors_total" "Cumulative count of errors encountered while transmitting"
        => |it| it.traffic.tx_errors.to_string(),
    counter "container_network_receive_packets_total" "Packets received."
        => |it| it.traffic.rx_packets.to_string(),
    counter "container_network_receive_packets_dropped_total" "Incoming packets that were dropped."
        => |it| it.traffic.rx_dropped.to_string(),
    counter "container_network_transmit_packets_total" "Packets transmitted."
        => |it| it.traffic.tx_packets.to_string(),
    counter "container_network_transmit_packets_dropped_total" "Outgoing packets that were dropped."
        => |it| it.traffic.tx_dropped.to_string(),
};

pub fn resource(usage: &Usage) -> String {
    let mut text = String::new();
    let node = (String::new(), usage.node.at_ms, &usage.node);
    add(&mut text, NODE, [node]);
    add(&mut text, NODE_SWAP, [(String::new(), usage.node.at_ms, &usage.swap_bytes)]);
    let containers = usage.containers.iter().map(|it| {
        let labels = format!(
            "{{container={:?},namespace={:?},pod={:?}}}",
            it.container, it.namespace, it.pod
        );
        (labels, it.used.at_ms, it)
    });
    add(&mut text, CONTAINERS, containers.clone());
    let accounted =
        containers.filter_map(|(labels, at_ms, it)| Some((labels, at_ms, it.accounting.as_ref()?)));
    add(&mut text, CONTAINER_SWAP, accounted);
    let mut pods: BTreeMap<(&str, &str), (CpuMemoryUsage, u64)> = BTreeMap::new();
    for container in &usage.containers {
        let namespace = &container.namespace;
        let pod = &container.pod;
        let used = container.used;
        let (total, swap_bytes) = pods.entry((namespace.as_str(), pod.as_str())).or_default();
        total.at_ms = total.at_ms.max(used.at_ms);
        total.cpu_ns += used.cpu_ns;
        total.working_set_bytes += used.working_set_bytes;
        *swap_bytes += container.accounting.as_ref().map_or(0, |it| it.swap_bytes);
    }
    let pods = pods.iter().map(|((namespace, pod), total)| {
        let labels = format!("{{namespace={namespace:?},pod={pod:?}}}");
        (labels, total.0.at_ms, total)
    });
    add(&mut text, PODS, pods.clone().map(|(labels, at_ms, (used, _))| (labels, at_ms, used)));
    add(&mut text, POD_SWAP, pods.map(|(labels, at_ms, (_, swap))| (labels, at_ms, swap)));
    text
}

pub fn cadvisor(node: &NodeInfo, usage: &Usage) -> String {
    let mut text = String::new();
    let containers = usage
        .containers
        .iter()
        .map(|it| (format!("{{{}}}", container_labels(it)), it.used.at_ms, it));
    add(&mut text, CONTAINERS, containers.clone());
    add(&mut text, MEMORY, containers.clone());
    let limited = containers.clone().filter(|(_, _, it)| it.stats.throttling.periods > 0);
    add(&mut text, THROTTLING, limited);
    let measured = containers.clone().filter(|(_, _, it)| it.disk.is_some());
    add(&mut text, DISKS, measured);
    let accounted =
        containers.filter_map(|(labels, at_ms, it)| Some((labels, at_ms, it.accounting.as_ref()?)));
    add(&mut text, SWAP, accounted);
    let devices = usage.containers.iter().flat_map(|it| {
        it.accounting.iter().flat_map(|accounting| &accounting.devices).map(move |(device, io)| {
            (format!("{{device={device:?},{}}}", container_labels(it)), it.used.at_ms, io)
        })
    });
    add(&mut text, BLOCK_DEVICES, devices);
    let sent = usage.sent.iter().map(|it| {
        let labels = format!(
            "{{container=\"\",id={:?},image={PAUSE_IMAGE:?},interface={:?},name={:?},namespace={:?},pod={:?}}}",
            id_label(it.sandbox.cgroup.as_deref(), &it.sandbox.id),
            it.traffic.name,
            it.sandbox.name,
            it.namespace,
            it.pod
        );
        (labels, usage.node.at_ms, it)
    });
    add(&mut text, TRAFFIC, sent);
    let machine: &[Metric<NodeInfo>] = metrics! {
        gauge "machine_cpu_cores" "Number of logical CPU cores."
            => |it| (it.capacity.cpu_milli / 1000).to_string(),
        gauge "machine_memory_bytes" "Amount of memory installed on the machine."
            => |it| it.capacity.memory_bytes.to_string(),
    };
    let sample = (String::new(), usage.node.at_ms, node);
    add(&mut text, machine, [sample]);
    text
}

/// cAdvisor's labels of a container, without the braces.
fn container_labels(it: &ContainerUsage) -> String {
    let cgroup = it.accounting.as_ref().map(|accounting| accounting.cgroup.as_str());
    format!(
        "container={:?},id={:?},image={:?},name={:?},namespace={:?},pod={:?}",
        it.container,
        id_label(cgroup, &it.id),
        it.image,
        it.name,
        it.namespace,
        it.pod
    )
}

/// The path of a container's cgroup, or a path with its id if the agent cannot see the cgroup.
fn id_label(cgroup: Option<&str>, container_id: &str) -> String {
    cgroup.map_or_else(|| format!("/{container_id}"), str::to_owned)
}

/// Usage of PersistentVolumeClaims. A claim that several pods use is listed once.
pub fn volumes(volumes: &[VolumeUsage], at_ms: u64) -> String {
    let claims = volumes.iter().filter_map(|it| {
        let claim = it.claim.as_ref()?;
        let namespace = &it.namespace;
        let labels = format!("{{namespace={namespace:?},persistentvolumeclaim={claim:?}}}");
        Some((labels, it))
    });
    let claims: BTreeMap<String, &VolumeUsage> = claims.collect();
    let mut text = String::new();
    if !claims.is_empty() {
        let claims = claims.into_iter().map(|(labels, it)| (labels, at_ms, it));
        add(&mut text, VOLUMES, claims);
    }
    text
}

fn seconds(ns: u64) -> String {
    format!("{}.{:09}", ns / 1_000_000_000, ns % 1_000_000_000)
}

/// Appends metrics with one sample for each item, given as labels, timestamp and source of the
/// value.
fn add<'a, T: 'a>(
    text: &mut String,
    metrics: &[Metric<T>],
    items: impl IntoIterator<Item = (String, u64, &'a T)>,
) {
    let items: Vec<_> = items.into_iter().collect();
    for (name, kind, help, value) in metrics {
        // Writing into a String does not fail.
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, at_ms, item) in &items {
            let _ = writeln!(text, "{name}{labels} {} {at_ms}", value(item));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::disks::Space;
    use super::*;

    #[test]
    fn shared_claim_is_listed_once() {
        let volume = |pod_uid: &str, claim: Option<&str>| VolumeUsage {
            namespace: "a".into(),
            pod_uid: pod_uid.into(),
            claim: claim.map(str::to_owned),
            space: Space { inodes: 5, inodes_free: 2, ..Space::default() },
            ..VolumeUsage::default()
        };
        let shared = [volume("1", Some("data")), volume("2", Some("data"))];
        let text = volumes(&shared, 7);
        let labels = "{namespace=\"a\",persistentvolumeclaim=\"data\"}";
        let line = format!("\nkubelet_volume_stats_inodes_used{labels} 3 7\n");
        assert_eq!(text.matches(&line).count(), 1, "{text}");
        assert_eq!(volumes(&[volume("1", None)], 7), "");
    }

    #[test]
    fn throttling_metrics_require_a_cpu_limit() {
        let mut usage = Usage::default();
        for periods in [0, 4] {
            let mut container = ContainerUsage::default();
            container.stats.throttling.periods = periods;
            usage.containers.push(container);
        }
        let text = cadvisor(&kontiki_agent_core::testing::default_node_info(), &usage);
        let lines = |name: &str| {
            let mut lines = text.lines().filter(|line| line.starts_with(name));
            (lines.next().is_some(), lines.count())
        };
        assert_eq!(lines("container_cpu_cfs_periods_total{"), (true, 0));
        assert_eq!(lines("container_memory_rss{"), (true, 1));
        assert_eq!(lines("container_fs_usage_bytes{"), (false, 0));
    }

    #[test]
    fn cadvisor_series_name_their_cgroup_and_device() {
        let io = DeviceIo { write_bytes: 4096, ..DeviceIo::default() };
        let devices = BTreeMap::from([("/dev/sda".to_owned(), io)]);
        let container = ContainerUsage {
            container: "main".into(),
            image: "web:v1".into(),
            accounting: Some(Accounting { cgroup: "/kubepods/c".into(), swap_bytes: 7, devices }),
            ..ContainerUsage::default()
        };
        let usage = Usage { containers: vec![container], ..Usage::default() };
        let text = cadvisor(&kontiki_agent_core::testing::default_node_info(), &usage);
        let labels =
            r#"container="main",id="/kubepods/c",image="web:v1",name="",namespace="",pod="""#;
        for line in [
            format!("container_memory_swap{{{labels}}} 7 0"),
            format!("container_fs_writes_bytes_total{{device=\"/dev/sda\",{labels}}} 4096 0"),
        ] {
            assert!(text.lines().any(|it| it == line), "{line} in {text}");
        }
    }

    #[test]
    fn resource_metrics_use_prometheus_text_format() {
        let mut usage = Usage::default();
        usage.node.cpu_ns = 1_500_000_000;
        usage.containers.push(ContainerUsage {
            pod: "web".into(),
            namespace: "a".into(),
            container: "main".into(),
            ..ContainerUsage::default()
        });
        let text = resource(&usage);
        for line in [
            "node_cpu_usage_seconds_total 1.500000000 0",
            "container_memory_working_set_bytes{container=\"main\",namespace=\"a\",pod=\"web\"} 0 0",
            "pod_memory_working_set_bytes{namespace=\"a\",pod=\"web\"} 0 0",
        ] {
            assert!(text.lines().any(|it| it == line), "{line} in {text}");
        }
    }

    #[test]
    fn resource_metrics_include_swap() {
        let container = |name: &str, swap_bytes: u64| ContainerUsage {
            container: name.into(),
            accounting: Some(Accounting { swap_bytes, ..Accounting::default() }),
            ..ContainerUsage::default()
        };
        let containers = vec![container("a", 1), container("b", 2)];
        let text = resource(&Usage { containers, swap_bytes: 7, ..Usage::default() });
        for line in [
            "node_swap_usage_bytes 7 0",
            r#"pod_swap_usage_bytes{namespace="",pod=""} 3 0"#,
            r#"container_swap_usage_bytes{container="b",namespace="",pod=""} 2 0"#,
        ] {
            assert!(text.lines().any(|it| it == line), "{line} in {text}");
        }
    }
}
