//! Translates Docker's responses into our types.

use std::collections::BTreeSet;
use std::path::PathBuf;

use bollard::models::{
    ContainerInspectResponse, ContainerStateStatusEnum, ContainerStatsResponse, EventMessage,
    HealthConfig, HostConfig, ImageInspect, ImageSummary, Runtime, SystemInfo,
};
use kontiki_pod_options::HealthCheck;
use serde_json::Value;

use crate::types::{
    Container, ContainerResources, ContainerState, Event, EventKind, Image, Info, Stats, Throttling,
};
use crate::{Error, Result, labels};

/// Whether the engine gave up a start because its client went away, as a killed agent does. The
/// container's process has not run then. The engine records only the text of Go's error.
fn is_canceled(error: &str) -> bool {
    error.contains("context canceled")
}

pub fn container(found: ContainerInspectResponse) -> Container {
    let state = found.state.unwrap_or_default();
    let config = found.config.unwrap_or_default();
    let created_ms = unix_ms(found.created.as_deref());
    let started_ms = unix_ms(state.started_at.as_deref());
    let error = state.error.unwrap_or_default();
    let container_state = match state.status {
        Some(
            ContainerStateStatusEnum::RUNNING
            | ContainerStateStatusEnum::PAUSED
            | ContainerStateStatusEnum::RESTARTING,
        ) => ContainerState::Running { started_ms },
        // A failed start leaves a container "created", with an error.
        Some(ContainerStateStatusEnum::CREATED) if error.is_empty() || is_canceled(&error) => {
            ContainerState::Created
        }
        // While Docker removes a container that never ran, it reports exit code 0.
        _ if state.exit_code == Some(0) && started_ms == 0 && error.is_empty() => {
            ContainerState::Created
        }
        _ => ContainerState::Exited {
            code: state.exit_code.unwrap_or(-1) as i32,
            oom: state.oom_killed.unwrap_or(false),
            started_ms,
            finished_ms: match unix_ms(state.finished_at.as_deref()) {
                // A container that never ran has no finish time, so its back-off counts from its
                // creation.
                0 => created_ms,
                finished_ms => finished_ms,
            },
            error,
        },
    };
    let name = found.name.unwrap_or_default();
    Container {
        id: found.id.unwrap_or_default(),
        name: name.trim_start_matches('/').to_owned(),
        labels: config.labels.unwrap_or_default().into_iter().collect(),
        state: container_state,
        pid: state.pid.unwrap_or(0).max(0) as u32,
        image: config.image.unwrap_or_default(),
        image_id: found.image.unwrap_or_default(),
        stop_signal: config
            .stop_signal
            .filter(|signal| !signal.is_empty())
            .unwrap_or_else(|| "SIGTERM".into()),
        created_ms,
        resources: found.host_config.map(resources).unwrap_or_default(),
        log_path: found.log_path.unwrap_or_default(),
        user: None,
    }
}

/// Docker reports 0 or -1 for no limit.
fn resources(host: HostConfig) -> ContainerResources {
    let limit = |value: Option<i64>| value.filter(|value| *value > 0);
    ContainerResources {
        cpu_shares: limit(host.cpu_shares),
        cpu_quota_us: limit(host.cpu_quota),
        memory_bytes: limit(host.memory),
    }
}

pub fn image(found: ImageInspect) -> Image {
    let config = found.config.unwrap_or_default();
    Image {
        id: found.id.unwrap_or_default(),
        tags: found.repo_tags.unwrap_or_default(),
        digests: found.repo_digests.unwrap_or_default(),
        user: config.user.unwrap_or_default(),
        health_check: health_check(
            config.healthcheck.unwrap_or_default(),
            &config.shell.unwrap_or_default(),
        ),
        volumes: config.volumes.unwrap_or_default(),
        size_bytes: found.size.unwrap_or(0).max(0) as u64,
    }
}

/// Converts an image's health check. Docker uses 0 for a default value.
fn health_check(found: HealthConfig, shell: &[String]) -> HealthCheck {
    let count = |number: i64| (number > 0).then(|| i32::try_from(number).unwrap_or(i32::MAX));
    let seconds = |ns: i64| count(ns.saturating_add(999_999_999) / 1_000_000_000);
    HealthCheck {
        command: HealthCheck::command_of(&found.test.unwrap_or_default(), shell),
        interval_seconds: found.interval.and_then(seconds),
        timeout_seconds: found.timeout.and_then(seconds),
        retries: found.retries.and_then(count),
    }
}

/// Whether an engine can mount images into containers. Docker supports that since version 28.
pub fn mounts_images(api_version: &str) -> bool {
    is_at_least(api_version, (1, 48))
}

/// Whether the major and minor numbers of a version are at least `least`.
fn is_at_least(version: &str, least: (u32, u32)) -> bool {
    let mut numbers =
        version.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse::<u32>().unwrap_or(0));
    let mut number = || numbers.next().unwrap_or(0);
    (number(), number()) >= least
}

/// The directories of an image's layers. This needs the storage driver `overlay2`, which nearly all
/// older engines use.
pub fn layers(found: ImageInspect) -> Result<Vec<PathBuf>> {
    let driver = found.graph_driver.unwrap_or_default();
    let all: Vec<PathBuf> = ["UpperDir", "LowerDir"]
        .into_iter()
        .filter_map(|name| driver.data.get(name))
        .flat_map(|it| it.split(':'))
        .filter(|it| !it.is_empty())
        .map(PathBuf::from)
        .collect();
    if all.is_empty() {
        let name = &driver.name;
        return Err(Error::Refused(format!(
            "image volumes are not supported with the storage driver {name:?}. Upgrade to Docker \
             28 or newer."
        )));
    }
    Ok(all)
}

/// Converts an entry of the image list, in which `<none>` stands for a missing name.
pub fn listed(found: ImageSummary) -> Image {
    let named =
        |names: Vec<String>| names.into_iter().filter(|name| !name.contains("<none>")).collect();
    Image {
        id: found.id,
        tags: named(found.repo_tags),
        digests: named(found.repo_digests),
        user: String::new(),
        health_check: HealthCheck::default(),
        volumes: Vec::new(),
        size_bytes: found.size.max(0) as u64,
    }
}

/// Parses a line of the response to a load: `Loaded image: REFERENCE` or `Loaded image ID: ID`.
pub fn loaded(line: &str) -> Option<String> {
    let rest = line.trim().strip_prefix("Loaded image")?;
    let (_, name) = rest.split_once(": ")?;
    Some(name.to_owned())
}

/// The socket and the data directory of the system's containerd, in which Docker 29 stores images
/// and containers.
const CONTAINERD: (&str, &str) = ("/run/containerd/containerd.sock", "/var/lib/containerd");

/// The default of `max-concurrent-downloads`. The engine does not report its own value.
const DOWNLOAD_SLOTS: usize = 3;

pub fn has_containerd_store(found: &SystemInfo) -> bool {
    let mut status = found.driver_status.iter().flatten().flatten();
    status.any(|word| word == "io.containerd.snapshotter.v1")
}

pub fn download_slots(found: &SystemInfo) -> Option<usize> {
    (!has_containerd_store(found)).then_some(DOWNLOAD_SLOTS)
}

/// The directory of images and containers. A containerd that the engine starts itself keeps them
/// below the engine's root.
fn root_dir(found: &SystemInfo) -> String {
    let address = found.containerd.as_ref().and_then(|it| it.address.as_deref());
    let (socket, dir) = CONTAINERD;
    if has_containerd_store(found) && address == Some(socket) {
        dir.to_owned()
    } else {
        found.docker_root_dir.clone().unwrap_or_default()
    }
}

/// The names of the OCI runtimes, and the empty name for the default one.
fn runtimes(found: &SystemInfo) -> BTreeSet<String> {
    let names = found.runtimes.iter().flat_map(|all| all.keys().cloned());
    names.chain([String::new()]).collect()
}

/// The key under which Docker 25 and newer report the features of a runtime.
const FEATURES: &str = "org.opencontainers.runtime-spec.features";

/// The runtimes that support recursive read-only mounts. Like the engine, this requires Linux 5.12
/// and the runtime's mount option `rro`.
fn recursive_read_only(found: &SystemInfo) -> BTreeSet<String> {
    let kernel_version = found.kernel_version.as_deref().unwrap_or_default();
    if !is_at_least(kernel_version, (5, 12)) {
        return BTreeSet::new();
    }
    let can = |runtime: &Runtime| {
        let features: Option<Value> = runtime
            .status
            .as_ref()
            .and_then(|it| it.get(FEATURES))
            .and_then(|it| serde_json::from_str(it).ok());
        let options = features.as_ref().and_then(|it| it["mountOptions"].as_array());
        options.is_some_and(|options| options.iter().any(|option| option == "rro"))
    };
    let runtimes = found.runtimes.iter().flatten();
    let supported = runtimes.filter(|(_, runtime)| can(runtime));
    let mut names: BTreeSet<String> = supported.map(|(name, _)| name.clone()).collect();
    if found.default_runtime.as_ref().is_some_and(|name| names.contains(name)) {
        names.insert(String::new());
    }
    names
}

pub fn info(found: SystemInfo) -> Info {
    Info {
        root_dir: root_dir(&found),
        runtimes: runtimes(&found),
        recursive_read_only: recursive_read_only(&found),
        version: format!("docker://{}", found.server_version.unwrap_or_default()),
        cgroup_driver: found.cgroup_driver.map(|driver| driver.to_string()).unwrap_or_default(),
        os_image: found.operating_system.unwrap_or_default(),
        kernel_version: found.kernel_version.unwrap_or_default(),
        // The engine maps users for all of its containers or for none.
        user_namespaces: BTreeSet::new(),
        strict_groups: false,
    }
}

/// Converts an event. `None` for other actions, and for containers without a pod.
pub fn event(message: EventMessage) -> Option<Event> {
    let kind = match message.action.as_deref()? {
        "start" => EventKind::Started,
        "die" => EventKind::Died,
        "destroy" => EventKind::Removed,
        _ => return None,
    };
    let actor = message.actor?;
    let pod_uid = actor.attributes?.remove(labels::POD_UID)?;
    Some(Event { id: actor.id?, pod_uid, kind })
}

/// Parses a timestamp. Docker's zero time (year 1) and invalid text become 0.
fn unix_ms(text: Option<&str>) -> u64 {
    let parsed = text.and_then(|text| chrono::DateTime::parse_from_rfc3339(text).ok());
    parsed.map_or(0, |time| time.timestamp_millis().max(0) as u64)
}

/// The resource usage of a container, with cgroup v1 or v2.
pub fn stats(answer: &ContainerStatsResponse) -> Stats {
    let cpu_stats = answer.cpu_stats.as_ref();
    let cpu = cpu_stats.and_then(|cpu| cpu.cpu_usage.as_ref());
    let throttling = cpu_stats.and_then(|cpu| cpu.throttling_data.as_ref());
    let memory = answer.memory_stats.as_ref();
    let memory_bytes = memory.and_then(|memory| memory.usage).unwrap_or(0);
    let counter = |name: &str| memory.and_then(|memory| memory.stats.as_ref()?.get(name).copied());
    // In cgroup v1, the `total_` counters include child groups.
    let inactive = counter("total_inactive_file").or_else(|| counter("inactive_file"));
    let rss = counter("total_rss").or_else(|| counter("anon"));
    let cache = counter("total_cache").or_else(|| counter("file"));
    Stats {
        cpu_ns: cpu.and_then(|cpu| cpu.total_usage).unwrap_or(0),
        memory_bytes,
        working_set_bytes: memory_bytes.saturating_sub(inactive.unwrap_or(0)),
        rss_bytes: rss.unwrap_or(0),
        cache_bytes: cache.unwrap_or(0),
        page_faults: counter("total_pgfault").or_else(|| counter("pgfault")).unwrap_or(0),
        major_page_faults: counter("total_pgmajfault")
            .or_else(|| counter("pgmajfault"))
            .unwrap_or(0),
        memory_failures: memory.and_then(|memory| memory.failcnt).unwrap_or(0),
        throttling: throttling.map_or_else(Throttling::default, |it| Throttling {
            periods: it.periods.unwrap_or(0),
            throttled_periods: it.throttled_periods.unwrap_or(0),
            throttled_ns: it.throttled_time.unwrap_or(0),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockers_times_become_unix_milliseconds() {
        assert_eq!(unix_ms(Some("2026-11-22T17:12:47.847664457Z")), 1_795_367_567_847);
        assert_eq!(unix_ms(Some("0001-01-01T00:00:00Z")), 0);
    }

    #[test]
    fn cgroup_v1_and_v2_give_the_same_stats() {
        let used = |counters: serde_json::Value| {
            let throttling = serde_json::json!({
                "periods": 9, "throttled_periods": 3, "throttled_time": 700});
            let found = serde_json::json!({
                "cpu_stats": {"cpu_usage": {"total_usage": 5}, "throttling_data": throttling},
                "memory_stats": {"usage": 100, "stats": counters}});
            stats(&serde_json::from_value(found).unwrap())
        };
        let first = used(serde_json::json!({
            "total_inactive_file": 10, "total_rss": 60, "total_cache": 30, "rss": 1, "cache": 1}));
        let second = used(serde_json::json!({"inactive_file": 10, "anon": 60, "file": 30}));
        assert_eq!(first, second);
        let throttling = Throttling { periods: 9, throttled_periods: 3, throttled_ns: 700 };
        assert_eq!(first.working_set_bytes, 90);
        assert_eq!(first.throttling, throttling);
        assert_eq!((first.rss_bytes, first.cache_bytes), (60, 30));
    }

    #[test]
    fn root_dir_follows_the_containerd_image_store() {
        let root = |driver: &str, socket: &str| {
            let found = serde_json::json!({
                "DockerRootDir": "/data", "DriverStatus": [["driver-type", driver]],
                "Containerd": {"Address": socket}});
            info(serde_json::from_value(found).unwrap()).root_dir
        };
        let driver = "io.containerd.snapshotter.v1";
        let (socket, dir) = CONTAINERD;
        assert_eq!(root(driver, socket), dir);
        assert_eq!(root(driver, "/run/docker/containerd/containerd.sock"), "/data");
        assert_eq!(root("none", socket), "/data");
    }

    #[test]
    fn image_mounts_require_api_version_1_48() {
        let versions = ["1.41", "1.47", "1.48", "1.51", "2.0", ""];
        let found = versions.map(mounts_images);
        assert_eq!(found, [false, false, true, true, true, false]);
    }

    #[test]
    fn recursive_read_only_requires_kernel_and_runtime_support() {
        let supported = |kernel: &str, default: &str| -> Vec<String> {
            let features = |options: &str| {
                let features = format!("{{\"mountOptions\": [{options}]}}");
                serde_json::json!({"org.opencontainers.runtime-spec.features": features})
            };
            let found = serde_json::json!({
                "KernelVersion": kernel,
                "DefaultRuntime": default,
                "Runtimes": {
                    "runc": {"path": "runc", "status": features("\"ro\", \"rro\"")},
                    "runsc": {"path": "runsc", "status": features("\"ro\"")},
                    "silent": {"path": "silent"},
                },
            });
            let found = info(serde_json::from_value(found).unwrap());
            let all: Vec<String> = found.runtimes.into_iter().collect();
            assert_eq!(all, ["", "runc", "runsc", "silent"]);
            found.recursive_read_only.into_iter().collect()
        };
        assert_eq!(supported("5.12.0-rc3", "runc"), ["", "runc"]);
        assert_eq!(supported("6.1.0-18-amd64", "runsc"), ["runc"]);
        assert!(supported("5.10.0", "runc").is_empty());
        assert!(supported("", "").is_empty());
    }

    #[test]
    fn canceled_start_is_no_failure() {
        let found = serde_json::json!({"State": {
            "Status": "created", "Error": "Canceled: context canceled", "ExitCode": 128}});
        assert_eq!(
            container(serde_json::from_value(found).unwrap()).state,
            ContainerState::Created
        );
    }

    #[test]
    fn container_that_is_removed_before_its_start_has_not_exited() {
        let state = |started: &str| {
            let found = serde_json::json!({"State": {
                "Status": "removing", "ExitCode": 0, "StartedAt": started}});
            container(serde_json::from_value(found).unwrap()).state
        };
        assert_eq!(state("0001-01-01T00:00:00Z"), ContainerState::Created);
        assert!(matches!(state("2026-11-22T17:12:47Z"), ContainerState::Exited { code: 0, .. }));
    }

    #[test]
    fn failed_start_finishes_at_the_creation_time() {
        let found = serde_json::json!({"Created": "2026-11-22T17:12:47Z", "State": {
            "Status": "created", "Error": "no such file or directory", "ExitCode": 127,
            "StartedAt": "0001-01-01T00:00:00Z", "FinishedAt": "0001-01-01T00:00:00Z"}});
        let found = container(serde_json::from_value(found).unwrap());
        let ContainerState::Exited { code, finished_ms, .. } = found.state else {
            panic!("{:?}", found.state)
        };
        assert_eq!((code, finished_ms), (127, found.created_ms));
        assert_ne!(finished_ms, 0);
    }
}
