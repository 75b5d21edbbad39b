//! Tells the user what it means that a key is ignored, for each Compose key that a cluster does not
//! support.

/// Suffixes of key paths, separated by spaces, and the consequence of ignoring these keys.
const CONSEQUENCES: [(&str, &str); 30] = [
    ("blkio_config", "disk I/O is not limited"),
    ("cgroup cgroup_parent", "the container is in the cgroup of its pod"),
    (
        "cpu_count cpu_percent cpu_period cpu_quota cpuset",
        "the container may use all CPUs. Limit it with `cpus`.",
    ),
    ("cpu_rt_period cpu_rt_runtime", "the container gets no real-time scheduling"),
    ("cpu_shares", "busy containers share CPUs according to `deploy.resources.reservations.cpus`"),
    ("credential_spec isolation", "nodes only run Linux containers"),
    ("device_cgroup_rules", "the container can only open the devices in `devices`"),
    ("domainname", "the host name has no domain. Add the domain to `hostname`."),
    (
        "gpus reservations.devices generic_resources",
        "the container gets no GPU or other such device. Request the device from a device plugin \
         in the converted objects.",
    ),
    ("logging", "output goes to the node's rotated log, which `kontiki compose logs` shows"),
    ("mac_address", "the container gets a random MAC address"),
    ("mem_swappiness memswap_limit", "a container with a memory limit uses no swap"),
    ("models", "models are not run, and their environment variables are not set"),
    ("oom_kill_disable oom_score_adj", "the node decides what is killed when memory runs out"),
    ("pids_limit pids", "only the node limits the number of processes"),
    ("platform", "the image has to exist for the architecture of the node"),
    ("pull_refresh_after", "the image is only pulled if the node lacks it"),
    ("runtime", "the container runs with the node's default runtime"),
    ("storage_opt", "the size of the container's file system is not limited"),
    ("use_api_socket", "the container cannot reach Docker Engine"),
    ("userns_mode", "the container uses the same user IDs as the node"),
    ("uts", "the container has a host name of its own"),
    (
        "ipv4_address ipv6_address link_local_ips",
        "the container gets a new address at each start. Refer to the service by its name.",
    ),
    ("interface_name priority gw_priority", "the container has one interface, eth0"),
    (
        "restart_policy.delay restart_policy.window",
        "the delay before a restart grows with each failure, up to five minutes",
    ),
    (
        "rollback_config failure_action max_failure_ratio",
        "a failed update is only rolled back with `kontiki compose up --rollback-on-failure`",
    ),
    ("update_config.delay", "an update goes on as soon as the new containers are healthy"),
    ("preferences max_replicas_per_node", "the scheduler spreads the containers over the nodes"),
    ("template_driver", "the content is used unchanged, and not as a template"),
    ("entitlements privileged provenance sbom cache_to", "the image is built without this option"),
];

/// What it means for the project that the key at this path is ignored.
pub fn consequence(path: &str) -> &'static str {
    let ends_with = |end: &str| {
        path.rsplit_once(end).is_some_and(|(start, rest)| {
            rest.is_empty() && (start.is_empty() || start.ends_with('.'))
        })
    };
    let found = CONSEQUENCES.into_iter().find(|(ends, _)| ends.split(' ').any(ends_with));
    found.map_or("the project runs as if this key were not there", |(_, text)| text)
}
