//! Cluster-wide settings that a replica has inherited: from the snapshot that it was restored from,
//! or from the cluster that it has joined. They apply to the keys that its config does not set.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::{BackupConfig, ServerConfig};

/// The file of the inherited settings, in the data directory.
pub const INHERITED: &str = "inherited.toml";

/// The content of [`INHERITED`].
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct InheritedSettings {
    /// Whether the settings were derived from the objects of a snapshot that had no settings. They
    /// may then be wrong.
    pub assumed: bool,
    /// Values of the keys of [`ServerConfig::shared`].
    pub shared: BTreeMap<String, String>,
    pub backup: Option<BackupConfig>,
}

impl InheritedSettings {
    /// Empty for a replica that has inherited nothing.
    pub fn load(data_dir: &Path) -> Result<Self> {
        let path = data_dir.join(INHERITED);
        if path.exists() { super::load(&path) } else { Ok(Self::default()) }
    }

    pub fn save(&self, data_dir: &Path) -> Result<()> {
        super::save(&data_dir.join(INHERITED), self)
    }

    /// Fills in the shared keys that `config` does not set, and returns a warning for each
    /// inherited value that `config` overrides. Overriding a network is an error, because nodes and
    /// Services keep their addresses. The pod network may grow, though.
    pub fn apply(&self, config: &mut ServerConfig) -> Result<Vec<String>> {
        let path = config.data_dir.join(INHERITED);
        let mut warnings = Vec::new();
        for (key, own) in config.shared() {
            let inherited = self.shared.get(&key);
            let Some(value) = inherited.filter(|it| !is_same_value(it, &own)) else {
                continue;
            };
            if !config.states(&key) {
                let set = config.set_shared(&key, value);
                set.with_context(|| format!("cannot use {key} of {}", path.display()))?;
            } else if is_growth(&key, value, &own) {
                continue;
            } else if key.ends_with("-cidr") && !self.assumed {
                let rule = match key.as_str() {
                    "cluster-cidr" => "It can only change to a larger network that contains it",
                    _ => "It cannot change",
                };
                bail!(
                    "{key} is {own}, but this cluster has {value} (see {}). {rule}. Remove the \
                     key from the config, or the flag from the command line.",
                    path.display()
                );
            } else {
                warnings.push(format!(
                    "{key} is set to {own}, which overrides the cluster's value {value} in {}. \
                     Set the same value on all replicas.",
                    path.display()
                ));
            }
        }
        Ok(warnings)
    }
}

/// Whether a shared key's new value is a pod network that contains the old one, in the same address
/// families. All nodes can then keep their ranges.
pub fn is_growth(key: &str, old: &str, new: &str) -> bool {
    let parse = |text: &str| text.parse::<super::ClusterNetwork>().ok();
    let (Some(old), Some(new)) = (parse(old), parse(new)) else {
        return false;
    };
    key == "cluster-cidr"
        && old.ipv6.is_some() == new.ipv6.is_some()
        && new.networks().zip(old.networks()).all(|(new, old)| new.contains(&old))
}

/// Compares networks by value, because a list of them may be written with spaces, and an IPv6
/// network in several ways.
fn is_same_value(one: &str, other: &str) -> bool {
    let parse = |text: &str| text.parse::<super::ClusterNetwork>().ok();
    one == other || (parse(one).is_some() && parse(one) == parse(other))
}

impl ServerConfig {
    /// The settings that must be equal on all replicas, by their config keys.
    pub fn shared(&self) -> BTreeMap<String, String> {
        let settings = [
            ("cluster-cidr", self.cluster_cidr.clone()),
            ("service-cidr", self.service_cidr.clone()),
            ("node-port-first", self.node_port_first.to_string()),
            ("node-port-last", self.node_port_last.to_string()),
        ];
        settings.map(|(name, value)| (name.to_owned(), value)).into()
    }

    fn set_shared(&mut self, key: &str, value: &str) -> Result<()> {
        match key {
            "cluster-cidr" => value.clone_into(&mut self.cluster_cidr),
            "service-cidr" => value.clone_into(&mut self.service_cidr),
            "node-port-first" => self.node_port_first = value.parse()?,
            "node-port-last" => self.node_port_last = value.parse()?,
            _ => bail!("set it to {value} in the config"),
        }
        Ok(())
    }

    /// Whether the user has chosen the value of a shared key, even if it is the default.
    pub fn states(&self, key: &str) -> bool {
        self.stated.contains(key) || self.shared().get(key) != Self::default().shared().get(key)
    }

    /// The shared keys that a config file contains.
    pub fn shared_keys_in(path: &Path) -> Result<BTreeSet<String>> {
        let keys: BTreeMap<String, IgnoredAny> = super::load(path)?;
        let shared = Self::default().shared().into_keys();
        Ok(shared.filter(|key| keys.contains_key(key)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inherited(assumed: bool) -> InheritedSettings {
        let cluster = ServerConfig {
            cluster_cidr: "10.50.0.0/16,fd00::/56".into(),
            service_cidr: "10.60.0.0/16,fd01::/112".into(),
            node_port_first: 20000,
            node_port_last: 21000,
            ..ServerConfig::default()
        };
        InheritedSettings { assumed, shared: cluster.shared(), backup: None }
    }

    fn config(text: &str) -> ServerConfig {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        ServerConfig {
            stated: ServerConfig::shared_keys_in(file.path()).unwrap(),
            ..crate::load(file.path()).unwrap()
        }
    }

    #[test]
    fn keys_that_are_not_stated_are_inherited() {
        let mut config = config("log = 'warn'");
        assert!(inherited(false).apply(&mut config).unwrap().is_empty());
        assert_eq!(config.shared(), inherited(false).shared);
    }

    #[test]
    fn another_network_is_refused_even_if_it_is_the_default() {
        for network in ["10.244.0.0/16", "10.7.0.0/16"] {
            let mut config = config(&format!("cluster-cidr = '{network}'"));
            let error = inherited(false).apply(&mut config).unwrap_err().to_string();
            assert!(error.contains(network), "{error}");
            assert!(error.contains("10.50.0.0/16"), "{error}");
        }
        let mut respelled = config("cluster-cidr = '10.50.0.0/16, FD00:0::/56'");
        assert!(inherited(false).apply(&mut respelled).unwrap().is_empty());
    }

    #[test]
    fn only_the_pod_network_may_grow() {
        for (key, network, is_accepted) in [
            ("cluster-cidr", "10.48.0.0/14,fd00::/56", true),
            ("cluster-cidr", "10.48.0.0/14,fd00::/48", true),
            ("cluster-cidr", "10.48.0.0/14,fd00::/60", false),
            ("cluster-cidr", "10.48.0.0/14", false),
            ("cluster-cidr", "10.52.0.0/14,fd00::/56", false),
            ("cluster-cidr", "10.50.0.0/17,fd00::/56", false),
            ("service-cidr", "10.60.0.0/14,fd01::/112", false),
        ] {
            let mut config = config(&format!("{key} = '{network}'"));
            let warnings = inherited(false).apply(&mut config).ok();
            assert_eq!(warnings, is_accepted.then(Vec::new), "{network}");
            assert_eq!(config.shared()[key], network);
        }
    }

    #[test]
    fn ports_and_assumed_networks_are_overridden_with_a_warning() {
        for (assumed, key, text, value) in [
            (false, "node-port-last", "32767", "32767"),
            (true, "cluster-cidr", "'10.7.0.0/16'", "10.7.0.0/16"),
        ] {
            let mut config = config(&format!("{key} = {text}"));
            let warnings = inherited(assumed).apply(&mut config).unwrap();
            assert!(matches!(&warnings[..], [only] if only.starts_with(key)));
            assert_eq!(config.shared()[key], value);
        }
    }
}
