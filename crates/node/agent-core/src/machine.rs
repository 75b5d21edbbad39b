//! Information about the machine: boot id, host name, memory, disk.

use std::path::Path;
use std::sync::LazyLock;

use kontiki_base::procfs;
use nix::sys::statvfs::{Statvfs, statvfs};

use crate::resources::{Capacity, DEFAULT_PODS};

pub fn boot_id() -> String {
    read("/proc/sys/kernel/random/boot_id")
}

pub fn machine_id() -> String {
    let id = read("/etc/machine-id");
    if id.is_empty() { read("/var/lib/dbus/machine-id") } else { id }
}

pub fn capacity(data_dir: &Path) -> Capacity {
    let n_cpus = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    Capacity {
        cpu_milli: n_cpus * 1000,
        memory_bytes: memory_bytes("MemTotal"),
        ephemeral_storage_bytes: disk(data_dir).0,
        pods: DEFAULT_PODS,
    }
}

/// A line of `/proc/meminfo`, in bytes.
pub fn memory_bytes(name: &str) -> u64 {
    procfs::size_bytes(&read("/proc/meminfo"), name).unwrap_or(0)
}

/// The number of all page faults since the machine booted, and the number of major page faults.
pub fn page_faults() -> [u64; 2] {
    let text = read("/proc/vmstat");
    let count = |name| text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
    ["pgfault ", "pgmajfault "].map(|name| count(name).unwrap_or(0))
}

/// The CPU time that the machine has used since it booted.
pub fn cpu_ns() -> u64 {
    /// `/proc/stat` counts in hundredths of a second on all kernels (`USER_HZ`).
    const TICK_NS: u64 = 10_000_000;
    let text = read("/proc/stat");
    let first = text.lines().next().unwrap_or_default();
    let ticks: Vec<u64> =
        first.split_whitespace().skip(1).filter_map(|ticks| ticks.parse().ok()).collect();
    // The columns are user, nice, system, idle, iowait, irq, softirq and steal. Guest time is
    // included in the first two.
    let busy = [0, 1, 2, 5, 6].iter().filter_map(|idx| ticks.get(*idx));
    busy.sum::<u64>().saturating_mul(TICK_NS)
}

/// Whether this process may protect processes from the kernel's OOM killer. If it may, the
/// container engine probably has that permission too. Lowering an OOM score requires
/// `CAP_SYS_RESOURCE`, which is often missing in containers and in some virtual machines. A missing
/// capability is logged once.
pub fn may_protect_processes() -> bool {
    static MAY: LazyLock<bool> = LazyLock::new(|| {
        /// Number of the capability (`capability.h`).
        const SYS_RESOURCE: u64 = 24;
        let status = read("/proc/self/status");
        let line = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
        let held = line.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok());
        let may = held.is_some_and(|held| held & (1 << SYS_RESOURCE) != 0);
        if !may {
            tracing::warn!(
                "OOM scores cannot be lowered without CAP_SYS_RESOURCE, so Guaranteed pods are \
                 not protected from the OOM killer"
            );
        }
        may
    });
    *MAY
}

pub fn has_apparmor() -> bool {
    read("/sys/module/apparmor/parameters/enabled") == "Y"
}

/// Size and free space of the disk that holds a path, in bytes.
pub fn disk(path: &Path) -> (u64, u64) {
    stat_file_system(path).map_or((0, 0), |stat| {
        let block = stat.fragment_size();
        (stat.blocks() * block, stat.blocks_available() * block)
    })
}

/// The total and the free number of inodes of the file system that holds a path. Both are 0 if the
/// file system has no limit.
pub fn files(path: &Path) -> (u64, u64) {
    stat_file_system(path).map_or((0, 0), |stat| (stat.files(), stat.files_available()))
}

fn stat_file_system(path: &Path) -> Option<Statvfs> {
    let existing = path.ancestors().find(|dir| dir.exists());
    statvfs(existing.unwrap_or(Path::new("/"))).ok()
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}
