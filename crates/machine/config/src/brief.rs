//! Writes a config with only the keys that differ from the defaults.

use std::collections::BTreeSet;

use anyhow::Result;
use serde::Serialize;
use toml::Table;

/// The TOML text of a config, without the keys that have their default values. Such a file picks up
/// the defaults of later versions. An earlier version can also read it, because the file has no new
/// keys unless somebody has set them.
pub fn without_defaults<T: Serialize + Default>(config: &T) -> Result<String> {
    without_defaults_except(config, &BTreeSet::new())
}

/// Like [`without_defaults`], but writes the `kept` keys whatever their values are.
pub fn without_defaults_except<T: Serialize + Default>(
    config: &T,
    kept: &BTreeSet<String>,
) -> Result<String> {
    let defaults = Table::try_from(T::default())?;
    let mut table = Table::try_from(config)?;
    table.retain(|key, value| kept.contains(key) || defaults.get(key) != Some(value));
    Ok(toml::to_string(&table)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AgentConfig, JoinConfig};

    #[test]
    fn only_changed_keys_are_written_and_text_stays_text() {
        assert_eq!(without_defaults(&AgentConfig::default()).unwrap(), "");
        let config = AgentConfig {
            node_name: "a\"\nhollow = 1".into(),
            join: Some(JoinConfig {
                endpoint: "b:1".into(),
                token: String::new(),
                token_file: Some("/c".into()),
            }),
            ..AgentConfig::default()
        };
        let text = without_defaults(&config).unwrap();
        let table: Table = toml::from_str(&text).unwrap();
        assert_eq!(table.len(), 2, "{text}");
        assert_eq!(table["join"].as_table().unwrap().len(), 2, "{text}");
        let read: AgentConfig = toml::from_str(&text).unwrap();
        assert_eq!((read.node_name, read.join), (config.node_name, config.join));
    }
}
