//! Parses the text of files in `/proc`. Callers read the files.

/// The size in a line such as `MemTotal:  16384 kB` of `/proc/meminfo` or `/proc/PID/status`.
pub fn size_bytes(text: &str, field: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    let kib: u64 = value.trim().strip_suffix(" kB")?.parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_found_by_their_whole_name() {
        let status = "VmPeak:\t   90 kB\nVmRSS:\t   42 kB\nRssAnon:\t 30 kB\nThreads:\t4\n";
        assert_eq!(size_bytes(status, "VmRSS"), Some(42 * 1024));
        for field in ["Vm", "VmHWM", "Threads"] {
            assert_eq!(size_bytes(status, field), None, "{field}");
        }
        assert_eq!(size_bytes("", "VmRSS"), None);
    }
}
