//! Passes the cluster's registry settings to the runtime. Settings that the runtime cannot apply
//! are reported as Events of the node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::node::NodeInfo;
use kontiki_base::resources::{NODE_SETTINGS, OWN_NODE, REGISTRY_CREDENTIALS};
use kontiki_runtime::registries::{Insecure, Mirror, Registries};
use kontiki_settings::{CREDENTIALS_SECRET, ClusterSettings, NAME, NAMESPACE, RegistryUrl};
use kontiki_traffic::parse_settings;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::{ImageManager, credentials};

/// Pulls apply the settings themselves; this interval only delays warnings and removals.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Settings that had warnings are applied again at this interval, in case the cause is gone.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// Shorter failures, as during a restart of the runtime, cause no warning.
const FAILURE_GRACE: Duration = Duration::from_secs(30);
const WARNING_REASON: &str = "RegistrySettingsNotApplied";

#[derive(Default)]
pub(super) struct State {
    applied: Option<Applied>,
    /// When to warn if the runtime still fails; `None` after a success.
    warn_at: Option<Instant>,
}

impl State {
    /// Records a failure, and returns whether a warning is due.
    fn record_failure(&mut self, now: Instant) -> bool {
        let is_due = *self.warn_at.get_or_insert(now + FAILURE_GRACE) <= now;
        if is_due {
            self.warn_at = Some(now + RETRY_INTERVAL);
        }
        is_due
    }
}

/// What the runtime has been given last.
struct Applied {
    /// The JSON of the settings and of the credentials.
    inputs: [Option<Bytes>; 2],
    retry_at: Option<Instant>,
}

pub async fn follow(images: Arc<ImageManager>) {
    loop {
        apply(&images).await;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Applies the settings if they have changed.
pub(super) async fn apply(images: &ImageManager) {
    let cache = &images.cache;
    let node = &images.node;
    let mut state = images.pulls.registries.lock().await;
    let inputs = [
        cache.json(NODE_SETTINGS, "", NAME),
        cache.json(REGISTRY_CREDENTIALS, "", CREDENTIALS_SECRET),
    ];
    let is_current = state.applied.as_ref().is_some_and(|applied| {
        applied.inputs == inputs && applied.retry_at.is_none_or(|at| Instant::now() < at)
    });
    // Until the first assignment, the files of the agent's last run stay in effect.
    let is_assigned = cache.json(OWN_NODE, "", &node.name).is_some();
    if is_current || !(is_assigned || inputs.iter().any(Option::is_some)) {
        return;
    }
    let registries = convert(parse_settings(inputs[0].as_ref()), cache, node);
    let mut warnings = match images.runtime.configure_registries(&registries).await {
        Ok(warnings) => warnings,
        Err(error) => {
            tracing::debug!(%error, "failed to configure registries; trying again");
            if state.record_failure(Instant::now()) {
                warn(images, &format!("failed to apply the settings for registries: {error}"));
            }
            return;
        }
    };
    if inputs[1].is_some() && !credentials::cluster_has_any(cache) {
        warnings.push(format!(
            "the Secret {NAMESPACE}/{CREDENTIALS_SECRET} has no credentials in .dockerconfigjson. \
             Create the Secret with `kubectl create secret docker-registry`."
        ));
    }
    for warning in &warnings {
        warn(images, warning);
    }
    let retry_at = (!warnings.is_empty()).then(|| Instant::now() + RETRY_INTERVAL);
    *state = State { applied: Some(Applied { inputs, retry_at }), warn_at: None };
}

fn warn(images: &ImageManager, warning: &str) {
    tracing::warn!("{warning}");
    images.events.node_warning(WARNING_REASON, warning);
}

/// Removes this node's files from the runtime's directories.
pub async fn remove(images: &ImageManager) {
    let none = Registries { owner: owner(&images.node), ..Registries::default() };
    if let Err(error) = images.runtime.configure_registries(&none).await {
        tracing::warn!(%error, "failed to remove the settings for registries");
    }
}

fn owner(node: &NodeInfo) -> String {
    hex::encode(&Sha256::digest(format!("{}/{}", node.cluster_id, node.name))[..8])
}

fn convert(settings: ClusterSettings, cache: &ObjectCache, node: &NodeInfo) -> Registries {
    let mirror = |RegistryUrl { is_plain_http, host, path }| Mirror {
        credentials: credentials::of_cluster(cache, &format!("{host}{path}/")).into_iter().next(),
        host,
        path,
        is_plain_http,
    };
    let mirrors = settings.registry_mirrors.into_iter();
    let insecure = settings.insecure_registries.into_iter().map(|(host, url)| {
        (host, if url.is_plain_http { Insecure::PlainHttp } else { Insecure::Unverified })
    });
    Registries {
        owner: owner(node),
        mirrors: mirrors.map(|(of, urls)| (of, urls.into_iter().map(mirror).collect())).collect(),
        authorities: settings.registry_ca_bundles,
        insecure: insecure.collect(),
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::prelude::BASE64_STANDARD;
    use serde_json::json;

    use super::*;
    use crate::testing;

    #[tokio::test]
    async fn lasting_failure_is_reported_at_intervals() {
        let mut state = State::default();
        let start = Instant::now();
        let times = [0, 29, 30, 35, 330].map(|seconds| start + Duration::from_secs(seconds));
        assert_eq!(times.map(|now| state.record_failure(now)), [false, false, true, false, true]);
    }

    #[test]
    fn mirror_gets_only_its_own_credentials() {
        let login = |user: &str| json!({"username": user, "password": "p"});
        let config = json!({"auths": {"reg.test": login("origin"), "a.test": login("mirror")}});
        let secret =
            json!({"data": {".dockerconfigjson": BASE64_STANDARD.encode(config.to_string())}});
        let cache = ObjectCache::default();
        let resource = REGISTRY_CREDENTIALS.as_str();
        cache.apply(false, vec![testing::change(resource, "", CREDENTIALS_SECRET, "", &secret)]);
        let text = "reg.test https://a.test/hub https://b.test";
        let data = [("registry-mirrors".to_owned(), text.to_owned())].into();
        let settings = ClusterSettings::parse(&data).0;

        let registries = convert(settings, &cache, &testing::default_node_info());
        let mirrors = registries.mirrors["reg.test"].iter();
        let users: Vec<_> = mirrors.map(|it| Some(&*it.credentials.as_ref()?.username)).collect();
        assert_eq!(users, [Some("mirror"), None]);
    }
}
