//! Checks that `docs/reference/configuration.md` lists exactly the keys that the code accepts. Run
//! these tests with `UPDATE_GOLDEN=1` to regenerate the page's tables of cluster settings from the
//! declarations in the code.

use std::collections::BTreeSet;

use kontiki_config::{
    AgentConfig, BackupConfig, GatewayConfig, S3Config, ServerConfig, VolumeBackupConfig,
};
use kontiki_settings::Declaration;
use serde::de::DeserializeOwned;

const PAGE: &str = include_str!("../../../../../docs/reference/configuration.md");

/// The text below a heading of the second level.
fn section(title: &str) -> &'static str {
    PAGE.split("\n## ").find_map(|text| text.strip_prefix(title)?.strip_prefix('\n')).unwrap()
}

/// Returns the contents of the code spans in `text`. The brackets around the name of a TOML table
/// are removed.
fn code_spans(text: &str) -> impl Iterator<Item = String> {
    text.split('`').skip(1).step_by(2).map(|span| span.trim_matches(['[', ']']).to_owned())
}

/// The keys in the first column of a section's tables.
fn documented(title: &str) -> BTreeSet<String> {
    let tables =
        section(title).split("\n\n").map(str::trim).filter(|block| block.starts_with("| key |"));
    let rows = tables.flat_map(str::lines).filter_map(|line| line.strip_prefix("| "));
    rows.flat_map(|row| code_spans(row.split(" | ").next().unwrap())).collect()
}

/// Returns the keys that the config type `T` accepts. They are taken from serde's error message for
/// an unknown key, which lists all expected keys.
fn accepted<T: DeserializeOwned>() -> BTreeSet<String> {
    let error = kontiki_config::parse::<T>("unknown = 1").err().unwrap().to_string();
    code_spans(error.split_once("expected").unwrap().1).collect()
}

fn assert_same(title: &str, accepted: &BTreeSet<String>) {
    let documented = documented(title);
    let different: Vec<_> = documented.symmetric_difference(accepted).collect();
    assert!(different.is_empty(), "{title}: the page and the code differ in {different:?}");
}

/// The table of the keys whose first part is `group`. Keys without a dot have the group "".
fn settings_table(group: &str) -> String {
    let mut table = "| key | default | meaning |\n|---|---|---|".to_owned();
    for Declaration { key, default, otherwise, help, secret } in kontiki_settings::declarations() {
        if key.split_once('.').map_or("", |(first, _)| first) != group {
            continue;
        }
        let default = match default {
            Some(default) => format!("`{default}`"),
            None => otherwise.unwrap_or("none").to_owned(),
        };
        let mut help = help.concat().trim().to_owned();
        if let Some(stored) = secret {
            help += &format!(
                " The value is stored in the entry `{}` of the Secret `kube-system/{}`.",
                stored.entry, stored.secret
            );
        }
        table += &format!("\n| `{key}` | {default} | {help} |");
    }
    table
}

#[test]
fn reference_has_the_cluster_settings_and_their_defaults() {
    let groups = kontiki_settings::declarations()
        .map(|declared| declared.key.split_once('.').map_or("", |(first, _)| first));
    let mut page = PAGE.to_owned();
    for group in groups.collect::<BTreeSet<_>>() {
        let marker = format!("<!-- Generated from the declarations of `{group}*`. -->\n\n");
        let start = page.find(&marker).unwrap_or_else(|| panic!("the page lacks {marker}"));
        let start = start + marker.len();
        let end = start + page[start..].find("\n\n").unwrap();
        page.replace_range(start..end, &settings_table(group));
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        let pages =
            std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference");
        std::fs::write(pages.join("configuration.md"), page).unwrap();
    } else {
        assert!(page == PAGE, "configuration.md is outdated; run this test with UPDATE_GOLDEN=1");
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
    let settings = kontiki_settings::keys();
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
