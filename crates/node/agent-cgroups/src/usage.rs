//! Reads the resource usage of containers directly from their cgroups. Asking the engine instead
//! takes up to a second for each container.

use std::path::{Path, PathBuf};

use kontiki_runtime::{Container, Stats, Throttling};

use super::hierarchy::{Hierarchy, ROOT, Version, counter, read, read_number};

/// The length of the engine's container ids.
const ID_DIGITS: usize = 64;

/// The usage of a running container; `None` if the agent cannot see its cgroup.
pub fn of_container(container: &Container) -> Option<Stats> {
    let memberships = read(Path::new(&format!("/proc/{}/cgroup", container.pid)))?;
    let hierarchy = Hierarchy::at(Path::new(ROOT));
    let path = container_path(&memberships, &container.id)?;
    stats(&hierarchy, &path)
}

/// Finds the cgroup of a container in the `/proc/PID/cgroup` of the container's first process. That
/// process may have moved to a child cgroup, so the path is cut after the container's id. Finding
/// the id also proves that the agent and the engine mean the same process by that PID.
pub(super) fn container_path(memberships: &str, id: &str) -> Option<PathBuf> {
    if id.len() != ID_DIGITS {
        return None;
    }
    let paths = memberships.lines().filter_map(|line| line.splitn(3, ':').nth(2));
    // A path leads upwards if the cgroup is outside of the agent's cgroup namespace.
    paths.filter(|path| !path.contains("/..")).find_map(|path| {
        let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty()).collect();
        let last = names.iter().position(|name| name.contains(id))?;
        Some(names[..=last].iter().collect())
    })
}

fn stats(hierarchy: &Hierarchy, path: &Path) -> Option<Stats> {
    let cpu = read(&hierarchy.dir("cpu", path).join("cpu.stat"))?;
    let count = |name: &str| counter(&cpu, name).unwrap_or(0);
    let throttled_ns = match hierarchy.version {
        Version::V1 => count("throttled_time"),
        Version::V2 => count("throttled_usec").saturating_mul(1000),
    };
    Some(Stats {
        cpu_ns: cpu_ns(hierarchy, path, &cpu)?,
        throttling: Throttling {
            periods: count("nr_periods"),
            throttled_periods: count("nr_throttled"),
            throttled_ns,
        },
        ..memory(hierarchy, path)?
    })
}

/// Whether any process has run in a cgroup or below it, even one that has ended.
pub(super) fn has_used_cpu(hierarchy: &Hierarchy, path: &Path) -> bool {
    let cpu_stat = read(&hierarchy.dir("cpu", path).join("cpu.stat")).unwrap_or_default();
    cpu_ns(hierarchy, path, &cpu_stat).is_some_and(|ns| ns > 0)
}

fn cpu_ns(hierarchy: &Hierarchy, path: &Path, cpu_stat: &str) -> Option<u64> {
    match hierarchy.version {
        Version::V1 => read_number(&hierarchy.dir("cpuacct", path).join("cpuacct.usage")),
        Version::V2 => Some(counter(cpu_stat, "usage_usec")?.saturating_mul(1000)),
    }
}

/// The memory usage of a cgroup, including those below it.
pub(super) fn memory(hierarchy: &Hierarchy, path: &Path) -> Option<Stats> {
    let dir = hierarchy.dir("memory", path);
    let (usage, inactive, rss, cache) = match hierarchy.version {
        Version::V1 => ("memory.usage_in_bytes", "total_inactive_file", "total_rss", "total_cache"),
        Version::V2 => ("memory.current", "inactive_file", "anon", "file"),
    };
    let (faults, major_faults) = match hierarchy.version {
        Version::V1 => ("total_pgfault", "total_pgmajfault"),
        Version::V2 => ("pgfault", "pgmajfault"),
    };
    let memory_bytes = read_number(&dir.join(usage))?;
    let counters = read(&dir.join("memory.stat"))?;
    let count = |name: &str| counter(&counters, name).unwrap_or(0);
    Some(Stats {
        memory_bytes,
        working_set_bytes: memory_bytes.saturating_sub(count(inactive)),
        rss_bytes: count(rss),
        cache_bytes: count(cache),
        page_faults: count(faults),
        major_page_faults: count(major_faults),
        memory_failures: read_number(&dir.join("memory.failcnt")).unwrap_or(0),
        ..Stats::default()
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use kontiki_agent_core::testing::TempDir;

    use super::*;

    #[test]
    fn container_cgroup_is_found_by_its_id() {
        let id = "0123456789abcdef".repeat(4);
        let path = |text: String| container_path(&text, &id);
        let v1 = format!("3:rdma:/\n2:cpu,cpuacct:/kubepods/podu/{id}\n");
        assert_eq!(path(v1), Some(format!("kubepods/podu/{id}").into()));
        let nested = format!("0::/system.slice/docker-{id}.scope/init.scope\n");
        let scope = format!("system.slice/docker-{id}.scope");
        assert_eq!(path(nested), Some(scope.into()));
        let of_containerd = format!("kubepods.slice/kubepods-podu.slice/cri-containerd-{id}.scope");
        assert_eq!(path(format!("0::/{of_containerd}\n")), Some(of_containerd.into()));
        assert_eq!(path(format!("0::/../docker-{id}.scope\n")), None);
        assert_eq!(path("0::/user.slice\n".into()), None);
    }

    #[test]
    fn cgroup_v1_and_v2_give_the_same_usage() {
        let usage = |files: &[(&str, &str)]| {
            let root = TempDir::new();
            for (name, text) in files {
                fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
                fs::write(root.join(name), text).unwrap();
            }
            stats(&Hierarchy::at(&root), Path::new("c"))
        };
        let v1 = usage(&[
            ("cpu/c/cpu.stat", "nr_periods 9\nnr_throttled 3\nthrottled_time 7000\n"),
            ("cpuacct/c/cpuacct.usage", "5000\n"),
            ("memory/c/memory.usage_in_bytes", "100\n"),
            (
                "memory/c/memory.stat",
                "rss 1\ntotal_cache 30\ntotal_rss 60\ntotal_inactive_file 10\n\
                 total_pgfault 8\ntotal_pgmajfault 2\n",
            ),
        ]);
        let v2 = usage(&[
            ("cgroup.controllers", "cpu memory\n"),
            ("c/cpu.stat", "usage_usec 5\nnr_periods 9\nnr_throttled 3\nthrottled_usec 7\n"),
            ("c/memory.current", "100\n"),
            (
                "c/memory.stat",
                "anon 60\nfile_dirty 1\nfile 30\ninactive_file 10\npgfault 8\npgmajfault 2\n",
            ),
        ]);
        let expected = Stats {
            cpu_ns: 5000,
            memory_bytes: 100,
            working_set_bytes: 90,
            rss_bytes: 60,
            cache_bytes: 30,
            page_faults: 8,
            major_page_faults: 2,
            memory_failures: 0,
            throttling: Throttling { periods: 9, throttled_periods: 3, throttled_ns: 7000 },
        };
        assert_eq!((v1, v2), (Some(expected), Some(expected)));
        assert_eq!(usage(&[]), None);
    }
}
