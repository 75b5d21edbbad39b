//! `ClusterSettings`: refuses unknown keys and invalid values in the ConfigMap with the
//! cluster-wide settings, and lets only administrators change the replicas' keys and the Secrets
//! that hold some of them.
//!
//! A stored key that is invalid may stay as it is, so that the others can still be changed after a
//! rollback to an earlier version.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::{CONFIG_MAPS, SECRETS};
use kontiki_base::status::Status;
use kontiki_settings::{ClusterSettings, NAME, NAMESPACE, SecretKey, replica_values, secret_keys};
use kontiki_state::{Op, Snapshot};
use serde_json::Value;

use super::{Effects, OperationMatcher, Phase, Plugin, Request};
use crate::authz::Attributes;

/// The part of this plugin that a replica provides, because only it can parse the replicas' keys.
/// An error is the message for the client.
pub trait ReplicaSettings: Send + Sync {
    /// Admits an administrator's change of the replicas' keys.
    fn admit<'a>(
        &'a self,
        old: &'a BTreeMap<String, String>,
        new: &'a BTreeMap<String, String>,
    ) -> BoxFuture<'a, Result<AdmittedSettings, String>>;

    /// Admits an administrator's new value of a key that is stored in a Secret.
    fn admit_secret<'a>(
        &'a self,
        key: &'a str,
        text: &'a str,
    ) -> BoxFuture<'a, Result<AdmittedSettings, String>>;
}

/// The effects of an admitted change.
#[derive(Default)]
pub struct AdmittedSettings {
    /// Further operations for the write's transaction.
    pub ops: Vec<Op>,
    pub warnings: Vec<String>,
}

pub(super) struct ValidateClusterSettings;

impl Plugin for ValidateClusterSettings {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const {
            &[
                OperationMatcher::write_or_delete(CONFIG_MAPS),
                OperationMatcher::write_or_delete(SECRETS),
            ]
        }
    }

    fn only_phase(&self) -> Option<Phase> {
        Some(Phase::Validating)
    }

    fn handles(&self, request: &Request<'_>, _: &Snapshot) -> bool {
        request.target.namespace == NAMESPACE && request.matches_any(self.matchers())
    }

    fn validate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: Option<&'a Value>,
        effects: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let Some(object) = new.or(request.old) else {
                return Ok(());
            };
            let is_secret = request.target.kind.resource() == SECRETS;
            let outcome = match (is_secret, Meta::new(object).name()) {
                (false, NAME) => validate_config_map(request, new, effects).await,
                (true, name) => match secret_keys().find(|it| it.secret == name) {
                    Some(key) => validate_secret(request, &key, new, effects).await,
                    None => Ok(()),
                },
                _ => Ok(()),
            };
            outcome.map_err(|cause| request.forbidden(object, &cause))
        })
    }
}

fn data(object: Option<&Value>) -> BTreeMap<String, String> {
    (object.and_then(|it| it["data"].as_object()).into_iter().flatten())
        .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
        .collect()
}

async fn validate_config_map(
    request: &Request<'_>,
    new: Option<&Value>,
    effects: &mut Effects,
) -> Result<(), String> {
    if let Some(key) = new.and_then(|it| it["binaryData"].as_object()?.keys().next()) {
        return Err(format!(
            "{key}: the value is not text. Save the file that it comes from as UTF-8."
        ));
    }
    let old = data(request.old);
    let new = data(new);
    let mut changed = new.clone();
    changed.retain(|key, value| old.get(key) != Some(value));
    if let Some((key, error)) = ClusterSettings::parse(&changed).1.first() {
        return Err(format!("{key}: {error}"));
    }
    let old = replica_values(&old);
    let new = replica_values(&new);
    let Some(key) = old.keys().chain(new.keys()).find(|key| old.get(*key) != new.get(*key)) else {
        return Ok(());
    };
    let admitted = authorized_replica(request, key).await?.admit(&old, &new).await?;
    effects.ops.extend(admitted.ops);
    effects.warnings.extend(admitted.warnings);
    Ok(())
}

async fn validate_secret(
    request: &Request<'_>,
    &SecretKey { key, entry, .. }: &SecretKey,
    new: Option<&Value>,
    effects: &mut Effects,
) -> Result<(), String> {
    let before = data(request.old);
    let after = data(new);
    if request.old.is_some() && new.is_some() && before == after {
        return Ok(());
    }
    let replica = authorized_replica(request, key).await?;
    if new.is_none() {
        return Ok(());
    }
    let bytes = after.get(entry).and_then(|text| STANDARD.decode(text).ok());
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    let missing = || format!("the entry {entry:?} is missing, or is not text");
    let admitted = replica.admit_secret(key, &text.ok_or_else(missing)?).await?;
    effects.ops.extend(admitted.ops);
    effects.warnings.extend(admitted.warnings);
    Ok(())
}

/// The replica's part of the plugin, if the user may change `key`.
async fn authorized_replica<'a>(
    request: &Request<'a>,
    key: &str,
) -> Result<&'a dyn ReplicaSettings, String> {
    let server = request.server;
    let user = &request.context.user;
    // Only a rule with wildcards matches a request for wildcards.
    let mut everything = Attributes::new(user, "*", request.target);
    everything.namespace = "";
    (everything.ask.group, everything.ask.resource, everything.ask.name) = ("*", "*", "");
    let is_admin = || server.decide(&everything).is_allowed();
    if !(is_admin() || (server.try_catch_up(user).await && is_admin())) {
        return Err(format!(
            "{key}: only a user with all rights in the cluster, such as cluster-admin, may change this setting"
        ));
    }
    let replica = server.options().replica_settings.as_deref();
    replica.ok_or_else(|| format!("{key}: this server does not support the setting"))
}
