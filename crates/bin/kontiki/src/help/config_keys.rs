//! Checks that `docs/reference/configuration.md` lists exactly the keys that the code accepts, and
//! the defaults of the cluster's settings.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_apimachinery::cluster_settings;
use kontiki_config::{
    AgentConfig, BackupConfig, GatewayConfig, S3Config, ServerConfig, VolumeBackupConfig,
};
use serde::de::DeserializeOwned;

const PAGE: &str = include_str!("../../../../../docs/reference/configuration.md");

/// The text below a heading of the second level.
fn section(title: &str) -> &'static str {
    PAGE.split("\n## ").find_map(|text| text.strip_prefix(title)?.strip_prefix('\n')).unwrap()
}

/// The contents of the code spans, without the brackets around the name of a table.
fn code_spans(text: &str) -> impl Iterator<Item = String> {
    text.split('`').skip(1).step_by(2).map(|span| span.trim_matches(['[', ']']).to_owned())
}

/// The keys in the first column of a section's tables, each with the cell of its default.
fn documented(title: &str) -> BTreeMap<String, &'static str> {
    let tables =
        section(title).split("\n\n").map(str::trim).filter(|block| block.starts_with("| key |"));
    let rows = tables.flat_map(str::lines).filter_map(|line| line.strip_prefix("| "));
    let rows = rows.map(|row| row.split(" | ").collect::<Vec<_>>());
    rows.flat_map(|cells| code_spans(cells[0]).map(move |key| (key, cells[1]))).collect()
}

/// The keys of a config, which serde lists when it meets an unknown one.
fn accepted<T: DeserializeOwned>() -> BTreeSet<String> {
    let error = kontiki_config::parse::<T>("unknown = 1").err().unwrap().to_string();
    code_spans(error.split_once("expected").unwrap().1).collect()
}

fn assert_same(title: &str, accepted: &BTreeSet<String>) {
    let documented: BTreeSet<_> = documented(title).into_keys().collect();
    let different: Vec<_> = documented.symmetric_difference(accepted).collect();
    assert!(different.is_empty(), "{title}: the page and the code differ in {different:?}");
}

#[test]
fn reference_has_the_cluster_settings_and_their_defaults() {
    let keys = cluster_settings::keys();
    let documented = documented("Cluster settings");
    assert_same("Cluster settings", &keys.keys().map(|key| (*key).to_owned()).collect());
    for (key, default) in keys.into_iter().filter(|(_, default)| !default.is_empty()) {
        assert_eq!(documented[key].trim_matches('`'), default, "{key}");
    }
}

#[test]
fn reference_has_the_keys_of_servers_agents_and_gateways() {
    assert_same("Server", &accepted::<ServerConfig>());
    assert_same("Agent", &accepted::<AgentConfig>());
    let mentioned: BTreeSet<_> = code_spans(section("Gateway")).collect();
    for key in accepted::<GatewayConfig>() {
        assert!(mentioned.contains(&key), "{key}");
    }
}

#[test]
fn reference_has_the_keys_of_the_backup_table() {
    let settings = cluster_settings::keys();
    let server = section("Server");
    for (prefix, keys) in [
        ("", accepted::<BackupConfig>()),
        ("s3.", accepted::<S3Config>()),
        ("volumes.", accepted::<VolumeBackupConfig>()),
    ] {
        for key in keys.iter().filter(|key| *key != "s3").map(|key| format!("{prefix}{key}")) {
            let is_setting = settings.contains_key(format!("backup.{key}").as_str());
            assert!(is_setting || server.contains(&format!("`{key}`")), "{key}");
        }
    }
}
