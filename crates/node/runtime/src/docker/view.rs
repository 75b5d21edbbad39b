//! Translates Docker's responses into our types.

use std::collections::BTreeSet;
use std::path::PathBuf;

use bollard::models::{
    ContainerInspectResponse, ContainerStateStatusEnum, ContainerStatsResponse, EventMessage,
    HostConfig, ImageInspect, ImageSummary, Runtime, SystemInfo,
};
use serde_json::Value;

use crate::types::{Container, Event, EventKind, Image, Info, Run, Share, Stats, Throttling};
use crate::{Error, Result, labels};

/// An inspected container.
pub fn container(found: ContainerInspectResponse) -> Container {
    let state = found.state.unwrap_or_default();
    let config = found.config.unwrap_or_default();
    let created_ms = unix_ms(found.created.as_deref());
    let started_ms = unix_ms(state.started_at.as_deref());
    let error = state.error.unwrap_or_default();
    let run = match state.status {
        Some(
            ContainerStateStatusEnum::RUNNING
            | ContainerStateStatusEnum::PAUSED
            | ContainerStateStatusEnum::RESTARTING,
        ) => Run::Running { started_ms },
        // A failed start leaves a container "created", with an error.
        Some(ContainerStateStatusEnum::CREATED) if error.is_empty() => Run::Created,
        _ => Run::Exited {
            code: state.exit_code.unwrap_or(-1) as i32,
            oom: state.oom_killed.unwrap_or(false),
            started_ms,
            finished_ms: match unix_ms(state.finished_at.as_deref()) {
                // What never ran never ended: the wait for the next start counts from when it was made.
                0 => created_ms,
                finished_ms => finished_ms,
            },
            error,
        },
    };
    Container {
        id: found.id.unwrap_or_default(),
        name: found
            .name
            .unwrap_or_default()
            .trim_start_matches('/')
            .to_owned(),
        labels: config.labels.unwrap_or_default().into_iter().collect(),
        run,
        pid: state.pid.unwrap_or(0).max(0) as u32,
        image: config.image.unwrap_or_default(),
        image_id: found.image.unwrap_or_default(),
        stop_signal: config
            .stop_signal
            .filter(|signal| !signal.is_empty())
            .unwrap_or_else(|| "SIGTERM".into()),
        created_ms,
        share: found.host_config.map(share).unwrap_or_default(),
        log_path: found.log_path.unwrap_or_default(),
    }
}

/// Docker says 0 or -1 for no limit.
fn share(host: HostConfig) -> Share {
    let limit = |value: Option<i64>| value.filter(|value| *value > 0);
    Share {
        cpu_shares: limit(host.cpu_shares),
        cpu_quota_us: limit(host.cpu_quota),
        memory_bytes: limit(host.memory),
    }
}

/// An inspected image.
pub fn image(found: ImageInspect) -> Image {
    Image {
        id: found.id.unwrap_or_default(),
        tags: found.repo_tags.unwrap_or_default(),
        digests: found.repo_digests.unwrap_or_default(),
        user: found
            .config
            .and_then(|config| config.user)
            .unwrap_or_default(),
        size_bytes: found.size.unwrap_or(0).max(0) as u64,
    }
}

/// Whether an engine can mount images into containers. Docker supports that since version 28.
pub fn mounts_images(api_version: &str) -> bool {
    is_since(api_version, (1, 48))
}

/// Whether the first two numbers of a version are these or higher ones.
fn is_since(version: &str, least: (u32, u32)) -> bool {
    let mut numbers = version
        .split(|c: char| !c.is_ascii_digit())
        .map(|part| part.parse::<u32>().unwrap_or(0));
    let mut number = || numbers.next().unwrap_or(0);
    (number(), number()) >= least
}

/// Where the layers of an image are: known of the driver `overlay2`, which nearly all older engines use.
pub fn layers(found: ImageInspect) -> Result<Vec<PathBuf>> {
    let driver = found.graph_driver.unwrap_or_default();
    let folders = |name: &str| {
        driver
            .data
            .get(name)
            .map(String::as_str)
            .unwrap_or_default()
    };
    let all = [folders("UpperDir"), folders("LowerDir")];
    let all = all
        .iter()
        .flat_map(|it| it.split(':'))
        .filter(|it| !it.is_empty());
    let all: Vec<PathBuf> = all.map(PathBuf::from).collect();
    if all.is_empty() {
        let name = &driver.name;
        return Err(Error::Refused(format!(
            "images cannot be shown as volumes with the storage driver {name:?} of this engine: \
             that takes Docker 28"
        )));
    }
    Ok(all)
}

/// A line of the list of images. Docker says `<none>` for what it does not know.
pub fn listed(found: ImageSummary) -> Image {
    let known = |names: Vec<String>| {
        let known = names.into_iter().filter(|name| !name.contains("<none>"));
        known.collect()
    };
    Image {
        id: found.id,
        tags: known(found.repo_tags),
        digests: known(found.repo_digests),
        user: String::new(),
        size_bytes: found.size.max(0) as u64,
    }
}

/// What an engine says of a loaded archive: `Loaded image: REFERENCE` or `Loaded image ID: ID`, a line each.
pub fn loaded(line: &str) -> Option<String> {
    let rest = line.trim().strip_prefix("Loaded image")?;
    let (_, name) = rest.split_once(": ")?;
    Some(name.to_owned())
}

/// The machine's own containerd, which Docker 29 has images and containers with, and where that keeps them.
const CONTAINERD: (&str, &str) = ("/run/containerd/containerd.sock", "/var/lib/containerd");

/// The folder of images and containers. An engine that starts a containerd for itself gives it a place below its own.
fn root_dir(found: &SystemInfo) -> String {
    let mut status = found.driver_status.iter().flatten().flatten();
    let is_by_containerd = status.any(|word| word == "io.containerd.snapshotter.v1");
    let address = found
        .containerd
        .as_ref()
        .and_then(|it| it.address.as_deref());
    let (socket, folder) = CONTAINERD;
    if is_by_containerd && address == Some(socket) {
        folder.to_owned()
    } else {
        found.docker_root_dir.clone().unwrap_or_default()
    }
}

/// The runtimes that containers can name, or leave to the engine.
fn runtimes(found: &SystemInfo) -> BTreeSet<String> {
    let names = found.runtimes.iter().flat_map(|all| all.keys().cloned());
    names.chain([String::new()]).collect()
}

/// What a runtime says of itself, as Docker 25 and newer ones pass it on.
const FEATURES: &str = "org.opencontainers.runtime-spec.features";

/// The runtimes by which mounts can be read-only with all that is mounted below them. The engine goes by the same: Linux can
/// since 5.12, and the runtime has to know the option.
fn recursive_read_only(found: &SystemInfo) -> BTreeSet<String> {
    let kernel_version = found.kernel_version.as_deref().unwrap_or_default();
    if !is_since(kernel_version, (5, 12)) {
        return BTreeSet::new();
    }
    let can = |runtime: &Runtime| {
        let told = runtime.status.as_ref().and_then(|it| it.get(FEATURES));
        let told: Option<Value> = told.and_then(|it| serde_json::from_str(it).ok());
        let options = told.as_ref().and_then(|it| it["mountOptions"].as_array());
        options.is_some_and(|options| options.iter().any(|option| option == "rro"))
    };
    let runtimes = found.runtimes.iter().flatten();
    let able = runtimes.filter(|(_, runtime)| can(runtime));
    let mut names: BTreeSet<String> = able.map(|(name, _)| name.clone()).collect();
    let default = found.default_runtime.as_ref();
    if default.is_some_and(|name| names.contains(name)) {
        names.insert(String::new());
    }
    names
}

/// The engine.
pub fn info(found: SystemInfo) -> Info {
    Info {
        root_dir: root_dir(&found),
        runtimes: runtimes(&found),
        recursive_read_only: recursive_read_only(&found),
        version: format!("docker://{}", found.server_version.unwrap_or_default()),
        cgroup_driver: found
            .cgroup_driver
            .map(|driver| driver.to_string())
            .unwrap_or_default(),
        os_image: found.operating_system.unwrap_or_default(),
        kernel_version: found.kernel_version.unwrap_or_default(),
    }
}

/// An event of a container of ours.
pub fn event(message: EventMessage) -> Option<Event> {
    let kind = match message.action.as_deref()? {
        "start" => EventKind::Started,
        "die" => EventKind::Died,
        "destroy" => EventKind::Removed,
        _ => return None,
    };
    let actor = message.actor?;
    let pod_uid = actor.attributes?.remove(labels::POD_UID)?;
    Some(Event {
        id: actor.id?,
        pod_uid,
        kind,
    })
}

/// Docker's zero time (year 1) and garbage are 0.
fn unix_ms(text: Option<&str>) -> u64 {
    let parsed = text.and_then(|text| chrono::DateTime::parse_from_rfc3339(text).ok());
    parsed.map_or(0, |time| time.timestamp_millis().max(0) as u64)
}

/// What a container uses, by either version of control groups.
pub fn stats(answer: &ContainerStatsResponse) -> Stats {
    let cpu_stats = answer.cpu_stats.as_ref();
    let cpu = cpu_stats.and_then(|cpu| cpu.cpu_usage.as_ref());
    let throttling = cpu_stats.and_then(|cpu| cpu.throttling_data.as_ref());
    let memory = answer.memory_stats.as_ref();
    let memory_bytes = memory.and_then(|memory| memory.usage).unwrap_or(0);
    let counter = |name: &str| memory.and_then(|memory| memory.stats.as_ref()?.get(name).copied());
    // Version 1 has both: a group's own, and with those below.
    let inactive = counter("total_inactive_file").or_else(|| counter("inactive_file"));
    let rss = counter("total_rss").or_else(|| counter("anon"));
    let cache = counter("total_cache").or_else(|| counter("file"));
    Stats {
        cpu_ns: cpu.and_then(|cpu| cpu.total_usage).unwrap_or(0),
        memory_bytes,
        working_set_bytes: memory_bytes.saturating_sub(inactive.unwrap_or(0)),
        rss_bytes: rss.unwrap_or(0),
        cache_bytes: cache.unwrap_or(0),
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
        assert_eq!(
            unix_ms(Some("2026-11-22T17:12:47.847664457Z")),
            1_795_367_567_847
        );
        assert_eq!(unix_ms(Some("0001-01-01T00:00:00Z")), 0);
    }

    #[test]
    fn both_versions_of_control_groups_tell_the_same() {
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
        let throttling = Throttling {
            periods: 9,
            throttled_periods: 3,
            throttled_ns: 700,
        };
        assert_eq!(
            (first.working_set_bytes, first.throttling),
            (90, throttling)
        );
        assert_eq!((first.rss_bytes, first.cache_bytes), (60, 30));
    }

    #[test]
    fn images_are_with_the_containerd_that_keeps_them() {
        let root = |driver: &str, socket: &str| {
            let found = serde_json::json!({
                "DockerRootDir": "/data", "DriverStatus": [["driver-type", driver]],
                "Containerd": {"Address": socket}});
            info(serde_json::from_value(found).unwrap()).root_dir
        };
        let (driver, (socket, folder)) = ("io.containerd.snapshotter.v1", CONTAINERD);
        assert_eq!(root(driver, socket), folder);
        assert_eq!(
            root(driver, "/run/docker/containerd/containerd.sock"),
            "/data"
        );
        assert_eq!(root("none", socket), "/data");
    }

    #[test]
    fn engines_mount_images_since_version_1_48_of_their_interface() {
        let versions = ["1.41", "1.47", "1.48", "1.51", "2.0", ""];
        let found = versions.map(mounts_images);
        assert_eq!(found, [false, false, true, true, true, false]);
    }

    #[test]
    fn mounts_are_read_only_to_the_bottom_where_linux_and_the_runtime_can() {
        let able = |kernel: &str, default: &str| -> Vec<String> {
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
        assert_eq!(able("5.12.0-rc3", "runc"), ["", "runc"]);
        assert_eq!(able("6.1.0-18-amd64", "runsc"), ["runc"]);
        assert!(able("5.10.0", "runc").is_empty());
        assert!(able("", "").is_empty());
    }

    #[test]
    fn a_container_that_could_not_start_ended_when_it_was_made() {
        let found = serde_json::json!({"Created": "2026-11-22T17:12:47Z", "State": {
            "Status": "created", "Error": "no such file or directory", "ExitCode": 127,
            "StartedAt": "0001-01-01T00:00:00Z", "FinishedAt": "0001-01-01T00:00:00Z"}});
        let found = container(serde_json::from_value(found).unwrap());
        let Run::Exited {
            code, finished_ms, ..
        } = found.run
        else {
            panic!("{:?}", found.run)
        };
        assert_eq!((code, finished_ms), (127, found.created_ms));
        assert_ne!(finished_ms, 0);
    }
}
