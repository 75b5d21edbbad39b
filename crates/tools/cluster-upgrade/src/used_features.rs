//! Refuses a downgrade to a release that lacks a feature which the cluster uses.

use anyhow::{Context as _, Result, ensure};
use kontiki_apimachinery::volumes::is_btrfs_volume;
use kontiki_cluster_images::ClusterImage;
use kontiki_settings::{NAME, secret_keys};
use serde_json::Value;

use crate::cluster::{Cluster, RETRY_TIMEOUT, retry};
use crate::preparations::Affected;
use crate::rollout::Step;

/// The first release that has everything in `FEATURES`. Its development builds may lack some.
const FIRST_VERSION: &str = "0.3.0";
const NOTIFY_PREFIX: &str = "notify.";
const NO_NOTIFICATIONS: &str = "sends no notifications. Run `kontiki config unset notify` to \
                                remove the settings in these objects";

struct Feature {
    /// The API paths of the collections whose objects can use the feature.
    paths: &'static [&'static str],
    is_used_by: fn(&Value) -> bool,
    /// What the old version cannot do, and what the operator can do about that. It completes a
    /// sentence that starts with "That version".
    advice: &'static str,
}

const FEATURES: [Feature; 4] = [
    Feature {
        paths: &["/api/v1/persistentvolumes"],
        is_used_by: is_btrfs_volume,
        advice: "cannot mount standby volumes. Copy the files of these volumes to other claims, \
                 and delete the volumes",
    },
    Feature {
        // Workloads are checked too, because they may have no pod at the moment.
        paths: &[
            "/api/v1/pods",
            "/apis/apps/v1/daemonsets",
            "/apis/apps/v1/deployments",
            "/apis/apps/v1/statefulsets",
            "/apis/batch/v1/cronjobs",
            "/apis/batch/v1/jobs",
        ],
        is_used_by: runs_cluster_image,
        advice: "cannot pull the images that the cluster keeps. Give these pods and workloads \
                 other images",
    },
    Feature {
        paths: &["/api/v1/namespaces/kube-system/secrets"],
        is_used_by: is_notification_secret,
        advice: NO_NOTIFICATIONS,
    },
    Feature {
        paths: &["/api/v1/namespaces/kube-system/configmaps"],
        is_used_by: has_notification_settings,
        advice: NO_NOTIFICATIONS,
    },
];

pub async fn check(cluster: &Cluster, steps: &[Step<'_>]) -> Result<()> {
    let goes_back = |step: &Step| {
        let new = &step.source.binary.build;
        new.is_older_than(FIRST_VERSION) && new.is_older_than(&step.before.version)
    };
    if !steps.iter().any(goes_back) {
        return Ok(());
    }
    let mut is_blocked = false;
    let lists =
        FEATURES.iter().flat_map(|feature| feature.paths.iter().map(move |it| (feature, *it)));
    for (feature, path) in lists {
        let users = retry(RETRY_TIMEOUT, async || {
            let mut users = Affected::default();
            let visit = |object: &Value| {
                if (feature.is_used_by)(object) {
                    users.add(path, object);
                }
            };
            cluster.visit(path, visit).await?;
            Ok(users)
        });
        let users = users.await.with_context(|| format!("cannot read {path}"))?;
        if !users.is_empty() {
            users.print(&format!("That version {}:", feature.advice));
            is_blocked = true;
        }
    }
    ensure!(
        !is_blocked,
        "the cluster cannot go back to that version, for the reasons above. Nothing was changed."
    );
    Ok(())
}

fn runs_cluster_image(object: &Value) -> bool {
    let templates = ["/spec/jobTemplate/spec/template", "/spec/template"];
    let pod = templates.iter().find_map(|it| object.pointer(it)).unwrap_or(object);
    let lists = ["initContainers", "containers"].map(|it| pod["spec"][it].as_array());
    let mut images = lists.into_iter().flatten().flatten().filter_map(|it| it["image"].as_str());
    images.any(|image| ClusterImage::parse(image).is_some())
}

fn is_notification_secret(secret: &Value) -> bool {
    let name = &secret["metadata"]["name"];
    secret_keys().any(|it| it.key.starts_with(NOTIFY_PREFIX) && *name == it.secret)
}

fn has_notification_settings(config_map: &Value) -> bool {
    let mut keys = config_map["data"].as_object().into_iter().flat_map(|it| it.keys());
    config_map["metadata"]["name"] == NAME && keys.any(|it| it.starts_with(NOTIFY_PREFIX))
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::volumes::LOCAL_PATH;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_users_of_a_feature_prevent_the_step() {
        let volume =
            |handle| json!({"spec": {"csi": {"driver": LOCAL_PATH, "volumeHandle": handle}}});
        let pod = |host| {
            let image = format!("{host}/shop/web:{}", "0".repeat(64));
            json!({"spec": {"initContainers": [{"image": image}], "containers": [{"image": "a"}]}})
        };
        let object = |name, key: &str| json!({"metadata": {"name": name}, "data": {key: "true"}});
        let cases = [
            (volume("pvc-a.btrfs"), volume("pvc-a")),
            (pod("kontiki.internal"), pod("registry.test")),
            (object("kontiki-notify-to", "urls"), object("kontiki-backup-credentials", "a")),
            (object(NAME, "notify.log-lines"), object(NAME, "access-log")),
        ];
        for (feature, (user, other)) in FEATURES.iter().zip(cases) {
            assert_eq!(
                [&user, &other].map(feature.is_used_by),
                [true, false],
                "{}",
                feature.advice
            );
        }
        let workload = json!({"spec": {"template": pod("kontiki.internal")}});
        assert!(runs_cluster_image(&workload));
        assert!(runs_cluster_image(&json!({"spec": {"jobTemplate": workload}})));
    }
}
