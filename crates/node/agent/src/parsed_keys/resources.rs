//! Parses the keys `system-reserved` and `eviction-hard`, which have the kubelet's syntax.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use kontiki_agent_cgroups::kernel_max_pids;
use kontiki_agent_core::resources::{Capacity, Threshold, Thresholds};
use kontiki_apimachinery::quantity::{cpu_milli, memory_bytes};

/// Parses the CPU, memory and disk in `system-reserved`.
pub fn reserved(amounts: &BTreeMap<String, String>) -> Result<Capacity> {
    let mut reserved = Capacity::default();
    for (name, text) in amounts {
        let invalid = || format!("system-reserved: invalid quantity {text:?} for {name}");
        let bytes = || memory_bytes(text).with_context(invalid);
        match name.as_str() {
            "cpu" => reserved.cpu_milli = u64::try_from(cpu_milli(text).with_context(invalid)?)?,
            "memory" => reserved.memory_bytes = u64::try_from(bytes()?)?,
            "ephemeral-storage" => reserved.ephemeral_storage_bytes = u64::try_from(bytes()?)?,
            "pid" => {}
            _ => bail!(
                "system-reserved: unknown resource {name:?}: expected cpu, memory, ephemeral-storage or pid"
            ),
        }
    }
    Ok(reserved)
}

/// Parses the entry `pid` of `system-reserved`.
pub fn reserved_pids(amounts: &BTreeMap<String, String>) -> Result<Option<u64>> {
    let Some(text) = amounts.get("pid") else {
        return Ok(None);
    };
    let reserved = (text.parse())
        .with_context(|| format!("system-reserved: invalid pid {text:?}: expected a number"))?;
    if let Some(max) = kernel_max_pids().filter(|max| reserved >= *max) {
        bail!("system-reserved: pid must be less than the kernel's limit of {max} process IDs");
    }
    Ok(Some(reserved))
}

/// Parses `eviction-hard`. Signals that it does not list keep their defaults.
pub fn thresholds(texts: &BTreeMap<String, String>) -> Result<Thresholds> {
    let mut thresholds = Thresholds::default();
    for (signal, text) in texts {
        let invalid = || {
            format!("eviction-hard: invalid {signal} {text:?}: expected a quantity or a percentage")
        };
        let part = match text.strip_suffix('%') {
            Some(percent) => {
                let percent: u64 = percent.parse().with_context(invalid)?;
                if percent > 100 {
                    bail!(invalid());
                }
                Threshold::Percent(percent)
            }
            None => Threshold::Bytes(u64::try_from(memory_bytes(text).with_context(invalid)?)?),
        };
        match signal.as_str() {
            "memory.available" => thresholds.memory = part,
            "nodefs.available" => thresholds.disk = part,
            "nodefs.inodesFree" => thresholds.inodes = part,
            _ => bail!(
                "eviction-hard: unknown signal {signal:?}: expected memory.available, nodefs.available or nodefs.inodesFree"
            ),
        }
    }
    Ok(thresholds)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        pairs.iter().map(owned).collect()
    }

    #[test]
    fn parses_reservations_and_thresholds_like_kubelet() {
        let found = reserved(&map(&[("cpu", "500m"), ("memory", "1Gi")])).unwrap();
        assert_eq!((found.cpu_milli, found.memory_bytes), (500, 1 << 30));
        assert!(reserved(&map(&[("pods", "1")])).is_err());
        let pids = |text| reserved_pids(&map(&[("pid", text)])).ok();
        assert_eq!(["100", "-1", "99999999"].map(pids), [Some(Some(100)), None, None]);
        let found = thresholds(&map(&[("memory.available", "200Mi"), ("nodefs.available", "10%")]));
        let expected = Thresholds {
            memory: Threshold::Bytes(200 << 20),
            disk: Threshold::Percent(10),
            ..Thresholds::default()
        };
        assert_eq!(found.unwrap(), expected);
        for (signal, text) in
            [("memory.available", "x"), ("nodefs.available", "101%"), ("pid", "1")]
        {
            let parsed = thresholds(&map(&[(signal, text)]));
            assert!(parsed.is_err(), "{signal} {text}");
        }
    }
}
