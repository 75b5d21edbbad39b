//! The paths that unprivileged containers cannot read. The list is the kubelet's, on any runtime.

use std::fs;
use std::sync::LazyLock;

pub(crate) const MASKED_PATHS: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];

pub(crate) fn masked_paths() -> Vec<String> {
    // These counters are a side channel, like `/proc/interrupts`.
    static THERMAL: LazyLock<Vec<String>> = LazyLock::new(|| {
        let cpus = fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
        cpus.map(|cpu| cpu.path().join("thermal_throttle"))
            .filter(|path| path.exists())
            .map(|path| path.display().to_string())
            .collect()
    });
    MASKED_PATHS.map(String::from).into_iter().chain(THERMAL.iter().cloned()).collect()
}
