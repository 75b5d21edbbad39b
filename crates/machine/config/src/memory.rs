//! How much memory a replica has, and how it is divided: the key `store-quota` and its default.

mod machine;

use std::ops::RangeInclusive;

use anyhow::{Result, bail};
use kontiki_base::limits::CHANGE_HISTORY_BYTES;

pub use self::machine::{of_replica, reserved_for_replicas};
use crate::{ServerConfig, watch_history};

/// The accepted quotas in MiB. The smallest has room for the built-in objects and a small cluster.
const QUOTAS_MIB: RangeInclusive<u64> = 16..=1 << 22;
/// Memory for the process itself, RocksDB's buffers and caches, the log's cache, and changes that
/// wait for a flush.
const PROCESS_BYTES: u64 = 128 << 20;
/// By default, the watch history takes at most the replica's memory divided by this.
const WATCH_HISTORY_DIVISOR: u64 = 8;
/// The default quota is the remaining memory divided by this. With its reserves and the Events, the
/// store can reach twice its quota. The other half of the remaining memory is for decoded objects,
/// sessions and requests, and for the second copy of the state while a snapshot is installed.
const QUOTA_DIVISOR: u64 = 4;

/// The limits of what a replica keeps in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryBudget {
    pub quota_bytes: usize,
    pub watch_history_bytes: usize,
}

impl ServerConfig {
    /// The configured limits, or else those that suit a replica with this much memory.
    pub fn memory_budget(&self, memory_bytes: u64) -> Result<MemoryBudget> {
        let mut watch_history_bytes = self.watch_history_bytes()? as u64;
        if self.watch_history_size.is_none() {
            let min_bytes = watch_history::SIZES_MIB.start() << 20;
            watch_history_bytes =
                (memory_bytes / WATCH_HISTORY_DIVISOR).clamp(min_bytes, watch_history_bytes);
        }
        let (min, max) = QUOTAS_MIB.into_inner();
        let quota_mib = match self.store_quota {
            Some(quota_mib) if QUOTAS_MIB.contains(&quota_mib) => quota_mib,
            Some(quota_mib) => {
                bail!(
                    "invalid store-quota {quota_mib}: expected a number of MiB from {min} to {max}"
                )
            }
            None => {
                let other_bytes = PROCESS_BYTES + CHANGE_HISTORY_BYTES as u64 + watch_history_bytes;
                ((memory_bytes.saturating_sub(other_bytes) / QUOTA_DIVISOR) >> 20).clamp(min, max)
            }
        };
        Ok(MemoryBudget {
            quota_bytes: usize::try_from(quota_mib << 20)?,
            watch_history_bytes: usize::try_from(watch_history_bytes)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(text: &str) -> ServerConfig {
        toml::from_str(text).unwrap()
    }

    /// The quota and the watch history in MiB.
    fn budget(text: &str, memory_mib: u64) -> (usize, usize) {
        let budget = server(text).memory_budget(memory_mib << 20).unwrap();
        (budget.quota_bytes >> 20, budget.watch_history_bytes >> 20)
    }

    #[test]
    fn defaults_follow_the_memory_and_keys_override_them() {
        assert_eq!(budget("", 0), (16, 8));
        assert_eq!(budget("", 512), (48, 64));
        assert_eq!(budget("", 1024), (160, 128));
        assert_eq!(budget("", 2048), (384, 256));
        assert_eq!(budget("", 8192), (1920, 256));
        assert_eq!(budget("watch-history-size = 1024", 2048), (192, 1024));
        assert_eq!(budget("store-quota = 4096", 512), (4096, 64));
    }

    #[test]
    fn quota_is_checked_and_only_written_if_set() {
        assert!(!toml::to_string(&server("")).unwrap().contains("store-quota"));
        for size in [0, 15, 2_u64 << 30] {
            let error = server(&format!("store-quota = {size}")).complete().unwrap_err();
            assert!(error.to_string().contains("store-quota"), "{error}");
        }
    }
}
