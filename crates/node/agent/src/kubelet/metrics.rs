//! `/metrics/resource` and `/metrics/cadvisor`, in Prometheus' text form and under upstream's names.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::disks::VolumeUsed;
use super::usage::{ContainerUsed, Sent, Usage, Used};
use crate::node::Node;

/// Name, kind and help of a metric, and its value of one thing.
type Metric<T> = (&'static str, &'static str, &'static str, fn(&T) -> String);

const NODE: &[Metric<Used>] = &[
    (
        "node_cpu_usage_seconds_total",
        "counter",
        "Cumulative cpu time consumed by the node in core-seconds",
        |it| seconds(it.cpu_ns),
    ),
    (
        "node_memory_working_set_bytes",
        "gauge",
        "Current working set of the node in bytes",
        |it| it.working_set_bytes.to_string(),
    ),
];

const PODS: &[Metric<Used>] = &[
    (
        "pod_cpu_usage_seconds_total",
        "counter",
        "Cumulative cpu time consumed by the pod in core-seconds",
        |it| seconds(it.cpu_ns),
    ),
    (
        "pod_memory_working_set_bytes",
        "gauge",
        "Current working set of the pod in bytes",
        |it| it.working_set_bytes.to_string(),
    ),
];

const CONTAINERS: &[Metric<ContainerUsed>] = &[
    (
        "container_cpu_usage_seconds_total",
        "counter",
        "Cumulative cpu time consumed by the container in core-seconds",
        |it| seconds(it.used.cpu_ns),
    ),
    (
        "container_memory_working_set_bytes",
        "gauge",
        "Current working set of the container in bytes",
        |it| it.used.working_set_bytes.to_string(),
    ),
    (
        "container_start_time_seconds",
        "gauge",
        "Start time of the container since unix epoch in seconds",
        |it| format!("{}.{:03}", it.started_ms / 1000, it.started_ms % 1000),
    ),
];

/// What dashboards read besides.
const MORE: &[Metric<ContainerUsed>] = &[
    (
        "container_memory_usage_bytes",
        "gauge",
        "Current memory usage in bytes, including all memory regardless of when it was accessed",
        |it| it.used.memory_bytes.to_string(),
    ),
    (
        "container_spec_memory_limit_bytes",
        "gauge",
        "Memory limit for the container.",
        |it| it.limit_bytes.to_string(),
    ),
    (
        "container_memory_rss",
        "gauge",
        "Size of RSS in bytes.",
        |it| it.stats.rss_bytes.to_string(),
    ),
    (
        "container_memory_cache",
        "gauge",
        "Number of bytes of page cache memory.",
        |it| it.stats.cache_bytes.to_string(),
    ),
    (
        "container_memory_failcnt",
        "counter",
        "Number of memory usage hits limits",
        |it| it.stats.memory_failures.to_string(),
    ),
];

/// Of containers with a processor limit.
const THROTTLING: &[Metric<ContainerUsed>] = &[
    (
        "container_cpu_cfs_periods_total",
        "counter",
        "Number of elapsed enforcement period intervals.",
        |it| it.stats.throttling.periods.to_string(),
    ),
    (
        "container_cpu_cfs_throttled_periods_total",
        "counter",
        "Number of throttled period intervals.",
        |it| it.stats.throttling.throttled_periods.to_string(),
    ),
    (
        "container_cpu_cfs_throttled_seconds_total",
        "counter",
        "Total time duration the container has been throttled.",
        |it| seconds(it.stats.throttling.throttled_ns),
    ),
];

/// Of containers whose files were measured.
const DISKS: &[Metric<ContainerUsed>] = &[(
    "container_fs_usage_bytes",
    "gauge",
    "Number of bytes that are consumed by the container on this filesystem.",
    |it| {
        let disk = it.disk.unwrap_or_default();
        (disk.root_bytes + disk.log_bytes).to_string()
    },
)];

const VOLUMES: &[Metric<VolumeUsed>] = &[
    (
        "kubelet_volume_stats_capacity_bytes",
        "gauge",
        "Capacity in bytes of the volume",
        |it| it.space.capacity_bytes.to_string(),
    ),
    (
        "kubelet_volume_stats_available_bytes",
        "gauge",
        "Number of available bytes in the volume",
        |it| it.space.available_bytes.to_string(),
    ),
    (
        "kubelet_volume_stats_used_bytes",
        "gauge",
        "Number of used bytes in the volume",
        |it| it.space.used_bytes.to_string(),
    ),
    (
        "kubelet_volume_stats_inodes",
        "gauge",
        "Maximum number of inodes in the volume",
        |it| it.space.inodes.to_string(),
    ),
    (
        "kubelet_volume_stats_inodes_free",
        "gauge",
        "Number of free inodes in the volume",
        |it| it.space.inodes_free.to_string(),
    ),
    (
        "kubelet_volume_stats_inodes_used",
        "gauge",
        "Number of used inodes in the volume",
        |it| {
            it.space
                .inodes
                .saturating_sub(it.space.inodes_free)
                .to_string()
        },
    ),
];

const TRAFFIC: &[Metric<Sent>] = &[
    (
        "container_network_receive_bytes_total",
        "counter",
        "Cumulative count of bytes received",
        |it| it.traffic.rx_bytes.to_string(),
    ),
    (
        "container_network_receive_errors_total",
        "counter",
        "Cumulative count of errors encountered while receiving",
        |it| it.traffic.rx_errors.to_string(),
    ),
    (
        "container_network_transmit_bytes_total",
        "counter",
        "Cumulative count of bytes transmitted",
        |it| it.traffic.tx_bytes.to_string(),
    ),
    (
        "container_network_transmit_errors_total",
        "counter",
        "Cumulative count of errors encountered while transmitting",
        |it| it.traffic.tx_errors.to_string(),
    ),
];

/// What metrics-server reads.
pub fn resource(usage: &Usage) -> String {
    let mut text = String::new();
    add(
        &mut text,
        NODE,
        [(String::new(), usage.node.at_ms, &usage.node)],
    );
    let containers = usage.containers.iter().map(|it| {
        let labels = format!(
            "{{container={:?},namespace={:?},pod={:?}}}",
            it.container, it.namespace, it.pod
        );
        (labels, it.used.at_ms, it)
    });
    add(&mut text, CONTAINERS, containers);
    let mut pods: BTreeMap<(&str, &str), Used> = BTreeMap::new();
    for ContainerUsed {
        namespace,
        pod,
        used,
        ..
    } in &usage.containers
    {
        let total = pods.entry((namespace.as_str(), pod.as_str())).or_default();
        total.at_ms = total.at_ms.max(used.at_ms);
        total.cpu_ns += used.cpu_ns;
        total.working_set_bytes += used.working_set_bytes;
    }
    let pods = pods.iter().map(|((namespace, pod), used)| {
        let labels = format!("{{namespace={namespace:?},pod={pod:?}}}");
        (labels, used.at_ms, used)
    });
    add(&mut text, PODS, pods);
    text
}

/// What dashboards read.
pub fn cadvisor(node: &Node, usage: &Usage) -> String {
    let mut text = String::new();
    let containers = usage.containers.iter().map(|it| {
        let labels = format!(
            "{{container={:?},id={:?},image={:?},name={:?},namespace={:?},pod={:?}}}",
            it.container,
            format!("/docker/{}", it.id),
            it.image,
            it.name,
            it.namespace,
            it.pod
        );
        (labels, it.used.at_ms, it)
    });
    add(&mut text, CONTAINERS, containers.clone());
    add(&mut text, MORE, containers.clone());
    let limited = containers.clone();
    let limited = limited.filter(|(_, _, it)| it.stats.throttling.periods > 0);
    add(&mut text, THROTTLING, limited);
    add(
        &mut text,
        DISKS,
        containers.filter(|(_, _, it)| it.disk.is_some()),
    );
    let sent = usage.sent.iter().map(|it| {
        let labels = format!(
            "{{interface={:?},namespace={:?},pod={:?}}}",
            it.traffic.name, it.namespace, it.pod
        );
        (labels, usage.node.at_ms, it)
    });
    add(&mut text, TRAFFIC, sent);
    let machine: &[Metric<Node>] = &[
        (
            "machine_cpu_cores",
            "gauge",
            "Number of logical CPU cores.",
            |it| (it.capacity.cpu_milli / 1000).to_string(),
        ),
        (
            "machine_memory_bytes",
            "gauge",
            "Amount of memory installed on the machine.",
            |it| it.capacity.memory_bytes.to_string(),
        ),
    ];
    add(
        &mut text,
        machine,
        [(String::new(), usage.node.at_ms, node)],
    );
    text
}

/// The space of PersistentVolumeClaims, each of which several pods may use.
pub fn volumes(volumes: &[VolumeUsed], at_ms: u64) -> String {
    let claims = volumes.iter().filter_map(|it| {
        let claim = it.claim.as_ref()?;
        let namespace = &it.namespace;
        let labels = format!("{{namespace={namespace:?},persistentvolumeclaim={claim:?}}}");
        Some((labels, it))
    });
    let claims: BTreeMap<String, &VolumeUsed> = claims.collect();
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

/// Adds metrics of many things, each with its labels and the time of the look.
fn add<'a, T: 'a>(
    text: &mut String,
    metrics: &[Metric<T>],
    things: impl IntoIterator<Item = (String, u64, &'a T)>,
) {
    let things: Vec<_> = things.into_iter().collect();
    for (name, kind, help, value) in metrics {
        // Writing into a String does not fail.
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, at_ms, thing) in &things {
            let _ = writeln!(text, "{name}{labels} {} {at_ms}", value(thing));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::disks::Space;
    use super::*;

    #[test]
    fn a_claim_of_two_pods_is_shown_once_and_other_volumes_are_not() {
        let volume = |pod_uid: &str, claim: Option<&str>| VolumeUsed {
            namespace: "a".into(),
            pod_uid: pod_uid.into(),
            claim: claim.map(str::to_owned),
            space: Space {
                inodes: 5,
                inodes_free: 2,
                ..Space::default()
            },
            ..VolumeUsed::default()
        };
        let shared = [volume("1", Some("data")), volume("2", Some("data"))];
        let text = volumes(&shared, 7);
        let labels = "{namespace=\"a\",persistentvolumeclaim=\"data\"}";
        let line = format!("\nkubelet_volume_stats_inodes_used{labels} 3 7\n");
        assert_eq!(text.matches(&line).count(), 1, "{text}");
        assert_eq!(volumes(&[volume("1", None)], 7), "");
    }

    #[test]
    fn only_containers_with_a_processor_limit_are_throttled() {
        let mut usage = Usage::default();
        for periods in [0, 4] {
            let mut container = ContainerUsed::default();
            container.stats.throttling.periods = periods;
            usage.containers.push(container);
        }
        let text = cadvisor(&crate::worker::tests::node(), &usage);
        let lines = |name: &str| {
            let mut lines = text.lines().filter(|line| line.starts_with(name));
            (lines.next().is_some(), lines.count())
        };
        assert_eq!(lines("container_cpu_cfs_periods_total{"), (true, 0));
        assert_eq!(lines("container_memory_rss{"), (true, 1));
        assert_eq!(lines("container_fs_usage_bytes{"), (false, 0));
    }

    #[test]
    fn lines_are_prometheus_text() {
        let mut usage = Usage::default();
        usage.node.cpu_ns = 1_500_000_000;
        usage.containers.push(ContainerUsed {
            pod: "web".into(),
            namespace: "a".into(),
            container: "main".into(),
            ..ContainerUsed::default()
        });
        let text = resource(&usage);
        assert!(
            text.contains("\nnode_cpu_usage_seconds_total 1.500000000 0\n"),
            "{text}"
        );
        let labels = "{container=\"main\",namespace=\"a\",pod=\"web\"}";
        assert!(text.contains(&format!(
            "\ncontainer_memory_working_set_bytes{labels} 0 0\n"
        )));
        let of_pod = "\npod_memory_working_set_bytes{namespace=\"a\",pod=\"web\"} 0 0\n";
        assert!(text.contains(of_pod), "{text}");
    }
}
