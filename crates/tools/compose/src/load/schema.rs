//! Every key of the Compose specification, with the shape of its value in long form.

use super::shape::Shape::{self, *};

const TEXTS: Shape = List(&Text);
const DISTINCT_TEXTS: Shape = Set(&Text);
const OPTIONS: Shape = Map(&Scalar);
const UNSIGNED: Shape = Bounded(0, i64::MAX);

pub const PROJECT: Shape = Object(&[
    ("configs", Named(&CONFIG)),
    ("models", Named(&MODEL)),
    ("name", Text),
    ("networks", Map(&Nullable(&NETWORK))),
    ("secrets", Named(&SECRET)),
    ("services", Always(&Named(&SERVICE))),
    ("version", Text),
    ("volumes", Named(&Nullable(&VOLUME))),
]);

/// An entry of `include`, which is resolved before the project is checked.
pub const INCLUDE: Shape = Object(&[
    ("env_file", Several(&Text)),
    ("path", Required(&Several(&Text))),
    ("project_directory", Text),
]);

/// The `extends` of a service, which is resolved before the project is checked.
pub const EXTENDS: Shape = Object(&[("file", Text), ("service", Required(&Text))]);

const SERVICE: Shape = Object(&[
    ("annotations", Pairs),
    ("attach", Kept(&Flag)),
    ("blkio_config", BLKIO),
    ("build", BUILD),
    ("cap_add", TEXTS),
    ("cap_drop", TEXTS),
    ("cgroup", Choice(&["host", "private"])),
    ("cgroup_parent", Text),
    ("command", Always(&Command)),
    ("configs", List(&FILE_MOUNT)),
    ("container_name", Matching(is_container_name, "a name of at least two letters or digits")),
    ("cpu_count", UNSIGNED),
    ("cpu_percent", Float),
    ("cpu_period", Integer),
    ("cpu_quota", Integer),
    ("cpu_rt_period", Integer),
    ("cpu_rt_runtime", Integer),
    ("cpu_shares", Integer),
    ("cpus", Float),
    ("cpuset", Text),
    ("credential_spec", Object(&[("config", Text), ("file", Text), ("registry", Text)])),
    ("depends_on", Named(&DEPENDENCY)),
    ("deploy", Nullable(&DEPLOY)),
    ("develop", Nullable(&Object(&[("watch", List(&WATCH))]))),
    ("device_cgroup_rules", DISTINCT_TEXTS),
    ("devices", List(&DEVICE)),
    ("dns", TEXTS),
    ("dns_opt", TEXTS),
    ("dns_search", TEXTS),
    ("domainname", Text),
    ("entrypoint", Always(&Command)),
    ("env_file", List(&ENV_FILE)),
    ("environment", Variables),
    ("expose", List(&TextOrNumber)),
    ("external_links", DISTINCT_TEXTS),
    ("extra_hosts", Hosts),
    ("gpus", List(&DEVICE_REQUEST)),
    ("group_add", Set(&TextOrNumber)),
    ("healthcheck", HEALTHCHECK),
    ("hostname", Text),
    ("image", Text),
    ("init", Kept(&Flag)),
    ("ipc", Text),
    ("isolation", Text),
    ("label_file", TEXTS),
    ("labels", Pairs),
    ("links", TEXTS),
    ("logging", Object(&[("driver", Text), ("options", OPTIONS)])),
    ("mac_address", Text),
    ("mem_limit", Bytes),
    ("mem_reservation", Bytes),
    ("mem_swappiness", Bytes),
    ("memswap_limit", Bytes),
    ("models", Named(&Nullable(&MODEL_USE))),
    ("network_mode", Text),
    ("networks", Named(&Nullable(&ATTACHMENT))),
    ("oom_kill_disable", Flag),
    ("oom_score_adj", Bounded(-1000, 1000)),
    ("pid", Nullable(&Text)),
    ("pids_limit", Integer),
    ("platform", Text),
    ("ports", List(&PORT)),
    ("post_start", List(&HOOK)),
    ("pre_start", List(&PRE_START_HOOK)),
    ("pre_stop", List(&HOOK)),
    ("privileged", Flag),
    ("profiles", TEXTS),
    ("provider", PROVIDER),
    (
        "pull_policy",
        Matching(
            is_pull_policy,
            "always, never, missing, build, daily, weekly, or an interval such as every_12h",
        ),
    ),
    ("pull_refresh_after", Text),
    ("read_only", Flag),
    ("restart", Text),
    ("runtime", Text),
    ("scale", Kept(&UNSIGNED)),
    ("secrets", List(&FILE_MOUNT)),
    ("security_opt", DISTINCT_TEXTS),
    ("shm_size", Bytes),
    ("stdin_open", Flag),
    ("stop_grace_period", Kept(&Duration)),
    ("stop_signal", Text),
    ("storage_opt", OPTIONS),
    ("sysctls", Pairs),
    ("tmpfs", TEXTS),
    ("tty", Flag),
    ("ulimits", ULIMITS),
    ("use_api_socket", Flag),
    ("user", Text),
    ("userns_mode", Text),
    ("uts", Text),
    ("volumes", List(&MOUNT)),
    ("volumes_from", DISTINCT_TEXTS),
    ("working_dir", Text),
]);

fn is_container_name(name: &str) -> bool {
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    name.as_bytes().windows(2).any(|pair| pair[0].is_ascii_alphanumeric() && is_inner(pair[1]))
}

fn is_pull_policy(policy: &str) -> bool {
    let known =
        ["always", "never", "build", "if_not_present", "missing", "refresh", "daily", "weekly"];
    known.contains(&policy)
        || policy.strip_prefix("every_").and_then(super::values::duration).is_some()
}

const BUILD: Shape = Object(&[
    ("additional_contexts", Pairs),
    ("args", Variables),
    ("cache_from", TEXTS),
    ("cache_to", TEXTS),
    ("context", Text),
    ("dockerfile", Text),
    ("dockerfile_inline", Text),
    ("entitlements", TEXTS),
    ("extra_hosts", Hosts),
    ("isolation", Text),
    ("labels", Pairs),
    ("network", Text),
    ("no_cache", Flag),
    ("no_cache_filter", DISTINCT_TEXTS),
    ("platforms", TEXTS),
    ("privileged", Flag),
    ("provenance", Scalar),
    ("pull", Flag),
    ("sbom", Scalar),
    ("secrets", List(&FILE_MOUNT)),
    ("shm_size", Bytes),
    ("ssh", Variables),
    ("tags", TEXTS),
    ("target", Text),
    ("ulimits", ULIMITS),
]);

const THROTTLES: Shape = List(&Object(&[("path", Text), ("rate", Bytes)]));
const BLKIO: Shape = Object(&[
    ("device_read_bps", THROTTLES),
    ("device_read_iops", THROTTLES),
    ("device_write_bps", THROTTLES),
    ("device_write_iops", THROTTLES),
    ("weight", UNSIGNED),
    ("weight_device", List(&Object(&[("path", Text), ("weight", UNSIGNED)]))),
]);

const DEPENDENCY: Shape = Object(&[
    (
        "condition",
        Choice(&["service_started", "service_healthy", "service_completed_successfully"]),
    ),
    ("required", Kept(&Flag)),
    ("restart", Flag),
]);

const DEVICE: Shape =
    Object(&[("permissions", Text), ("source", Required(&Text)), ("target", Text)]);

const DEVICE_REQUEST: Shape = Object(&[
    ("capabilities", DISTINCT_TEXTS),
    ("count", Count),
    ("device_ids", DISTINCT_TEXTS),
    ("driver", Text),
    ("options", Pairs),
]);

const ENV_FILE: Shape =
    Object(&[("format", Text), ("path", Required(&Text)), ("required", OptOut)]);

const FILE_MOUNT: Shape =
    Object(&[("gid", Text), ("mode", Mode), ("source", Text), ("target", Text), ("uid", Text)]);

const HEALTHCHECK: Shape = Object(&[
    ("disable", Flag),
    ("interval", Kept(&Duration)),
    ("retries", Kept(&UNSIGNED)),
    ("start_interval", Kept(&Duration)),
    ("start_period", Kept(&Duration)),
    ("test", Test),
    ("timeout", Kept(&Duration)),
]);

const HOOK: Shape = Object(&[
    ("command", Required(&Kept(&Command))),
    ("environment", Variables),
    ("privileged", Flag),
    ("user", Text),
    ("working_dir", Text),
]);

const PRE_START_HOOK: Shape = Object(&[
    ("command", Always(&Command)),
    ("environment", Variables),
    ("image", Text),
    ("per_replica", Flag),
    ("privileged", Flag),
    ("user", Text),
    ("working_dir", Text),
]);

const WATCH: Shape = Object(&[
    ("action", Required(&Choice(&["rebuild", "sync", "restart", "sync+restart", "sync+exec"]))),
    ("exec", HOOK),
    ("ignore", DISTINCT_TEXTS),
    ("include", DISTINCT_TEXTS),
    ("initial_sync", Flag),
    ("path", Required(&Text)),
    ("target", Text),
]);

const MODEL_USE: Shape = Object(&[("endpoint_var", Text), ("model_var", Text)]);

const PROVIDER: Shape = Object(&[("options", Map(&Several(&Scalar))), ("type", Required(&Text))]);

const ATTACHMENT: Shape = Object(&[
    ("aliases", TEXTS),
    ("driver_opts", OPTIONS),
    ("gw_priority", Integer),
    ("interface_name", Text),
    ("ipv4_address", Text),
    ("ipv6_address", Text),
    ("link_local_ips", TEXTS),
    ("mac_address", Text),
    ("priority", Integer),
]);

const PORT: Shape = Object(&[
    ("app_protocol", Text),
    ("host_ip", Text),
    ("mode", Text),
    ("name", Text),
    ("protocol", Text),
    ("published", TextOrNumber),
    ("target", Required(&UNSIGNED)),
]);

const ULIMITS: Shape =
    Map(&Either(&Object(&[("hard", Required(&Integer)), ("soft", Required(&Integer))]), &Integer));

const MOUNT: Shape = Object(&[
    ("bind", BIND_OPTIONS),
    ("consistency", Text),
    ("image", Object(&[("subpath", Text)])),
    ("read_only", Flag),
    ("source", Text),
    ("target", Required(&Text)),
    ("tmpfs", Object(&[("mode", UNSIGNED), ("size", Bytes)])),
    ("type", Required(&Choice(&["bind", "volume", "tmpfs", "cluster", "npipe", "image"]))),
    ("volume", Object(&[("labels", Pairs), ("nocopy", Flag), ("subpath", Text)])),
]);

const BIND_OPTIONS: Shape = Object(&[
    ("create_host_path", OptOut),
    ("propagation", Text),
    ("recursive", Choice(&["enabled", "disabled", "writable", "readonly"])),
    ("selinux", Choice(&["z", "Z"])),
]);

const DEPLOY: Shape = Object(&[
    ("endpoint_mode", Text),
    ("labels", Pairs),
    ("mode", Text),
    ("placement", Always(&PLACEMENT)),
    ("replicas", Kept(&UNSIGNED)),
    ("resources", Always(&Object(&[("limits", LIMITS), ("reservations", RESERVATIONS)]))),
    ("restart_policy", RESTART_POLICY),
    ("rollback_config", ROLLOUT),
    ("update_config", ROLLOUT),
]);

const PLACEMENT: Shape = Object(&[
    ("constraints", TEXTS),
    ("max_replicas_per_node", UNSIGNED),
    ("preferences", List(&Object(&[("spread", Text)]))),
]);

const LIMITS: Shape = Object(&[("cpus", Float), ("memory", Bytes), ("pids", Integer)]);

const RESERVATIONS: Shape = Object(&[
    ("cpus", Float),
    ("devices", List(&DEVICE_REQUEST)),
    ("generic_resources", List(&GENERIC_RESOURCE)),
    ("memory", Bytes),
]);

const GENERIC_RESOURCE: Shape =
    Object(&[("discrete_resource_spec", Object(&[("kind", Text), ("value", Kept(&Integer))]))]);

const RESTART_POLICY: Shape = Object(&[
    ("condition", Text),
    ("delay", Kept(&Duration)),
    ("max_attempts", Kept(&UNSIGNED)),
    ("window", Kept(&Duration)),
]);

const ROLLOUT: Shape = Object(&[
    ("delay", Duration),
    ("failure_action", Text),
    ("max_failure_ratio", Float),
    ("monitor", Duration),
    ("order", Choice(&["start-first", "stop-first"])),
    ("parallelism", Kept(&UNSIGNED)),
]);

const NETWORK: Shape = Object(&[
    ("attachable", Flag),
    ("driver", Text),
    ("driver_opts", OPTIONS),
    ("enable_ipv4", Kept(&Flag)),
    ("enable_ipv6", Kept(&Flag)),
    ("external", Flag),
    ("internal", Flag),
    ("ipam", Always(&IPAM)),
    ("labels", Pairs),
    ("name", Text),
]);

const IPAM: Shape = Object(&[("config", List(&POOL)), ("driver", Text), ("options", Map(&Text))]);

const POOL: Shape = Object(&[
    ("aux_addresses", Map(&Text)),
    ("gateway", Text),
    ("ip_range", Text),
    ("subnet", Text),
]);

const VOLUME: Shape = Object(&[
    ("driver", Text),
    ("driver_opts", OPTIONS),
    ("external", Flag),
    ("labels", Pairs),
    ("name", Text),
]);

const SECRET: Shape = Object(&[
    ("driver", Text),
    ("driver_opts", OPTIONS),
    ("environment", Text),
    ("external", Flag),
    ("file", Text),
    ("labels", Pairs),
    ("name", Text),
    ("template_driver", Text),
]);

const CONFIG: Shape = Object(&[
    ("content", Text),
    ("environment", Text),
    ("external", Flag),
    ("file", Text),
    ("labels", Pairs),
    ("name", Text),
    ("template_driver", Text),
]);

const MODEL: Shape = Object(&[
    ("context_size", Integer),
    ("model", Required(&Text)),
    ("name", Text),
    ("runtime_flags", TEXTS),
]);
