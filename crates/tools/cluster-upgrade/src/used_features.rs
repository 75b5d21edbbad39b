//! Refuses a downgrade to a release that lacks a feature which the cluster uses.

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_apimachinery::volumes::is_btrfs_volume;
use kontiki_client::typed::Decode as _;
use kontiki_cluster_images::ClusterImage;
use kontiki_notifier::Destination;
use kontiki_routes::ingress::maintenance;
use kontiki_settings::{NAME, NOTIFY_TO, secret_keys};
use kontiki_upgrade::is_older;
use serde_json::Value;

use crate::cluster::{Cluster, RETRY_TIMEOUT, retry};
use crate::preparations::Affected;
use crate::rollout::Step;

const SYSTEM_CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const SYSTEM_SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const NOTIFY_PREFIX: &str = "notify.";
const NO_NOTIFICATIONS: &str = "sends no notifications. Run `kontiki config unset notify` to \
                                remove the settings in these objects";

struct Feature {
    /// The first version of which every build has the feature.
    since: &'static str,
    /// The API paths of the collections whose objects can use the feature.
    paths: &'static [&'static str],
    is_used_by: fn(&Value) -> bool,
    /// What the old version cannot do, and what the operator can do about that. It completes a
    /// sentence that starts with "That version".
    advice: &'static str,
}

impl Feature {
    fn is_lost(&self, running: &str, new: &str) -> bool {
        is_older(new, self.since) && is_older(new, running)
    }
}

const FEATURES: [Feature; 7] = [
    Feature {
        since: "0.3.0",
        paths: &["/api/v1/persistentvolumes"],
        is_used_by: is_btrfs_volume,
        advice: "cannot mount standby volumes. Copy the files of these volumes to other claims, \
                 and delete the volumes",
    },
    Feature {
        since: "0.3.0",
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
        since: "0.3.0",
        paths: &[SYSTEM_SECRETS],
        is_used_by: is_notification_secret,
        advice: NO_NOTIFICATIONS,
    },
    Feature {
        since: "0.3.0",
        paths: &[SYSTEM_CONFIG_MAPS],
        is_used_by: has_notification_settings,
        advice: NO_NOTIFICATIONS,
    },
    Feature {
        since: "0.4.0-dev",
        paths: &[SYSTEM_SECRETS],
        is_used_by: notifies_discord_or_teams,
        advice: "cannot notify Discord or Teams, and their URLs can stop all of its \
                 notifications. Set `notify.to` without them, to change this object",
    },
    Feature {
        since: "0.4.0-dev",
        paths: &[SYSTEM_CONFIG_MAPS],
        is_used_by: sets_period_for_deleted_volumes,
        advice: "deletes the files of a deleted claim at once. Run `kontiki config unset \
                 keep-deleted-volumes` to remove the setting in this object",
    },
    Feature {
        since: "0.4.0-dev",
        paths: &["/apis/networking.k8s.io/v1/ingresses"],
        is_used_by: is_under_maintenance,
        advice: "has no maintenance page, and would open these sites to visitors. End their \
                 maintenance first",
    },
];

pub async fn check(cluster: &Cluster, steps: &[Step<'_>]) -> Result<()> {
    let is_lost = |feature: &&Feature| {
        steps.iter().any(|it| feature.is_lost(&it.before.version, &it.source.binary.build.version))
    };
    let lost = FEATURES.iter().filter(is_lost);
    let lists = lost.flat_map(|feature| feature.paths.iter().map(move |it| (feature, *it)));
    let mut is_blocked = false;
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

fn notifies_discord_or_teams(object: &Value) -> bool {
    let name = &object["metadata"]["name"];
    let urls = || {
        let key = secret_keys().find(|it| it.key == NOTIFY_TO && *name == it.secret)?;
        let bytes = Secret::decode(object).ok()?.data?.remove(key.entry)?;
        Destination::parse_list(str::from_utf8(&bytes.0).ok()?).ok()
    };
    urls().is_some_and(|it| it.iter().any(Destination::is_discord_or_teams))
}

fn sets_period_for_deleted_volumes(config_map: &Value) -> bool {
    config_map["metadata"]["name"] == NAME && config_map["data"]["keep-deleted-volumes"].is_string()
}

fn is_under_maintenance(object: &Value) -> bool {
    Ingress::decode(object).is_ok_and(|it| maintenance::is_on(&it))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use kontiki_apimachinery::volumes::LOCAL_PATH;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_step_back_loses_features_and_only_the_later_ones() {
        let n_lost = |running, new| FEATURES.iter().filter(|it| it.is_lost(running, new)).count();
        assert_eq!(n_lost("0.4.0 (abc)", "0.2.0 (d601223a)"), FEATURES.len());
        assert_eq!(n_lost("0.4.0 (abc)", "0.3.0 (1ebeaf42)"), 3);
        assert_eq!(n_lost("0.4.1", "0.4.0"), 0);
        assert_eq!(n_lost("0.2.0", "0.3.0"), 0);
    }

    #[test]
    fn only_the_users_of_a_feature_prevent_the_step() {
        let volume =
            |handle| json!({"spec": {"csi": {"driver": LOCAL_PATH, "volumeHandle": handle}}});
        let pod = |host| {
            let image = format!("{host}/shop/web:{}", "0".repeat(64));
            json!({"spec": {"initContainers": [{"image": image}], "containers": [{"image": "a"}]}})
        };
        let object = |name, key: &str| json!({"metadata": {"name": name}, "data": {key: "true"}});
        let notify_to = |urls: &str| {
            let data = json!({"urls": ByteString(urls.into())});
            json!({"metadata": {"name": "kontiki-notify-to"}, "data": data})
        };
        let site = |is_on| json!({"metadata": {"annotations": {maintenance::SWITCH: is_on}}});
        let cases: [_; FEATURES.len()] = [
            (volume("pvc-a.btrfs"), volume("pvc-a")),
            (pod("kontiki.internal"), pod("registry.test")),
            (object("kontiki-notify-to", "urls"), object("kontiki-backup-credentials", "a")),
            (object(NAME, "notify.log-lines"), object(NAME, "access-log")),
            (notify_to("https://a.test/ teams+https://b.test/"), notify_to("https://a.test/teams")),
            (object(NAME, "keep-deleted-volumes"), object("other", "keep-deleted-volumes")),
            (site("true"), site("false")),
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
