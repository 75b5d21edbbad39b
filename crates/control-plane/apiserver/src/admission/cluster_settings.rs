//! `ClusterSettings`: refuses unknown keys and invalid values in the ConfigMap with the
//! cluster-wide settings.
//!
//! A stored key that is invalid may stay as it is, so that the others can still be changed after a
//! rollback to an earlier version.

use std::collections::BTreeMap;

use kontiki_apimachinery::cluster_settings::{ClusterSettings, NAME, NAMESPACE};
use kontiki_base::resources::CONFIG_MAPS;
use kontiki_base::status::Status;
use kontiki_state::Snapshot;
use serde_json::Value;

use super::{OperationMatcher, Plugin, Request};

pub(super) struct ValidateClusterSettings;

impl Plugin for ValidateClusterSettings {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const { &[OperationMatcher::write(CONFIG_MAPS)] }
    }

    fn handles(&self, request: &Request<'_>, _: &Snapshot) -> bool {
        request.matches_any(self.matchers()) && request.target.namespace == NAMESPACE
    }

    fn validate_sync(&self, request: &Request<'_>, new: &Value) -> Result<(), Status> {
        if new["metadata"]["name"] != NAME {
            return Ok(());
        }
        if let Some(key) = new["binaryData"].as_object().and_then(|it| it.keys().next()) {
            let cause = format!("{key}: the value is not text; save its file as UTF-8");
            return Err(request.forbidden(new, &cause));
        }
        let data: BTreeMap<String, String> = (new["data"].as_object().into_iter().flatten())
            .filter(|(key, value)| request.old.is_none_or(|old| old["data"][key] != **value))
            .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
            .collect();
        match ClusterSettings::parse(&data).1.first() {
            Some((key, error)) => Err(request.forbidden(new, &format!("{key}: {error}"))),
            None => Ok(()),
        }
    }
}
