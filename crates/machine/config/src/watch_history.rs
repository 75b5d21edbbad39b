//! The key `watch-history-size` of servers and gateways.

use std::ops::RangeInclusive;

use anyhow::{Result, bail};
use kontiki_base::limits::WATCH_HISTORY_BYTES;

use crate::{GatewayConfig, ServerConfig};

/// The accepted sizes in MiB. The smallest has room for a few changes of the largest objects.
pub(crate) const SIZES_MIB: RangeInclusive<u64> = 8..=1 << 20;

impl ServerConfig {
    /// The memory for the recent events of all kinds, before the default is reduced to fit a small
    /// replica.
    pub(crate) fn watch_history_bytes(&self) -> Result<usize> {
        to_bytes(self.watch_history_size)
    }
}

impl GatewayConfig {
    /// The memory for the recent events of all kinds.
    pub fn watch_history_bytes(&self) -> Result<usize> {
        to_bytes(self.watch_history_size)
    }
}

fn to_bytes(size_mib: Option<u64>) -> Result<usize> {
    let Some(size_mib) = size_mib else {
        return Ok(WATCH_HISTORY_BYTES);
    };
    if !SIZES_MIB.contains(&size_mib) {
        let (min, max) = SIZES_MIB.into_inner();
        bail!(
            "invalid watch-history-size {size_mib}: expected a number of MiB from {min} to {max}"
        );
    }
    Ok(usize::try_from(size_mib << 20)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_in_mib_and_checked_and_only_written_if_set() {
        let server = |text: &str| toml::from_str::<ServerConfig>(text).unwrap();
        assert_eq!(server("").watch_history_bytes().unwrap(), 256 << 20);
        assert!(!toml::to_string(&server("")).unwrap().contains("watch-history"));
        let smallest = server("watch-history-size = 8");
        assert_eq!(smallest.watch_history_bytes().unwrap(), 8 << 20);
        for size in [0, 7, 256 << 20] {
            let text = format!("watch-history-size = {size}");
            let gateway: GatewayConfig = toml::from_str(&text).unwrap();
            for error in [gateway.complete().err(), server(&text).complete().err()] {
                assert!(error.unwrap().to_string().contains("watch-history-size"));
            }
        }
    }
}
