//! Parses the settings of notifications.

use anyhow::{Result, ensure};
use kontiki_base::cluster_id::lineage;
use kontiki_notifier::{Config, Destination, Heartbeat};
use kontiki_outbound::Trust;
use kontiki_settings::{NOTIFY_HEARTBEAT, NOTIFY_TO, ReplicaSettings};

use crate::values::{NOTIFY_CLUSTER_ID, Values, parse};

const MAX_NAME_CHARS: usize = 63;

/// Parses the `notify.*` keys. The caller must still pass the cluster's name through
/// [`cluster_label`].
pub(crate) fn config(values: &Values, declared: &ReplicaSettings) -> Result<Config> {
    Ok(Config {
        cluster: parse(values, "notify.cluster-name", cluster_name)?.unwrap_or_default(),
        destinations: parse(values, NOTIFY_TO, |text| Ok(Destination::parse_list(text)?))?
            .unwrap_or_default(),
        heartbeat: parse(values, NOTIFY_HEARTBEAT, |text| Ok(Heartbeat::parse(text)?))?,
        log_lines: declared.notify_log_lines,
        ca_bundle: parse(values, "notify.ca-bundle", ca_bundle)?,
    })
}

/// Whether an administrator has said that this cluster replaces the original cluster, from which it
/// was restored.
pub(crate) fn is_successor(values: &Values, cluster_id: &str) -> bool {
    values.get(NOTIFY_CLUSTER_ID).is_some_and(|id| id == cluster_id)
}

/// The name of the cluster in notifications. A restored cluster has the same settings as the
/// original, so its name also includes the part of its ID that differs.
pub(crate) fn cluster_label(name: &str, values: &Values, cluster_id: &str) -> String {
    let name = if name.is_empty() { lineage(cluster_id) } else { name };
    match cluster_id.split_once('+') {
        Some((_, generation)) if !is_successor(values, cluster_id) => {
            format!("{name} (restored, {generation})")
        }
        _ => name.to_owned(),
    }
}

fn cluster_name(text: &str) -> Result<String> {
    ensure!(
        text.chars().count() <= MAX_NAME_CHARS && !text.contains(char::is_control),
        "expected one line of at most {MAX_NAME_CHARS} characters"
    );
    Ok(text.to_owned())
}

fn ca_bundle(text: &str) -> Result<String> {
    // Refuse a private key, because many users can read the ConfigMap.
    ensure!(
        !text.contains("PRIVATE KEY-----"),
        "expected certificates in PEM format, without a key"
    );
    Trust::from_pem(text)?;
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_copy_is_told_apart_until_it_is_declared_the_successor() {
        let values = Values::from([(NOTIFY_CLUSTER_ID.to_owned(), "c+1-a".to_owned())]);
        assert_eq!(cluster_label("", &Values::new(), "c"), "c");
        assert_eq!(cluster_label("prod", &Values::new(), "c+1-a"), "prod (restored, 1-a)");
        assert_eq!(cluster_label("prod", &values, "c+1-a"), "prod");
        assert_eq!(cluster_label("", &values, "c+2-b"), "c (restored, 2-b)");
    }
}
