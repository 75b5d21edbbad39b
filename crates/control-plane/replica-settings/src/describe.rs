//! Lists a replica's settings for `kontiki config list`: the value that is in effect for each key,
//! and where that value comes from.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_client::settings::{Setting, Source};
use kontiki_config::{BackupConfig, InheritedSettings, ServerConfig, memory};
use kontiki_settings::{
    BACKUP_CREDENTIALS, ClusterSettings, is_replica_key, keys, secret_key, trimmed,
};
use serde_json::{Value, json};

use crate::stored::Stored;
use crate::values::{AUTHENTICATION, BACKUP, EVENT_TTL, PROFILES, STORE_QUOTA, Values, group_of};

/// The placeholder that is shown instead of a value that contains credentials.
const HIDDEN: &str = "(hidden)";

/// The settings in this replica's config file.
pub(crate) struct Config<'a> {
    config: &'a ServerConfig,
    inherited: InheritedSettings,
    /// The cluster-wide keys that the config file sets. Their values are formatted as they would be
    /// in the store.
    values: Values,
}

impl<'a> Config<'a> {
    /// `authentication` is the content of the file that `authentication-config` names.
    pub(crate) fn new(config: &'a ServerConfig, authentication: Option<Value>) -> Self {
        let profiles = &config.scheduler_profiles;
        let plain = [
            (AUTHENTICATION, authentication.map(|tree| tree.to_string())),
            (EVENT_TTL, config.event_ttl.clone()),
            (PROFILES, (!profiles.is_empty()).then(|| json!(profiles).to_string())),
            (STORE_QUOTA, config.store_quota.map(|it| it.to_string())),
        ];
        let mut values = config.backup.as_ref().map(backup_values).unwrap_or_default();
        values.extend(plain.into_iter().filter_map(|(key, text)| Some((key.to_owned(), text?))));
        // The replica has already read this file at startup. Here it only serves to report the
        // source of a value, so an error can be ignored.
        let inherited = InheritedSettings::load(&config.data_dir).unwrap_or_default();
        Self { config, inherited, values }
    }

    /// Lists the cluster-wide settings, which should have the same value on all replicas.
    pub(crate) fn cluster_keys(&self, stored: &Stored) -> Vec<Setting> {
        let mut problems = stored.problems.clone();
        let mut in_store = stored.values.clone();
        let others = stored.data.iter().filter(|(key, _)| !is_replica_key(key));
        in_store.extend(others.map(|(key, text)| (key.clone(), trimmed(text).to_owned())));
        in_store.retain(|_, text| !text.is_empty());
        for (key, error) in ClusterSettings::parse(&stored.data).1 {
            if !is_replica_key(key) {
                in_store.remove(key);
            }
            problems.insert(key.to_owned(), error.to_string());
        }
        let replaced: BTreeSet<&str> = in_store.keys().map(|key| group_of(key)).collect();
        let mut defaults: BTreeMap<&str, &str> = problems.keys().map(|key| (&**key, "")).collect();
        for (key, default) in keys() {
            defaults.insert(key, default);
        }
        let mut settings = Vec::new();
        for (key, default) in defaults {
            let in_file = self.values.get(key);
            let is_replaced = replaced.contains(group_of(key));
            let (value, source) = match (in_store.get(key), in_file) {
                (Some(_), _) if secret_key(key).is_some() => (Some(HIDDEN.into()), Source::Store),
                (Some(text), _) => (Some(text.clone()), Source::Store),
                (None, Some(text)) if !is_replaced => (Some(text.clone()), self.source_of(key)),
                _ if key == STORE_QUOTA => (self.default_quota(), Source::Default),
                _ => ((!default.is_empty()).then(|| default.to_owned()), Source::Default),
            };
            let overrides_file = is_replaced && in_file.is_some();
            let problem = problems.get(key).cloned();
            settings.push(Setting { key: key.to_owned(), value, source, overrides_file, problem });
        }
        derive_volume_defaults(&mut settings);
        settings.extend(self.shared_keys());
        settings
    }

    fn source_of(&self, key: &str) -> Source {
        let is_inherited =
            group_of(key) == BACKUP && json!(self.inherited.backup) == json!(self.config.backup);
        if is_inherited { Source::Inherited } else { Source::File }
    }

    fn default_quota(&self) -> Option<String> {
        let memory_bytes = memory::of_replica(&self.config.data_dir).ok()?;
        Some((self.config.memory_budget(memory_bytes).ok()?.quota_bytes >> 20).to_string())
    }

    /// Lists the settings for networks and node ports, which only change when a replica restarts.
    fn shared_keys(&self) -> impl Iterator<Item = Setting> {
        self.config.shared().into_iter().map(|(key, text)| {
            let is_inherited = self.inherited.shared.get(&key) == Some(&text);
            let source = if is_inherited && !self.config.stated.contains(&key) {
                Source::Inherited
            } else if self.config.states(&key) {
                Source::File
            } else {
                Source::Default
            };
            // Normalize the value, so that replicas that spell the same network differently do not
            // appear to disagree.
            let value = Some(text.replace(' ', "").to_ascii_lowercase());
            Setting { key, value, source, overrides_file: false, problem: None }
        })
    }

    /// Lists the settings that only concern this machine. `[join]` is left out, because it may
    /// contain a token.
    pub(crate) fn machine_keys(&self) -> Vec<Setting> {
        let ServerConfig { listen, peer_listen, .. } = *self.config;
        // Fill in the detected name and addresses, so that these values are reported as defaults.
        let detected = ServerConfig { listen, peer_listen, ..ServerConfig::default() }.complete();
        let ServerConfig { listen, peer_listen, .. } = ServerConfig::default();
        let defaults =
            all_values(&ServerConfig { listen, peer_listen, ..detected.unwrap_or_default() });
        let shared = self.config.shared();
        let is_own = |key: &str| {
            !is_replica_key(key) && !shared.contains_key(key) && key != BACKUP && key != "join"
        };
        let own = all_values(self.config).into_iter().filter(|(key, _)| is_own(key));
        own.map(|(key, value)| Setting {
            source: if defaults.get(&key) == Some(&value) { Source::Default } else { Source::File },
            key,
            value,
            overrides_file: false,
            problem: None,
        })
        .collect()
    }
}

fn all_values(config: &ServerConfig) -> BTreeMap<String, Option<String>> {
    // Unlike `json!`, this does not panic if a path is not UTF-8.
    let mut tree = serde_json::to_value(config).unwrap_or_default();
    // Add these keys explicitly, because serialization omits their default values.
    tree["dashboard"] = config.dashboard.into();
    tree["local-certificates"] = config.local_certificates.into();
    tree["relaxed-timing"] = config.has_relaxed_timing().into();
    tree["remote-upgrade"] = config.remote_upgrade.unwrap_or(true).into();
    let fields = tree.as_object().into_iter().flatten();
    fields.map(|(key, value)| (key.clone(), text(value))).collect()
}

/// A value as the command line shows it; `None` if it is empty.
fn text(value: &Value) -> Option<String> {
    let text = match value {
        Value::Null => return None,
        Value::String(text) => text.trim().to_owned(),
        Value::Array(items) => items.iter().filter_map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    };
    (!text.is_empty()).then_some(text)
}

/// The keys of a `[backup]` table that differ from their defaults.
fn backup_values(config: &BackupConfig) -> Values {
    let tree = json!(config);
    let defaults = keys();
    let mut values = Values::new();
    for (key, default) in defaults.into_iter().filter(|(key, _)| group_of(key) == BACKUP) {
        let found = match key {
            "backup.volumes" => Some(config.volumes.is_some().to_string()),
            "backup.s3.ca-bundle" => text(&tree["s3"]["ca-file"]).map(|it| format!("(in {it})")),
            BACKUP_CREDENTIALS => text(&tree["s3"]["credentials-file"]).map(|_| HIDDEN.to_owned()),
            _ => text(key.split('.').skip(1).fold(&tree, |tree, part| &tree[part])),
        };
        values.extend(found.filter(|it| it != default).map(|it| (key.to_owned(), it)));
    }
    values
}

/// Fills in the defaults for backups of volumes, which are the `interval` and `keep` of the
/// cluster's own backups.
fn derive_volume_defaults(settings: &mut [Setting]) {
    for (key, parent) in
        [("backup.volumes.interval", "backup.interval"), ("backup.volumes.keep", "backup.keep")]
    {
        let value = settings.iter().find(|it| it.key == parent).and_then(|it| it.value.clone());
        if let Some(setting) = settings.iter_mut().find(|it| it.key == key && it.value.is_none()) {
            setting.value = value;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(pairs: &[(&str, &str)]) -> Values {
        pairs.iter().map(|&(key, text)| (key.to_owned(), text.to_owned())).collect()
    }

    fn config() -> ServerConfig {
        let text = "data-dir = '/none'\nevent-ttl = '5m'\nnode-port-last = 31000\n\
            [join]\nendpoint = 'a:1'\ntoken = 'canary'\n[backup]\nto = '/file'\nkeep = 3";
        kontiki_config::parse(text).unwrap()
    }

    fn summary(settings: &[Setting], key: &str) -> (String, Source, bool) {
        let found = settings.iter().find(|it| it.key == key).unwrap();
        (found.value.clone().unwrap_or_default(), found.source, found.overrides_file)
    }

    #[test]
    fn stored_group_replaces_the_whole_table_of_the_file() {
        let config = config();
        let config = Config::new(&config, None);
        let before = config.cluster_keys(&Stored::default());
        assert_eq!(summary(&before, "backup.keep"), ("3".into(), Source::File, false));
        assert_eq!(summary(&before, "backup.volumes.keep"), ("3".into(), Source::Default, false));
        let stored = Stored {
            values: values(&[("backup.to", "s3://b"), (BACKUP_CREDENTIALS, "canary")]),
            ..Stored::default()
        };
        let after = config.cluster_keys(&stored);
        assert_eq!(summary(&after, "backup.to"), ("s3://b".into(), Source::Store, true));
        assert_eq!(summary(&after, "backup.keep"), ("48".into(), Source::Default, true));
        assert_eq!(summary(&after, BACKUP_CREDENTIALS), (HIDDEN.into(), Source::Store, false));
        assert_eq!(summary(&after, "event-ttl"), ("5m".into(), Source::File, false));
        assert_eq!(summary(&after, "node-port-last"), ("31000".into(), Source::File, false));
    }

    #[test]
    fn invalid_and_unknown_keys_are_listed_with_their_problem() {
        let data = values(&[("access-log", "often"), ("later", "canary"), ("disable", "dns\n")]);
        let settings =
            Config::new(&config(), None).cluster_keys(&Stored { data, ..Stored::default() });
        assert_eq!(summary(&settings, "access-log"), ("false".into(), Source::Default, false));
        assert_eq!(summary(&settings, "disable"), ("dns".into(), Source::Store, false));
        let troubled = settings.iter().filter(|it| it.problem.is_some());
        assert_eq!(troubled.map(|it| &*it.key).collect::<Vec<_>>(), ["access-log", "later"]);
        assert!(!json!(settings).to_string().contains("canary"));
    }

    #[test]
    fn machine_keys_leave_out_the_join_token() {
        let config = config().complete().unwrap();
        let settings = Config::new(&config, None).machine_keys();
        assert_eq!(summary(&settings, "data-dir"), ("/none".into(), Source::File, false));
        assert_eq!(summary(&settings, "dashboard"), ("true".into(), Source::Default, false));
        assert_eq!(summary(&settings, "name").1, Source::Default);
        assert!(!json!(settings).to_string().contains("canary"));
    }
}
