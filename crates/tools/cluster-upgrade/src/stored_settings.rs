//! Refuses a downgrade if the cluster has settings in its store that the older release would
//! ignore. Such a downgrade would silently turn off the cluster's backups or its OIDC logins.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::ConfigMap;
use kontiki_settings::{NAME, NAMESPACE, replica_values};
use kontiki_upgrade::Build;

use super::cluster::{Cluster, RETRY_TIMEOUT, retry};
use super::rollout::Step;

/// The first version whose replicas take their settings from the store.
const FIRST_VERSION: &str = "0.3.0-dev";

pub async fn check(cluster: &Cluster, steps: &[Step<'_>]) -> Result<()> {
    let loses_settings = |step: &Step| {
        step.target.is_replica() && loses_support(&step.before.version, &step.source.binary.build)
    };
    if !steps.iter().any(loses_settings) {
        return Ok(());
    }
    let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{NAME}");
    let settings: Option<ConfigMap> =
        retry(RETRY_TIMEOUT, async || cluster.get(&path).await).await?;
    ensure_none_is_set(&settings.and_then(|it| it.data).unwrap_or_default())
}

fn loses_support(running_version: &str, new: &Build) -> bool {
    new.is_older_than(FIRST_VERSION) && new.is_older_than(running_version)
}

fn ensure_none_is_set(data: &BTreeMap<String, String>) -> Result<()> {
    let keys = Vec::from_iter(replica_values(data).into_keys());
    ensure!(
        keys.is_empty(),
        "that version would ignore the cluster's settings {}. Put them into each replica's config \
         file, and remove them with `kontiki config unset`. Nothing was changed.",
        keys.join(", ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_step_back_to_an_old_release_loses_settings() {
        for (running, new, expected) in [
            ("0.3.0-dev (abc)", "0.2.0 (def)", true),
            ("0.4.0", "0.3.0", false),
            ("0.2.0", "0.2.0", false),
            ("0.2.0", "0.3.0-dev", false),
        ] {
            let build = Build { version: new.into(), store_format: 3 };
            assert_eq!(loses_support(running, &build), expected, "{running} to {new}");
        }
    }

    #[test]
    fn only_the_keys_of_replicas_prevent_the_step() {
        let mut data = BTreeMap::from([("access-log".to_owned(), "true".to_owned())]);
        ensure_none_is_set(&data).unwrap();
        data.insert("backup.to".into(), "/mnt/backups".into());
        let error = ensure_none_is_set(&data).unwrap_err().to_string();
        assert!(error.contains("settings backup.to. Put"), "{error}");
    }
}
