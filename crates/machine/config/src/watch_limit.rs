//! The key `max-watches` of servers and gateways, and its default.

use std::num::NonZeroU32;
use std::path::Path;

use anyhow::Result;
use kontiki_base::limits::WATCHES;

use crate::{GatewayConfig, ServerConfig, memory};

/// By default, a process accepts one watch for this much of its memory. An idle watch takes about
/// 4 KiB. The rest leaves room for the connections of the watches, and for the store.
const MEMORY_BYTES_PER_WATCH: u64 = 64 << 10;

impl ServerConfig {
    /// How many watches may be open at the same time.
    pub fn watch_limit(&self) -> Result<usize> {
        watch_limit(self.max_watches, &self.data_dir)
    }
}

impl GatewayConfig {
    /// How many watches may be open at the same time.
    pub fn watch_limit(&self) -> Result<usize> {
        watch_limit(self.max_watches, &self.data_dir)
    }
}

fn watch_limit(configured: Option<NonZeroU32>, data_dir: &Path) -> Result<usize> {
    match configured {
        Some(max_watches) => Ok(usize::try_from(max_watches.get())?),
        None => default_limit(memory::of_replica(data_dir)?),
    }
}

fn default_limit(memory_bytes: u64) -> Result<usize> {
    Ok(usize::try_from(memory_bytes / MEMORY_BYTES_PER_WATCH)?.max(WATCHES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_follows_the_memory_unless_it_is_set() {
        assert_eq!(default_limit(512 << 20).unwrap(), 10_000);
        assert_eq!(default_limit(4 << 30).unwrap(), 65_536);
        let server = toml::from_str::<ServerConfig>;
        assert_eq!(server("max-watches = 7").unwrap().watch_limit().unwrap(), 7);
        assert!(server("max-watches = 0").is_err());
        assert!(!toml::to_string(&server("").unwrap()).unwrap().contains("max-watches"));
    }
}
