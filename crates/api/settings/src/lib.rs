//! The cluster-wide settings in the ConfigMap `kube-system/kontiki-settings`.
//!
//! The settings are stored in a ConfigMap instead of a config file. That way, all nodes and
//! control-plane replicas see the same values, a change needs no restart, and backups include the
//! settings. Admission refuses invalid values. Readers still skip an invalid or unknown key,
//! because another release may have stored it.
//!
//! Each key is declared once, in [`ClusterSettings`] or [`ReplicaSettings`]. Parsing, admission,
//! `kontiki config` and the tables in the manual follow from that declaration.

mod address_pool;
mod cluster;
mod declaration;
mod error;
mod parsers;
mod provider;
mod registries;
mod replica;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use self::address_pool::AddressPool;
pub use self::cluster::ClusterSettings;
pub use self::declaration::{Declaration, SecretKey};
pub use self::error::Error;
pub use self::parsers::{Disabled, Issuer, period};
pub use self::provider::FLOATING_IP_CONDITION;
pub use self::registries::{CREDENTIALS_SECRET, RegistryUrl};
pub use self::replica::{
    BACKUP_CREDENTIALS, NOTIFY_HEARTBEAT, NOTIFY_TO, ReplicaSettings, is_replica_key,
    replica_values, secret_key, secret_keys,
};

pub const NAMESPACE: &str = kontiki_apimachinery::meta::SYSTEM_NAMESPACE;
pub const NAME: &str = "kontiki-settings";

/// The declarations of all keys.
pub fn declarations() -> impl Iterator<Item = &'static Declaration> {
    ClusterSettings::DECLARATIONS.iter().chain(ReplicaSettings::DECLARATIONS)
}

/// All keys with their defaults. The default is empty if the key has no fixed one.
pub fn keys() -> BTreeMap<&'static str, &'static str> {
    declarations().map(|it| (it.key, it.default.unwrap_or_default())).collect()
}

/// Removes a byte order mark and surrounding whitespace from a value.
pub fn trimmed(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim()
}
