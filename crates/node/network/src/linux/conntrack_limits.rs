//! Tunes the kernel's connection tracking with kube-proxy's values. Higher values are kept, and
//! nothing is undone at cleanup, because other programs may rely on the settings by then.

use std::sync::Once;

use super::programs;

const ENTRIES_PER_CORE: u64 = 32_768;
const MIN_ENTRIES: u64 = 131_072;
/// Bounds the memory of the table on machines with many cores.
const MAX_ENTRIES: u64 = 1_048_576;
const ENTRIES_PER_BUCKET: u64 = 4;
const ESTABLISHED_TIMEOUT_S: u64 = 24 * 3600;
const KERNEL_ESTABLISHED_TIMEOUT_S: u64 = 5 * 24 * 3600;
const CLOSE_WAIT_TIMEOUT_S: u64 = 3600;

/// A sysctl below `net.netfilter`, without the prefix `nf_conntrack_`.
struct Setting {
    name: &'static str,
    value: u64,
    /// Whether the setting belongs to the whole machine. It is then read-only or absent in other
    /// network namespaces than the first.
    is_global: bool,
}

impl Setting {
    fn all(n_cores: u64) -> [Self; 5] {
        let entries = (ENTRIES_PER_CORE * n_cores).clamp(MIN_ENTRIES, MAX_ENTRIES);
        [
            ("max", entries, true),
            ("buckets", entries / ENTRIES_PER_BUCKET, true),
            ("tcp_timeout_established", ESTABLISHED_TIMEOUT_S, false),
            ("tcp_timeout_close_wait", CLOSE_WAIT_TIMEOUT_S, false),
            // Otherwise a segment outside the window counts as invalid and is not translated, so
            // its receiver answers with a reset. Dropping invalid packets instead would break
            // asymmetric routes.
            ("tcp_be_liberal", 1, false),
        ]
        .map(|(name, value, is_global)| Self { name, value, is_global })
    }

    fn replaces(&self, current: u64) -> bool {
        match (self.name, current) {
            // The table has no limit.
            ("max", 0) => false,
            // Nobody has chosen this value, with which dead connections fill the table.
            ("tcp_timeout_established", KERNEL_ESTABLISHED_TIMEOUT_S) => true,
            _ => current < self.value,
        }
    }

    fn apply(&self) -> crate::Result<()> {
        let name = format!("net/netfilter/nf_conntrack_{}", self.name);
        let current = std::fs::read_to_string(format!("/proc/sys/{name}"))
            .map_err(|error| super::kernel(format!("read {name}"), &error))?;
        if current.trim().parse().is_ok_and(|current| self.replaces(current)) {
            programs::set_sysctl(&name, &self.value.to_string())?;
        }
        Ok(())
    }
}

/// Applies the settings. They only exist once a rule has made the kernel load its module. A failure
/// is only logged, because the network works without them.
pub fn tune() {
    static WARN_ONCE: Once = Once::new();
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    for setting in Setting::all(n_cores(&stat)) {
        match setting.apply() {
            Ok(()) => {}
            Err(error) if setting.is_global => {
                tracing::debug!(%error, "failed to enlarge the connection tracking table");
            }
            Err(error) => WARN_ONCE.call_once(|| {
                tracing::warn!(
                    %error,
                    "failed to tune connection tracking. Half-closed connections may be cut after \
                     a minute."
                );
            }),
        }
    }
}

/// The machine's cores according to `/proc/stat`. The agent itself may be limited to fewer.
fn n_cores(stat: &str) -> u64 {
    let is_core = |line: &&str| line.starts_with("cpu") && !line.starts_with("cpu ");
    stat.lines().filter(is_core).count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_grows_with_the_cores() {
        assert_eq!(n_cores("cpu  3 4\ncpu0 1 2\ncpu1 2 2\nintr 7\n"), 2);
        for (n_cores, expected) in
            [(2, [131_072, 32_768]), (16, [524_288, 131_072]), (256, [1_048_576, 262_144])]
        {
            let [max, buckets, ..] = Setting::all(n_cores);
            assert_eq!([max.value, buckets.value], expected);
        }
    }

    #[test]
    fn higher_values_of_an_administrator_are_kept() {
        let [max, _, established, ..] = Setting::all(2);
        assert_eq!([65_536, 262_144, 0].map(|it| max.replaces(it)), [true, false, false]);
        let timeouts = [600, 172_800, KERNEL_ESTABLISHED_TIMEOUT_S];
        assert_eq!(timeouts.map(|it| established.replaces(it)), [true, false, true]);
    }
}
